//! Limits how deep a TOML file is nested, before it is parsed.
//!
//! The parser limits brackets and the parts of a dotted key separately, to 80 each. Together they allow 6,400 levels,
//! which overflow the stack when the value is converted or dropped.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

/// The maximum depth of a value: brackets and dots of keys together.
pub(super) const DEPTH_MAX: usize = 128;

/// The offset at which `text` is first nested too deep.
pub(super) fn too_deep_at(text: &str) -> Option<usize> {
    // For each open bracket: the token that closes it, and the depth inside it.
    let mut open_brackets: Vec<(TokenKind, usize)> = Vec::new();
    let mut depth = 0;

    for token in Source::new(text).lex() {
        match (token.kind(), open_brackets.last().copied()) {
            (TokenKind::Dot, _) => depth += 1,
            (TokenKind::LeftCurlyBracket, _) => {
                depth += 1;
                open_brackets.push((TokenKind::RightCurlyBracket, depth));
            }
            (TokenKind::LeftSquareBracket, _) => {
                depth += 1;
                open_brackets.push((TokenKind::RightSquareBracket, depth));
            }
            (TokenKind::Comma, Some((_, depth_inside))) => depth = depth_inside,
            (TokenKind::Newline, None) => depth = 0,
            (kind, Some((closing, depth_inside))) if kind == closing => {
                open_brackets.pop();
                depth = depth_inside - 1;
            }
            _ => {}
        }

        if depth > DEPTH_MAX {
            return Some(token.span().start());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brackets_and_dots_count_together_but_not_in_texts_or_side_by_side() {
        let nested = |levels| format!("a = {}1{}", "{b.c = ".repeat(levels), "}".repeat(levels));
        assert_eq!(too_deep_at(&nested(DEPTH_MAX / 2)), None);
        assert!(too_deep_at(&nested(DEPTH_MAX / 2 + 1)).is_some());

        let flat = format!(
            "a = [{}]\nb = '{1}' # {1}\n",
            "{b.c = [1.5]},".repeat(200),
            "[{.".repeat(200)
        );
        assert_eq!(
            too_deep_at(&(flat + &"[t.u]\nv.w = 1.5\n".repeat(200))),
            None
        );
    }
}
