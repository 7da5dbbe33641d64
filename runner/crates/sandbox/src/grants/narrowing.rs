//! Narrows what a manifest grants to what the operator allows and the module asks for, and notes what is left out.

use std::collections::HashSet;
use std::hash::Hash;

use hourhand_core::names::Name;

/// Applies the operator's limits to the grants of one handler, and collects notes about each cut.
pub struct GrantNarrower<'a> {
    /// The name of the manifest in messages; `None` without a manifest.
    file: Option<&'a str>,
    pub(crate) kind: &'a Name,
    notes: Vec<String>,
}

impl<'a> GrantNarrower<'a> {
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
    pub fn note_ungranted(&mut self, key: &str, what: &str) {
        let reason = match self.file {
            Some(file) => format!("{file} does not grant it in {key}"),
            None => format!("it has no manifest that grants it in {key}"),
        };
        self.notes.push(format!(
            "the module of {} asks for {what}: {reason}",
            self.kind
        ));
    }

    /// The requested value or else the default, capped at the operator's limit. A capped request adds a note.
    pub fn limit(
        &mut self,
        key: &str,
        requested: Option<u64>,
        default: u64,
        cap: Option<u64>,
        format_value: fn(u64) -> String,
    ) -> u64 {
        let max = cap.unwrap_or(u64::MAX);
        if let Some(requested) = requested
            && requested > max
        {
            self.note(&format!(
                "{key}: {} is more than the operator's limit of {}, which applies (see [ceiling] in \
                 hourhand.toml)",
                format_value(requested),
                format_value(max)
            ));
        }

        requested.unwrap_or(default).min(max)
    }

    /// Like `limit`, for `u32`.
    pub fn limit_u32(
        &mut self,
        key: &str,
        requested: Option<u32>,
        default: u32,
        cap: Option<u32>,
    ) -> u32 {
        let requested = requested.map(u64::from);
        let cap = cap.map(u64::from);
        self.limit(key, requested, default.into(), cap, |n| n.to_string()) as u32
    }

    /// The entries that the manifest grants, the operator allows and the module requests. Adds notes for entries that
    /// the operator excludes or the manifest lacks. `describe` formats a requested entry for its note.
    pub(crate) fn narrow_list<T: Clone + Eq + Hash + ToString>(
        &mut self,
        key: &str,
        granted: &[T],
        allowed: Option<&[T]>,
        requested: Option<&[T]>,
        covers: fn(&T, &T) -> bool,
        describe: fn(&T) -> String,
    ) -> Vec<T> {
        let mut entries = granted.to_vec();

        if let Some(allowed) = allowed {
            for entry in granted {
                let remaining = intersect_grants(std::slice::from_ref(entry), allowed, covers);
                if remaining != [entry.clone()] {
                    let entry = entry.to_string();
                    let remaining = describe_remaining(&remaining);
                    self.note(&format!(
                        "allow.{key}: {entry} is not allowed by [ceiling.allow] {key}{remaining}"
                    ));
                }
            }
            entries = intersect_grants(&entries, allowed, covers);
        }

        if let Some(requested) = requested {
            for entry in requested {
                if intersect_grants(granted, std::slice::from_ref(entry), covers).is_empty() {
                    self.note_ungranted(&format!("allow.{key}"), &describe(entry));
                }
            }
            entries = intersect_grants(&entries, requested, covers);
        }
        entries
    }
}

/// The intersection of two grant lists, without duplicates: each entry of `a` that `b` covers, or else the entries of `b`
/// below it. `covers` returns whether its first argument grants everything that its second does.
pub fn intersect_grants<T: Clone + Eq + Hash>(
    a: &[T],
    b: &[T],
    covers: fn(&T, &T) -> bool,
) -> Vec<T> {
    let mut shared: Vec<&T> = Vec::new();
    for entry in a {
        if b.iter().any(|other| covers(other, entry)) {
            shared.push(entry);
        } else {
            shared.extend(b.iter().filter(|other| covers(entry, other)));
        }
    }

    let mut seen = HashSet::new();
    shared
        .into_iter()
        .filter(|entry| seen.insert(*entry))
        .cloned()
        .collect()
}

fn describe_remaining<T: ToString>(remaining: &[T]) -> String {
    let remaining: Vec<String> = remaining.iter().map(ToString::to_string).collect();
    if remaining.is_empty() {
        String::new()
    } else {
        format!(", which leaves {}", remaining.join(", "))
    }
}
