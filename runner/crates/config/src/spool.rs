//! The settings of the spool, in which jobs wait on this machine while the store is unavailable.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use hourhand_util::units;

use crate::machine::MachineInfo;
use crate::reader::SettingsReader;
use crate::values::{parse_dir, parse_number_within, parse_switch};
use crate::{SettingLayers, ValidationErrors};

/// The highest limit of jobs.
const JOBS_MAX: u64 = 100_000_000;
/// The valid values of `spool_bytes`.
const BYTES_RANGE: RangeInclusive<u64> = (1 << 10)..=(1 << 40);

/// The spool's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolSettings {
    /// Whether jobs go there while the store is unavailable.
    pub is_enabled: bool,
    /// Whether a runner drains it: if it is on, or if its directory was given and it is not off.
    pub should_drain: bool,
    /// Its directory.
    pub dir: PathBuf,
    /// The maximum number of jobs.
    pub jobs_max: u64,
    /// The maximum size of all jobs together.
    pub bytes_max: u64,
}

impl SpoolSettings {
    /// Reads the settings of the spool.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(
        layers: &SettingLayers,
        machine: &MachineInfo,
    ) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let state_dir = super::read_state_dir(&mut reader, machine);
        let settings = read(&mut reader, &state_dir);
        reader.problems.into_result(settings)
    }
}

pub(super) fn read(reader: &mut SettingsReader<'_>, state_dir: &Path) -> SpoolSettings {
    let enabled = reader.get("spool", parse_switch);
    let explicit_dir = reader.get("spool_dir", parse_dir);

    SpoolSettings {
        is_enabled: enabled.unwrap_or(false),
        should_drain: enabled.unwrap_or(explicit_dir.is_some()),
        dir: explicit_dir.unwrap_or_else(|| state_dir.join("spool")),
        jobs_max: reader.get_or_default("spool_jobs", parse_jobs_max),
        bytes_max: reader.get_or_default("spool_bytes", parse_bytes_max),
    }
}

fn parse_jobs_max(text: &str) -> Result<u64, String> {
    parse_number_within(text, 1..=JOBS_MAX)
        .ok_or_else(|| format!("expected a number of jobs from 1 to {JOBS_MAX}, got {text:?}"))
}

fn parse_bytes_max(text: &str) -> Result<u64, String> {
    let bytes = units::parse_size_bytes(text)?;
    if !BYTES_RANGE.contains(&bytes) {
        return Err(format!("expected 1KiB to 1TiB, got {text:?}"));
    }
    Ok(bytes)
}
