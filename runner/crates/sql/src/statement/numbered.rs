//! `$1`, `$2` and so on in a statement for MySQL, which knows only `?`. So a tagged template need not know the dialect.

use std::ops::Range;

use super::tokens;
use crate::Dialect;

/// Where `$1` to `$count` are, outside of quotes and comments. Empty unless each is there once, in order.
pub(super) fn places(text: &str, count: usize) -> Vec<Range<usize>> {
    let mut places = Vec::new();
    for token in tokens(
        Dialect::Mysql,
        if count > 0 && text.contains("$1") {
            text
        } else {
            ""
        },
    ) {
        match token
            .text
            .strip_prefix('$')
            .and_then(|number| number.parse::<usize>().ok())
        {
            Some(number) if number == places.len() + 1 => places.push(token.at..token.end()),
            Some(_) => return Vec::new(),
            None if token.text.starts_with('?') => return Vec::new(),
            None => {}
        }
    }
    if places.len() == count {
        places
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Dialect, Statement, Value};

    fn sent(text: &str, count: usize) -> String {
        Statement {
            parameters: &vec![Value::Null; count],
            ..Statement::of(text)
        }
        .text_for(Dialect::Mysql)
        .into()
    }

    #[test]
    fn only_placeholders_in_order_become_question_marks() {
        assert_eq!(sent("select $1,é+$2", 2), "select ?,é+?");
        let quoted = r#"select '$1?', 'it''s \' $1', "$1", `$1\`, a$1, @$1 /* $1 */ -- $1"#;
        assert_eq!(
            sent(&format!("{quoted}\n, $1"), 1),
            format!("{quoted}\n, ?")
        );
        for (text, count) in [
            ("$2, $1", 2),
            ("$1, $1", 1),
            ("$1", 2),
            ("$1", 0),
            ("$1, ?", 1),
            ("'$1\\", 1),
        ] {
            assert_eq!(sent(text, count), text);
        }
    }
}
