//! Reads `schedules.toml` in the handlers directory, which has one table per schedule. No module may be named `schedules`.
//!
//! An invalid table leaves its schedule unchanged in the store, and doesn't affect the others. A file that is not valid
//! TOML changes nothing.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_util::document::{LocatedTomlValue, PROBLEMS_MAX, TomlDocument, TomlTableReader};
use hourhand_util::text;
use serde_json::Value;
use toml::de::DeValue;

use super::manifest::MANIFEST_BYTES_MAX;
use crate::files::path_state::{FileFingerprint, PathAccessError, PathState};
use crate::files::writers::FileWriteTracker;
use crate::schedule::{SCHEDULES_FILE, Schedule, ScheduleFieldError, UnparsedSchedule};

/// The debounce delay: the file is read once it has been unchanged for this long, because it may still be being written.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(500);
/// A missing file counts as deleted only after this long, because a deployment may be about to write it.
const MISSING_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Schedules by name. One with an error is `None`.
pub type NamedSchedules = Vec<(Name, Option<Schedule>)>;

/// The parsed contents of the schedules file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ParsedSchedulesFile {
    /// When it was changed, in milliseconds since 1970.
    pub changed_ms: u64,
    /// Its schedules.
    pub schedules: NamedSchedules,
    /// Whether `schedules` is the complete list. False if the file couldn't be read or parsed.
    pub is_complete: bool,
    /// The errors in file order, each after the name of its table. If the whole file is rejected,
    /// that name is the file's.
    pub errors: Vec<(String, String)>,
}

impl ParsedSchedulesFile {
    /// Reads a file now. Blocking.
    pub fn read(path: &Path) -> Self {
        match PathState::at(path) {
            PathState::Missing => Self::unreadable("expected a file, found none"),
            PathState::Unreadable(reason) => Self::unreadable(&reason.to_string()),
            PathState::File(fingerprint) => read_if_unchanged(path, &fingerprint)
                .unwrap_or_else(|| Self::unreadable("it is being written")),
        }
    }

    /// The messages of its errors.
    pub fn problems(&self) -> Vec<String> {
        self.errors.iter().map(|(_, error)| error.clone()).collect()
    }

    fn log_errors(&self, path: &Path) {
        if self.is_complete {
            for (_, error) in &self.errors {
                tracing::error!(error, "a schedule is not valid: it stays as it was");
            }
        } else {
            let error = self.problems().join("\n");
            tracing::error!(
                file = %path.display(),
                error,
                "cannot read the schedules: they stay as they are"
            );
        }
    }

    fn unreadable(reason: &str) -> Self {
        Self::rejected(vec![format!("{SCHEDULES_FILE}: {reason}")])
    }

    fn rejected(errors: Vec<String>) -> Self {
        let errors = errors
            .into_iter()
            .map(|error| (SCHEDULES_FILE.to_owned(), error))
            .collect();
        Self {
            errors,
            ..Self::default()
        }
    }
}

/// Tracks changes of the schedules file across scans.
#[derive(Debug)]
pub(crate) struct SchedulesFileTracker {
    last_seen: Option<PathState>,
    unchanged_since: Monotonic,
    last_read: Option<PathState>,
}

