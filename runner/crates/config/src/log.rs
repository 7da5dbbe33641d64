//! The settings of the log.

use std::str::FromStr;

use tracing_subscriber::EnvFilter;

use crate::reader::SettingsReader;
use crate::{SettingLayers, ValidationErrors};

/// How a process writes its log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSettings {
    /// A level (`off`, `error`, `warn`, `info`, `debug`, `trace`), or directives as `tracing` has them.
    pub filter: String,
    /// The format of log lines.
    pub format: LogFormat,
    /// The lowest level of handlers' lines that the log gets.
    pub handler_level: String,
}

impl LogSettings {
    /// Reads the settings of the log.
    ///
    /// # Errors
    /// When a setting is wrong.
    pub fn resolve(
        layers: &SettingLayers,
        default_level: &str,
        default_format: LogFormat,
    ) -> Result<Self, ValidationErrors> {
        let mut reader = SettingsReader::new(layers);
        let filter = reader.get("log", |text| validate_filter(&normalize_case(text)));
        let format = reader.get("log_format", |text| normalize_case(text).parse());
        let handler_level = reader.get("handler_log", parse_level);

        reader.problems.into_result(Self {
            filter: filter.unwrap_or_else(|| default_level.to_owned()),
            format: format.unwrap_or(default_format),
            handler_level: handler_level.unwrap_or_else(|| "off".to_owned()),
        })
    }
}

/// Converts a word to lower case. Directives stay as they are, because they name modules.
fn normalize_case(text: &str) -> String {
    if text.contains('=') {
        text.to_owned()
    } else {
        text.to_lowercase()
    }
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// One line of text per message.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("expected text or json, got {text:?}")),
        }
    }
}

/// Levels that stand alone.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

fn parse_level(text: &str) -> Result<String, String> {
    let level = text.to_lowercase();
    if LEVELS.contains(&level.as_str()) {
        Ok(level)
    } else {
        Err(format!(
            "expected off, error, warn, info, debug or trace, got {text:?}"
        ))
    }
}

/// `text` if it is a level or directives as `tracing` has them (`hourhand=debug,redis=warn`).
///
/// # Errors
/// What was expected.
fn validate_filter(text: &str) -> Result<String, String> {
    // `tracing` takes a bare word that is no level for the name of a module.
    let is_level_or_directive = |part: &str| part.contains('=') || LEVELS.contains(&part);
    let is_valid = !text.is_empty()
        && text.split(',').all(is_level_or_directive)
        && EnvFilter::builder().parse(text).is_ok();

    if !is_valid {
        return Err(format!(
            "expected off, error, warn, info, debug, trace or directives such as hourhand=debug, got {text:?}"
        ));
    }
    Ok(text.to_owned())
}

/// Expands the setting `log` to directives for `tracing`. A bare level applies to Hourhand, while
/// libraries log only warnings and errors.
pub fn filter_directives(filter: &str) -> String {
    match filter {
        "off" | "error" | "warn" => filter.to_owned(),
        level if LEVELS.contains(&level) => format!("warn,hourhand={level}"),
        directives => directives.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_or_directives_are_taken_and_a_misspelt_level_is_not() {
        for good in [
            "info",
            "off",
            "hourhand=debug",
            "warn,hourhand=trace",
            "hourhand_engine::claim=debug",
        ] {
            assert_eq!(validate_filter(good).as_deref(), Ok(good));
        }
        for bad in [
            "",
            "inf",
            "verbose",
            "hourhand=loud",
            "info,",
            "=",
            "debug info",
        ] {
            assert!(validate_filter(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_bare_level_counts_for_hourhand_alone() {
        assert_eq!(filter_directives("debug"), "warn,hourhand=debug");
        assert_eq!(filter_directives("error"), "error");
        assert_eq!(filter_directives("redis=debug"), "redis=debug");
    }
}
