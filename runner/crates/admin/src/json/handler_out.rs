//! The JSON of a handler in lists.

use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_handlers::{HandlerFileStatus, HandlerStatus};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

use super::grants_out::{HandlerGrantsOut, HandlerLimitsOut};

/// One version of the handler of a kind.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Handler")]
pub struct HandlerOut<'a> {
    kind: &'a str,
    file: String,
    /// The hash of the module.
    sha256: Option<&'a str>,
    /// The hash of the manifest.
    manifest_sha256: Option<&'a str>,
    /// Where the version comes from. `last` means that it stays in service because the intended version can't serve.
    source: Option<ServingVersionSource>,
    /// A `candidate` is a new version beside the active one. `draining` is an old version whose jobs still run, and appears
    /// over HTTP alone.
    #[schemars(extend("enum" = HandlerFileStatus::ALL.map(HandlerFileStatus::as_str)))]
    status: &'static str,
    #[schemars(with = "schema::TimestampSchema")]
    since: String,
    /// Why the module doesn't load.
    error: Option<&'a str>,
    /// Whether its jobs are workflows, which consist of steps.
    steps: bool,
    /// The limits that apply.
    limits: HandlerLimitsOut,
    /// What the handler may reach. It never includes the value of a secret.
    grants: HandlerGrantsOut<'a>,
    /// What the module or its manifest asks for and doesn't get.
    notes: &'a [String],
    /// The time to compile the module; `null` if it came from the cache, or doesn't load.
    compile_ms: Option<u64>,
    /// Whether the compiled module came from the cache; `null` if it doesn't load.
    from_cache: Option<bool>,
    pin: Option<VersionPinOut<'a>>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct VersionPinOut<'a> {
    /// The pinned version.
    sha256: &'a str,
    #[schemars(with = "schema::TimestampSchema")]
    since: String,
    /// The version in the directory. With `handlers_from = "store"`, the version that would serve without the pin.
    folder_sha256: Option<&'a str>,
}

impl<'a> From<&'a HandlerStatus> for HandlerOut<'a> {
    fn from(handler: &'a HandlerStatus) -> Self {
        let version = handler.version.as_ref();
        let build = handler.build.as_ref();

        Self {
            kind: &handler.kind,
            file: handler.file.display().to_string(),
            sha256: handler.sha256.as_deref(),
            manifest_sha256: version.and_then(|version| version.manifest.hash()),
            source: handler.source,
            status: handler.status.as_str(),
            since: rfc3339(handler.since_ms),
            error: handler.error.as_deref(),
            steps: handler.has_steps,
            limits: HandlerLimitsOut::new(
                &handler.limits,
                handler.concurrency,
                handler.weight,
                &handler.fleet,
            ),
            grants: HandlerGrantsOut::from(&*handler.grants),
            notes: &handler.notes,
            compile_ms: build.and_then(|build| build.compile_ms),
            from_cache: build.map(|build| build.compile_ms.is_none()),
            pin: handler.pin.as_ref().map(|pin| VersionPinOut {
                sha256: &pin.hash_or_error,
                since: rfc3339(pin.since_ms),
                folder_sha256: pin.directory_sha256.as_deref(),
            }),
        }
    }
}