impl SchedulesFileTracker {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            last_seen: None,
            unchanged_since: now,
            last_read: None,
        }
    }

    /// Forces another read even if the file has not changed.
    pub(crate) fn force_reread(&mut self) {
        self.last_read = None;
    }

    /// Returns the file's contents if a new read is due. Blocking.
    pub(crate) fn poll(
        &mut self,
        dir: &Path,
        writers: &FileWriteTracker,
        now: Monotonic,
    ) -> Option<Arc<ParsedSchedulesFile>> {
        let path = dir.join(SCHEDULES_FILE);
        let is_first_poll = self.last_seen.is_none();
        let mut state = PathState::at(&path);
        writers.mark_if_being_written(&path, &mut state, is_first_poll);

        if self.last_seen.as_ref() != Some(&state) {
            self.last_seen = Some(state.clone());
            self.unchanged_since = now;
        }
        if self.last_read.as_ref() == Some(&state) {
            return None;
        }

        let is_being_written = state == PathState::Unreadable(PathAccessError::BeingWritten);
        let delay = if state == PathState::Missing || is_being_written {
            MISSING_GRACE_PERIOD
        } else if is_first_poll {
            Duration::ZERO
        } else {
            DEBOUNCE_DELAY
        };
        if now.duration_since(self.unchanged_since) < delay {
            return None;
        }

        let file = match &state {
            PathState::Missing => ParsedSchedulesFile {
                is_complete: true,
                ..ParsedSchedulesFile::default()
            },
            PathState::Unreadable(reason) => ParsedSchedulesFile::unreadable(&reason.to_string()),
            PathState::File(fingerprint) => read_if_unchanged(&path, fingerprint)?,
        };
        file.log_errors(&path);

        self.last_read = Some(state);
        Some(Arc::new(file))
    }

    /// Whether a change is still unread, so that another scan should follow soon.
    pub(crate) fn has_unread_change(&self) -> bool {
        self.last_read != self.last_seen
    }
}

/// Reads and parses the file; `None` if it has changed since the scan.
fn read_if_unchanged(path: &Path, fingerprint: &FileFingerprint) -> Option<ParsedSchedulesFile> {
    let text = if fingerprint.len > MANIFEST_BYTES_MAX {
        Err(format!(
            "expected at most {MANIFEST_BYTES_MAX} bytes, got {}",
            fingerprint.len
        ))
    } else {
        match crate::files::read::if_unchanged(path, fingerprint, FileFingerprint::eq) {
            Ok(bytes) => text::decode_text(&bytes?).map_err(|error| error.to_string()),
            Err(error) => Err(format!("cannot be read: {error}")),
        }
    };

    Some(match text {
        Ok(text) => ParsedSchedulesFile {
            changed_ms: fingerprint.modified_ms(),
            ..parse(&text)
        },
        Err(reason) => ParsedSchedulesFile::unreadable(&reason),
    })
}

/// Parses the file. All of it is rejected if it is not TOML, or reaches the limit on errors.
pub fn parse(text: &str) -> ParsedSchedulesFile {
    let table = match TomlDocument::parse_table(text, SCHEDULES_FILE) {
        Ok(table) => table,
        Err(problems) => return ParsedSchedulesFile::rejected(problems.0),
    };
    let document = TomlDocument::new(SCHEDULES_FILE, text);
    let mut file = ParsedSchedulesFile {
        is_complete: true,
        ..ParsedSchedulesFile::default()
    };

    let mut tables = Vec::from_iter(&table);
    tables.sort_by_key(|(key, _)| key.span().start);
    for (key, value) in tables {
        // An error costs more than a valid schedule: it may search all zones for a similar name, or all years for a date.
        if file.errors.len() >= PROBLEMS_MAX {
            let last = format!(
                "{SCHEDULES_FILE}: it has {PROBLEMS_MAX} errors or more: the rest is not read"
            );
            return ParsedSchedulesFile::rejected([file.problems(), vec![last]].concat());
        }

        match Name::new(key.get_ref()) {
            Ok(name) => {
                let schedule = read_schedule(&name, &document.item(key.get_ref(), key, value));
                file.schedules.push((name, schedule));
            }
            Err(error) => document.report_at_key(key, &error.to_string()),
        }

        let room = PROBLEMS_MAX - file.errors.len();
        for error in document.take_problems().0.into_iter().take(room) {
            file.errors.push((key.get_ref().to_string(), error));
        }
    }

    file
}

