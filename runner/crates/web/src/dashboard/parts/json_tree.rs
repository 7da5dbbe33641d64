//! A collapsible tree of JSON. Numbers, and the order of keys, stay as they were written.

use std::fmt;

use maud::{Html, html};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Deeper parts are shown as they were written.
const DEPTH_MAX: usize = 16;
/// Entries of a tree. A larger one is shown as text.
const ENTRIES_MAX: usize = 2_000;
/// Parts with more entries than this are folded.
const EXPANDED_ENTRIES_MAX: usize = 30;

/// An object or an array.
struct RawJsonContainer<'a> {
    /// By key or index. Keys may come twice.
    entries: Vec<(String, &'a RawValue)>,
    noun: &'static str,
}

impl<'de> Deserialize<'de> for RawJsonContainer<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct JsonContainerVisitor;
        impl<'de> Visitor<'de> for JsonContainerVisitor {
            type Value = RawJsonContainer<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object or an array")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = map.next_entry()? {
                    entries.push(entry);
                }
                Ok(RawJsonContainer {
                    entries,
                    noun: "keys",
                })
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = list.next_element()? {
                    entries.push((entries.len().to_string(), entry));
                }
                Ok(RawJsonContainer {
                    entries,
                    noun: "items",
                })
            }
        }

        deserializer.deserialize_any(JsonContainerVisitor)
    }
}

/// The tree of an object or an array; `None` for other texts, and for large ones.
pub(crate) fn render(text: &str) -> Option<Html> {
    let container = serde_json::from_str::<RawJsonContainer<'_>>(text).ok()?;
    let mut entries_left = ENTRIES_MAX;
    let rows = render_entries(&container, DEPTH_MAX, &mut entries_left)?;
    Some(html! { ul.json { (rows) } })
}

/// The list items for an object or an array; `None` once `entries_left` is used up.
fn render_entries(
    container: &RawJsonContainer<'_>,
    depth_left: usize,
    entries_left: &mut usize,
) -> Option<Html> {
    let mut rows = Vec::new();
    for (key, value) in &container.entries {
        *entries_left = entries_left.checked_sub(1)?;
        rows.push(render_entry(key, value, depth_left, entries_left)?);
    }
    Some(html! { @for row in &rows { (row) } })
}

fn render_entry(
    key: &str,
    value: &RawValue,
    depth_left: usize,
    entries_left: &mut usize,
) -> Option<Html> {
    let text = value.get();
    let inner = if depth_left > 0 {
        serde_json::from_str::<RawJsonContainer<'_>>(text).ok()
    } else {
        None
    };
    let Some(inner) = inner.filter(|inner| !inner.entries.is_empty()) else {
        return Some(html! { li { b { (key) } " " (text) } });
    };

    let count = inner.entries.len();
    let rows = render_entries(&inner, depth_left - 1, entries_left)?;
    Some(html! {
        li {
            details open[count <= EXPANDED_ENTRIES_MAX] {
                summary { b { (key) } " " span.dim { (count) " " (inner.noun) } }
                ul { (rows) }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keys_and_their_order_stay_as_they_were_written() {
        let text = r#"{"z":12345678901234567890123,"a":1.10,"z":[1e400,{"x":"A\u00e9"}],"e":{}}"#;
        let page = render(text).expect("a tree").into_string();
        let offsets: Vec<usize> = ["12345678901234567890123", "1.10", "1e400", r"A\u00e9", "{}"]
            .iter()
            .map(|part| page.find(part).unwrap_or_else(|| panic!("{part}: {page}")))
            .collect();
        assert!(offsets.is_sorted(), "{page}");
    }

    #[test]
    fn scalars_invalid_json_and_large_arrays_get_no_tree() {
        for text in [
            "1",
            "\"a\"",
            "{",
            "[1] [2]",
            &format!("[{}1]", "1,".repeat(ENTRIES_MAX)),
        ] {
            assert!(render(text).is_none());
        }
    }

    #[test]
    fn deeply_nested_json_is_shown_as_written() {
        let deep = format!("{}{}", "[".repeat(100), "]".repeat(100));
        assert!(render(&deep).is_some_and(|tree| tree.into_string().contains("[[[")));
    }
}
