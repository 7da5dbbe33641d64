//! Reads TOML files strictly: unknown keys are errors, each error names file, line and key, and all errors of a file
//! are reported together.
//!
//! Messages quote a text only where the caller allows it: a value may be a secret.

use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::ops::RangeInclusive;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use crate::problems::{ValidationErrors, truncate_middle};
use crate::units::{self, UnitParseError};

mod nesting;

/// The maximum number of entries in a list, or in a table whose keys are names.
pub(crate) const ENTRIES_MAX: usize = 1_000;
/// The maximum number of errors reported per file.
pub const PROBLEMS_MAX: usize = 100;
/// How much of a quoted key a message shows.
const QUOTED_KEY_BYTES_MAX: usize = 100;

/// A file, and its errors so far.
pub struct TomlDocument<'a> {
    file_name: &'a str,
    text: &'a str,
    /// The offsets of all line ends.
    line_ends: OnceCell<Vec<usize>>,
    /// Each message with the offset that it refers to.
    problems: RefCell<Vec<(usize, String)>>,
}

/// One value and its location in the file.
#[derive(Clone, Copy)]
pub struct LocatedTomlValue<'a> {
    document: &'a TomlDocument<'a>,
    path: &'a str,
    offset: usize,
    value: &'a DeValue<'a>,
}

/// A table whose keys are read one by one.
pub struct TomlTableReader<'a> {
    document: &'a TomlDocument<'a>,
    path: String,
    table: &'a DeTable<'a>,
    known_keys: RefCell<Vec<&'static str>>,
}

impl<'a> TomlDocument<'a> {
    /// `file_name` is the prefix of all messages.
    pub fn new(file_name: &'a str, text: &'a str) -> Self {
        Self {
            file_name,
            text,
            line_ends: OnceCell::new(),
            problems: RefCell::default(),
        }
    }

    /// Parses the file.
    ///
    /// # Errors
    /// When it is not TOML, or nested too deep. The message does not quote the file.
    pub fn parse_table(text: &'a str, file_name: &str) -> Result<DeTable<'a>, ValidationErrors> {
        let line_at = |offset| TomlDocument::new(file_name, text).line_at(offset);

        if let Some(offset) = nesting::too_deep_at(text) {
            let line = line_at(offset);
            let max = nesting::DEPTH_MAX;
            let message = format!("expected at most {max} levels of tables and lists, got more");
            return Err(ValidationErrors::one(format!(
                "{file_name}:{line}: {message}"
            )));
        }

        let error = match DeTable::parse(text) {
            Ok(table) => return Ok(table.into_inner()),
            Err(error) => error,
        };

        // The error's `Display` quotes the line, which may contain a password.
        let offset = error.span().map_or(0, |span| span.start);
        let line = line_at(offset);
        Err(ValidationErrors::one(format!(
            "{file_name}:{line}: not valid TOML: {}",
            error.message()
        )))
    }

    /// Starts reading the top-level table of the file.
    pub fn table_reader(&'a self, table: &'a DeTable<'a>) -> TomlTableReader<'a> {
        TomlTableReader {
            document: self,
            path: String::new(),
            table,
            known_keys: RefCell::default(),
        }
    }

    /// Wraps a value that is not read through [`Self::table_reader`].
    pub fn item(
        &'a self,
        path: &'a str,
        key: &Spanned<DeString<'_>>,
        value: &'a Spanned<DeValue<'a>>,
    ) -> LocatedTomlValue<'a> {
        LocatedTomlValue {
            document: self,
            path,
            offset: key.span().start,
            value: value.get_ref(),
        }
    }

    /// Takes the errors reported so far, in the order of the file.
    pub fn take_problems(&self) -> ValidationErrors {
        let mut problems = self.problems.take();
        problems.sort_by_key(|(offset, _)| *offset);
        ValidationErrors(problems.into_iter().map(|(_, message)| message).collect())
    }

    /// Whether it has [`PROBLEMS_MAX`] errors. Further ones are dropped.
    pub fn has_max_problems(&self) -> bool {
        self.problems.borrow().len() >= PROBLEMS_MAX
    }

    /// Reports an error at a key.
    pub fn report_at_key(&self, key: &Spanned<DeString<'_>>, message: &str) {
        self.add_problem(key.span().start, message);
    }

    fn report(&self, offset: usize, path: &str, message: &str) {
        self.add_problem(offset, &format!("{path}: {message}"));
    }

    fn add_problem(&self, offset: usize, message: &str) {
        if self.has_max_problems() {
            return;
        }

        let line = self.line_at(offset);
        let message = format!("{}:{line}: {}", self.file_name, truncate_middle(message));
        self.problems.borrow_mut().push((offset, message));
    }

    fn line_at(&self, offset: usize) -> usize {
        let line_ends = self.line_ends.get_or_init(|| {
            self.text
                .match_indices('\n')
                .map(|(offset, _)| offset)
                .collect()
        });
        line_ends.partition_point(|end| *end < offset) + 1
    }
}

/// The type of a value, for messages.
pub fn describe_type(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a number",
        DeValue::Float(_) => "a fraction",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}

impl<'a> TomlTableReader<'a> {
    /// Marks `key` as known, and returns whether the table has it.
    pub fn contains(&self, key: &'static str) -> bool {
        self.take(key, |_| Some(())).is_some()
    }

