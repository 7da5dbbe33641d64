//! Finds a list that is bound to an element of `IN (...)`. MySQL and SQLite would compare with its JSON text, so that
//! `NOT IN` matches every row.

use super::{Statement, Token};
use crate::{Dialect, Value};

impl Statement<'_> {
    /// Checks that each placeholder which is an element of `IN (...)` has one value.
    ///
    /// # Errors
    /// When one has a list or an object. The message has the spelling of each dialect.
    pub fn check_lists(&self, dialect: Dialect) -> Result<(), String> {
        if !self.parameters.iter().any(is_list) {
            return Ok(());
        }
        // For each open parenthesis: whether it has the elements of an `IN`.
        let mut open: Vec<bool> = Vec::new();
        let (mut end, mut last, mut count, mut list) = (0, "", 0, None);
        while let Some(next @ Token { at, .. }) = Token::next(dialect, self.text, end) {
            let name = self.names.binary_search_by_key(&at, |name| name.start).ok();
            end = name.map_or(next.end(), |it| self.names[it].end);
            let token = &self.text[at..end];
            if let (Some(list), "," | ")") = (list, token) {
                return Err(refusal(list));
            }
            let index = match token.strip_prefix(['$', '?']) {
                Some("") if token == "?" && dialect != Dialect::Postgres => Some(count),
                Some(digits) => digits
                    .parse::<usize>()
                    .ok()
                    .and_then(|number| number.checked_sub(1)),
                None => name,
            };
            count = count.max(index.map_or(0, |index| index.saturating_add(1)));
            let is_element = open.last() == Some(&true) && matches!(last, "(" | ",");
            let has_list = index
                .and_then(|index| self.parameters.get(index))
                .is_some_and(is_list);
            list = (is_element && has_list).then_some(token);
            if token == "(" {
                open.push(is_element || last.eq_ignore_ascii_case("in"));
            } else if token == ")" {
                open.pop();
            } else if let (true, Some(is_in)) =
                (token.eq_ignore_ascii_case("select"), open.last_mut())
            {
                *is_in = false;
            }
            last = token;
        }
        Ok(())
    }
}

fn is_list(value: &Value) -> bool {
    match value {
        Value::Json(text) => text.trim_start().starts_with(['[', '{']),
        value => matches!(value, Value::Texts(_)),
    }
}

fn refusal(name: &str) -> String {
    format!(
        "expected one value for {name} in IN (...), got a list or an object: on PostgreSQL write = any({name}), or \
         <> all({name}) for NOT IN; on SQLite in (select value from json_each({name})); on MySQL and MariaDB \
         in (select v from json_table({name}, '$[*]' columns (v bigint path '$')) as list)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_refused_only_as_an_element_of_in() {
        use Dialect::{Mysql, Postgres, Sqlite};
        for (dialect, text, is_refused) in [
            (
                Mysql,
                "a = ? and b = 'it\\'s ?' and c NOT IN/**/( ? )",
                true,
            ),
            (Mysql, "a in ($1, $2, 3)", true),
            (Sqlite, "a = '\\' and b in (f(1), (?2))", true),
            (Sqlite, "a = ?1 and b in (?)", true),
            (Postgres, "a ? $x$'$x$ and b = E'\\'' and c in ($2)", true),
            (
                Postgres,
                "a in ($1) and b = any($2) and c in ($2::jsonb) -- in ($2)",
                false,
            ),
            (
                Sqlite,
                "a in (?) and b in (select value from json_each(?))",
                false,
            ),
            (
                Sqlite,
                "a in (f($2), $0, $3) and (b, c) in (select 1, $2) and 'in ($2)'",
                false,
            ),
            (Mysql, "insert into t values (?, ?))", false),
        ] {
            for list in [Value::Json(" [1]".into()), Value::Texts(Vec::new())] {
                let statement = Statement {
                    parameters: &[Value::Integer(1), list],
                    ..Statement::of(text)
                };
                assert_eq!(
                    statement.control(dialect, crate::Access::Read).is_err(),
                    is_refused,
                    "{text}"
                );
            }
        }
    }
}