fn read_schedule(name: &Name, item: &LocatedTomlValue<'_>) -> Option<Schedule> {
    let keys = item.table_reader("a table for each schedule, as in [nightly]")?;
    if let Some(key) = UnparsedSchedule::REJECTED_KEYS
        .into_iter()
        .find(|key| item.value().get(*key).is_some())
    {
        return keys.take(key, |item| {
            item.report_error(UnparsedSchedule::REJECTED_KEYS_REASON)
        });
    }

    let mut has_valid_types = true;
    let mut input = UnparsedSchedule::from_parts(UnparsedSchedule::KEYS.map(|key| {
        let text = keys.take(key, |item| {
            let text = read_part_as_text(key, &item);
            has_valid_types &= text.is_some();
            text
        });
        (key, text)
    }));
    let pairs = keys.take("meta", |item| {
        let pairs = read_meta(&item);
        has_valid_types &= pairs.is_some();
        pairs
    });
    input.meta = pairs.unwrap_or_default();

    let mut schedule = None;
    if has_valid_types {
        match input.parse(name) {
            Ok(parsed) => schedule = Some(parsed),
            Err(error) => report_error(&error, &keys, item),
        }
    }

    let has_unknown_keys = keys.report_unknown_keys();
    if has_unknown_keys { None } else { schedule }
}

/// Reads the value of `key` as the text that a command would give for it.
fn read_part_as_text(key: &str, item: &LocatedTomlValue<'_>) -> Option<String> {
    match (key, item.value()) {
        ("payload", _) | ("max_attempts" | "ordering_key" | "limit_key", DeValue::Integer(_)) => {
            read_payload(item)
        }
        ("cron" | "until", DeValue::Datetime(time)) => Some(time.to_string()),
        _ => item.text("a text in quotes").map(str::to_owned),
    }
}

/// Reports the error at the line of its key, or at the table if that key is missing.
fn report_error(
    error: &ScheduleFieldError,
    keys: &TomlTableReader<'_>,
    table: &LocatedTomlValue<'_>,
) {
    if keys.contains(error.key) {
        keys.take(error.key, |item| item.report_error::<()>(&error.message));
    } else {
        table.report_error::<()>(&error.to_string());
    }
}

fn read_meta(item: &LocatedTomlValue<'_>) -> Option<Vec<(String, String)>> {
    let pair = |key: &str, value: LocatedTomlValue<'_>| {
        Some((key.to_owned(), value.text("a text in quotes")?.to_owned()))
    };
    let pairs = item.table_reader("a table of texts")?.read_entries(pair);

    let are_all_valid = pairs.len() == item.value().as_table()?.len();
    are_all_valid.then_some(pairs)
}

/// Reads a payload: a string is used as it is, and any other value is converted to JSON.
fn read_payload(item: &LocatedTomlValue<'_>) -> Option<String> {
    match item.value() {
        DeValue::String(text) => Some(text.to_string()),
        value => toml_to_json(value)
            .map(|value| value.to_string())
            .or_else(|| {
                item.report_error(
                    "expected a text, a number that JSON has, true, false, a list or a table",
                )
            }),
    }
}