    /// Reads the value of an optional key. `read` reports errors in it.
    pub fn take<T>(
        &self,
        key: &'static str,
        read: impl FnOnce(LocatedTomlValue<'_>) -> Option<T>,
    ) -> Option<T> {
        self.known_keys.borrow_mut().push(key);
        let (spanned_key, value) = self.table.iter().find(|(name, _)| name.get_ref() == key)?;

        let path = self.path_of(key);
        read(LocatedTomlValue {
            document: self.document,
            path: &path,
            offset: spanned_key.span().start,
            value: value.get_ref(),
        })
    }

    /// Reads all entries of a table whose keys are names. `read` reports errors in an entry.
    pub fn read_entries<T>(
        self,
        mut read: impl FnMut(&str, LocatedTomlValue<'_>) -> Option<T>,
    ) -> Vec<T> {
        if self.table.len() > ENTRIES_MAX {
            // Report the error at the first key, because the table itself may have no line.
            let key_offsets = self.table.keys().map(|key| key.span().start);
            let first_offset = key_offsets.min().unwrap_or(0);
            let message = too_many_entries_message(self.table.len());
            self.document.report(first_offset, &self.path, &message);
            return Vec::new();
        }

        let entries = self.table.iter().filter_map(|(key, value)| {
            let path = self.path_of(key.get_ref());
            let item = LocatedTomlValue {
                document: self.document,
                path: &path,
                offset: key.span().start,
                value: value.get_ref(),
            };
            read(key.get_ref(), item)
        });
        entries.collect()
    }

    /// Reports all keys that were not read. Returns whether there are any.
    pub fn report_unknown_keys(self) -> bool {
        let mut known = self.known_keys.take();
        known.sort_unstable();
        known.dedup();

        let mut has_unknown = false;
        for key in self.table.keys() {
            if known.contains(&key.get_ref().as_ref()) {
                continue;
            }

            let path = self.path_of(key.get_ref());
            let message = format!("unknown key: expected one of {}", known.join(", "));
            self.document.report(key.span().start, &path, &message);
            has_unknown = true;
        }
        has_unknown
    }

    fn path_of(&self, key: &str) -> String {
        // Show the key as TOML does. A key that isn't bare may contain anything, so it is quoted.
        let is_bare_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
        let is_bare = !key.is_empty() && key.bytes().all(is_bare_byte);
        let key = if is_bare {
            key.to_owned()
        } else {
            let truncated = hourhand_core::outcome::capped(key.to_owned(), QUOTED_KEY_BYTES_MAX);
            format!("{truncated:?}")
        };

        if self.path.is_empty() {
            key
        } else {
            format!("{}.{key}", self.path)
        }
    }
}

impl<'a> LocatedTomlValue<'a> {
    /// Reports an error in this value. Always returns `None`, for the caller to pass on.
    pub fn report_error<T>(&self, message: &str) -> Option<T> {
        self.document.report(self.offset, self.path, message);
        None
    }

    fn report_wrong_type<T>(&self, expected: &str) -> Option<T> {
        self.report_error(&format!(
            "expected {expected}, got {}",
            describe_type(self.value)
        ))
    }

    pub fn value(&self) -> &'a DeValue<'a> {
        self.value
    }

    pub fn line(&self) -> usize {
        self.document.line_at(self.offset)
    }

    /// The prefix of messages about the value: file, line and key.
    pub fn origin(&self) -> String {
        format!("{}:{}: {}", self.document.file_name, self.line(), self.path)
    }

    pub fn is_text(&self) -> bool {
        matches!(self.value, DeValue::String(_))
    }

    pub fn is_list(&self) -> bool {
        matches!(self.value, DeValue::Array(_))
    }

    pub fn is_empty_list(&self) -> bool {
        matches!(self.value, DeValue::Array(items) if items.is_empty())
    }

    pub fn is_table(&self) -> bool {
        matches!(self.value, DeValue::Table(_))
    }

    /// A text. `expected` describes it in messages, which do not quote the value.
    pub fn text(&self, expected: &str) -> Option<&'a str> {
        match self.value {
            DeValue::String(text) => Some(text),
            _ => self.report_wrong_type(expected),
        }
    }

    /// A text that `parse` accepts. The message of `parse` may quote it.
    pub fn parsed<T, E: Display>(
        &self,
        expected: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        match parse(self.text(expected)?) {
            Ok(value) => Some(value),
            Err(error) => self.report_error(&error.to_string()),
        }
    }

    pub fn boolean(&self) -> Option<bool> {
        self.boolean_or("true or false")
    }

    /// Like `boolean`, for a key that also accepts other types. `expected` lists them for the message.
    pub fn boolean_or(&self, expected: &str) -> Option<bool> {
        match self.value {
            DeValue::Boolean(value) => Some(*value),
            _ => self.report_wrong_type(expected),
        }
    }

    /// A whole number within `bounds`, written as `3`, `3.0` or `"3"`.
    pub fn whole_number(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        let expected = format!("a whole number from {} to {}", bounds.start(), bounds.end());
        let (value, literal) = match self.value {
            DeValue::Integer(number) => {
                let value = u64::from_str_radix(number.as_str(), number.radix()).ok();
                (value, number.to_string())
            }
            DeValue::Float(number) => (
                units::parse_whole_number(number.as_str()).ok(),
                number.to_string(),
            ),
            DeValue::String(text) if units::parse_whole_number(text).is_ok() => {
                (units::parse_whole_number(text).ok(), text.to_string())
            }
            _ => return self.report_wrong_type(&expected),
        };

        match value {
            Some(value) if bounds.contains(&value) => Some(value),
            _ => self.report_error(&format!("expected {expected}, got {literal}")),
        }
    }

    /// Like [`Self::whole_number`], for `u32`.
    pub fn whole_u32(&self, bounds: RangeInclusive<u32>) -> Option<u32> {
        let wide = u64::from(*bounds.start())..=u64::from(*bounds.end());
        self.whole_number(wide)
            .and_then(|value| u32::try_from(value).ok())
    }

    /// A fraction from 0 to 1, or a percentage.
    pub fn fraction(&self) -> Option<f64> {
        const EXPECTED: &str = "a fraction from 0.0 to 1.0, or a text such as \"20%\"";

        let (value, literal) = match self.value {
            DeValue::Float(number) => (number.as_str().parse::<f64>().ok(), number.to_string()),
            DeValue::Integer(number) => {
                let integer = i64::from_str_radix(number.as_str(), number.radix()).ok();
                (integer.map(|integer| integer as f64), number.to_string())
            }
            DeValue::String(text) => (parse_percentage(text), format!("{text:?}")),
            _ => return self.report_wrong_type(EXPECTED),
        };

        match value {
            Some(value) if (0.0..=1.0).contains(&value) => Some(value),
            _ => self.report_error(&format!("expected {EXPECTED}, got {literal}")),
        }
    }

    pub fn duration_ms(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        self.parse_within(
            &bounds,
            "a duration such as \"3s\"",
            units::parse_duration_ms,
            format_duration_ms,
        )
    }

    pub fn size_bytes(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        self.parse_within(
            &bounds,
            "a size such as \"64MiB\"",
            units::parse_size_bytes,
            format_size_bytes,
        )
    }

    fn parse_within(
        &self,
        bounds: &RangeInclusive<u64>,
        expected: &str,
        parse: fn(&str) -> Result<u64, UnitParseError>,
        format_bound: fn(u64) -> String,
    ) -> Option<u64> {
        self.parsed(expected, |text| {
            let value = parse(text)?;
            if bounds.contains(&value) {
                return Ok(value);
            }

            let min = format_bound(*bounds.start());
            let max = format_bound(*bounds.end());
            Err(format!("expected {min} to {max}, got {text:?}"))
        })
    }

    /// A number, size or duration as in the runner's settings: `none` or `off` for no limit.
    pub fn limit(&self, parse: fn(&str) -> Result<u64, UnitParseError>) -> Option<Option<u64>> {
        let text = match self.value {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) if number.radix() == 10 => number.to_string(),
            DeValue::Float(number) if units::parse_whole_number(number.as_str()).is_ok() => {
                number.to_string()
            }
            _ => return self.report_wrong_type("a text in quotes or a whole number"),
        };

        match units::parse_limit(&text, parse) {
            Ok(limit) => Some(limit),
            Err(error) => self.report_error(&error.to_string()),
        }
    }

