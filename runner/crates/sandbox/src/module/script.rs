//! Parses a `.sql` handler: its statements, and the `:name`s in them. The text of a statement stays as it is written.

mod split;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::OnceLock;

use hourhand_sql::{Access, Dialect, Grant, Isolation, Statement, TimeZone, Token, unlocked_copy};
use hourhand_util::text;

use self::split::{Fault, Splitter, is_name, name_in, refused};
use crate::LoadError;

/// The largest `.sql` handler, in bytes.
pub const SCRIPT_BYTES_MAX: u64 = 256 << 10;
/// The most statements, and the most `:name`s, of one file.
const STATEMENTS_MAX: usize = 100;
const NAMES_MAX: usize = 1_000;
/// The most keys in one name, such as the two of `:order.id`.
const KEYS_MAX: usize = 8;
/// The prefix of the names that stand for fields of the job.
const FACT_PREFIX: &str = "hourhand.";
/// The statements of PostgreSQL that take parameters, besides `CREATE TABLE … AS`.
const WITH_PARAMETERS: &str =
    "( select insert update delete merge with values table call explain declare";

/// A `.sql` handler, as each dialect reads it. Only its manifest shows which one counts.
#[derive(Debug)]
pub struct Script([ScriptInDialect; 3]);

/// The result of parsing a file in one dialect.
#[derive(Debug)]
struct ScriptInDialect {
    dialect: Dialect,
    parsed: Result<Vec<Step>, ScriptParseError>,
}

#[derive(Debug)]
struct ScriptParseError {
    /// How far the dialect has read the file, in bytes.
    offset: usize,
    error: LoadError,
}

impl ScriptParseError {
    fn new(fault: Fault, text: &str) -> Self {
        let message = format!("line {}: {}", line(text, fault.at), fault.message);
        let error = if fault.is_cut {
            LoadError::Incomplete(message)
        } else {
            LoadError::Refused(message)
        };
        Self {
            offset: fault.at,
            error: error.tidied(),
        }
    }

    /// The error of the dialect that has read furthest. In a tie, the earlier one wins.
    fn furthest<'a>(earlier: Option<&'a Self>, next: &'a Self) -> &'a Self {
        match earlier {
            Some(earlier) if earlier.offset >= next.offset => earlier,
            _ => next,
        }
    }
}

/// One statement.
#[derive(Debug)]
pub(crate) struct Step {
    /// The line on which it begins, from 1.
    pub(crate) line: usize,
    /// Its text, without the semicolon.
    pub(crate) text: String,
    /// Where each `:name` is in the text.
    pub(crate) names: Vec<Range<usize>>,
    /// What each name stands for.
    pub(crate) sources: Vec<Source>,
    /// The times in RFC 3339 that it uses without a conversion.
    raw_times: Vec<Moment>,
    /// The warning if it changes rows that an earlier statement has copied.
    copy_warning: Option<String>,
    /// Whether it has `RETURNING`.
    pub(crate) returns_changes: bool,
    /// For each access, why the statement cannot run with it. Cached, because each job needs it.
    refusals: [OnceLock<Option<String>>; Access::ALL.len()],
}

impl Step {
    pub(crate) fn statement(&self) -> Statement<'_> {
        Statement {
            names: &self.names,
            ..Statement::of(&self.text)
        }
    }
}

/// Where the value of a name comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// Keys of the payload, joined by dots.
    Payload(String),
    Fact(Fact),
}

/// A field of the job that a statement can use as `:hourhand.NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fact {
    JobId,
    Attempt,
    Time(Moment, Form),
}

/// A time of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Enqueued,
    Scheduled,
}

/// How a time is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Rfc3339,
    Utc,
    Milliseconds,
    /// The date in the schedule's zone.
    Day,
}

const FACTS: [(&str, Fact); 9] = [
    ("job_id", Fact::JobId),
    ("attempt", Fact::Attempt),
    ("enqueued_utc", Fact::Time(Moment::Enqueued, Form::Utc)),
    (
        "enqueued_ms",
        Fact::Time(Moment::Enqueued, Form::Milliseconds),
    ),
    ("scheduled_utc", Fact::Time(Moment::Scheduled, Form::Utc)),
    (
        "scheduled_ms",
        Fact::Time(Moment::Scheduled, Form::Milliseconds),
    ),
    ("scheduled_day", Fact::Time(Moment::Scheduled, Form::Day)),
    ("enqueued_at", Fact::Time(Moment::Enqueued, Form::Rfc3339)),
    (
        "scheduled_for",
        Fact::Time(Moment::Scheduled, Form::Rfc3339),
    ),
];

