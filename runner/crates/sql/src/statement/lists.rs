//! Lists in `IN (...)`. Each element becomes a parameter of its own.

use serde_json::value::RawValue;

use super::SurroundingTokens;
use crate::SqlValue;

/// The most elements of all lists in one statement. SQLite takes 32,766 parameters.
pub(super) const ELEMENTS_MAX: usize = 30_000;

/// The position of a placeholder relative to an `IN (...)` list.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InListPosition {
    /// The placeholder is the only content of `IN (...)`.
    WholeList,
    /// It is one of several elements, or has parentheses of its own.
    Element,
    Elsewhere,
}

pub(super) fn position(surroundings: SurroundingTokens<'_, '_>) -> InListPosition {
    let is_followed_by = |marks| {
        surroundings
            .after
            .first()
            .is_some_and(|next| next.is_any_of(marks))
    };

    match surroundings.before {
        [.., word, opening]
            if word.is_any_of("in") && opening.is_any_of("(") && is_followed_by(")") =>
        {
            InListPosition::WholeList
        }
        _ if is_followed_by(", )") && begins_element(surroundings) => InListPosition::Element,
        _ => InListPosition::Elsewhere,
    }
}

/// Whether an element of `IN (...)`, or of a row in it, begins at this place.
fn begins_element(mut surroundings: SurroundingTokens<'_, '_>) -> bool {
    while surroundings
        .before
        .last()
        .is_some_and(|last| last.is_any_of("( ,"))
    {
        let Some(parenthesis) = surroundings.parenthesis() else {
            return false;
        };
        let is_subquery = parenthesis
            .after
            .first()
            .is_some_and(|first| first.is_any_of("select with"));
        if is_subquery {
            return false;
        }
        if parenthesis
            .before
            .last()
            .is_some_and(|word| word.is_any_of("in"))
        {
            return true;
        }
        surroundings = parenthesis;
    }
    false
}

/// The elements of a list, if there are at most `max_length` of them.
///
/// # Errors
/// What came in place of such a list.
pub(super) fn elements(list: &SqlValue, max_length: usize) -> Result<Vec<SqlValue>, String> {
    let check_length = |length: usize| {
        if length <= max_length {
            return Ok(());
        }
        Err(format!(
            "got {length} values, and the lists of a statement may have {ELEMENTS_MAX} in all: split the list"
        ))
    };

    match list {
        SqlValue::Texts(texts) => {
            check_length(texts.len())?;
            let element =
                |text: &Option<String>| text.clone().map_or(SqlValue::Null, SqlValue::Text);
            Ok(texts.iter().map(element).collect())
        }
        SqlValue::Json(text) => {
            let items: Vec<&RawValue> = serde_json::from_str(text)
                .map_err(|_| "got an object or invalid JSON: pass a list")?;
            check_length(items.len())?;
            items.into_iter().map(parse_element).collect()
        }
        _ => Err("got one value".into()),
    }
}

fn parse_element(item: &RawValue) -> Result<SqlValue, String> {
    match SqlValue::from_json(item.get()) {
        Some(SqlValue::Json(_)) => {
            Err("got a list with a list or an object in it: pass a flat list".into())
        }
        Some(value) => Ok(value),
        None => Err("got a text with half of a surrogate pair".into()),
    }
}
