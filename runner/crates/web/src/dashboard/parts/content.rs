//! Shows payloads and results as text, JSON, a picture or bytes, whichever they are.

use hourhand_core::spelled;
use hourhand_store::JobRef;
use maud::{Markup, PreEscaped, html};

use super::json_tree;
use super::text::{job_link, size};
use crate::dashboard::visit::Visit;

/// Bytes of a text that a page shows. The rest is in the download.
const TEXT_SHOWN: usize = 64 << 10;
/// The longest text that a button copies.
const COPIED_MAX: usize = 256 << 10;
/// Bytes that are shown as hex.
const HEX_SHOWN: usize = 2 << 10;
/// Bytes in one line of them.
const HEX_LINE: usize = 16;

/// The type of a picture that browsers show and that cannot hold a script, by its first bytes.
pub(crate) fn picture(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("image/gif"),
        [
            b'R',
            b'I',
            b'F',
            b'F',
            _,
            _,
            _,
            _,
            b'W',
            b'E',
            b'B',
            b'P',
            ..,
        ] => Some("image/webp"),
        _ => None,
    }
}

/// The text, if these bytes are one that a page can show as it is.
pub(crate) fn plain_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    text.chars()
        .all(|c| !c.is_control() || matches!(c, '\n' | '\r' | '\t'))
        .then_some(text)
}

spelled! {
    /// How to show bytes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Form {
        Picture = "picture",
        Json = "JSON",
        Text = "text",
        Hex = "hex",
    }
}

/// Shows the payload or the result of a job.
pub(crate) fn show(visit: &Visit, job: &JobRef, what: &str, bytes: &[u8]) -> Markup {
    let title = if what == "payload" {
        "Payload"
    } else {
        "Result"
    };
    let path = job_link(&format!("/job/{what}"), job);
    let page = job_link("/job", job);
    let copied = plain_text(bytes).filter(|text| text.len() <= COPIED_MAX);
    html! {
        section id=(what) {
            div.head {
                h2 { (title) " " small.dim { (size(bytes.len() as u64)) } }
                @if !bytes.is_empty() {
                    span.row {
                        @if copied.is_some() {
                            button.small type="button" data-copy=(format!("#{what}-text"))
                                aria-label=(format!("Copy the {what}")) hidden { "Copy" } " "
                        }
                        a href=(path) download { "Download" }
                    }
                }
            }
            @if bytes.is_empty() { p.dim { "Empty" } } @else { (forms(bytes, what, &page, &path, visit.query.text(what))) }
            // The browser drops the first line end.
            @if let Some(text) = copied { pre id=(format!("{what}-text")) hidden { "\n" (exact(text)) } }
        }
    }
}

/// The bytes in the form that was chosen, or in the first that fits, with links to the others.
fn forms(bytes: &[u8], what: &str, page: &str, path: &str, chosen: Option<&str>) -> Markup {
    let text = plain_text(bytes);
    let shown = text.map(cut);
    let tree = shown
        .filter(|shown| shown.len() == bytes.len())
        .and_then(json_tree::show);
    let fits = [
        (Form::Picture, picture(bytes).is_some()),
        (Form::Json, tree.is_some()),
        (Form::Text, text.is_some()),
        (Form::Hex, true),
    ];
    let fitting: Vec<Form> = fits
        .into_iter()
        .filter(|(_, fits)| *fits)
        .map(|(form, _)| form)
        .collect();
    let form = fitting
        .iter()
        .copied()
        .find(|form| Some(form.as_str()) == chosen)
        .unwrap_or(fitting[0]);
    let label = format!("The {what} as {form}");
    html! {
        nav.tabs aria-label=(format!("Show the {what} as")) {
            @for other in &fitting {
                a href=(format!("{page}&{what}={other}#{what}")) aria-current=[(*other == form).then_some("true")] {
                    (other)
                }
            }
        }
        @match form {
            Form::Picture => img src=(format!("{path}&view=picture")) alt=(format!("The {what}"));,
            Form::Json => div.box tabindex="0" role="region" aria-label=(label) { (tree.unwrap_or_default()) },
            Form::Text => {
                pre.box tabindex="0" role="region" aria-label=(label) { "\n" (exact(shown.unwrap_or_default())) }
                (rest(shown.unwrap_or_default().len(), bytes))
            }
            Form::Hex => {
                pre.box.wide tabindex="0" role="region" aria-label=(label) { (hex_dump(bytes)) }
                (rest(HEX_SHOWN.min(bytes.len()), bytes))
            }
        }
    }
}

/// Says that there is more.
fn rest(shown: usize, bytes: &[u8]) -> Markup {
    html! {
        @if shown < bytes.len() { p.dim { "These are the first " (size(shown as u64)) ". The download has all." } }
    }
}

/// A text that stays the same when a browser reads it: that turns CR into LF otherwise.
pub(crate) fn exact(text: &str) -> PreEscaped<String> {
    PreEscaped(html! { (text) }.into_string().replace('\r', "&#13;"))
}

/// The beginning of a text that a page shows.
fn cut(text: &str) -> &str {
    let mut end = text.len().min(TEXT_SHOWN);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

fn hex_dump(bytes: &[u8]) -> String {
    let mut dump = String::new();
    for (line, part) in bytes[..bytes.len().min(HEX_SHOWN)]
        .chunks(HEX_LINE)
        .enumerate()
    {
        let digits: String = part.iter().map(|byte| format!("{byte:02x} ")).collect();
        let letter = |byte: &u8| {
            if (0x20..0x7f).contains(byte) {
                char::from(*byte)
            } else {
                '.'
            }
        };
        let letters: String = part.iter().map(letter).collect();
        dump += &format!("{:08x}  {digits:<48} {letters}\n", line * HEX_LINE);
    }
    dump
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pictures_without_scripts_are_pictures() {
        assert_eq!(picture(b"\x89PNG\r\n\x1a\n..."), Some("image/png"));
        assert_eq!(picture(b"GIF89a"), Some("image/gif"));
        assert_eq!(picture(b"RIFF1234WEBPVP8 "), Some("image/webp"));
        assert_eq!(picture(&[0xff, 0xd8, 0xff, 0xe0]), Some("image/jpeg"));
        for other in [
            &b"<svg xmlns='http://www.w3.org/2000/svg'/>"[..],
            b"%PDF-1.7",
            b"RIFF1234WAVE",
            b"BM",
            b"",
        ] {
            assert_eq!(picture(other), None);
        }
    }

    #[test]
    fn hostile_text_stays_text() {
        for text in [
            "<script>alert(1)</script>",
            r#"{"<i>":"</pre><img src=x onerror=alert(1)>"}"#,
        ] {
            let page = forms(
                text.as_bytes(),
                "payload",
                "/job?id=1",
                "/job/payload?id=1",
                None,
            )
            .0;
            assert!(
                !page.contains("<script") && !page.contains("<img") && !page.contains("<i>"),
                "{page}"
            );
        }
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        assert_eq!(cut(&"é".repeat(TEXT_SHOWN)).len(), TEXT_SHOWN);
        assert_eq!(
            cut(&format!("a{}", "é".repeat(TEXT_SHOWN))).len(),
            TEXT_SHOWN - 1
        );
    }
}
