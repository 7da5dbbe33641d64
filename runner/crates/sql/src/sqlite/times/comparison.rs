//! Finds the column with which a placeholder is directly compared. Expressions don't count.

use crate::SqlToken;
use crate::statement::SurroundingTokens;

pub(super) const OPERATORS: &str = "< > = ! not is between";

/// A column, as a statement names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ColumnReference<'a> {
    /// Its table, or an alias.
    pub(super) qualifier: Option<&'a str>,
    pub(super) name: &'a str,
}

pub(super) fn has_subquery(tokens: &[SqlToken<'_>]) -> bool {
    tokens
        .windows(2)
        .any(|pair| pair[0].is_any_of("(") && pair[1].is_any_of("select with values"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ColumnOperator {
    /// `<`, `>=`, `BETWEEN` and the like.
    Order,
    /// `=`, `<>`, `IS` and the like.
    Equality,
    /// `IN` takes its collation from the column, whose name ends at this offset.
    In { column_end: usize },
    /// `SET column = value`.
    Assignment,
}

/// The column that the operand is compared with or assigned to, and the operator.
pub(super) fn compared_column<'a>(
    operand: SurroundingTokens<'_, 'a>,
) -> Option<(ColumnReference<'a>, ColumnOperator)> {
    let before = without_lower_bound(operand.before);
    let after = operand.after;
    let left = without_operators(before);

    if left.len() < before.len() {
        let is_assignment = matches!(before, [.., start, _column, equals] if start.is_any_of("set ,") && equals.is_any_of("="));
        let operator = if is_assignment {
            ColumnOperator::Assignment
        } else {
            comparison_operator(&before[left.len()..])
        };
        return Some((last_column(left)?, operator));
    }

    let operator_count = after
        .iter()
        .take_while(|token| token.is_any_of(OPERATORS))
        .count();
    if operator_count > 0 {
        let (operator, right) = after.split_at(operator_count);
        return Some((first_column(right)?, comparison_operator(operator)));
    }

    if !operand.is_argument_of("in") {
        return None;
    }
    let (_in, left) = operand.parenthesis()?.before.split_last()?;
    let left = without_operators(left);
    let column_end = left.last()?.end();
    Some((last_column(left)?, ColumnOperator::In { column_end }))
}

fn comparison_operator(tokens: &[SqlToken<'_>]) -> ColumnOperator {
    // `<>` has two of them.
    let ordering = tokens.iter().filter(|token| token.is_any_of("< > between"));
    match ordering.count() {
        1 => ColumnOperator::Order,
        _ => ColumnOperator::Equality,
    }
}

/// Cuts `low AND` from `column BETWEEN low AND`.
fn without_lower_bound<'t, 'a>(before: &'t [SqlToken<'a>]) -> &'t [SqlToken<'a>] {
    let rest = match before {
        [rest @ .., last] if last.is_any_of("and") => rest,
        _ => return before,
    };

    match rest
        .iter()
        .rposition(|token| token.is_any_of("between and or where"))
    {
        Some(index) if rest[index].is_any_of("between") => &rest[..=index],
        _ => before,
    }
}

fn without_operators<'t, 'a>(mut before: &'t [SqlToken<'a>]) -> &'t [SqlToken<'a>] {
    while let [rest @ .., last] = before
        && last.is_any_of(OPERATORS)
    {
        before = rest;
    }
    before
}

fn last_column<'a>(tokens: &[SqlToken<'a>]) -> Option<ColumnReference<'a>> {
    match tokens {
        [.., qualifier, dot, name] if dot.is_any_of(".") => column_reference(Some(qualifier), name),
        [.., name] => column_reference(None, name),
        [] => None,
    }
}

fn first_column<'a>(tokens: &[SqlToken<'a>]) -> Option<ColumnReference<'a>> {
    match tokens {
        [qualifier, dot, name, ..] if dot.is_any_of(".") => column_reference(Some(qualifier), name),
        [_function, opening, ..] if opening.is_any_of("(") => None,
        [name, ..] => column_reference(None, name),
        [] => None,
    }
}

fn column_reference<'a>(
    qualifier: Option<&SqlToken<'a>>,
    name: &SqlToken<'a>,
) -> Option<ColumnReference<'a>> {
    name.is_name().then(|| ColumnReference {
        qualifier: qualifier.map(|token| token.text),
        name: name.text,
    })
}
