//! Parses the manifest's rollout settings: the canary ramp (`[canary]`) and the recording of attempts (`record`).

use hourhand_util::document::LocatedTomlValue;

use super::fleet::parse_json_pointer;
use crate::canary::{CanaryRamp, RAMP_STEPS_MAX};

/// The shortest and the longest step of a ramp, in milliseconds.
const DWELL_MS_RANGE: std::ops::RangeInclusive<u64> = 1_000..=30 * 86_400_000;
/// The default duration of a ramp step, in milliseconds: 10 minutes.
const DWELL_MS_DEFAULT: u64 = 600_000;
/// The maximum number of JSON pointers in `record_without`.
const HIDDEN_POINTERS_MAX: usize = 100;

/// Which attempts get a journal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RecordingMode {
    /// No attempts.
    #[default]
    Off,
    /// Failed attempts.
    Failures,
    /// All attempts.
    All,
}

pub(crate) fn read_ramp(item: LocatedTomlValue<'_>) -> Option<CanaryRamp> {
    let keys = item.table_reader("a table, as in [canary]")?;
    let steps = keys.take("ramp", read_ramp_steps);
    let dwell_ms = keys.take("dwell", |item| item.duration_ms(DWELL_MS_RANGE));
    let has_ramp = keys.contains("ramp");
    keys.report_unknown_keys();

    if !has_ramp {
        return item.report_error("expected a ramp, got none");
    }
    Some(CanaryRamp {
        steps: steps?,
        dwell_ms: Some(dwell_ms.unwrap_or(DWELL_MS_DEFAULT)),
    })
}

fn read_ramp_steps(item: LocatedTomlValue<'_>) -> Option<Vec<u8>> {
    let steps = item.list("a list of percents, as in [1, 10, 50, 100]", |step| {
        step.whole_u32(1..=100)
    })?;

    let is_rising = steps.windows(2).all(|pair| pair[0] < pair[1]);
    if !is_rising || steps.last() != Some(&100) || steps.len() > RAMP_STEPS_MAX {
        return item.report_error(&format!(
            "expected at most {RAMP_STEPS_MAX} rising percents, the last one 100"
        ));
    }

    Some(steps.into_iter().map(|step| step as u8).collect())
}

pub(crate) fn read_recording_mode(item: LocatedTomlValue<'_>) -> Option<RecordingMode> {
    item.parsed("\"off\", \"failures\" or \"all\"", |text| {
        match &*text.trim().to_ascii_lowercase() {
            "off" => Ok(RecordingMode::Off),
            "failures" => Ok(RecordingMode::Failures),
            "all" => Ok(RecordingMode::All),
            _ => Err(format!(
                "expected \"off\", \"failures\" or \"all\", got {text:?}"
            )),
        }
    })
}

pub(crate) fn read_hidden_pointers(item: LocatedTomlValue<'_>) -> Option<Vec<String>> {
    let pointers = item.list(
        "a list of JSON pointers, as in [\"/card/number\"]",
        |item| item.parsed("a JSON pointer, as in \"/card/number\"", parse_json_pointer),
    )?;
    if pointers.len() > HIDDEN_POINTERS_MAX {
        return item.report_error(&format!(
            "expected at most {HIDDEN_POINTERS_MAX} pointers, got {}",
            pointers.len()
        ));
    }

    Some(pointers)
}
