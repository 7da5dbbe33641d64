//! Arguments that several commands share, and their parsers.

use std::fmt::Display;
use std::str::FromStr;

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, flag_error};
use hourhand_admin::operate::since::SinceFilter;
use hourhand_core::clock;
use hourhand_core::job::DueTime;
use hourhand_util::units;

/// A part of a list.
#[derive(Debug, Args)]
pub struct PageArgs {
    /// Maximum number of jobs to list
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: u64,
    /// Continue an earlier list: the cursor that it printed
    #[arg(long)]
    pub cursor: Option<String>,
}

/// The time from `--since`.
///
/// # Errors
/// When the text is not a valid timestamp or duration.
pub(crate) fn parse_since(text: Option<&str>) -> Result<SinceFilter, ActionError> {
    SinceFilter::parse(text).map_err(|error| flag_error("--since", error))
}

/// Parses a filter. An empty filter is an error and never matches everything: most likely a
/// script's variable is not set.
pub(crate) fn parse_filter<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    if text.trim().is_empty() {
        return Err("an empty filter: name what is meant, or leave the option out".to_owned());
    }
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// Parses `KEY=VALUE`.
pub fn parse_meta(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("expected KEY=VALUE, got {text:?}")),
    }
}

/// The due time from `--delay` or `--at`; now without either.
///
/// # Errors
/// When the text is not a valid timestamp or duration.
pub(crate) fn parse_due(delay: Option<&str>, at: Option<&str>) -> Result<DueTime, ActionError> {
    let now_ms = clock::wall_ms();
    match (delay, at) {
        (Some(text), _) => units::parse_delay_ms(text)
            .map(DueTime::In)
            .map_err(|e| flag_error("--delay", e)),
        (None, Some(text)) => units::parse_due_time_ms(text, now_ms)
            .map(DueTime::At)
            .map_err(|e| flag_error("--at", e)),
        (None, None) => Ok(DueTime::NOW),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::names::Name;

    use super::*;

    #[test]
    fn an_empty_filter_is_rejected() {
        for text in ["", " ", "\t\n"] {
            assert!(
                parse_filter::<String>(text).is_err_and(|error| error.contains("an empty filter")),
                "{text:?}"
            );
            assert!(
                parse_filter::<Name>(text).is_err_and(|error| error.contains("an empty filter")),
                "{text:?}"
            );
        }
        assert_eq!(
            parse_filter::<String>(" no route "),
            Ok(" no route ".to_owned()),
            "as it was typed"
        );
        assert!(parse_filter::<Name>("a b").is_err_and(|error| error.contains("invalid name")));
    }
}