impl Fact {
    /// Its `:name`.
    pub(crate) fn name(self) -> String {
        let name = FACTS
            .iter()
            .find(|(_, fact)| *fact == self)
            .map_or("", |(name, _)| name);
        format!(":{FACT_PREFIX}{name}")
    }
}

/// Checks the contents of a `.sql` handler.
///
/// # Errors
/// When a runner would refuse them.
pub fn check_script(bytes: &[u8]) -> Result<(), LoadError> {
    Script::parse(bytes).map(drop)
}

impl Script {
    /// Reads a file. If no dialect accepts it, the error is from the one that reads furthest.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, LoadError> {
        let script = Self::read(bytes)?;

        let mut furthest = None;
        for candidate in &script.0 {
            match &candidate.parsed {
                Ok(_) => return Ok(script),
                Err(error) => furthest = Some(ScriptParseError::furthest(furthest, error)),
            }
        }

        match furthest {
            Some(furthest) => Err(furthest.error.clone()),
            None => Ok(script),
        }
    }

    /// Reads a file for [`Self::review`].
    ///
    /// # Errors
    /// When it is no text.
    pub fn read(bytes: &[u8]) -> Result<Self, LoadError> {
        let text = text_of(bytes).map_err(LoadError::tidied)?;
        let parse_in = |dialect| ScriptInDialect {
            dialect,
            parsed: steps(dialect, &text).map_err(|fault| ScriptParseError::new(fault, &text)),
        };
        Ok(Self(Dialect::ALL.map(parse_in)))
    }

    /// Its statements for a database. If the dialect is unknown, the first that can run them counts.
    pub(crate) fn steps(
        &self,
        dialect: Option<Dialect>,
        access: Access,
    ) -> Result<(Dialect, &[Step]), String> {
        let mut access_refusal = None;
        let mut parse_error = None;

        for candidate in &self.0 {
            if dialect.is_some_and(|known| known != candidate.dialect) {
                continue;
            }
            match &candidate.parsed {
                Ok(steps) => match first_access_refusal(steps, candidate.dialect, access) {
                    None => return Ok((candidate.dialect, steps)),
                    refusal => access_refusal = access_refusal.or(refusal),
                },
                Err(error) => parse_error = Some(ScriptParseError::furthest(parse_error, error)),
            }
        }

        // A dialect that refuses the access has read the whole file, so its message comes first.
        let message = access_refusal.or_else(|| Some(parse_error?.error.to_string()));
        Err(message.unwrap_or_default())
    }

    /// The warning for a deploy, if it can lose rows in the database of this grant. Blocking, like [`Self::review`].
    pub fn copy_warning(&self, grant: &Grant) -> Option<String> {
        let dialect = dialect_of(grant);
        let (_, steps) = self.steps(dialect, grant.access).ok()?;

        copy_warning(steps, dialect, grant.access)
    }

    /// Checks it for the database of this grant, and returns its warnings. Blocking: it may read the file with the URL.
    ///
    /// # Errors
    /// Why its jobs would fail before their first statement.
    pub fn review(&self, grant: &Grant) -> Result<Vec<String>, String> {
        let dialect = dialect_of(grant);
        let (_, steps) = self.steps(dialect, grant.access)?;

        // The schedule is unknown here, so it may have an offset from UTC.
        let has_offset = true;
        Ok(warnings(steps, dialect, grant, has_offset))
    }
}

/// The line and reason of the first statement that cannot run with this access.
fn first_access_refusal(steps: &[Step], dialect: Dialect, access: Access) -> Option<String> {
    for step in steps {
        let cached = &step.refusals[access as usize];
        if let Some(reason) = cached.get_or_init(|| check(step, steps, dialect, access).err()) {
            return Some(format!("line {}: {reason}", step.line));
        }
    }
    None
}

/// Checks that a statement of this file can run with this access.
fn check(step: &Step, file: &[Step], dialect: Dialect, access: Access) -> Result<(), String> {
    let statement = step.statement();
    statement.check(dialect, access)?;

    let isolation = Isolation::chosen_by(&statements(file), dialect).unwrap_or_default();
    statement.check_isolation(dialect, access, isolation)
}

fn statements(steps: &[Step]) -> Vec<Statement<'_>> {
    steps.iter().map(Step::statement).collect()
}

/// The dialect by the operator's settings, if they have the database.
pub(crate) fn dialect_of(grant: &Grant) -> Option<Dialect> {
    Some(grant.settings.as_ref()?.address().ok()?.dialect())
}

