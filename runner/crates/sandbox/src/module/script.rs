//! Parses a `.sql` handler: its statements, and the `:name`s in them. The text of a statement stays as it is written.

mod split;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::OnceLock;

use hourhand_sql::{
    DatabaseAccess, DatabaseGrant, IsolationLevel, SqlDialect, SqlToken, Statement,
};
use hourhand_util::text::{self, TextEncodingError};

use self::split::{
    SqlStatementSplitter, SqlSyntaxError, first_parameter_in, is_parameter, refused,
};
use crate::ModuleLoadError;

/// The largest `.sql` handler, in bytes.
pub const SCRIPT_BYTES_MAX: u64 = 256 << 10;
/// The most statements, and the most `:name`s, of one file.
const STATEMENTS_MAX: usize = 100;
const NAMES_MAX: usize = 1_000;
/// The most keys in one name, such as the two of `:order.id`.
const KEYS_MAX: usize = 8;
/// The prefix of the names that stand for fields of the job.
const JOB_FIELD_PREFIX: &str = "hourhand.";
/// The statements of PostgreSQL that take parameters, besides `CREATE TABLE … AS`.
const WITH_PARAMETERS: &str =
    "( select insert update delete merge with values table call explain declare";

/// Why a SQL handler does not fit its database, or cannot be checked against it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SqlScriptCheckError(pub(crate) String);

hourhand_core::error_into_string!(SqlScriptCheckError);

/// A `.sql` handler, as each dialect reads it. Only its manifest shows which one counts.
#[derive(Debug)]
pub struct SqlScript([SqlScriptInDialect; 3]);

/// The result of parsing a file in one dialect.
#[derive(Debug)]
struct SqlScriptInDialect {
    dialect: SqlDialect,
    parsed: Result<Vec<SqlScriptStatement>, SqlScriptParseError>,
}

#[derive(Debug)]
struct SqlScriptParseError {
    /// How far the dialect has read the file, in bytes.
    offset: usize,
    error: ModuleLoadError,
}

impl SqlScriptParseError {
    fn new(syntax_error: SqlSyntaxError, text: &str) -> Self {
        let message = format!(
            "line {}: {}",
            line_number(text, syntax_error.offset),
            syntax_error.message
        );
        let error = if syntax_error.is_truncated {
            ModuleLoadError::Incomplete(message)
        } else {
            ModuleLoadError::Refused(message)
        };
        Self {
            offset: syntax_error.offset,
            error: error.sanitised(),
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
pub(crate) struct SqlScriptStatement {
    /// The line on which it begins, from 1.
    pub(crate) line: usize,
    /// Its text, without the semicolon.
    pub(crate) text: String,
    /// Where each `:name` is in the text.
    pub(crate) name_ranges: Vec<Range<usize>>,
    /// What each name stands for.
    pub(crate) sources: Vec<SqlParameterSource>,
    /// A time in RFC 3339 that it compares with an expression.
    time_beside_expression: Option<JobTimestampKind>,
    /// Whether it changes rows, and has no semicolon to show that its `WHERE` is complete.
    may_be_cut_short: bool,
    /// Whether it has `RETURNING`.
    pub(crate) returns_changes: bool,
    /// For each access, why the statement cannot run with it. Cached, because each job needs it.
    refusals: [OnceLock<Option<String>>; DatabaseAccess::ALL.len()],
}

impl SqlScriptStatement {
    pub(crate) fn statement(&self) -> Statement<'_> {
        Statement {
            name_ranges: &self.name_ranges,
            ..Statement::new(&self.text)
        }
    }
}

/// Where the value of a name comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SqlParameterSource {
    /// Keys of the payload, joined by dots.
    Payload(String),
    Job(SqlJobFieldParameter),
}

/// A field of the job that a statement can use as `:hourhand.NAME`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SqlJobFieldParameter {
    JobId,
    Attempt,
    Time(JobTimestampKind, TimestampFormat),
}