fn toml_to_json(value: &DeValue<'_>) -> Option<Value> {
    Some(match value {
        DeValue::String(text) => Value::String(text.to_string()),
        DeValue::Integer(number) => {
            Value::from(i64::from_str_radix(number.as_str(), number.radix()).ok()?)
        }
        DeValue::Float(number) => {
            let number: f64 = number.as_str().parse().ok()?;
            number.is_finite().then(|| Value::from(number))?
        }
        DeValue::Boolean(value) => Value::from(*value),
        DeValue::Datetime(time) => Value::String(time.to_string()),
        DeValue::Array(items) => Value::Array(
            items
                .iter()
                .map(|item| toml_to_json(item.get_ref()))
                .collect::<Option<_>>()?,
        ),
        DeValue::Table(table) => {
            let mut object = serde_json::Map::new();
            for (key, value) in table {
                object.insert(key.get_ref().to_string(), toml_to_json(value.get_ref())?);
            }
            Value::Object(object)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::{MissedSlotPolicy, OverlapPolicy};

    #[test]
    fn a_file_has_a_table_for_each_schedule_and_one_with_an_error_stops_no_other() {
        let text = r#"
            [nightly]
            cron = "0 2 * * *"
            tz = "europe/berlin"
            kind = "report"
            payload = { all = true, days = [1, 0x10], rate = 0.5 }
            missed = "all"
            overlap = "skip"
            jitter = "30s"
            until = "2030-01-01 00:00"

            [plain]
            cron = "@hourly"
            payload = '{"a": 1}'

            [wrong]
            cron = "61 * * * *"

            [none]

            [typo]
            cron = "@daily"
            zone = "UTC"

            ["a b"]
            cron = "@daily"

            [inf]
            cron = "@daily"
            payload = { rate = inf }
        "#;

        let ParsedSchedulesFile {
            schedules, errors, ..
        } = parse(text);
        let schedule = |name: &str| {
            schedules
                .iter()
                .find(|(known, _)| known.as_str() == name)
                .expect(name)
                .1
                .clone()
        };
        let nightly = schedule("nightly").expect("valid");
        assert_eq!(
            (&*nightly.tz, nightly.kind.as_str(), nightly.queue.as_str()),
            ("Europe/Berlin", "report", "report")
        );
        assert_eq!(nightly.payload, r#"{"all":true,"days":[1,16],"rate":0.5}"#);
        assert_eq!(
            (nightly.missed, nightly.overlap, nightly.jitter_ms),
            (MissedSlotPolicy::All, OverlapPolicy::Skip, 30_000)
        );
        assert_eq!(nightly.until_ms, Some(1_893_452_400_000));

        let plain = schedule("plain").expect("valid");
        assert_eq!(
            (&*plain.payload, plain.kind.as_str(), &*plain.tz),
            (r#"{"a": 1}"#, "plain", "UTC")
        );

        assert_eq!(
            [
                schedule("wrong"),
                schedule("none"),
                schedule("typo"),
                schedule("inf")
            ],
            [None, None, None, None]
        );
        for ((_, problem), part) in errors.iter().zip([
            "schedules.toml:17: wrong.cron: minute: expected 0 to 59",
            "schedules.toml:19: none: cron: expected an expression",
            "schedules.toml:23: typo.zone: unknown key: expected one of cron, deadline, jitter,",
            "schedules.toml:25: ",
            "schedules.toml:30: inf.payload: expected a text, a number that JSON has",
        ]) {
            assert!(problem.starts_with(part), "{problem}");
        }
        let names: Vec<&str> = errors.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["wrong", "none", "typo", "a b", "inf"]);
        assert!(!parse("[a").is_complete);
    }

    #[test]
    fn a_file_with_too_many_errors_is_refused_whole() {
        let invalid_tables = |count| {
            (0..count)
                .map(|n| format!("[s{n}]\ncron = 'x'\n"))
                .collect::<String>()
        };
        let all = parse(&invalid_tables(PROBLEMS_MAX));
        assert_eq!(
            (all.is_complete, all.schedules.len(), all.errors.len()),
            (true, PROBLEMS_MAX, PROBLEMS_MAX)
        );

        let refused = parse(&invalid_tables(PROBLEMS_MAX + 1));
        assert!(!refused.is_complete && refused.schedules.is_empty());
        let refused = refused.problems().join("\n");
        assert!(
            refused.ends_with("schedules.toml: it has 100 errors or more: the rest is not read"),
            "{refused}"
        );
    }

    #[test]
    fn a_file_over_the_limit_is_not_read() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let PathState::File(mut fingerprint) = PathState::at(file.path()) else {
            panic!("a file")
        };
        // A read would notice that the file has another size, and return `None`.
        fingerprint.len = MANIFEST_BYTES_MAX + 1;
        let reason = format!(
            "expected at most {MANIFEST_BYTES_MAX} bytes, got {}",
            fingerprint.len
        );
        assert_eq!(
            read_if_unchanged(file.path(), &fingerprint),
            Some(ParsedSchedulesFile::unreadable(&reason))
        );
    }
}
