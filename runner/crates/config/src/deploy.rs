//! The settings of releases: where a runner's handlers come from, who may sign them, and how large they may be.

use std::ops::RangeInclusive;

use hourhand_core::words;
use hourhand_handlers::release::DeployPublicKey;
use hourhand_util::units;

use crate::reader::SettingsReader;
use crate::{SettingLayers, ValidationErrors};

/// The valid values of `deploy_bytes`.
const BYTES_RANGE: RangeInclusive<u64> = (64 << 10)..=(16 << 30);
/// The settings that only a handlers directory has.
const DIRECTORY_SETTINGS: [&str; 3] = ["handlers", "handlers_scan", "handlers_events"];

/// The one source of a runner's handlers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandlerSource {
    /// The handlers directory.
    Directory,
    /// The releases in the store.
    Store,
}

/// The settings of releases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeploySettings {
    /// Where the handlers come from.
    pub source: HandlerSource,
    /// If there are any, only releases signed with one of these keys are loaded.
    pub keys: Vec<DeployPublicKey>,
    /// The maximum size of all releases together.
    pub bytes_max: u64,
}

impl DeploySettings {
    /// Reads the settings of releases.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(layers: &SettingLayers) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let settings = read(&mut reader);
        reader.problems.into_result(settings)
    }

    /// Whether the handlers come from the store.
    pub fn is_from_store(&self) -> bool {
        self.source == HandlerSource::Store
    }
}

fn read(reader: &mut SettingsReader<'_>) -> DeploySettings {
    let settings = DeploySettings {
        source: reader.get_or_default("handlers_from", parse_source),
        keys: reader
            .get("deploy_keys", parse_public_keys)
            .unwrap_or_default(),
        bytes_max: reader.get_or_default("deploy_bytes", parse_bytes_max),
    };

    if settings.is_from_store()
        && let Some(source) = reader.origin("handlers_from")
    {
        for key in DIRECTORY_SETTINGS {
            let Some(origin) = reader.origin(key) else {
                continue;
            };
            // The image and the service set a default directory, whatever their source is.
            if origin.starts_with("HOURHAND_DEFAULT_") {
                continue;
            }

            reader.problems.push(format!(
                "{origin}: expected no setting of the handlers directory, because the handlers come from the store \
                 ({source}): remove one of the two"
            ));
        }
    }
    settings
}

/// Reads the settings for a runner. Rejects `deploy_keys` with a handlers directory, because the
/// runner would seem to check signatures while it loads any file. A flag may override the source.
pub(super) fn read_for_runner(reader: &mut SettingsReader<'_>) -> DeploySettings {
    let settings = read(reader);

    let ignores_keys = !settings.is_from_store() && !reader.is_set_by_flag("handlers_from");
    if ignores_keys && let Some(origin) = reader.origin("deploy_keys") {
        reader.problems.push(format!(
            "{origin}: expected handlers_from = \"store\" with it, got a handlers directory, whose files have no \
             signatures: set handlers_from, or remove the keys"
        ));
    }
    settings
}

fn parse_source(text: &str) -> Result<HandlerSource, String> {
    let word = |source| match source {
        HandlerSource::Store => "store",
        HandlerSource::Directory => "directory",
    };
    words::named(
        &[HandlerSource::Directory, HandlerSource::Store],
        word,
        text,
    )
    .ok_or_else(|| format!("expected directory or store, got {text:?}"))
}

fn parse_public_keys(text: &str) -> Result<Vec<DeployPublicKey>, String> {
    if text.trim().is_empty() {
        return Err("expected public keys, got nothing: leave it out to accept releases without a signature"
            .to_owned());
    }
    text.split(',').map(str::parse).collect()
}

fn parse_bytes_max(text: &str) -> Result<u64, String> {
    let bytes = units::parse_size_bytes(text)?;
    if !BYTES_RANGE.contains(&bytes) {
        return Err(format!("expected 64KiB to 16GiB, got {text:?}"));
    }
    Ok(bytes)
}
