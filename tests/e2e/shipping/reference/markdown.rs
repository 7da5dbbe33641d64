//! Turns help texts into Markdown.

/// A help text as Markdown: flags, variables, keys, files and URLs become code.
pub(super) fn prose(help: &str) -> String {
    let parts = help.split('`').enumerate().map(|(at, part)| match at % 2 {
        0 => part.split(' ').map(marked).collect::<Vec<_>>().join(" "),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

fn marked(word: &str) -> String {
    let bare = word
        .trim_start_matches('(')
        .trim_end_matches([',', ';', ':', ')']);
    let bare = if bare.ends_with("...") {
        bare
    } else {
        bare.trim_end_matches(['.', ')'])
    };
    let is_code = bare.starts_with(['-', '/'])
        || bare.contains(['_', '@', '=', '<', '[', '*', '#'])
        || (bare.contains(['.', ':', ',']) && bare.contains(char::is_alphabetic));
    if is_code {
        word.replacen(bare, &format!("`{bare}`"), 1)
    } else {
        word.to_owned()
    }
}

/// The same with a full stop, which help texts leave out.
pub(super) fn sentence(help: &str) -> String {
    format!("{}.", prose(help.strip_suffix('.').unwrap_or(help)))
}

/// Each word as code, separated by commas.
pub(super) fn codes(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words
        .into_iter()
        .map(|word| format!("`{}`", word.as_ref()))
        .collect::<Vec<_>>()
        .join(", ")
}

/// A table and an empty line; nothing if there are no rows.
pub(super) fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let line = |row: [String; N]| {
        format!(
            "| {} |\n",
            row.map(|cell| cell.replace('|', "\\|")).join(" | ")
        )
    };
    let rows: String = rows.into_iter().map(line).collect();
    if rows.is_empty() {
        rows
    } else {
        format!("| {} |\n{}|\n{rows}\n", head.join(" | "), "|---".repeat(N))
    }
}

/// A paragraph in lines of at most 160 characters, and an empty line. Code and links stay on one line.
pub(super) fn paragraph(text: &str) -> String {
    let (mut in_code, mut in_link) = (false, false);
    let words = text.split(|c| {
        in_code ^= c == '`';
        in_link = (in_link || c == '[') && c != ']';
        c == ' ' && !in_code && !in_link
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines
            .last_mut()
            .filter(|line| line.len() + word.len() < 160)
        {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n\n"
}
