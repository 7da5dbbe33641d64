//! How long a runner keeps the finished jobs of its kinds, as it tells the others.

use hourhand_store::KindRetention;
use serde::{Deserialize, Serialize};

/// The limits for each of [`RunnerInfo::kinds`](hourhand_store::RunnerInfo::kinds). Most kinds have the same, so
/// each set of limits stands once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedRetention {
    /// The limits that are not the defaults.
    limits: Vec<KindRetention>,
    /// For each kind, the position of its limits, from 1. 0 is for the defaults. Empty if all kinds have them.
    of_kinds: Vec<usize>,
}

impl ReportedRetention {
    /// From the limits of each kind, in the order of the kinds.
    pub fn new(of_kinds: impl IntoIterator<Item = KindRetention>) -> Self {
        let mut report = Self::default();
        for limits in of_kinds {
            if limits != KindRetention::default() && !report.limits.contains(&limits) {
                report.limits.push(limits);
            }
            let index = report.limits.iter().position(|known| *known == limits);
            report.of_kinds.push(index.map_or(0, |index| index + 1));
        }

        if report.is_default() {
            report.of_kinds.clear();
        }
        report
    }

    /// Whether all kinds have the default limits.
    pub fn is_default(&self) -> bool {
        self.limits.is_empty()
    }

    /// The limits of the kind with this index.
    pub fn of_kind(&self, index: usize) -> KindRetention {
        let position = self.of_kinds.get(index);
        let limits = position.and_then(|position| self.limits.get(position.checked_sub(1)?));
        limits.copied().unwrap_or_default()
    }
}
