//! Splits a file into statements where the database's own client does, and finds the `:name`s in them.

use hourhand_sql::{SqlDialect, SqlToken, tokens};

/// No statement ends with one of these.
const UNFINISHED: &str = "where and or not set from into in = < > ,";

/// Why a file is no handler in one dialect.
#[derive(Debug, Clone)]
pub(super) struct SqlSyntaxError {
    /// The offset of its cause.
    pub(super) offset: usize,
    pub(super) message: String,
    /// Whether more text could remove it.
    pub(super) is_truncated: bool,
}

pub(super) fn refused<T>(
    token: &SqlToken<'_>,
    message: impl Into<String>,
) -> Result<T, SqlSyntaxError> {
    Err(SqlSyntaxError {
        offset: token.offset,
        message: message.into(),
        is_truncated: false,
    })
}

fn truncated<T>(token: &SqlToken<'_>, symptom: &str) -> Result<T, SqlSyntaxError> {
    Err(SqlSyntaxError {
        offset: token.offset,
        message: format!("the file ends too early: {symptom}"),
        is_truncated: true,
    })
}

pub(super) fn is_parameter(token: &SqlToken<'_>) -> bool {
    token
        .text
        .strip_prefix(':')
        .is_some_and(|key| key.starts_with(begins_key))
}

/// Reads the statements of a file.
pub(super) struct SqlStatementSplitter<'a> {
    dialect: SqlDialect,
    text: &'a str,
    offset: usize,
    delimiter: &'a str,
    lacks_last_delimiter: bool,
}

impl<'a> SqlStatementSplitter<'a> {
    pub(super) fn new(dialect: SqlDialect, text: &'a str) -> Self {
        Self {
            dialect,
            text,
            offset: 0,
            delimiter: ";",
            lacks_last_delimiter: false,
        }
    }

    /// Whether the statement that was read last ends with the file, and not with a delimiter.
    pub(super) fn lacks_last_delimiter(&self) -> bool {
        self.lacks_last_delimiter
    }

    /// The text and the tokens of the next statement. A `:name` is one token.
    pub(super) fn next_statement(
        &mut self,
    ) -> Result<Option<(&'a str, Vec<SqlToken<'a>>)>, SqlSyntaxError> {
        let mut statement: Vec<SqlToken<'a>> = Vec::new();
        let mut nesting = SqlNestingDepth::default();

        while let Some(mut token) = SqlToken::next(self.dialect, self.text, self.offset) {
            if statement.is_empty() && self.consume_client_line(&token)? {
                continue;
            }

            let delimiter_offset = if nesting.is_open(self.dialect, &statement) {
                None
            } else {
                self.delimiter_in(&token)
            };
            if delimiter_offset == Some(token.offset) {
                // Skip repeated delimiters at once, because each `$$` of a long row would be the
                // start of one long word.
                let rest = self.text[token.offset..].trim_start_matches(self.delimiter);
                self.offset = self.text.len() - rest.len();
                let Some(first) = statement.first() else {
                    continue;
                };
                return Ok(Some((
                    self.text[first.offset..token.offset].trim_end(),
                    statement,
                )));
            }

            // A delimiter shortens the token, and a colon grows to its whole `:name`.
            token.text = &self.text[token.offset..delimiter_offset.unwrap_or(token.end())];
            let length = self.checked_token_length(&token, statement.last())?;
            token.text = &self.text[token.offset..][..length];

            self.offset = token.end();
            nesting.update(&token, &statement);
            statement.push(token);
        }

        let (Some(first), Some(last)) = (statement.first(), statement.last()) else {
            return Ok(None);
        };
        if nesting.parentheses > 0 {
            return truncated(last, "a ( is not closed");
        }
        if nesting.is_open(self.dialect, &statement) {
            return truncated(last, "a BEGIN has no END");
        }
        if last.is_any_of(UNFINISHED) {
            return truncated(last, &format!("it ends with {:?}", last.text));
        }
        self.lacks_last_delimiter = true;
        Ok(Some((self.text[first.offset..].trim_end(), statement)))
    }

