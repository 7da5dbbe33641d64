//! Patterns such as `shop.*` in the `kinds` of a webhook.
//!
//! Versions, pins, canaries and releases take a pattern for one kind, which ends with its dot: `shop.`. Only a runner's
//! snapshot also lists the kinds that the pattern covers, as their jobs appear in the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::names::Name;

use crate::{Handler, Snapshot};

/// The most kinds that a runner serves by patterns: each is in all its heartbeats.
pub(crate) const COVERED_MAX: usize = 1_000;

/// Parses an entry of `kinds`.
pub(crate) fn parse(text: &str, is_webhook: bool) -> Result<Name, String> {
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
    /// The handler of the longest pattern that covers a kind.
    pub fn by_pattern(&self, kind: &Name) -> Option<&Arc<Handler>> {
        let kind = kind.as_str();
        kind.rmatch_indices('.').find_map(|(dot, _)| {
            self.handlers.get(&Name::new(&kind[..=dot]).ok()?).filter(|it| it.grants.webhook.is_some())
        })
    }

    /// Whether a pattern is to serve a kind. A kind that has a file of its own waits for that file, even if it is broken.
    pub fn may_cover(&self, kind: &Name) -> bool {
        self.by_pattern(kind).is_some() && self.files.iter().all(|file| file.kind != kind.as_str())
    }

    /// Adds the kinds that patterns cover.
    pub(crate) fn cover(&mut self, kinds: &BTreeSet<Name>) {
        for kind in kinds {
            let Some(handler) = self.by_pattern(kind).filter(|_| self.may_cover(kind)).cloned() else {
                continue;
            };
            let pattern = &handler.kind;
            self.sources.insert(kind.clone(), self.sources[pattern]);
            self.candidates.extend(self.candidates.get(pattern).map(|it| (kind.clone(), Arc::clone(it))));
            self.trials.extend(self.trials.get(pattern).map(|it| (kind.clone(), Arc::clone(it))));
            self.handlers.insert(kind.clone(), handler);
        }
    }
}
