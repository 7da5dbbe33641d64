//! Finds the placeholders of a statement, and the parameter for each.

use std::ops::Range;

use super::{Statement, tokens};
use crate::SqlDialect;

/// A `:name`, `?`, `?1` or `$1` in the text of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Placeholder {
    /// Its offsets in the text.
    pub(crate) range: Range<usize>,
    /// The index of its parameter.
    pub(crate) index: usize,
}

impl Statement<'_> {
    /// Its placeholders, in the order of the text.
    pub(crate) fn placeholders(&self, dialect: SqlDialect) -> Vec<Placeholder> {
        if self.name_ranges.is_empty() {
            return positional_placeholders(dialect, self.text);
        }

        let placeholder = |(index, name): (usize, &Range<usize>)| Placeholder {
            range: name.clone(),
            index,
        };
        self.name_ranges
            .iter()
            .enumerate()
            .map(placeholder)
            .collect()
    }

    /// The placeholders, if they use exactly the statement's parameters. The database rejects any
    /// other statement.
    pub(crate) fn matching_placeholders(&self, dialect: SqlDialect) -> Option<Vec<Placeholder>> {
        let placeholders = self.placeholders(dialect);
        let mut is_used = vec![false; self.parameters.len()];

        for placeholder in &placeholders {
            *is_used.get_mut(placeholder.index)? = true;
        }
        (!is_used.contains(&false)).then_some(placeholders)
    }
}

fn positional_placeholders(dialect: SqlDialect, text: &str) -> Vec<Placeholder> {
    // MySQL itself has only `?`, and `$1` is a valid name there.
    let has_numbers =
        dialect != SqlDialect::Mysql || !tokens(dialect, text).any(|token| token.text == "?");
    let mut found = Vec::new();
    let mut highest_number = 0_usize;

    for token in tokens(dialect, text) {
        let number = match (token.text.split_at_checked(1), dialect) {
            (Some(("?", "")), SqlDialect::Mysql | SqlDialect::Sqlite) => {
                highest_number.checked_add(1)
            }
            (Some(("?", digits)), SqlDialect::Sqlite) => digits.parse().ok(),
            (Some(("$", digits)), _) if has_numbers => digits.parse().ok(),
            _ => None,
        };

        if let Some(number @ 1..) = number {
            highest_number = highest_number.max(number);
            found.push(Placeholder {
                range: token.offset..token.end(),
                index: number - 1,
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SqlValue;
    use SqlDialect::{Mysql, Postgres, Sqlite};

    #[test]
    fn each_dialect_numbers_its_placeholders_outside_of_quotes() {
        let quoted = r#"'$1?', 'it''s \' $1', "$1", `$1\`, a$1, @$1 /* $1 */ -- $1"#;

        for (dialect, text, count, expected) in [
            (Mysql, "$2, é+$1, $2", 2, &[1, 0, 1][..]),
            (Mysql, &format!("{quoted}\n, $1"), 1, &[0]),
            (Mysql, "$1, ?", 1, &[0]),
            (Sqlite, "?2, ?, $1", 3, &[1, 2, 0]),
            (Postgres, "a ? $x$ $2 $x$ and $1", 1, &[0]),
            (Postgres, "$1, $3", 3, &[]),
            (Postgres, "$1, $2", 1, &[]),
            (Sqlite, "$0, $18446744073709551615, ?", 1, &[]),
        ] {
            let statement = Statement {
                parameters: &vec![SqlValue::Null; count],
                ..Statement::new(text)
            };
            let placeholders = statement.matching_placeholders(dialect).unwrap_or_default();
            let indexes: Vec<usize> = placeholders.iter().map(|it| it.index).collect();

            assert_eq!(indexes, expected, "{text}");
        }
    }
}
