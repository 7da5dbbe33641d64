//! The JSON of a handler in lists.

use hourhand_handlers::HandlerStatus;
use hourhand_handlers::which_serves::Source;
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::grants_out::{GrantsOut, LimitsOut};

/// A handler.
#[derive(Debug, Serialize)]
pub struct HandlerOut<'a> {
    kind: &'a str,
    file: String,
    sha256: Option<&'a str>,
    manifest_sha256: Option<&'a str>,
    /// Where the version comes from; `null` if it did not load.
    source: Option<Source>,
    status: &'static str,
    since: String,
    error: Option<&'a str>,
    limits: LimitsOut,
    grants: GrantsOut<'a>,
    /// Where its module, its manifest and the operator limits disagree.
    notes: &'a [String],
    /// Time to compile it; `null` if it came from the cache, or did not load.
    compile_ms: Option<u64>,
    /// Whether it came from the cache; `null` if it did not load.
    from_cache: Option<bool>,
    pin: Option<PinOut<'a>>,
}

#[derive(Debug, Serialize)]
struct PinOut<'a> {
    sha256: &'a str,
    since: String,
    folder_sha256: Option<&'a str>,
}

impl<'a> From<&'a HandlerStatus> for HandlerOut<'a> {
    fn from(handler: &'a HandlerStatus) -> Self {
        Self {
            kind: &handler.kind,
            file: handler.file.display().to_string(),
            sha256: handler.sha256.as_deref(),
            manifest_sha256: handler.version.as_ref().and_then(|version| version.manifest.hash()),
            source: handler.source,
            status: handler.status.as_str(),
            since: rfc3339(handler.since_ms),
            error: handler.error.as_deref(),
            limits: LimitsOut::new(&handler.limits, handler.concurrency, handler.weight, &handler.fleet),
            grants: GrantsOut::from(&*handler.grants),
            notes: &handler.notes,
            compile_ms: handler.build.as_ref().and_then(|build| build.compile_ms),
            from_cache: handler.build.as_ref().map(|build| build.compile_ms.is_none()),
            pin: handler.pin.as_ref().map(|pin| PinOut {
                sha256: &pin.wanted,
                since: rfc3339(pin.since_ms),
                folder_sha256: pin.folder_sha256.as_deref(),
            }),
        }
    }
}
