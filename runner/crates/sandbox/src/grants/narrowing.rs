//! Narrows what a manifest grants to what the operator allows and the module asks for, and notes what is left out.

use std::collections::HashSet;
use std::hash::Hash;

use hourhand_core::names::Name;

/// The notes for one handler.
pub struct Narrowing<'a> {
    /// The name of the manifest in messages; `None` without a manifest.
    file: Option<&'a str>,
    pub(crate) kind: &'a Name,
    notes: Vec<String>,
}

impl<'a> Narrowing<'a> {
    /// For the handler of `kind`, whose manifest is `file`.
    pub fn new(file: Option<&'a str>, kind: &'a Name) -> Self {
        Self {
            file,
            kind,
            notes: Vec::new(),
        }
    }

    /// For people: what the module or the manifest asks for and does not get.
    pub fn into_notes(self) -> Vec<String> {
        self.notes
    }

    /// Adds a note about the manifest.
    pub fn note(&mut self, text: &str) {
        let file = self.file.unwrap_or("the module");
        self.notes.push(format!("{file}: {text}"));
    }

    /// Notes what the module asks for and the manifest does not grant.
    pub fn ungranted(&mut self, key: &str, what: &str) {
        let place = match self.file {
            Some(file) => format!("{file} does not grant it in {key}"),
            None => format!("it has no manifest that grants it in {key}"),
        };
        self.notes.push(format!(
            "the module of {} asks for {what}: {place}",
            self.kind
        ));
    }

    /// The requested value or else the default, capped at the operator's limit. A capped request adds a note.
    pub fn limit(
        &mut self,
        key: &str,
        asked: Option<u64>,
        default: u64,
        cap: Option<u64>,
        shown: fn(u64) -> String,
    ) -> u64 {
        let most = cap.unwrap_or(u64::MAX);
        if let Some(asked) = asked.filter(|asked| *asked > most) {
            self.note(&format!(
                "{key}: {} is more than the operator's limit of {}, which applies (see [ceiling] in \
                 hourhand.toml)",
                shown(asked),
                shown(most)
            ));
        }
        asked.unwrap_or(default).min(most)
    }

    /// Like `limit`, for `u32`.
    pub fn count(&mut self, key: &str, asked: Option<u32>, default: u32, cap: Option<u32>) -> u32 {
        let (asked, cap) = (asked.map(u64::from), cap.map(u64::from));
        self.limit(key, asked, default.into(), cap, |n| n.to_string()) as u32
    }

    /// The entries that the manifest grants, the operator allows and the module requests. Adds notes for entries that
    /// the operator excludes or the manifest lacks. `what` formats a requested entry for its note.
    pub(crate) fn entries<T: Clone + Eq + Hash + ToString>(
        &mut self,
        key: &str,
        granted: &[T],
        of_operator: Option<&[T]>,
        asked: Option<&[T]>,
        covers: fn(&T, &T) -> bool,
        what: fn(&T) -> String,
    ) -> Vec<T> {
        let mut entries = granted.to_vec();
        if let Some(of_operator) = of_operator {
            for entry in granted {
                let left = common(std::slice::from_ref(entry), of_operator, covers);
                if left != [entry.clone()] {
                    let (entry, left) = (entry.to_string(), narrowed_to(&left));
                    self.note(&format!(
                        "allow.{key}: {entry} is not allowed by [ceiling.allow] {key}{left}"
                    ));
                }
            }
            entries = common(&entries, of_operator, covers);
        }
        if let Some(asked) = asked {
            for entry in asked {
                if common(granted, std::slice::from_ref(entry), covers).is_empty() {
                    self.ungranted(&format!("allow.{key}"), &what(entry));
                }
            }
            entries = common(&entries, asked, covers);
        }
        entries
    }
}

/// The intersection of two grant lists, without duplicates: each entry of `a` that `b` covers, or else the entries of `b`
/// below it. `covers` returns whether its first argument grants everything that its second does.
pub fn common<T: Clone + Eq + Hash>(a: &[T], b: &[T], covers: fn(&T, &T) -> bool) -> Vec<T> {
    let mut all: Vec<&T> = Vec::new();
    for a in a {
        if b.iter().any(|b| covers(b, a)) {
            all.push(a);
        } else {
            all.extend(b.iter().filter(|b| covers(a, b)));
        }
    }
    let mut seen = HashSet::new();
    all.into_iter()
        .filter(|entry| seen.insert(*entry))
        .cloned()
        .collect()
}

fn narrowed_to<T: ToString>(left: &[T]) -> String {
    let left: Vec<String> = left.iter().map(ToString::to_string).collect();
    if left.is_empty() {
        String::new()
    } else {
        format!(", which leaves {}", left.join(", "))
    }
}
