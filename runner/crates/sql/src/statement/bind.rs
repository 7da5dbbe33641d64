//! Writes a statement with the placeholders of its dialect, so that each parameter acts like its literal.
//!
//! PostgreSQL gets the types of numbers and booleans beside the text: see `postgres::literals`.

#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::cell::LazyCell;
use std::ops::Range;

use super::lists::{self, ELEMENTS_MAX, InListPosition};
use super::placeholders::Placeholder;
use super::{Statement, SurroundingTokens, TokenizedStatement, decimals};
use crate::time_text::TimestampText;
use crate::{RefusedStatementError, SqlDialect, SqlValue};

/// The most bytes of copied values. A module can use one large parameter in many places.
const COPIED_BYTES_MAX: usize = 64 << 20;
/// The functions that put their arguments into a JSON document, where text would become a string.
const JSON_BUILDERS: &str = "json_array json_array_append json_array_insert json_arrayagg json_insert json_object \
    json_objectagg json_replace json_set json_group_array json_group_object jsonb_array jsonb_insert jsonb_object \
    jsonb_replace jsonb_set";
const JSON_BUILDERS_OF_POSTGRES: &str =
    "json_build_array json_build_object jsonb_build_array jsonb_build_object to_json to_jsonb";
/// The functions of MySQL whose arguments are JSON documents. They reject a decimal, and take its text.
const JSON_READERS: &str =
    "json_contains json_overlaps json_merge json_merge_patch json_merge_preserve";

/// A statement as a driver sends it.
#[derive(Debug, PartialEq)]
pub(crate) struct BoundStatement<'a> {
    pub(crate) text: Cow<'a, str>,
    pub(crate) parameters: Cow<'a, [SqlValue]>,
    /// Whether SQLite compares a column with the text of a decimal.
    pub(crate) compares_decimal_as_text: bool,
}

impl<'a> Statement<'a> {
    /// Checks the lists that it has in `IN (...)`.
    ///
    /// # Errors
    /// When one is nested, too long, or not alone there.
    pub fn check_lists(&self, dialect: SqlDialect) -> Result<(), RefusedStatementError> {
        if self.parameters.iter().any(SqlValue::is_list_or_object) {
            self.bind(dialect).map_err(RefusedStatementError)?;
        }
        Ok(())
    }

    /// Rewrites the placeholders for the dialect, and expands the lists in `IN (...)`.
    ///
    /// # Errors
    /// As [`Self::check_lists`].
    pub(crate) fn bind(&self, dialect: SqlDialect) -> Result<BoundStatement<'a>, String> {
        let unchanged = BoundStatement {
            text: self.text.into(),
            parameters: self.parameters.into(),
            compares_decimal_as_text: false,
        };

        // The database knows neither `:name` nor, for MySQL, `$1`.
        let needs_new_placeholders = !self.name_ranges.is_empty()
            || dialect == SqlDialect::Mysql && self.text.contains("$1");
        let needs_surroundings = self
            .parameters
            .iter()
            .any(|value| depends_on_context(dialect, value));
        if !needs_new_placeholders && !needs_surroundings {
            return Ok(unchanged);
        }
        let Some(placeholders) = self.matching_placeholders(dialect) else {
            return Ok(unchanged);
        };

        let tokenized = LazyCell::new(|| TokenizedStatement::new(dialect, self.text));
        let mut rewriter = PlaceholderRewriter::new(dialect, *self);
        for placeholder in &placeholders {
            let value = &self.parameters[placeholder.index];
            if depends_on_context(dialect, value) {
                rewriter.write_in_context(
                    placeholder,
                    value,
                    tokenized.surroundings(&placeholder.range),
                )?;
            } else {
                rewriter.write_value(placeholder, value, "?")?;
            }
        }

        // SQLite names a column by its text, so a module's own placeholders stay if they can.
        if !needs_new_placeholders && !rewriter.has_expressions {
            return Ok(BoundStatement {
                compares_decimal_as_text: rewriter.compares_decimal_as_text,
                ..unchanged
            });
        }
        Ok(rewriter.finish())
    }
}

/// False if a plain placeholder suits this value in every place.
fn depends_on_context(dialect: SqlDialect, value: &SqlValue) -> bool {
    match value {
        SqlValue::Json(_) | SqlValue::Texts(_) => true,
        SqlValue::Decimal(_) => dialect != SqlDialect::Postgres,
        SqlValue::Boolean(_) | SqlValue::Time(_) => dialect == SqlDialect::Mysql,
        SqlValue::Text(text) => {
            dialect == SqlDialect::Mysql && TimestampText::parse(text).is_some()
        }
        _ => false,
    }
}

