//! The fenced blocks and the anchors of the pages, for tests that follow or write a page.

use std::fs;
use std::path::Path;

/// A fenced block: the last heading before it, its language and its lines.
#[derive(Debug)]
pub(super) struct Block {
    pub(super) heading: String,
    pub(super) language: String,
    lines: Vec<String>,
}

impl Block {
    pub(super) fn text(&self) -> String {
        self.lines.join("\n")
    }

    /// The commands of an `sh` block. One that ends in a backslash goes on in the next line.
    pub(super) fn commands(&self) -> Vec<String> {
        let text = self.text().replace("\\\n", " ");
        text.lines()
            .map(uncommented)
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect()
    }

    /// The commands of a `console` block, each with what it prints. The prompt is `$`, or `#` for root.
    pub(super) fn transcript(&self) -> Vec<(String, String)> {
        let prompt = if self.text().starts_with("# ") {
            "\n# "
        } else {
            "\n$ "
        };
        let text = format!("\n{}", self.text().replace("\\\n", " "));
        let parts = text.split(prompt).skip(1);
        let transcript: Vec<(String, String)> = parts
            .map(|part| part.split_once('\n').unwrap_or((part, "")))
            .map(|(command, printed)| (uncommented(command).to_owned(), printed.to_owned()))
            .collect();
        assert!(
            !transcript.is_empty(),
            "no line begins with a prompt: {self:?}"
        );
        transcript
    }
}

/// The blocks of a page: all of them, or those of the section with this heading.
pub(super) fn blocks(page: &str, section: Option<&str>) -> Vec<Block> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{page}: {error}"));
    let (mut inside, mut heading) = (section.is_none(), "");
    let mut found: Vec<Block> = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            // A block in a list is indented.
            let indent = &line[..line.len() - line.trim_start().len()];
            let lines = lines
                .by_ref()
                .map(|line| line.strip_prefix(indent).unwrap_or(line).to_owned());
            let lines = lines.take_while(|line| line != "```").collect();
            let block = Block {
                heading: heading.to_owned(),
                language: language.to_owned(),
                lines,
            };
            found.extend(inside.then_some(block));
        } else if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
            if line.starts_with("## ") {
                inside = section.is_none_or(|section| section == heading);
            }
        }
    }
    assert!(!found.is_empty(), "{page} has no block in {section:?}");
    found
}

/// The anchor of a heading, as code hosts and mdBook make it.
pub(super) fn anchor(heading: &str) -> String {
    heading
        .to_lowercase()
        .replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
}

/// A line without the remark at its end.
fn uncommented(line: &str) -> &str {
    line.split(" #").next().unwrap_or_default().trim_end()
}

#[test]
fn a_command_may_take_several_lines_and_a_transcript_has_several_commands() {
    let block = |lines: &[&str]| Block {
        heading: String::new(),
        language: String::new(),
        lines: lines.iter().map(|line| (*line).to_owned()).collect(),
    };
    assert_eq!(
        block(&["a   # now", "", "b \\", "  c"]).commands(),
        ["a", "b    c"]
    );
    let transcript = block(&["$ a", "1", "2", "$ b"]).transcript();
    assert_eq!(
        transcript,
        [
            ("a".to_owned(), "1\n2".to_owned()),
            ("b".to_owned(), String::new())
        ]
    );
    assert_eq!(
        block(&["# a \\", "b"]).transcript(),
        [("a  b".to_owned(), String::new())]
    );
}
