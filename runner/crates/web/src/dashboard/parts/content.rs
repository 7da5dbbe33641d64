//! Shows payloads and results as text, JSON, a picture or bytes, whichever they are.

use hourhand_core::spelled;
use hourhand_store::JobRef;
use maud::{Html, html};

use super::json_tree;
use super::markup::{tab, text_box};
use super::text::{format_size, job_url, link};
use crate::dashboard::request::DashboardRequest;

/// Bytes of a text that a page shows. The rest is in the download.
const TEXT_SHOWN: usize = 64 << 10;
/// The longest text that a button copies.
const COPIED_MAX: usize = 256 << 10;
/// Bytes that are shown as hex.
const HEX_SHOWN: usize = 2 << 10;
const HEX_BYTES_PER_LINE: usize = 16;

/// The type of a picture that browsers show and that cannot hold a script, by its first bytes.
pub(crate) fn safe_image_type(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0x89, b'P', b'N', b'G', b'\r', b'\n', 0x1a, b'\n', ..] => Some("image/png"),
        [0xff, 0xd8, 0xff, ..] => Some("image/jpeg"),
        [b'G', b'I', b'F', b'8', b'7' | b'9', b'a', ..] => Some("image/gif"),
        _ if bytes.starts_with(b"RIFF") && bytes.get(8..12) == Some(b"WEBP") => Some("image/webp"),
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
    enum PayloadDisplayFormat {
        Picture = "picture",
        Json = "JSON",
        Text = "text",
        Hex = "hex",
    }
}

/// Shows the payload or the result of a job. `part` is `payload` or `result`.
pub(crate) fn render(request: &DashboardRequest, job: &JobRef, part: &str, bytes: &[u8]) -> Html {
    let title = if part == "payload" {
        "Payload"
    } else {
        "Result"
    };
    let download_url = link(
        &format!("/job/{part}"),
        &[("queue", job.queue.as_str()), ("id", job.id.as_str())],
    );
    let page_url = job_url(&job.queue, &job.id);
    let copyable = plain_text(bytes).filter(|text| text.len() <= COPIED_MAX);

    html! {
        section id=(part) {
            div.head {
                h2 { (title) " " small.dim { (format_size(bytes.len() as u64)) } }
                @if !bytes.is_empty() {
                    span.row {
                        @if copyable.is_some() {
                            button.small type="button" data-copy=(format!("#{part}-text"))
                                aria-label=(format!("Copy the {part}")) hidden { "Copy" } " "
                        }
                        a href=(download_url) download { "Download" }
                    }
                }
            }
            @if bytes.is_empty() {
                p.dim { "Empty" }
            } @else {
                (format_tabs(bytes, part, &page_url, &download_url, request.query.text(part)))
            }
            // The browser drops the first line end.
            @if let Some(text) = copyable {
                pre id=(format!("{part}-text")) hidden { "\n" (escape_keeping_cr(text)) }
            }
        }
    }
}

/// The bytes in the chosen format, or else in the first that applies, with tabs for the others.
fn format_tabs(
    bytes: &[u8],
    part: &str,
    page_url: &str,
    download_url: &str,
    chosen: Option<&str>,
) -> Html {
    let text = plain_text(bytes);
    let shown = text.map(|text| &text[..text.floor_char_boundary(TEXT_SHOWN)]);
    let tree = shown
        .filter(|shown| shown.len() == bytes.len())
        .and_then(json_tree::render);

    let applies = [
        (
            PayloadDisplayFormat::Picture,
            safe_image_type(bytes).is_some(),
        ),
        (PayloadDisplayFormat::Json, tree.is_some()),
        (PayloadDisplayFormat::Text, text.is_some()),
        (PayloadDisplayFormat::Hex, true),
    ];
    let applicable: Vec<PayloadDisplayFormat> = applies
        .into_iter()
        .filter(|(_, applies)| *applies)
        .map(|(format, _)| format)
        .collect();
    let format = applicable
        .iter()
        .copied()
        .find(|format| Some(format.as_str()) == chosen)
        .unwrap_or(applicable[0]);
    let label = format!("The {part} as {format}");

    html! {
        nav.tabs aria-label=(format!("Show the {part} as")) {
            @for other in &applicable {
                (tab(&format!("{page_url}&{part}={other}#{part}"), *other == format, html! { (other) }))
            }
        }
        @match format {
            PayloadDisplayFormat::Picture => img src=(format!("{download_url}&view=picture")) alt=(format!("The {part}"));,
            PayloadDisplayFormat::Json => div.box tabindex="0" role="region" aria-label=(label) {
                (tree.unwrap_or_default())
            },
            PayloadDisplayFormat::Text => {
                (text_box(&label, shown.unwrap_or_default()))
                (truncation_note(shown.unwrap_or_default().len(), bytes))
            }
            PayloadDisplayFormat::Hex => {
                pre.box.wide tabindex="0" role="region" aria-label=(label) { (hex_dump(bytes)) }
                (truncation_note(HEX_SHOWN.min(bytes.len()), bytes))
            }
        }
    }
}

fn truncation_note(shown: usize, bytes: &[u8]) -> Html {
    html! {
        @if shown < bytes.len() {
            p.dim { "These are the first " (format_size(shown as u64)) ". The download has all." }
        }
    }
}

/// Escapes a text for HTML, including CR, which a browser would turn into LF.
pub(crate) fn escape_keeping_cr(text: &str) -> Html {
    Html::from_already_escaped(html! { (text) }.into_string().replace('\r', "&#13;"))
}

fn hex_dump(bytes: &[u8]) -> String {
    let shown = &bytes[..bytes.len().min(HEX_SHOWN)];

    let mut dump = String::new();
    for (line, part) in shown.chunks(HEX_BYTES_PER_LINE).enumerate() {
        let digits: String = part.iter().map(|byte| format!("{byte:02x} ")).collect();
        let letter = |byte: &u8| {
            if (0x20..0x7f).contains(byte) {
                char::from(*byte)
            } else {
                '.'
            }
        };
        let letters: String = part.iter().map(letter).collect();
        dump += &format!(
            "{:08x}  {digits:<48} {letters}\n",
            line * HEX_BYTES_PER_LINE
        );
    }
    dump
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pictures_without_scripts_are_pictures() {
        assert_eq!(safe_image_type(b"\x89PNG\r\n\x1a\n..."), Some("image/png"));
        assert_eq!(safe_image_type(b"GIF89a"), Some("image/gif"));
        assert_eq!(safe_image_type(b"RIFF1234WEBPVP8 "), Some("image/webp"));
        assert_eq!(
            safe_image_type(&[0xff, 0xd8, 0xff, 0xe0]),
            Some("image/jpeg")
        );
        for other in [
            &b"<svg xmlns='http://www.w3.org/2000/svg'/>"[..],
            b"%PDF-1.7",
            b"RIFF1234WAVE",
            b"BM",
            b"",
        ] {
            assert_eq!(safe_image_type(other), None);
        }
    }

    #[test]
    fn html_in_a_payload_is_escaped() {
        for text in [
            "<script>alert(1)</script>",
            r#"{"<i>":"</pre><img src=x onerror=alert(1)>"}"#,
        ] {
            let page = format_tabs(
                text.as_bytes(),
                "payload",
                "/job?id=1",
                "/job/payload?id=1",
                None,
            )
            .into_string();
            assert!(
                !page.contains("<script") && !page.contains("<img") && !page.contains("<i>"),
                "{page}"
            );
        }
    }
}
