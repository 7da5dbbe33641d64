//! Reads TOML files strictly: unknown keys are errors, each error names file, line and key, and all errors of a file
//! are reported together.
//!
//! Messages quote a text only where the caller allows it: a value may be a secret.

use std::cell::{OnceCell, RefCell};
use std::ops::RangeInclusive;

use toml::Spanned;
use toml::de::{DeString, DeTable, DeValue};

use crate::problems::{Problems, cut_short};
use crate::text::pasted_at;
use crate::units;

mod nesting;

/// The maximum number of entries in a list, or in a table whose keys are names.
pub(crate) const ENTRIES_MAX: usize = 1_000;
/// The maximum number of errors reported per file.
pub const PROBLEMS_MAX: usize = 100;

/// A file, and its errors so far.
pub struct Document<'a> {
    shown: &'a str,
    text: &'a str,
    /// The offsets of all line ends.
    line_ends: OnceCell<Vec<usize>>,
    problems: RefCell<Vec<(usize, String)>>,
}

/// One value and its location in the file.
#[derive(Clone, Copy)]
pub struct Item<'a> {
    document: &'a Document<'a>,
    path: &'a str,
    at: usize,
    value: &'a DeValue<'a>,
}

/// A table whose keys are read one by one.
pub struct Keys<'a> {
    document: &'a Document<'a>,
    path: String,
    table: &'a DeTable<'a>,
    known: RefCell<Vec<&'static str>>,
}

impl<'a> Document<'a> {
    /// `shown` is the name of the file in messages.
    pub fn new(shown: &'a str, text: &'a str) -> Self {
        Self {
            shown,
            text,
            line_ends: OnceCell::new(),
            problems: RefCell::default(),
        }
    }