/// A time of the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JobTimestampKind {
    Enqueued,
    Scheduled,
}

/// How a time is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimestampFormat {
    Rfc3339,
    Utc,
    Milliseconds,
    /// The date in the schedule's zone.
    Day,
}

const JOB_FIELDS: [(&str, SqlJobFieldParameter); 9] = [
    ("job_id", SqlJobFieldParameter::JobId),
    ("attempt", SqlJobFieldParameter::Attempt),
    (
        "enqueued_utc",
        SqlJobFieldParameter::Time(JobTimestampKind::Enqueued, TimestampFormat::Utc),
    ),
    (
        "enqueued_ms",
        SqlJobFieldParameter::Time(JobTimestampKind::Enqueued, TimestampFormat::Milliseconds),
    ),
    (
        "scheduled_utc",
        SqlJobFieldParameter::Time(JobTimestampKind::Scheduled, TimestampFormat::Utc),
    ),
    (
        "scheduled_ms",
        SqlJobFieldParameter::Time(JobTimestampKind::Scheduled, TimestampFormat::Milliseconds),
    ),
    (
        "scheduled_day",
        SqlJobFieldParameter::Time(JobTimestampKind::Scheduled, TimestampFormat::Day),
    ),
    (
        "enqueued_at",
        SqlJobFieldParameter::Time(JobTimestampKind::Enqueued, TimestampFormat::Rfc3339),
    ),
    (
        "scheduled_for",
        SqlJobFieldParameter::Time(JobTimestampKind::Scheduled, TimestampFormat::Rfc3339),
    ),
];

impl SqlJobFieldParameter {
    /// Its `:name`.
    pub(crate) fn name(self) -> String {
        let name = JOB_FIELDS
            .iter()
            .find(|(_, field)| *field == self)
            .map_or("", |(name, _)| name);
        format!(":{JOB_FIELD_PREFIX}{name}")
    }
}

/// Checks the contents of a `.sql` handler.
///
/// # Errors
/// When a runner would refuse them.
pub fn check_script(bytes: &[u8]) -> Result<(), ModuleLoadError> {
    SqlScript::parse(bytes).map(drop)
}

impl SqlScript {
    /// Reads a file. If no dialect accepts it, the error is from the one that reads furthest.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ModuleLoadError> {
        let script = Self::read(bytes)?;

