//! Finds the column with which a placeholder is directly compared. Expressions don't count.

use crate::Token;
use crate::statement::Place;

pub(super) const OPERATORS: &str = "< > = ! not is between";

/// A column, as a statement names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Column<'a> {
    /// Its table, or an alias.
    pub(super) qualifier: Option<&'a str>,
    pub(super) name: &'a str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    /// `<`, `=`, `BETWEEN` and the like.
    Comparison,
    /// `IN` takes its collation from the column, whose name ends at this offset.
    In { column_end: usize },
    /// `SET column = value`.
    Assignment,
}

/// The column that the operand at this place is compared with or assigned to, and the operator.
pub(super) fn find<'a>(place: Place<'_, 'a>) -> Option<(Column<'a>, Operator)> {
    let before = without_lower_bound(place.before);
    let after = place.after;
    let left = without_operators(before);

    if left.len() < before.len() {
        let is_assignment =
            matches!(before, [.., start, _column, equals] if start.is("set ,") && equals.is("="));
        let operator = if is_assignment {
            Operator::Assignment
        } else {
            Operator::Comparison
        };
        return Some((last_column(left)?, operator));
    }

    let operator_count = after.iter().take_while(|token| token.is(OPERATORS)).count();
    if operator_count > 0 {
        let right = &after[operator_count..];
        return Some((first_column(right)?, Operator::Comparison));
    }

    if !place.is_argument_of("in") {
        return None;
    }
    let (_in, left) = place.parenthesis()?.before.split_last()?;
    let left = without_operators(left);
    let column_end = left.last()?.end();
    Some((last_column(left)?, Operator::In { column_end }))
}

/// Cuts `low AND` from `column BETWEEN low AND`.
fn without_lower_bound<'t, 'a>(before: &'t [Token<'a>]) -> &'t [Token<'a>] {
    let rest = match before {
        [rest @ .., last] if last.is("and") => rest,
        _ => return before,
    };

    match rest
        .iter()
        .rposition(|token| token.is("between and or where"))
    {
        Some(index) if rest[index].is("between") => &rest[..=index],
        _ => before,
    }
}

fn without_operators<'t, 'a>(mut before: &'t [Token<'a>]) -> &'t [Token<'a>] {
    while let [rest @ .., last] = before
        && last.is(OPERATORS)
    {
        before = rest;
    }
    before
}

fn last_column<'a>(tokens: &[Token<'a>]) -> Option<Column<'a>> {
    match tokens {
        [.., qualifier, dot, name] if dot.is(".") => column(Some(qualifier), name),
        [.., name] => column(None, name),
        [] => None,
    }
}

fn first_column<'a>(tokens: &[Token<'a>]) -> Option<Column<'a>> {
    match tokens {
        [qualifier, dot, name, ..] if dot.is(".") => column(Some(qualifier), name),
        [_function, opening, ..] if opening.is("(") => None,
        [name, ..] => column(None, name),
        [] => None,
    }
}

fn column<'a>(qualifier: Option<&Token<'a>>, name: &Token<'a>) -> Option<Column<'a>> {
    name.is_name().then(|| Column {
        qualifier: qualifier.map(|token| token.text),
        name: name.text,
    })
}