/// The SQL for a value at this place. A `?` in it stands for the value.
fn value_expression(
    dialect: SqlDialect,
    value: &SqlValue,
    surroundings: SurroundingTokens<'_, '_>,
) -> Cow<'static, str> {
    use SqlDialect::{Mysql, Postgres, Sqlite};
    let is_json = matches!(value, SqlValue::Json(_) | SqlValue::Texts(_));

    match (dialect, value) {
        (Postgres, _) if is_json && surroundings.is_argument_of(JSON_BUILDERS_OF_POSTGRES) => {
            "?::json".into()
        }
        (Postgres, _) => "?".into(),

        (Sqlite, _) if is_json && surroundings.is_argument_of(JSON_BUILDERS) => "json(?)".into(),
        // MariaDB has no cast to JSON.
        (Mysql, _) if is_json && surroundings.is_argument_of(JSON_BUILDERS) => {
            "json_extract(?, '$')".into()
        }
        (Mysql, SqlValue::Boolean(boolean)) => boolean_keyword(*boolean).into(),
        // MySQL takes a bare placeholder there for a time of day, and drops its date.
        (Mysql, SqlValue::Time(_) | SqlValue::Text(_))
            if surroundings.is_argument_of("addtime subtime") =>
        {
            "concat(?)".into()
        }

        (Mysql, SqlValue::Decimal(_)) if surroundings.is_argument_of(JSON_READERS) => "?".into(),
        (_, SqlValue::Decimal(digits)) if surroundings.is_argument_of(JSON_BUILDERS) => {
            decimals::as_number(dialect, digits).into()
        }
        (_, SqlValue::Decimal(digits)) => {
            decimals::placeholder_sql(dialect, surroundings, digits).into()
        }
        _ => "?".into(),
    }
}

/// The SQL for an element of a list. `is_untyped` if the list has only texts, as all lists of 0.4's SDKs do.
fn element_expression(
    dialect: SqlDialect,
    element: &SqlValue,
    is_untyped: bool,
) -> Cow<'static, str> {
    match (dialect, element) {
        // A text column has all its digits, and an expression needs the number. The JSON parser has checked the digits.
        (SqlDialect::Sqlite, SqlValue::Decimal(digits)) => format!("?, {digits}").into(),
        (_, SqlValue::Decimal(digits)) => decimals::as_number(dialect, digits).into(),
        (SqlDialect::Mysql, SqlValue::Boolean(boolean)) => boolean_keyword(*boolean).into(),
        // It may have been an integer. Beside an expression, SQLite's `NOT IN` would then match every row.
        (SqlDialect::Sqlite, SqlValue::Text(text)) if is_untyped => match text.parse::<i64>() {
            Ok(integer) if integer.to_string() == *text => format!("?, {integer}").into(),
            _ => "?".into(),
        },
        _ => "?".into(),
    }
}

/// MySQL's protocol has no booleans, and JSON takes no expression for one.
fn boolean_keyword(boolean: bool) -> &'static str {
    if boolean { " true " } else { " false " }
}

/// Copies a statement from left to right, and replaces its placeholders.
struct PlaceholderRewriter<'a> {
    dialect: SqlDialect,
    statement: Statement<'a>,
    text: String,
    /// The offset in the statement up to which `text` is written.
    written_to: usize,
    /// For PostgreSQL, the elements of lists, which follow the statement's own parameters. Otherwise one for each `?`.
    copied: Vec<SqlValue>,
    copied_bytes: usize,
    element_count: usize,
    /// For PostgreSQL: which of the statement's own parameters the new text uses.
    is_used: Vec<bool>,
    /// Whether a placeholder has become more than a placeholder.
    has_expressions: bool,
    compares_decimal_as_text: bool,
}

impl<'a> PlaceholderRewriter<'a> {
    fn new(dialect: SqlDialect, statement: Statement<'a>) -> Self {
        Self {
            dialect,
            statement,
            text: String::with_capacity(statement.text.len()),
            written_to: 0,
            copied: Vec::new(),
            copied_bytes: 0,
            element_count: 0,
            is_used: vec![false; statement.parameters.len()],
            has_expressions: false,
            compares_decimal_as_text: false,
        }
    }

    fn write_in_context(
        &mut self,
        placeholder: &Placeholder,
        value: &SqlValue,
        surroundings: SurroundingTokens<'_, '_>,
    ) -> Result<(), String> {
        let name = &self.statement.text[placeholder.range.clone()];

        if value.is_list_or_object() {
            match lists::position(surroundings) {
                InListPosition::WholeList => {
                    return self.write_list(placeholder, value, surroundings);
                }
                InListPosition::Element => {
                    return Err(format!(
                        "expected one value for {name} in IN (...), got a list or an object: give a list an IN of its \
                         own, as in IN ({name})"
                    ));
                }
                InListPosition::Elsewhere => {}
            }
        }

        let expression = value_expression(self.dialect, value, surroundings);
        let is_decimal_text = self.dialect == SqlDialect::Sqlite
            && matches!(value, SqlValue::Decimal(_))
            && expression == "?";
        self.compares_decimal_as_text |= is_decimal_text && decimals::is_compared(surroundings);

        self.write_value(placeholder, value, &expression)
    }

