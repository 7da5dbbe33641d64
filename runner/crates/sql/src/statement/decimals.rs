//! The placeholder of a decimal. It is sent as text, with which MySQL would compute in floats, and which SQLite takes for
//! larger than any number. So it becomes a number, except where a column decides: one of text must get all its digits.

use std::ops::Range;

use super::Token;
use crate::Dialect;

/// `all` are the tokens of the statement, and `name` is the place of the decimal's `:name`.
pub(super) fn placeholder(dialect: Dialect, all: &[Token<'_>], name: &Range<usize>, digits: &str) -> String {
    let before = &all[..all.partition_point(|token| token.at < name.start)];
    let after = all.get(all.partition_point(|token| token.at < name.end)).copied().unwrap_or_default();
    let back =
        |steps: usize| before.len().checked_sub(steps).map_or_else(Token::default, |index| before[index]);
    let is_whole = !after.is("+ - * / % < > = !");
    let is_column =
        |token: Token<'_>| token.text.starts_with(|c: char| c.is_alphabetic() || "_\"`[".contains(c));
    let is_of_column = back(1).text == "=" && is_column(back(2)) && !back(3).is("+ - * / % >") && is_whole;
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if dialect == Dialect::Mysql {
        let fits = !digits.contains(['e', 'E']) && whole.len() + fraction.len() <= 65 && fraction.len() <= 30;
        return if fits && !is_of_column {
            format!("cast(? as decimal(65, {}))", fraction.len())
        } else {
            "?".into()
        };
    }
    // The word before the parenthesis that it is in.
    let mut depth = 0;
    let opening = before.iter().rposition(|token| {
        depth += i32::from(token.text == ")") - i32::from(token.text == "(");
        depth < 0
    });
    let outer = opening.and_then(|index| before[..index].last());
    let is_stored = before.first().is_some_and(|first| first.is("insert replace"))
        && outer.is_none_or(|word| word.is("values ,"));
    let is_item =
        back(1).is("( , select") && is_whole && (is_stored || outer.is_some_and(|word| word.is("cast")));
    let is_text = is_of_column || is_item || [back(1), after].iter().any(|token| token.text == "|");
    // These come back from a float as they are.
    let is_exact = digits.len() <= 16
        && !digits.contains(['e', 'E'])
        && !digits.ends_with('0')
        && !digits.contains("0.0000");
    if is_text && !is_exact { "?" } else { "(? + 0.0)" }.to_owned()
}

#[cfg(test)]
mod tests {
    use crate::{Dialect, Statement, Value};

    #[test]
    fn a_decimal_stays_text_only_for_a_column() {
        for (text, in_mysql, in_sqlite) in [
            ("update t set a = :x", false, false),
            ("delete from t where t.a = :x and b", false, false),
            ("insert into t values (f(1), 2), (3, :x)", true, false),
            ("insert into t select a, :x from u", true, false),
            ("select cast(:x as text)", true, false),
            ("insert into t values (max(a, :x))", true, true),
            ("delete from t where p * q = :x", true, true),
            ("delete from t where p * 2 < (:x)", true, true),
            ("delete from t where p != :x", true, true),
            ("with a (m) as (select :x) delete from t", true, true),
            ("set @r = :x", true, true),
        ] {
            let at = text.find(':').unwrap();
            let (names, parameters) =
                (std::slice::from_ref(&(at..at + 2)).to_vec(), [Value::Decimal("12.50".into())]);
            let statement = Statement { names: &names, parameters: &parameters, ..Statement::of(text) };
            let sent = [Dialect::Mysql, Dialect::Sqlite].map(|dialect| statement.text_for(dialect));
            assert_eq!(
                [sent[0].contains("decimal(65, 2)"), sent[1].contains("+ 0.0")],
                [in_mysql, in_sqlite],
                "{text}"
            );
        }
    }
}
