//! The commands of the pages with procedures, and which of them a test has run.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::shipping::pages::blocks;

/// The pages with procedures: each whole, or one of its sections.
const PROCEDURES: [(&str, Option<&str>); 6] = [
    ("docs/operate/backup.md", None),
    ("docs/operate/upgrade.md", None),
    ("docs/reference/store-copy.md", None),
    ("docs/reference/shards.md", Some("Back up shards")),
    (
        "docs/reference/shards.md",
        Some("Bring back jobs of shards"),
    ),
    (
        "docs/reference/service.md",
        Some("From a manual installation to the package"),
    ),
];

/// A command, with the output that the page shows for it.
pub(super) type Step = (String, String);

pub(super) struct Manual {
    /// The `console` blocks below each heading.
    sections: BTreeMap<String, Vec<Vec<Step>>>,
    typed: RefCell<BTreeSet<(String, usize)>>,
}

impl Manual {
    pub(super) fn read() -> Self {
        let mut sections: BTreeMap<String, Vec<Vec<Step>>> = BTreeMap::new();
        for block in PROCEDURES
            .into_iter()
            .flat_map(|(page, section)| blocks(page, section))
        {
            match block.language.as_str() {
                "console" => sections
                    .entry(block.heading.clone())
                    .or_default()
                    .push(block.transcript()),
                "text" | "python" => {}
                other => panic!("expected commands in a console block, got {other:?}: {block:?}"),
            }
        }
        Self {
            sections,
            typed: RefCell::default(),
        }
    }

    pub(super) fn sections(&self) -> BTreeSet<&str> {
        self.sections.keys().map(String::as_str).collect()
    }

    /// How many blocks a section has.
    pub(super) fn blocks_in(&self, section: &str) -> usize {
        self.sections
            .get(section)
            .unwrap_or_else(|| panic!("no section {section:?} has commands"))
            .len()
    }

    /// The commands of a block, counted from 0. The caller runs them.
    pub(super) fn take(&self, section: &str, block: usize) -> &[Step] {
        assert!(
            block < self.blocks_in(section),
            "{section:?} has no block {block}"
        );
        self.typed.borrow_mut().insert((section.to_owned(), block));
        &self.sections[section][block]
    }

    pub(super) fn assert_followed(&self, sections: &[&str]) {
        for section in sections {
            for block in 0..self.blocks_in(section) {
                let was_typed = self
                    .typed
                    .borrow()
                    .contains(&((*section).to_owned(), block));
                assert!(
                    was_typed,
                    "the test did not run {:#?}",
                    self.sections[*section][block]
                );
            }
        }
    }
}
