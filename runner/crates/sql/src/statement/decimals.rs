//! The placeholder of a decimal. It is sent as text, with which MySQL would compute in floats, and which SQLite takes for
//! larger than any number. So it becomes a number, except where a column decides: one of text must get all its digits.
//!
//! These rules guess from tokens, and released files depend on their results. Don't extend them.

use super::{SqlToken, SurroundingTokens};
use crate::SqlDialect;

const OPERATORS: &str = "+ - * / % < > = ! between";
/// The most digits of MySQL's `DECIMAL`, in all and after the point.
const MYSQL_PRECISION_MAX: usize = 65;
const MYSQL_SCALE_MAX: usize = 30;
/// The longest decimal, with its point, whose digits a float keeps.
const FLOAT_TEXT_BYTES_MAX: usize = 16;

/// The SQL for a decimal at this place: a plain `?` for its text, or a conversion to a number.
pub(super) fn placeholder_sql(
    dialect: SqlDialect,
    surroundings: SurroundingTokens<'_, '_>,
    digits: &str,
) -> String {
    let SurroundingTokens { before, after, .. } = surroundings;
    let parenthesis = surroundings.parenthesis();
    let before_parenthesis = parenthesis.map_or(&[][..], |parenthesis| parenthesis.before);
    let is_inside = |words| {
        before_parenthesis
            .last()
            .is_some_and(|word| word.is_any_of(words))
    };

    let left = before
        .iter()
        .rev()
        .find(|token| token.text != "(")
        .copied()
        .unwrap_or_default();
    let right = after
        .iter()
        .find(|token| token.text != ")")
        .copied()
        .unwrap_or_default();
    let is_operand = left.is_any_of(OPERATORS) || right.is_any_of(OPERATORS);

    // A result has decimals as strings.
    let is_result = surroundings.is_in_result_clause() && left.is_any_of("select returning ,");
    if is_result && parenthesis.is_none() && !is_operand && !right.is_any_of("into") {
        return "?".to_owned();
    }

    let is_stored = !is_operand && surroundings.is_in_stored_value();
    let follows_column_equals = equals_a_column(before.iter().rev()) && !right.is_any_of(OPERATORS);

    if dialect == SqlDialect::Mysql {
        let is_text = follows_column_equals
            || is_stored && (before_parenthesis.is_empty() || is_inside("values ,"));
        return if is_text {
            "?".into()
        } else {
            as_number(dialect, digits)
        };
    }

    let is_text = follows_column_equals
        || is_stored && !is_inside("max min")
        || equals_a_column(after.iter()) && !left.is_any_of(OPERATORS)
        || !is_operand && (is_inside("cast in") || left.text == "|" || right.text == "|");
    if is_text && !survives_float(digits) {
        "?".into()
    } else {
        as_number(dialect, digits)
    }
}

/// Whether the decimal has the same text after a conversion to a float and back.
fn survives_float(digits: &str) -> bool {
    !digits.contains(['e', 'E'])
        && digits.len() <= FLOAT_TEXT_BYTES_MAX
        && !digits.ends_with('0')
        && !digits.contains("0.0000")
}

/// The SQL that turns the text of a decimal into the value of its literal.
pub(super) fn as_number(dialect: SqlDialect, digits: &str) -> String {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fits_mysql = !digits.contains(['e', 'E'])
        && whole.len() + fraction.len() <= MYSQL_PRECISION_MAX
        && fraction.len() <= MYSQL_SCALE_MAX;

    match dialect {
        SqlDialect::Mysql if fits_mysql => format!("cast(? as decimal(65, {}))", fraction.len()),
        SqlDialect::Sqlite => "(? + 0.0)".into(),
        SqlDialect::Mysql | SqlDialect::Postgres => "?".into(),
    }
}

/// Whether the value at this place is compared with a column, by `=`, `<>` or `IN`.
pub(super) fn is_compared(surroundings: SurroundingTokens<'_, '_>) -> bool {
    let is_beside_column = equals_a_column(surroundings.before.iter().rev())
        || equals_a_column(surroundings.after.iter());

    (is_beside_column || surroundings.is_argument_of("in")) && !surroundings.is_in_stored_value()
}

/// Whether these tokens, beginning with the nearest, are `=`, `!=` or `<>`, and then a column alone.
fn equals_a_column<'a>(nearest_first: impl Iterator<Item = &'a SqlToken<'a>>) -> bool {
    let tokens: Vec<&SqlToken<'_>> = nearest_first.take(4).collect();
    let length = tokens
        .iter()
        .take_while(|token| token.is_any_of("= ! < >"))
        .count();
    let operator: String = tokens[..length].iter().map(|token| token.text).collect();

    // Tokens to the left come in reverse, which gives `=!` and `><`.
    let is_equality = ["=", "==", "!=", "=!", "<>", "><"].contains(&&*operator);
    match tokens[length..] {
        [name] => is_equality && name.is_name(),
        [name, next, ..] => is_equality && name.is_name() && !next.is_any_of("+ - * / % >"),
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use crate::{SqlDialect, SqlValue, Statement};

    #[test]
    fn a_decimal_stays_text_only_for_a_column() {
        for (text, in_mysql, in_sqlite) in [
            ("update t set a = :x", false, false),
            ("delete from t where t.a = :x and b", false, false),
            ("insert into t values (f(1), 2), (3, :x)", false, false),
            ("insert into t select a, :x from u", false, false),
            ("update t set a = coalesce(:x, a)", true, false),
            ("update t set a = case when b then :x end", false, false),
            ("delete from t where a in (1, :x)", true, false),
            ("delete from t where a <> :x", false, false),
            ("delete from t where :x = a", true, false),
            ("select cast(:x as text)", true, false),
            ("insert into t values (max(a, :x))", true, true),
            ("delete from t where p * q = :x", true, true),
            ("delete from t where p * 2 < (:x)", true, true),
            ("delete from t where p * 1 != :x", true, true),
            ("with a (m) as (select :x) delete from t", true, true),
            ("set @r = :x", true, true),
            ("select a, :x as b from t", false, false),
        ] {
            let at = text.find(':').unwrap();
            let name = at..at + 2;
            let parameters = [SqlValue::Decimal("12.50".into())];
            let statement = Statement {
                name_ranges: std::slice::from_ref(&name),
                parameters: &parameters,
                ..Statement::new(text)
            };

            let sent = [SqlDialect::Mysql, SqlDialect::Sqlite]
                .map(|dialect| statement.bind(dialect).unwrap().text);
            assert_eq!(
                [
                    sent[0].contains("decimal(65, 2)"),
                    sent[1].contains("+ 0.0")
                ],
                [in_mysql, in_sqlite],
                "{text}"
            );
        }
    }
}