    /// Skips a line that MySQL's client handles itself between statements: `DELIMITER`, or a
    /// comment without a space after its dashes. Returns whether `token` began such a line.
    fn consume_client_line(&mut self, token: &SqlToken<'a>) -> Result<bool, SqlSyntaxError> {
        let rest = &self.text[token.offset..];
        if self.dialect != SqlDialect::Mysql
            || !(token.is_any_of("delimiter") || rest.starts_with("--"))
        {
            return Ok(false);
        }

        let line = rest.lines().next().unwrap_or_default();
        if token.is_any_of("delimiter") {
            let delimiter = line[token.text.len()..]
                .split_whitespace()
                .next()
                .filter(|word| !word.contains(['\'', '"', '`']));
            let Some(delimiter) = delimiter else {
                return refused(token, "expected a delimiter, as in DELIMITER //");
            };
            self.delimiter = delimiter;
        }
        self.offset = token.offset + line.len();
        Ok(true)
    }

    /// The offset of a delimiter that begins in the token, as in `END$$`.
    fn delimiter_in(&self, token: &SqlToken<'_>) -> Option<usize> {
        let is_mysql_word = self.dialect == SqlDialect::Mysql
            && token
                .text
                .starts_with(|c| is_word_char(c) || c == '$' || c == '@');
        let chars_searched = if is_mysql_word { usize::MAX } else { 1 };

        token
            .text
            .char_indices()
            .take(chars_searched)
            .map(|(index, _)| token.offset + index)
            .find(|&offset| self.text[offset..].starts_with(self.delimiter))
    }

    /// The length of a token, or of the whole `:name` that it begins. Fails if the token cannot be
    /// in a statement.
    fn checked_token_length(
        &self,
        token: &SqlToken<'_>,
        previous: Option<&SqlToken<'_>>,
    ) -> Result<usize, SqlSyntaxError> {
        if token.is_unterminated {
            return truncated(
                token,
                &format!("a {} is not closed", opening_mark(token.text)),
            );
        }

        if token.text == ":" && can_begin_parameter(self.text, token) {
            let after = &self.text[token.end()..];
            if after.starts_with(begins_key) {
                return Ok(parameter_length(&self.text[token.offset..]));
            }

            // As in `a[1 :'2']` and `json_object('a' :'b')`.
            let precedes_separator = |c: char| c.is_ascii_digit() || "['\"".contains(c);
            let is_separator =
                previous.is_some_and(|previous| previous.text.ends_with(precedes_separator));
            if after.starts_with(['\'', '"']) && !is_separator {
                return refused(
                    token,
                    "write :name without quotes: it is sent as a parameter, and cannot name a table",
                );
            }
        }

        self.refuse_foreign_syntax(token, previous)?;
        Ok(token.text.len())
    }

    /// Refuses placeholders, the syntax of clients and other dialects, and pasted characters.
    fn refuse_foreign_syntax(
        &self,
        token: &SqlToken<'_>,
        previous: Option<&SqlToken<'_>>,
    ) -> Result<(), SqlSyntaxError> {
        let is_postgres = self.dialect == SqlDialect::Postgres;
        let after_dollar = token.text.strip_prefix('$');
        let expects_value = || previous.is_some_and(|previous| previous.is_any_of("= < > ( ,"));
        let placeholder = |got| {
            refused(
                token,
                format!("expected a key of the payload, such as :id, got {got}"),
            )
        };

        match token.text {
            "\\" => refused(
                token,
                "expected SQL, got a backslash: remove the commands of psql or mysql",
            ),
            "#" if !is_postgres || previous.is_none() => {
                refused(token, "# begins a comment only in MySQL: write -- instead")
            }
            "‘" | "’" | "“" | "”" | "„" => {
                refused(token, "write plain quotation marks instead of curly ones")
            }
            // Where no value is expected, `?` is an operator of PostgreSQL.
            text if text.starts_with('?') && (!is_postgres || expects_value()) => {
                placeholder("a placeholder like ?")
            }
            _ if after_dollar.is_some_and(|number| number.parse::<u32>().is_ok()) => {
                placeholder("a placeholder like $1")
            }
            _ if !is_postgres && after_dollar.is_some_and(|tag| tag.contains('$')) => {
                refused(token, "only PostgreSQL has dollar quotes")
            }
            text if self.dialect == SqlDialect::Sqlite && text.starts_with(['@', '$']) => {
                placeholder(text)
            }
            _ => refuse_invisible_character(token),
        }
    }
}