        let mut furthest = None;
        for candidate in &script.0 {
            match &candidate.parsed {
                Ok(_) => return Ok(script),
                Err(error) => furthest = Some(SqlScriptParseError::furthest(furthest, error)),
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
    pub fn read(bytes: &[u8]) -> Result<Self, ModuleLoadError> {
        let text = decode_text(bytes).map_err(ModuleLoadError::sanitised)?;
        let parse_in = |dialect| SqlScriptInDialect {
            dialect,
            parsed: parse_statements(dialect, &text)
                .map_err(|syntax_error| SqlScriptParseError::new(syntax_error, &text)),
        };
        Ok(Self(SqlDialect::ALL.map(parse_in)))
    }

    /// Its statements for a database. If the dialect is unknown, the first that can run them counts.
    pub(crate) fn statements_for(
        &self,
        dialect: Option<SqlDialect>,
        access: DatabaseAccess,
    ) -> Result<(SqlDialect, &[SqlScriptStatement]), String> {
        let mut access_refusal = None;
        let mut parse_error = None;

        for candidate in &self.0 {
            if dialect.is_some_and(|known| known != candidate.dialect) {
                continue;
            }
            match &candidate.parsed {
                Ok(statements) => match first_access_refusal(statements, candidate.dialect, access)
                {
                    None => return Ok((candidate.dialect, statements)),
                    refusal => access_refusal = access_refusal.or(refusal),
                },
                Err(error) => parse_error = Some(SqlScriptParseError::furthest(parse_error, error)),
            }
        }

        // A dialect that refuses the access has read the whole file, so its message comes first.
        let message = access_refusal.or_else(|| Some(parse_error?.error.to_string()));
        Err(message.unwrap_or_default())
    }

    /// The line of a last statement that would change more rows if the file were cut short.
    pub fn unterminated_line(&self) -> Option<usize> {
        let mut parsed = self
            .0
            .iter()
            .filter_map(|candidate| candidate.parsed.as_ref().ok());
        let last = parsed.next()?.last()?;
        // One dialect's `DELIMITER` or comment is part of a statement for the others.
        let is_cut = |statements: &Vec<SqlScriptStatement>| {
            statements.last().is_some_and(|last| last.may_be_cut_short)
        };
        (last.may_be_cut_short && parsed.all(is_cut)).then_some(last.line)
    }

    /// Checks it for the database of this grant, as a job would. Blocking: it may read the file with the URL.
    ///
    /// # Errors
    /// Why its jobs would fail before their first statement.
    pub fn review(&self, grant: &DatabaseGrant) -> Result<(), SqlScriptCheckError> {
        let dialect = configured_dialect(grant);
        let (_, statements) = self
            .statements_for(dialect, grant.access)
            .map_err(SqlScriptCheckError)?;

        match dialect.and_then(|dialect| miscompared_time(statements, dialect)) {
            Some(reason) => Err(SqlScriptCheckError(reason)),
            None => Ok(()),
        }
    }
}

/// The line and reason of the first statement that cannot run with this access.
fn first_access_refusal(
    statements: &[SqlScriptStatement],
    dialect: SqlDialect,
    access: DatabaseAccess,
) -> Option<String> {
    for parsed in statements {
        let cached = &parsed.refusals[access as usize];
        if let Some(reason) =
            cached.get_or_init(|| check_access(parsed, statements, dialect, access).err())
        {
            return Some(format!("line {}: {reason}", parsed.line));
        }
    }
    None
}

/// Checks that a statement of this file can run with this access.
fn check_access(
    parsed: &SqlScriptStatement,
    file: &[SqlScriptStatement],
    dialect: SqlDialect,
    access: DatabaseAccess,
) -> Result<(), String> {
    let statement = parsed.statement();
    statement.check(dialect, access)?;

    let isolation = IsolationLevel::chosen_by(&borrow_statements(file), dialect);
    Ok(statement.check_isolation(dialect, access, isolation)?)
}

fn borrow_statements(statements: &[SqlScriptStatement]) -> Vec<Statement<'_>> {
    statements
        .iter()
        .map(SqlScriptStatement::statement)
        .collect()
}

/// The dialect by the operator's settings, if they have the database.
pub(crate) fn configured_dialect(grant: &DatabaseGrant) -> Option<SqlDialect> {
    Some(grant.settings.as_ref()?.read_url().ok()?.dialect())
}

/// Why a time in RFC 3339 would choose the wrong rows. The driver helps only where SQLite compares it with a plain column.
pub(crate) fn miscompared_time(
    statements: &[SqlScriptStatement],
    dialect: SqlDialect,
) -> Option<String> {
    if dialect != SqlDialect::Sqlite {
        return None;
    }
    let (line, timestamp_kind) = statements
        .iter()
        .find_map(|parsed| Some((parsed.line, parsed.time_beside_expression?)))?;

    let [raw, utc, ms] = [
        TimestampFormat::Rfc3339,
        TimestampFormat::Utc,
        TimestampFormat::Milliseconds,
    ]
    .map(|time_format| SqlJobFieldParameter::Time(timestamp_kind, time_format).name());
    Some(format!(
        "line {line}: {raw} is text in RFC 3339, and in an expression SQLite compares it as text, so that it is later than \
         every time of the same day: use {utc}, or {ms} for milliseconds"
    ))
}

/// The text of the file, with `\n` as the end of each line.
fn decode_text(bytes: &[u8]) -> Result<String, ModuleLoadError> {
    let refused = |message| Err(ModuleLoadError::Refused(message));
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

    let text = text::decode_text(bytes).map_err(|error| match error {
        TextEncodingError::ZeroBytes => ModuleLoadError::Incomplete(error.to_string()),
        TextEncodingError::Invalid(_) => ModuleLoadError::Refused(error.to_string()),
    })?;
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn line_number(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}

fn parse_statements(
    dialect: SqlDialect,
    text: &str,
) -> Result<Vec<SqlScriptStatement>, SqlSyntaxError> {
    let mut splitter = SqlStatementSplitter::new(dialect, text);
    let mut statements = Vec::new();
    let mut name_count = 0;

    while let Some((sql, tokens)) = splitter.next_statement()? {
        let first = &tokens[0];
        if statements.len() == STATEMENTS_MAX {
            let remedy = "split it into several handlers";
            return refused(
                first,
                format!("expected at most {STATEMENTS_MAX} statements in one file: {remedy}"),
            );
        }

        name_count += tokens.iter().filter(|token| is_parameter(token)).count();
        if name_count > NAMES_MAX {
            let remedy = "pass a list as one JSON array";
            return refused(
                first,
                format!("expected at most {NAMES_MAX} :names in one file: {remedy}"),
            );
        }

        check_start(dialect, sql, first)?;
        if dialect == SqlDialect::Postgres {
            check_parameter_positions(&tokens)?;
        }
        let mut statement = parse_statement(line_number(text, first.offset), sql, &tokens)?;
        statement.may_be_cut_short =
            splitter.lacks_last_delimiter() && changes_chosen_rows(&tokens);
        statements.push(statement);
    }

    if statements.is_empty() {
        return Err(SqlSyntaxError {
            offset: 0,
            message: "expected an SQL statement, and the file has none".to_owned(),
            is_truncated: true,
        });
    }

    Ok(statements)
}

/// Refuses transaction control, commands of a database's client, and text that is no statement.
fn check_start(dialect: SqlDialect, sql: &str, first: &SqlToken<'_>) -> Result<(), SqlSyntaxError> {
    const RULE: &str = "the runner begins and ends transactions. With the grant \"write\" the file is one transaction, \
                        and with \"autocommit\" each statement is one";

    let statement = Statement::new(sql);
    let is_set = dialect == SqlDialect::Mysql && statement.starts_with(dialect, "set");

    let message = match first.text {
        _ if dialect == SqlDialect::Mysql && first.is_any_of("end") => {
            "END has no block: put DELIMITER // before a statement with semicolons in it, and // after it"
                .to_owned()
        }
        word if statement.check_transaction_control(dialect, DatabaseAccess::Write).is_err() => {
            format!("remove {}: {RULE}", word.to_uppercase())
        }
        _ if is_set && statement.has_word(dialect, "autocommit @@autocommit") => {
            format!("remove SET autocommit: {RULE}")
        }
        word if first.is_any_of("source system exit quit delimiter .") => {
            format!("expected SQL, got a command of a client that begins with {word:?}: remove it")
        }
        word if word.starts_with(char::is_alphanumeric) || word == "(" || first.is_comment_delimiter() => return Ok(()),
        _ => {
            let start: String = first.text.chars().take(1).collect();
            format!("expected a statement such as UPDATE, got {start:?}")
        }
    };
    refused(first, message)
}

/// Refuses a `:name` where PostgreSQL takes no parameter.
fn check_parameter_positions(tokens: &[SqlToken<'_>]) -> Result<(), SqlSyntaxError> {
    let first = &tokens[0];
    let has = |words| tokens.iter().any(|token| token.is_any_of(words));
    let is_plpgsql = first.is_any_of("do") && (has("plpgsql") || !has("language"));
    let is_create_table_as = first.is_any_of("create") && has("table") && has("as");
    let takes_parameters = first.is_any_of(WITH_PARAMETERS) || is_create_table_as;

    let mut misplaced = None;
    if is_plpgsql {
        misplaced = tokens
            .iter()
            .find_map(|token| Some((token, first_parameter_in(token.dollar_quoted_body()?)?)));
    }
    if misplaced.is_none() && !takes_parameters {
        let token = tokens.iter().find(|token| is_parameter(token));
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

fn parse_statement(
    line: usize,
    text: &str,
    tokens: &[SqlToken<'_>],
) -> Result<SqlScriptStatement, SqlSyntaxError> {
    let mut statement = SqlScriptStatement {
        line,
        text: text.to_owned(),
        name_ranges: Vec::new(),
        sources: Vec::new(),
        time_beside_expression: None,
        may_be_cut_short: false,
        returns_changes: tokens.iter().any(|token| token.is_any_of("returning")),
        refusals: Default::default(),
    };

    for (index, name) in tokens.iter().enumerate() {
        if !is_parameter(name) {
            continue;
        }

        let source = parameter_source(name)?;
        if let SqlParameterSource::Job(SqlJobFieldParameter::Time(
            timestamp_kind,
            TimestampFormat::Rfc3339,
        )) = source
            && is_compared_with_expression(tokens, index)
        {
            statement.time_beside_expression = Some(timestamp_kind);
        }

        let start = name.offset - tokens[0].offset;
        statement.name_ranges.push(start..start + name.text.len());
        statement.sources.push(source);
    }
    Ok(statement)
}

/// Whether the `:name` at `index` is compared with a call or another expression in parentheses.
fn is_compared_with_expression(tokens: &[SqlToken<'_>], index: usize) -> bool {
    let is_operator = |token: &&SqlToken<'_>| token.is_any_of("< > = ! between");

    let before = &tokens[..index];
    let operators_before = before.iter().rev().take_while(is_operator).count();
    let left = before.iter().rev().nth(operators_before);
    let follows_expression = operators_before > 0 && left.is_some_and(|token| token.text == ")");

    let after = &tokens[index + 1..];
    let operators_after = after.iter().take_while(is_operator).count();
    let mut right = after.iter().skip(operators_after).take(2);
    let precedes_expression = operators_after > 0 && right.any(|token| token.text == "(");

    follows_expression || precedes_expression
}

/// Whether it is an `UPDATE`, a `DELETE` or a `MERGE`, perhaps after a `WITH` or MariaDB's `SET STATEMENT`.
fn changes_chosen_rows(tokens: &[SqlToken<'_>]) -> bool {
    let is_change = |token: &SqlToken<'_>| token.is_any_of("update delete merge");
    let begins_change =
        |pair: &[SqlToken<'_>]| is_change(&pair[1]) && !pair[0].is_any_of("for key do");
    if let [set, statement, settings @ ..] = tokens
        && set.is_any_of("set")
        && statement.is_any_of("statement")
    {
        let mut words = settings.iter().skip_while(|token| !token.is_any_of("for"));
        return words.nth(1).is_some_and(is_change);
    }
    is_change(&tokens[0]) || tokens[0].is_any_of("with") && tokens.windows(2).any(begins_change)
}

fn parameter_source(name: &SqlToken<'_>) -> Result<SqlParameterSource, SqlSyntaxError> {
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

    let Some(field) = keys.strip_prefix(JOB_FIELD_PREFIX) else {
        return Ok(SqlParameterSource::Payload(keys.to_owned()));
    };
    let Some((_, field)) = JOB_FIELDS.iter().find(|(known, _)| *known == field) else {
        let known = JOB_FIELDS.map(|(_, field)| field.name()).join(", ");
        return refused(name, format!("expected one of {known}, got {}", name.text));
    };
    Ok(SqlParameterSource::Job(*field))
}
