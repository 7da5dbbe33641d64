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

enum RawJsonContainer<'a> {
    /// Keys may come twice.
    Object(Vec<(String, &'a RawValue)>),
    Array(Vec<&'a RawValue>),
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
                Ok(RawJsonContainer::Object(entries))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
                let mut entries = Vec::new();
                while let Some(entry) = list.next_element()? {
                    entries.push(entry);
                }
                Ok(RawJsonContainer::Array(entries))
            }
        }

        deserializer.deserialize_any(JsonContainerVisitor)
    }
}

/// The tree of an object or an array; `None` for other texts, and for large ones.
pub(crate) fn render(text: &str) -> Option<Html> {
    let entries = serde_json::from_str::<RawJsonContainer<'_>>(text).ok()?;
    let mut entries_left = ENTRIES_MAX;
    let rows = render_entries(&entries, DEPTH_MAX, &mut entries_left)?;
    Some(html! { ul.json { (rows) } })
}

/// The list items for an object or an array; `None` once `entries_left` is used up.
fn render_entries(
    entries: &RawJsonContainer<'_>,
    depth_left: usize,
    entries_left: &mut usize,
) -> Option<Html> {
    let mut rows = Vec::new();
    let mut add = |key: &str, value: &RawValue| {
        *entries_left = entries_left.checked_sub(1)?;
        rows.push(render_entry(key, value, depth_left, entries_left)?);
        Some(())
    };

    match entries {
        RawJsonContainer::Object(entries) => {
            for (key, value) in entries {
                add(key, value)?;
            }
        }
        RawJsonContainer::Array(entries) => {
            for (index, value) in entries.iter().enumerate() {
                add(&index.to_string(), value)?;
            }
        }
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
    let (count, noun) = match &inner {
        Some(RawJsonContainer::Object(entries)) => (entries.len(), "keys"),
        Some(RawJsonContainer::Array(entries)) => (entries.len(), "items"),
        None => (0, ""),
    };
    let Some(inner) = inner.filter(|_| count > 0) else {
        return Some(html! { li { b { (key) } " " (text) } });
    };

    let inner = render_entries(&inner, depth_left - 1, entries_left)?;
    Some(html! {
        li {
            details open[count <= EXPANDED_ENTRIES_MAX] {
                summary { b { (key) } " " span.dim { (count) " " (noun) } }
                ul { (inner) }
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
