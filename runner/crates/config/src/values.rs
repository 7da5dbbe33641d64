//! Parsers of single settings.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::words;
use hourhand_handlers::manifest::CONCURRENCY_MAX;
use hourhand_util::{file, text, units};

/// The largest file with a secret, in bytes.
const SECRET_FILE_BYTES_MAX: u64 = 64 << 10;

/// Whether the text is `off` or `none`, in any letter case.
pub(super) fn is_off(text: &str) -> bool {
    words::is(text, "off") || words::is(text, "none")
}

/// `None` unless the text is a whole number in `range`.
pub(super) fn parse_number_within<T: TryFrom<u64> + PartialOrd>(
    text: &str,
    range: RangeInclusive<T>,
) -> Option<T> {
    let wide = units::parse_whole_number(text).ok()?;
    let number = T::try_from(wide).ok()?;
    range.contains(&number).then_some(number)
}

pub(super) fn parse_concurrency(text: &str) -> Result<u32, String> {
    parse_number_within(text, 1..=CONCURRENCY_MAX).ok_or_else(|| {
        format!("expected a number of slots from 1 to {CONCURRENCY_MAX}, got {text:?}")
    })
}

pub(super) fn parse_cores(text: &str) -> Result<usize, String> {
    parse_number_within(text, 1..=1_024)
        .ok_or_else(|| format!("expected a whole number of cores from 1 to 1024, got {text:?}"))
}

/// A share, in percent.
pub(super) fn parse_percent(text: &str) -> Result<u8, String> {
    let digits = text.strip_suffix('%').unwrap_or(text).trim_end();
    parse_number_within(digits, 1..=100)
        .ok_or_else(|| format!("expected a percentage from 1 to 100, got {text:?}"))
}

/// A duration within a range of seconds.
pub(super) fn parse_duration_within(
    text: &str,
    range_seconds: RangeInclusive<u64>,
) -> Result<Duration, String> {
    let duration = Duration::from_millis(units::parse_duration_ms(text)?);
    let (min, max) = range_seconds.into_inner();
    if duration < Duration::from_secs(min) || duration > Duration::from_secs(max) {
        return Err(format!("expected {min}s to {max}s, got {text:?}"));
    }
    Ok(duration)
}

/// The memory of all running jobs. Less than 16 MiB makes no sense.
pub(super) fn parse_memory_total(text: &str) -> Result<u64, String> {
    const MIN: u64 = 16 << 20;
    let bytes = units::parse_size_bytes(text)?;
    if bytes < MIN {
        return Err(format!(
            "expected at least 16MiB for all handlers together, got {text:?}"
        ));
    }
    Ok(bytes)
}

pub(super) fn parse_names(text: &str) -> Result<BTreeSet<Name>, String> {
    if text.trim().is_empty() {
        return Err("expected names, got nothing: leave it out for all".to_owned());
    }

    let names: Result<BTreeSet<Name>, _> =
        text.split(',').map(|name| Name::new(name.trim())).collect();
    names.map_err(|error| format!("{error}; several are written a,b"))
}

pub(super) fn parse_runner_name(text: &str) -> Result<String, String> {
    if text.len() > 128 || text.chars().any(char::is_control) {
        return Err(format!(
            "expected at most 128 bytes without control characters, got {text:?}"
        ));
    }
    Ok(text.to_owned())
}

pub(super) fn parse_switch(text: &str) -> Result<bool, String> {
    let switch = words::named(&[true, false], |on| if on { "on" } else { "off" }, text);
    switch.ok_or_else(|| format!("expected on or off, got {text:?}"))
}

pub(super) fn parse_dir(text: &str) -> Result<PathBuf, String> {
    if text.is_empty() {
        Err("expected a directory, got nothing".to_owned())
    } else {
        Ok(PathBuf::from(text))
    }
}

pub(super) fn parse_dir_or_off(text: &str) -> Result<Option<PathBuf>, String> {
    if is_off(text) {
        Ok(None)
    } else {
        parse_dir(text).map(Some)
    }
}

/// The text itself, or with `@FILE` the trimmed contents of that file. No error quotes the secret.
pub(super) fn read_secret(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("expected a text, got nothing".to_owned());
    }
    let Some(path) = text.strip_prefix('@') else {
        return Ok(text.to_owned());
    };

    let contents = file::read(Path::new(path), SECRET_FILE_BYTES_MAX)
        .map_err(|error| error.to_string())
        .and_then(|bytes| Ok(text::decode_text(&bytes)?))
        .map_err(|error| format!("cannot read {path}: {error}"))?;
    match contents.trim() {
        "" => Err(format!("{path} is empty")),
        text => Ok(text.to_owned()),
    }
}
