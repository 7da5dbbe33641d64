//! Patterns such as `shop.*` in the `kinds` of a webhook.
//!
//! Versions, pins, canaries and releases take a pattern for one kind, which ends with its dot: `shop.`. Only a runner's
//! snapshot also lists the kinds that the pattern covers, as their jobs appear in the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::names::Name;

use crate::{Handler, Snapshot};

/// The most kinds that a runner serves by patterns: each is in all its heartbeats.
pub const COVERED_MAX: usize = 1_000;

/// Parses an entry of `kinds`.
///
/// # Errors
/// What it is instead.
pub fn parse(text: &str, is_webhook: bool) -> Result<Name, String> {
    match text.strip_suffix('*') {
        Some(prefix) if is_webhook && prefix.ends_with('.') => Name::new(prefix),
        Some(_) => {
            return Err(format!(
                "expected a kind, or for a [webhook] a pattern that ends with .*, as in \"shop.*\", got {text:?}"
            ));
        }
        None => Name::new(text),
    }
    .map_err(|error| error.to_string())
}

/// Whether `served` is this kind, or a pattern that covers it.
pub fn covers(served: &Name, kind: &str) -> bool {
    let served = served.as_str();
    served == kind || served.ends_with('.') && kind.starts_with(served)
}

impl Snapshot {
    /// The handler of the longest pattern that covers a kind. A kind whose own handler or pattern is broken waits for that.
    pub fn by_pattern(&self, kind: &Name) -> Option<&Arc<Handler>> {
        let text = kind.as_str();
        let mut patterns = text
            .rmatch_indices('.')
            .flat_map(|(dot, _)| Name::new(&text[..=dot]));
        let longest =
            patterns.find(|it| self.kinds.contains_key(it) || self.reserved.contains(it))?;
        self.handler(&longest)
            .filter(|it| it.grants.webhook.is_some() && !self.reserved.contains(kind))
    }

    /// Adds the kinds that patterns cover.
    pub(crate) fn cover(&mut self, kinds: &BTreeSet<Name>) {
        for kind in kinds {
            if let Some(handler) = self.by_pattern(kind) {
                let of_pattern = self.kinds[&handler.kind].clone();
                self.kinds.entry(kind.clone()).or_insert(of_pattern);
            }
        }
    }
}