/// The warnings of a file, each with its line. `has_offset` is false if the schedule is in UTC.
pub(crate) fn warnings(
    steps: &[Step],
    dialect: Option<Dialect>,
    grant: &Grant,
    has_offset: bool,
) -> Vec<String> {
    let mut warnings = time_warnings(steps, dialect, grant, has_offset);
    warnings.extend(copy_warning(steps, dialect, grant.access));
    warnings
}

fn copy_warning(steps: &[Step], dialect: Option<Dialect>, access: Access) -> Option<String> {
    let may_be_mysql = dialect.is_none_or(|dialect| dialect == Dialect::Mysql);
    // Without a transaction, the client's copy keeps no locks either.
    if !may_be_mysql || access != Access::Write {
        return None;
    }

    steps.iter().find_map(|step| {
        let warning = step.copy_warning.as_ref()?;
        Some(format!("line {}: {warning}", step.line))
    })
}

/// A warning for each time in RFC 3339 that may select the wrong rows.
fn time_warnings(
    steps: &[Step],
    dialect: Option<Dialect>,
    grant: &Grant,
    has_offset: bool,
) -> Vec<String> {
    let zone = grant
        .settings
        .as_ref()
        .and_then(|settings| settings.time_zone.as_ref());

    let warning = |(line, moment): (usize, Moment)| {
        let pitfall = match dialect {
            Some(Dialect::Sqlite) => {
                "in an expression SQLite compares it as text, so that it is later than every time of the same day"
            }
            Some(Dialect::Postgres) if moment == Moment::Scheduled && has_offset => {
                "a timestamp without a zone drops its offset"
            }
            Some(Dialect::Mysql) if zone.is_some_and(|zone| *zone != TimeZone::utc()) => {
                "it is converted to the session's zone, while frameworks store UTC"
            }
            None => "it selects the wrong rows in SQLite, and with PostgreSQL's timestamp",
            Some(_) => return None,
        };

        let [raw, utc, ms] = [Form::Rfc3339, Form::Utc, Form::Milliseconds]
            .map(|form| Fact::Time(moment, form).name());
        Some(format!(
            "line {line}: {raw} is text in RFC 3339, and {pitfall}: use {utc}, or {ms} for milliseconds"
        ))
    };

    steps
        .iter()
        .flat_map(|step| step.raw_times.iter().map(|moment| (step.line, *moment)))
        .filter_map(warning)
        .collect()
}