/// Refuses a character such as a no-break space, which the database would take for a part of a name.
fn refuse_invisible_character(token: &SqlToken<'_>) -> Result<(), SqlSyntaxError> {
    match token.text.parse::<char>() {
        Ok(character)
            if character.is_whitespace() || matches!(character, '\u{200b}' | '\u{feff}') =>
        {
            let code_point = u32::from(character);
            refused(
                token,
                format!(
                    "expected SQL, got U+{code_point:04X}: replace this invisible character with a space"
                ),
            )
        }
        _ => Ok(()),
    }
}

/// The `/*`, `$tag$` or quotation mark with which an unclosed token begins.
fn opening_mark(text: &str) -> &str {
    if text.starts_with("/*") {
        return "/*";
    }
    match text.strip_prefix('$').and_then(|tag| tag.find('$')) {
        Some(tag_length) => &text[..tag_length + 2],
        None => &text[..1],
    }
}

/// The parentheses and blocks that are open in a statement.
#[derive(Default)]
struct SqlNestingDepth {
    parentheses: usize,
    /// Those of `BEGIN ATOMIC` in PostgreSQL.
    blocks: usize,
}

impl SqlNestingDepth {
    fn update(&mut self, token: &SqlToken<'_>, before: &[SqlToken<'_>]) {
        match token.text {
            "(" => self.parentheses += 1,
            ")" => self.parentheses = self.parentheses.saturating_sub(1),
            _ if token.is_any_of("atomic")
                && before
                    .last()
                    .is_some_and(|previous| previous.is_any_of("begin")) =>
            {
                self.blocks += 1
            }
            _ if self.blocks > 0 && token.is_any_of("case") => self.blocks += 1,
            _ if token.is_any_of("end") => self.blocks = self.blocks.saturating_sub(1),
            _ => {}
        }
    }

    /// Whether a semicolon after these tokens belongs to their statement.
    fn is_open(&self, dialect: SqlDialect, statement: &[SqlToken<'_>]) -> bool {
        match (dialect, statement) {
            (SqlDialect::Postgres, _) => self.parentheses + self.blocks > 0,
            (SqlDialect::Sqlite, [first, second, third, ..]) if first.is_any_of("create") => {
                let has_ended = matches!(statement, [.., semicolon, end] if semicolon.text == ";" && end.is_any_of("end"));
                let is_trigger = second.is_any_of("trigger")
                    || (second.is_any_of("temp temporary") && third.is_any_of("trigger"));
                is_trigger && !has_ended
            }
            _ => false,
        }
    }
}

/// The first `:name` in a block of PL/pgSQL, where it would be a syntax error.
pub(super) fn first_parameter_in(block: &str) -> Option<&str> {
    let is_name = |token: &SqlToken<'_>| {
        let is_slice = block[..token.offset].ends_with('[') || !can_begin_parameter(block, token);
        token.text == ":" && block[token.end()..].starts_with(begins_key) && !is_slice
    };

    let colon = tokens(SqlDialect::Postgres, block).find(is_name)?;
    let rest = &block[colon.offset..];
    Some(&rest[..parameter_length(rest)])
}

/// False if the colon directly follows a value, as in `a[1:n]` and `json_object('a':b)`.
fn can_begin_parameter(text: &str, colon: &SqlToken<'_>) -> bool {
    !text[..colon.offset].ends_with(|c| is_word_char(c) || ")]'\"".contains(c))
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn begins_key(c: char) -> bool {
    c.is_alphabetic() || c == '_'
}

/// The length of the name at the start of `text`, with its colon.
fn parameter_length(text: &str) -> usize {
    let mut rest = text[1..].trim_start_matches(is_word_char);
    while let Some(key) = rest.strip_prefix('.')
        && key.starts_with(begins_key)
    {
        rest = key.trim_start_matches(is_word_char);
    }
    text.len() - rest.len()
}