    /// A list. `read` reports errors in an item, each at its own line.
    pub fn list<T>(
        &self,
        expected: &str,
        mut read: impl FnMut(LocatedTomlValue<'_>) -> Option<T>,
    ) -> Option<Vec<T>> {
        let DeValue::Array(items) = self.value else {
            return self.report_wrong_type(expected);
        };
        if items.len() > ENTRIES_MAX {
            return self.report_error(&too_many_entries_message(items.len()));
        }

        let read_item = |item: &'a Spanned<DeValue<'a>>| {
            read(LocatedTomlValue {
                document: self.document,
                path: self.path,
                offset: item.span().start,
                value: item.get_ref(),
            })
        };
        // Two steps, so that the items after an invalid one report their errors too.
        let values: Vec<Option<T>> = items.iter().map(read_item).collect();
        values.into_iter().collect()
    }

    /// Starts reading this value as a table.
    pub fn table_reader(&self, expected: &str) -> Option<TomlTableReader<'a>> {
        let DeValue::Table(table) = self.value else {
            return self.report_wrong_type(expected);
        };

        Some(TomlTableReader {
            document: self.document,
            path: self.path.to_owned(),
            table,
            known_keys: RefCell::default(),
        })
    }
}

/// Parses `20%` as 0.2.
fn parse_percentage(text: &str) -> Option<f64> {
    let percent: u32 = text.strip_suffix('%')?.trim().parse().ok()?;
    Some(f64::from(percent) / 100.0)
}

fn too_many_entries_message(entries: usize) -> String {
    format!("expected at most {ENTRIES_MAX} entries, got {entries}")
}

/// A duration as a setting would have it, in the largest unit that divides it: `90s`.
pub fn format_duration_ms(ms: u64) -> String {
    for (unit, name) in [
        (86_400_000, "d"),
        (3_600_000, "h"),
        (60_000, "m"),
        (1_000, "s"),
    ] {
        if ms >= unit && ms.is_multiple_of(unit) {
            return format!("{}{name}", ms / unit);
        }
    }
    format!("{ms}ms")
}

/// A size as a setting would have it, in the largest unit that divides it: `64MiB`.
pub fn format_size_bytes(bytes: u64) -> String {
    for (shift, name) in [(30, "GiB"), (20, "MiB"), (10, "KiB")] {
        if bytes >= 1 << shift && bytes.trailing_zeros() >= shift {
            return format!("{}{name}", bytes >> shift);
        }
    }
    format!("{bytes}B")
}