    fn write_value(
        &mut self,
        placeholder: &Placeholder,
        value: &SqlValue,
        expression: &str,
    ) -> Result<(), String> {
        self.has_expressions |= expression != "?";

        let sql = if self.dialect == SqlDialect::Postgres {
            self.is_used[placeholder.index] = true;
            number_placeholder(expression, placeholder.index + 1)
        } else {
            self.append_parameter(value, expression)?
        };

        self.replace(&placeholder.range, &sql);
        Ok(())
    }

    fn write_list(
        &mut self,
        placeholder: &Placeholder,
        list: &SqlValue,
        surroundings: SurroundingTokens<'_, '_>,
    ) -> Result<(), String> {
        let name = &self.statement.text[placeholder.range.clone()];
        let elements = lists::elements(list, ELEMENTS_MAX - self.element_count)
            .map_err(|got| format!("expected a list of values for IN ({name}), {got}"))?;

        self.has_expressions = true;
        self.element_count += elements.len();
        if elements.is_empty() {
            self.write_empty_list(placeholder, surroundings);
            return Ok(());
        }

        let is_untyped = matches!(list, SqlValue::Texts(_));
        let mut parts = Vec::new();
        for element in &elements {
            let expression = element_expression(self.dialect, element, is_untyped);
            parts.push(self.append_parameter(element, &expression)?);
        }

        self.replace(&placeholder.range, &parts.join(", "));
        Ok(())
    }

    /// Only SQLite takes `IN ()`. For PostgreSQL, a subquery would need the column's type.
    fn write_empty_list(
        &mut self,
        placeholder: &Placeholder,
        surroundings: SurroundingTokens<'_, '_>,
    ) {
        let end = placeholder.range.end;

        // The last word of a `:name` may be `not` or `in`, and is already replaced.
        match (self.dialect, surroundings.before) {
            (SqlDialect::Postgres, [.., not, _in, _opening])
                if not.is_any_of("not") && not.offset >= self.written_to =>
            {
                self.replace(&(not.offset..end), " <> all('{}'");
            }
            (SqlDialect::Postgres, [.., word_in, _opening])
                if word_in.offset >= self.written_to =>
            {
                self.replace(&(word_in.offset..end), " = any('{}'");
            }
            (SqlDialect::Mysql, _) => {
                self.replace(&placeholder.range, "select null from dual where false")
            }
            _ => self.replace(&placeholder.range, ""),
        }
    }

    /// Adds the value as a further parameter, if the expression uses it. Returns the SQL that reads that parameter.
    fn append_parameter(&mut self, value: &SqlValue, expression: &str) -> Result<String, String> {
        if !expression.contains('?') {
            return Ok(expression.to_owned());
        }

        self.copied_bytes += value.memory_bytes();
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err(format!(
                "the values for all placeholders may have {COPIED_BYTES_MAX} bytes, and these have more"
            ));
        }
        self.copied.push(value.clone());

        Ok(match self.dialect {
            SqlDialect::Postgres => {
                let number = self.statement.parameters.len() + self.copied.len();
                number_placeholder(expression, number)
            }
            SqlDialect::Mysql | SqlDialect::Sqlite => expression.to_owned(),
        })
    }

    fn replace(&mut self, range: &Range<usize>, replacement: &str) {
        self.text
            .push_str(&self.statement.text[self.written_to..range.start]);
        self.text.push_str(replacement);
        self.written_to = range.end;
    }

    fn finish(mut self) -> BoundStatement<'a> {
        self.text.push_str(&self.statement.text[self.written_to..]);

        let parameters = match self.dialect {
            SqlDialect::Mysql | SqlDialect::Sqlite => self.copied.into(),
            SqlDialect::Postgres if self.is_used.contains(&false) || !self.copied.is_empty() => {
                // Parameters keep their numbers, for the server's errors. An unused one needs a type, which bytes have.
                let own = self.statement.parameters.iter().zip(self.is_used);
                let own = own.map(|(value, is_used)| {
                    if is_used {
                        value.clone()
                    } else {
                        SqlValue::Bytes(Vec::new())
                    }
                });
                own.chain(self.copied).collect()
            }
            SqlDialect::Postgres => self.statement.parameters.into(),
        };

        BoundStatement {
            text: self.text.into(),
            parameters,
            compares_decimal_as_text: self.compares_decimal_as_text,
        }
    }
}

/// Replaces the `?` in the expression with `$number`.
fn number_placeholder(expression: &str, number: usize) -> String {
    let (before, after) = expression.split_once('?').unwrap_or_default();
    format!("{before}${number}{after}")
}
