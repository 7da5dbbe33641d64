//! The settings of the spool, in which jobs wait on this machine while the store is unavailable.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use hourhand_util::units;

use crate::machine::Machine;
use crate::reader::Reader;
use crate::values::{dir, on_or_off, parse_number_within};
use crate::{Layers, Problems};

/// The highest limit of jobs.
const JOBS_MAX: u64 = 100_000_000;
/// The valid values of `spool_bytes`.
const BYTES: RangeInclusive<u64> = (1 << 10)..=(1 << 40);

/// The spool's settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpoolSettings {
    /// Whether jobs go there while the store is unavailable.
    pub on: bool,
    /// Whether a runner drains it: if it is on, or if its directory was given and it is not off.
    pub drained: bool,
    /// Its directory.
    pub dir: PathBuf,
    /// The maximum number of jobs.
    pub jobs: u64,
    /// The maximum size of all jobs together.
    pub bytes: u64,
}

impl SpoolSettings {
    /// Reads the settings of the spool.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(layers: &Layers, machine: &Machine) -> Result<Self, Problems> {
        let mut reader = Reader::new(layers);
        let state_dir = super::read_state_dir(&mut reader, machine);
        let settings = read(&mut reader, &state_dir);
        reader.problems.or(settings)
    }
}

pub(super) fn read(reader: &mut Reader<'_>, state_dir: &Path) -> SpoolSettings {
    let enabled = reader.given("spool", on_or_off);
    let explicit_dir = reader.given("spool_dir", dir);

    SpoolSettings {
        on: enabled.unwrap_or(false),
        drained: enabled.unwrap_or(explicit_dir.is_some()),
        dir: explicit_dir.unwrap_or_else(|| state_dir.join("spool")),
        jobs: reader.value("spool_jobs", jobs),
        bytes: reader.value("spool_bytes", bytes),
    }
}

fn jobs(text: &str) -> Result<u64, String> {
    parse_number_within(text, 1..=JOBS_MAX)
        .ok_or_else(|| format!("expected a number of jobs from 1 to {JOBS_MAX}, got {text:?}"))
}

fn bytes(text: &str) -> Result<u64, String> {
    let bytes = units::size_bytes(text)?;
    if !BYTES.contains(&bytes) {
        return Err(format!("expected 1KiB to 1TiB, got {text:?}"));
    }
    Ok(bytes)
}