/// The text of the file, with `\n` as the end of each line.
fn text_of(bytes: &[u8]) -> Result<String, LoadError> {
    let refused = |message| Err(LoadError::Refused(message));
    if bytes.len() as u64 > SCRIPT_BYTES_MAX {
        return refused(format!(
            "expected at most {SCRIPT_BYTES_MAX} bytes of SQL, got {}",
            bytes.len()
        ));
    }
    if bytes.starts_with(super::file_type::MAGIC) {
        return refused(
            "expected SQL, got WebAssembly: give the file the extension .wasm".to_owned(),
        );
    }

    let text = text::decoded(bytes).map_err(LoadError::Refused)?;
    if text.contains('\0') {
        // A file that was extended first and is still being filled contains zeros.
        return Err(LoadError::Incomplete(
            "the file has zero bytes in it: is it still being copied?".into(),
        ));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn line(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}

fn steps(dialect: Dialect, text: &str) -> Result<Vec<Step>, Fault> {
    let mut splitter = Splitter::new(dialect, text);
    let mut steps = Vec::new();
    let mut name_count = 0;

    while let Some((sql, tokens)) = splitter.next()? {
        let first = &tokens[0];
        if steps.len() == STATEMENTS_MAX {
            let remedy = "split it into several handlers";
            return refused(
                first,
                format!("expected at most {STATEMENTS_MAX} statements in one file: {remedy}"),
            );
        }

        name_count += tokens.iter().filter(|token| is_name(token)).count();
        if name_count > NAMES_MAX {
            let remedy = "pass a list as one JSON array";
            return refused(
                first,
                format!("expected at most {NAMES_MAX} :names in one file: {remedy}"),
            );
        }

        check_start(dialect, sql, first)?;
        if dialect == Dialect::Postgres {
            check_places_of_names(&tokens)?;
        }
        steps.push(step(line(text, first.at), sql, &tokens)?);
    }

    if steps.is_empty() {
        return Err(Fault {
            at: 0,
            message: "expected an SQL statement, and the file has none".to_owned(),
            is_cut: true,
        });
    }

    if let Some((index, warning)) = unlocked_copy(&statements(&steps)) {
        steps[index].copy_warning = Some(warning);
    }
    Ok(steps)
}

/// Refuses transaction control, commands of a database's client, and text that is no statement.
fn check_start(dialect: Dialect, sql: &str, first: &Token<'_>) -> Result<(), Fault> {
    const RULE: &str = "the runner begins and ends transactions. With the grant \"write\" the file is one transaction, \
                        and with \"autocommit\" each statement is one";

    let statement = Statement::of(sql);
    let is_set = dialect == Dialect::Mysql && statement.starts_with(dialect, "set");

    let message = match first.text {
        _ if dialect == Dialect::Mysql && first.is("end") => {
            "END has no block: put DELIMITER // before a statement with semicolons in it, and // after it"
                .to_owned()
        }
        word if statement.control(dialect, Access::Write).is_err() => {
            format!("remove {}: {RULE}", word.to_uppercase())
        }
        _ if is_set && statement.has(dialect, "autocommit @@autocommit") => {
            format!("remove SET autocommit: {RULE}")
        }
        word if first.is("source system exit quit delimiter .") => {
            format!("expected SQL, got a command of a client that begins with {word:?}: remove it")
        }
        word if word.starts_with(char::is_alphanumeric) || word == "(" || first.is_mark() => return Ok(()),
        _ => {
            let start: String = first.text.chars().take(1).collect();
            format!("expected a statement such as UPDATE, got {start:?}{}", text::pasted(&start))
        }
    };
    refused(first, message)
}

/// Refuses a `:name` where PostgreSQL takes no parameter.
fn check_places_of_names(tokens: &[Token<'_>]) -> Result<(), Fault> {
    let first = &tokens[0];
    let has = |words| tokens.iter().any(|token| token.is(words));
    let is_plpgsql = first.is("do") && (has("plpgsql") || !has("language"));
    let is_create_table_as = first.is("create") && has("table") && has("as");
    let takes_parameters = first.is(WITH_PARAMETERS) || is_create_table_as;

    let mut misplaced = None;
    if is_plpgsql {
        misplaced = tokens
            .iter()
            .find_map(|token| Some((token, name_in(token.body()?)?)));
    }
    if misplaced.is_none() && !takes_parameters {
        let token = tokens.iter().find(|token| is_name(token));
        misplaced = token.map(|token| (token, token.text));
    }
    let Some((token, name)) = misplaced else {
        return Ok(());
    };

    let message = format!(
        "{} takes no parameter such as {name}: put select set_config('job.value', {name}::text, false) before it, and \
         read current_setting('job.value') in a DO block",
        first.text.to_uppercase()
    );
    refused(token, message)
}

fn step(line: usize, text: &str, tokens: &[Token<'_>]) -> Result<Step, Fault> {
    let mut step = Step {
        line,
        text: text.to_owned(),
        names: Vec::new(),
        sources: Vec::new(),
        raw_times: Vec::new(),
        copy_warning: None,
        returns_changes: tokens.iter().any(|token| token.is("returning")),
        refusals: Default::default(),
    };

    for (index, name) in tokens.iter().enumerate() {
        if !is_name(name) {
            continue;
        }

        let source = source(name)?;
        if let Source::Fact(Fact::Time(moment, Form::Rfc3339)) = source
            && !is_converted_time(tokens, index)
            && !step.raw_times.contains(&moment)
        {
            step.raw_times.push(moment);
        }

        let start = name.at - tokens[0].at;
        step.names.push(start..start + name.text.len());
        step.sources.push(source);
    }
    Ok(step)
}

/// Whether the `:name` at `index` has a cast, or is the argument of a date function of SQLite.
fn is_converted_time(tokens: &[Token<'_>], index: usize) -> bool {
    let is_at = |index: usize, words| tokens.get(index).is_some_and(|token| token.is(words));

    let has_cast = is_at(index + 1, "::") && is_at(index + 2, "timestamptz text");
    let is_argument =
        index >= 2 && is_at(index - 2, "datetime julianday unixepoch") && is_at(index - 1, "(");
    has_cast || is_argument
}

fn source(name: &Token<'_>) -> Result<Source, Fault> {
    let keys = &name.text[1..];
    if keys.split('.').count() > KEYS_MAX {
        return refused(
            name,
            format!(
                "expected at most {KEYS_MAX} keys in a name, got {}",
                name.text
            ),
        );
    }

    let Some(fact) = keys.strip_prefix(FACT_PREFIX) else {
        return Ok(Source::Payload(keys.to_owned()));
    };
    let Some((_, fact)) = FACTS.iter().find(|(known, _)| *known == fact) else {
        let known = FACTS.map(|(_, fact)| fact.name()).join(", ");
        return refused(name, format!("expected one of {known}, got {}", name.text));
    };
    Ok(Source::Fact(*fact))
}