    /// Parses the file.
    ///
    /// # Errors
    /// When it is not TOML, or nested too deep. The message does not quote the file.
    pub fn table(text: &'a str, shown: &str) -> Result<DeTable<'a>, Problems> {
        let line_of = |at| Document::new(shown, text).line_of(at);
        if let Some(at) = nesting::too_deep_at(text) {
            let (line, most) = (line_of(at), nesting::DEPTH_MAX);
            let message = format!("expected at most {most} levels of tables and lists, got more");
            return Err(Problems::one(format!("{shown}:{line}: {message}")));
        }
        // The library's own message quotes the line, which may contain a password.
        DeTable::parse(text)
            .map(Spanned::into_inner)
            .map_err(|error| {
                let at = error.span().map_or(0, |span| span.start);
                let (line, pasted) = (line_of(at), pasted_at(text, at));
                Problems::one(format!(
                    "{shown}:{line}: not valid TOML: {}{pasted}",
                    error.message()
                ))
            })
    }

    pub fn keys(&'a self, table: &'a DeTable<'a>) -> Keys<'a> {
        Keys {
            document: self,
            path: String::new(),
            table,
            known: RefCell::default(),
        }
    }

    /// Wraps a value that is not read through [`Self::keys`].
    pub fn item(
        &'a self,
        path: &'a str,
        key: &Spanned<DeString<'_>>,
        value: &'a Spanned<DeValue<'a>>,
    ) -> Item<'a> {
        Item {
            document: self,
            path,
            at: key.span().start,
            value: value.get_ref(),
        }
    }

    /// The errors, in the order of the file.
    pub fn problems(&self) -> Problems {
        let mut problems = self.problems.take();
        problems.sort_by_key(|(at, _)| *at);
        Problems(problems.into_iter().map(|(_, message)| message).collect())
    }

    /// Whether it has [`PROBLEMS_MAX`] errors. Further ones are dropped.
    pub fn is_full(&self) -> bool {
        self.problems.borrow().len() >= PROBLEMS_MAX
    }

    /// Reports an error at a key.
    pub fn stray(&self, key: &Spanned<DeString<'_>>, message: &str) {
        self.note(key.span().start, message);
    }

    fn report(&self, at: usize, path: &str, message: &str) {
        self.note(at, &format!("{path}: {message}"));
    }

    fn note(&self, at: usize, message: &str) {
        if !self.is_full() {
            let message = format!(
                "{}:{}: {}",
                self.shown,
                self.line_of(at),
                cut_short(message)
            );
            self.problems.borrow_mut().push((at, message));
        }
    }

    fn line_of(&self, at: usize) -> usize {
        let ends = self
            .line_ends
            .get_or_init(|| self.text.match_indices('\n').map(|(at, _)| at).collect());
        ends.partition_point(|end| *end < at) + 1
    }
}

/// The type of a value, for messages.
pub fn sort_of(value: &DeValue<'_>) -> &'static str {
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

impl<'a> Keys<'a> {
    pub fn item(&self, key: &'static str) -> Option<(String, &'a Spanned<DeValue<'a>>, usize)> {
        self.known.borrow_mut().push(key);
        let (found, value) = self.table.iter().find(|(k, _)| k.get_ref() == key)?;
        Some((self.path_of(key), value, found.span().start))
    }

    /// Reads the value of an optional key. `read` reports errors in it.
    pub fn take<T>(
        &self,
        key: &'static str,
        read: impl FnOnce(Item<'_>) -> Option<T>,
    ) -> Option<T> {
        let (path, value, at) = self.item(key)?;
        read(Item {
            document: self.document,
            path: &path,
            at,
            value: value.get_ref(),
        })
    }

    /// Reads all entries of a table whose keys are names. `read` reports errors in an entry.
    pub fn each<T>(self, mut read: impl FnMut(&str, Item<'_>) -> Option<T>) -> Vec<T> {
        if self.table.len() > ENTRIES_MAX {
            // Report the error at the first key, because the table itself may have no line.
            let at = self
                .table
                .keys()
                .map(|key| key.span().start)
                .min()
                .unwrap_or(0);
            self.document
                .report(at, &self.path, &too_many(self.table.len()));
            return Vec::new();
        }
        let entries = self.table.iter().filter_map(|(key, value)| {
            let path = self.path_of(key.get_ref());
            let at = key.span().start;
            let item = Item {
                document: self.document,
                path: &path,
                at,
                value: value.get_ref(),
            };
            read(key.get_ref(), item)
        });
        entries.collect()
    }

    /// Reports all keys that were not read. Returns whether there are any.
    pub fn end(self) -> bool {
        let mut known = self.known.take();
        known.sort_unstable();
        known.dedup();
        let mut found = false;
        for key in self
            .table
            .keys()
            .filter(|key| !known.contains(&key.get_ref().as_ref()))
        {
            let message = format!("unknown key: expected one of {}", known.join(", "));
            self.document
                .report(key.span().start, &self.path_of(key.get_ref()), &message);
            found = true;
        }
        found
    }

    fn path_of(&self, key: &str) -> String {
        // Show the key as TOML does. A key that isn't bare may contain anything, so it is quoted.
        let bare = !key.is_empty()
            && key
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b));
        let key = if bare {
            key.to_owned()
        } else {
            format!("{:?}", hourhand_core::outcome::capped(key.to_owned(), 100))
        };
        if self.path.is_empty() {
            key
        } else {
            format!("{}.{key}", self.path)
        }
    }
}

impl<'a> Item<'a> {
    /// Reports an error in this value.
    pub fn wrong<T>(&self, message: &str) -> Option<T> {
        self.document.report(self.at, self.path, message);
        None
    }

    fn expected<T>(&self, what: &str) -> Option<T> {
        self.wrong(&format!("expected {what}, got {}", sort_of(self.value)))
    }

    pub fn value(&self) -> &'a DeValue<'a> {
        self.value
    }

    pub fn line(&self) -> usize {
        self.document.line_of(self.at)
    }

    /// The prefix of messages about the value: file, line and key.
    pub fn origin(&self) -> String {
        format!("{}:{}: {}", self.document.shown, self.line(), self.path)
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

    /// A text. `what` describes it in messages, which do not quote the value.
    pub fn text(&self, what: &str) -> Option<&'a str> {
        match self.value {
            DeValue::String(text) => Some(text),
            _ => self.expected(what),
        }
    }

    /// A text that `parse` accepts. The message of `parse` may quote it.
    pub fn parsed<T>(
        &self,
        what: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        match parse(self.text(what)?) {
            Ok(value) => Some(value),
            Err(message) => self.wrong(&message),
        }
    }

    pub fn boolean(&self) -> Option<bool> {
        self.boolean_or("true or false")
    }

    /// Like `boolean`, for a key that also accepts other types. `what` lists them for the message.
    pub fn boolean_or(&self, what: &str) -> Option<bool> {
        match self.value {
            DeValue::Boolean(value) => Some(*value),
            _ => self.expected(what),
        }
    }

    pub fn whole(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        let what = format!("a whole number from {} to {}", bounds.start(), bounds.end());
        let (value, number) = match self.value {
            DeValue::Integer(number) => (
                u64::from_str_radix(number.as_str(), number.radix()).ok(),
                number.to_string(),
            ),
            DeValue::Float(number) => (units::whole(number.as_str()).ok(), number.to_string()),
            DeValue::String(text) if units::whole(text).is_ok() => {
                (units::whole(text).ok(), text.to_string())
            }
            _ => return self.expected(&what),
        };
        match value.filter(|value| bounds.contains(value)) {
            Some(value) => Some(value),
            None => self.wrong(&format!("expected {what}, got {number}")),
        }
    }

    /// Like `whole`, for `u32`.
    pub fn whole_u32(&self, bounds: RangeInclusive<u32>) -> Option<u32> {
        let wide = u64::from(*bounds.start())..=u64::from(*bounds.end());
        self.whole(wide).and_then(|value| u32::try_from(value).ok())
    }

    /// A fraction from 0 to 1, or a percentage.
    pub fn part(&self) -> Option<f64> {
        const WHAT: &str = "a fraction from 0.0 to 1.0, or a text such as \"20%\"";
        let (value, shown) = match self.value {
            DeValue::Float(number) => (number.as_str().parse::<f64>().ok(), number.to_string()),
            DeValue::Integer(number) => (
                i64::from_str_radix(number.as_str(), number.radix())
                    .ok()
                    .map(|n| n as f64),
                number.to_string(),
            ),
            DeValue::String(text) => {
                let digits = text.strip_suffix('%').map(str::trim);
                (
                    digits
                        .and_then(|d| d.parse::<u32>().ok())
                        .map(|n| f64::from(n) / 100.0),
                    format!("{text:?}"),
                )
            }
            _ => return self.expected(WHAT),
        };
        match value.filter(|value| (0.0..=1.0).contains(value)) {
            Some(value) => Some(value),
            None => self.wrong(&format!("expected {WHAT}, got {shown}")),
        }
    }

    pub fn duration_ms(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        self.within(
            &bounds,
            "a duration such as \"3s\"",
            units::duration_ms,
            units_of_ms,
        )
    }

    pub fn size_bytes(&self, bounds: RangeInclusive<u64>) -> Option<u64> {
        self.within(
            &bounds,
            "a size such as \"64MiB\"",
            units::size_bytes,
            units_of_bytes,
        )
    }

    fn within(
        &self,
        bounds: &RangeInclusive<u64>,
        what: &str,
        parse: fn(&str) -> Result<u64, String>,
        shown: fn(u64) -> String,
    ) -> Option<u64> {
        self.parsed(what, |text| {
            let value = parse(text)?;
            let (least, most) = (shown(*bounds.start()), shown(*bounds.end()));
            let is_within = bounds.contains(&value).then_some(value);
            is_within.ok_or_else(|| format!("expected {least} to {most}, got {text:?}"))
        })
    }

    /// A number, size or duration as in the runner's settings: `none` or `off` for no limit.
    pub fn limit(&self, parse: fn(&str) -> Result<u64, String>) -> Option<Option<u64>> {
        let text = match self.value {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) if number.radix() == 10 => number.to_string(),
            DeValue::Float(number) if units::whole(number.as_str()).is_ok() => number.to_string(),
            _ => return self.expected("a text in quotes or a whole number"),
        };
        match units::limit(&text, parse) {
            Ok(limit) => Some(limit),
            Err(message) => self.wrong(&message),
        }
    }

    /// A list. `read` reports errors in an item, each at its own line.
    pub fn list<T>(
        &self,
        what: &str,
        mut read: impl FnMut(Item<'_>) -> Option<T>,
    ) -> Option<Vec<T>> {
        let DeValue::Array(items) = self.value else {
            return self.expected(what);
        };
        if items.len() > ENTRIES_MAX {
            return self.wrong(&too_many(items.len()));
        }
        let read = |item: &'a Spanned<DeValue<'a>>| {
            read(Item {
                document: self.document,
                path: self.path,
                at: item.span().start,
                value: item.get_ref(),
            })
        };
        let all: Vec<Option<T>> = items.iter().map(read).collect();
        all.into_iter().collect()
    }

    pub fn keys(&self, what: &str) -> Option<Keys<'a>> {
        match self.value {
            DeValue::Table(table) => {
                let path = self.path.to_owned();
                Some(Keys {
                    document: self.document,
                    path,
                    table,
                    known: RefCell::default(),
                })
            }
            _ => self.expected(what),
        }
    }
}

fn too_many(entries: usize) -> String {
    format!("expected at most {ENTRIES_MAX} entries, got {entries}")
}

pub fn units_of_ms(ms: u64) -> String {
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

pub fn units_of_bytes(bytes: u64) -> String {
    for (shift, name) in [(30, "GiB"), (20, "MiB"), (10, "KiB")] {
        if bytes >= 1 << shift && bytes.trailing_zeros() >= shift {
            return format!("{}{name}", bytes >> shift);
        }
    }
    format!("{bytes}B")
}
