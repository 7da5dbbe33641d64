//! Patterns such as `shop.*` in the `kinds` of a webhook.
//!
//! Versions, pins, canaries and releases take a pattern for one kind, which ends with its dot: `shop.`. Only a runner's
//! snapshot also lists the kinds that the pattern covers, as their jobs appear in the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use hourhand_core::names::{InvalidNameError, Name};

use crate::{Handler, HandlersSnapshot};

/// The maximum number of kinds that a runner serves by patterns. Every heartbeat lists them all.
pub const COVERED_KINDS_MAX: usize = 1_000;

/// Why an entry of `kinds` is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KindPatternError {
    #[error(
        "expected a kind, or for a [webhook] a pattern that ends with .*, as in \"shop.*\", got {0:?}"
    )]
    MisplacedWildcard(String),
    #[error("{0}")]
    InvalidName(InvalidNameError),
}

/// Parses an entry of `kinds`.
///
/// # Errors
/// When the text is neither a valid kind nor, for a webhook, a valid pattern.
pub fn parse(text: &str, is_webhook: bool) -> Result<Name, KindPatternError> {
    let name = match text.strip_suffix('*') {
        Some(prefix) if is_webhook && prefix.ends_with('.') => prefix,
        Some(_) => {
            return Err(KindPatternError::MisplacedWildcard(text.to_owned()));
        }
        None => text,
    };

    Name::new(name).map_err(KindPatternError::InvalidName)
}

/// Whether an entry of `kinds` is a pattern.
pub fn is_pattern(served: &Name) -> bool {
    served.as_str().ends_with('.')
}

/// An entry of `kinds` as a manifest has it.
pub fn format(served: &Name) -> String {
    let wildcard = if is_pattern(served) { "*" } else { "" };
    format!("{served}{wildcard}")
}

/// Whether `served` is this kind, or a pattern that covers it.
pub fn covers(served: &Name, kind: &str) -> bool {
    let served = served.as_str();
    served == kind || (served.ends_with('.') && kind.starts_with(served))
}

impl HandlersSnapshot {
    /// The handler of the longest pattern that covers a kind. A kind whose own handler or pattern is broken waits for that.
    pub fn handler_by_pattern(&self, kind: &Name) -> Option<&Arc<Handler>> {
        let text = kind.as_str();
        let mut patterns = text
            .rmatch_indices('.')
            .flat_map(|(dot, _)| Name::new(&text[..=dot]));
        let longest = patterns.find(|pattern| {
            self.kinds.contains_key(pattern) || self.reserved_kinds.contains(pattern)
        })?;

        let handler = self.handler(&longest)?;
        let is_webhook = handler.grants.webhook.is_some();
        (is_webhook && !self.reserved_kinds.contains(kind)).then_some(handler)
    }

    /// Adds the kinds that patterns cover.
    pub(crate) fn add_covered_kinds(&mut self, kinds: &BTreeSet<Name>) {
        for kind in kinds {
            if let Some(handler) = self.handler_by_pattern(kind) {
                let pattern_versions = self.kinds[&handler.kind].clone();
                self.kinds.entry(kind.clone()).or_insert(pattern_versions);
            }
        }
    }
}
