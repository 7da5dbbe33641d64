//! Reads a file of variables by the rules of systemd's `EnvironmentFile`, which differ from those of a shell: nothing is
//! expanded, and an unquoted value keeps its spaces and quotes.

use std::iter::Peekable;
use std::str::Chars;

type UnreadText<'a> = Peekable<Chars<'a>>;

/// The variables in the order of the file. Like systemd, it skips lines that assign none.
pub(super) fn parse(text: &str) -> Vec<(String, String)> {
    let mut unread = text.chars().peekable();
    let mut variables = Vec::new();

    while unread.peek().is_some() {
        let name = read_until(&mut unread, &['=', '\n']);
        let name = name.trim();
        if name.starts_with(['#', ';']) {
            read_until(&mut unread, &['\n']);
        }
        if unread.next() != Some('=') {
            continue;
        }

        let value = read_value(&mut unread);
        if is_valid_name(name) && !value.contains('\0') {
            variables.push((name.to_owned(), value));
        }
    }
    variables
}

/// The number of the first line that is meant to set one of our variables, but doesn't, such as `export HOURHAND_STORE=…`.
pub(super) fn skipped_setting(text: &str) -> Option<usize> {
    let is_skipped = |line: &str| {
        let name = line.split('=').next().unwrap_or_default().trim();
        let bare_name = name.strip_prefix("export").unwrap_or(name).trim_start();
        bare_name.starts_with("HOURHAND_") && !(line.contains('=') && is_valid_name(name))
    };
    text.lines().position(is_skipped).map(|index| index + 1)
}

fn is_valid_name(name: &str) -> bool {
    let starts_with_non_digit = name.starts_with(|c: char| !c.is_ascii_digit());
    starts_with_non_digit && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Leaves the character that ends the text unread.
fn read_until(unread: &mut UnreadText<'_>, ends: &[char]) -> String {
    std::iter::from_fn(|| unread.next_if(|c| !ends.contains(c))).collect()
}

/// Reads any number of quoted parts, and then an unquoted one up to the end of its line.
fn read_value(unread: &mut UnreadText<'_>) -> String {
    let mut value = String::new();
    while let Some(first) = unread.next_if(|c| " \t'\"".contains(*c)) {
        match first {
            '\'' => {
                value += &read_until(unread, &['\'']);
                unread.next();
            }
            '"' => value += &read_double_quoted(unread),
            _ => {}
        }
    }
    value + &read_unquoted(unread)
}

fn read_double_quoted(unread: &mut UnreadText<'_>) -> String {
    let mut text = String::new();
    loop {
        text += &read_until(unread, &['"', '\\']);
        if unread.next() != Some('\\') {
            return text;
        }

        match unread.next() {
            Some(escaped @ ('"' | '\\' | '`' | '$')) => text.push(escaped),
            Some('\n') | None => {}
            Some(other) => text.extend(['\\', other]),
        }
    }
}

fn read_unquoted(unread: &mut UnreadText<'_>) -> String {
    let mut text = String::new();
    loop {
        let part = read_until(unread, &['\n', '\r', '\\']);
        if unread.next() != Some('\\') {
            return text + part.trim_end_matches([' ', '\t']);
        }

        text += &part;
        text.extend(unread.next().filter(|escaped| *escaped != '\n'));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_systemd_would_skip_is_found() {
        for (text, line) in [
            ("A=1\nexport HOURHAND_STORE=redis://h", Some(2)),
            ("HOURHAND_STORE: redis://h?a=b", Some(1)),
            ("HOURHAND_STORE", Some(1)),
            (
                "# export HOURHAND_STORE=x\n HOURHAND_STORE = x\nexport A=1",
                None,
            ),
        ] {
            assert_eq!(skipped_setting(text), line, "{text}");
        }
    }

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (line, value) in [
            ("A=redis://:p#$w;'@h", "redis://:p#$w;'@h"),
            ("  A = one two  \r\n", "one two"),
            ("A='p\\w \"$x\"\nnext'", "p\\w \"$x\"\nnext"),
            (r#"A="\"\\\$x\n" "#, r#""\$x\n"#),
            ("A=one \\\ntwo\\\\", "one two\\"),
            ("A='one' \"two\"three", "onetwothree"),
            ("A='open", "open"),
            ("A=", ""),
        ] {
            assert_eq!(parse(line), [("A".into(), value.into())], "{line}");
        }
    }

    #[test]
    fn lines_that_assign_no_variable_are_skipped() {
        let text = "# A='1\n ; B=2\n\nwords\nexport C=3\n=4\n5D=5\nE=6\nF=7";
        assert_eq!(
            parse(text),
            [("E".into(), "6".into()), ("F".into(), "7".into())]
        );
    }
}
