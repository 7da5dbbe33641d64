//! The old names of renamed kinds.
//!
//! A store knows a renamed kind only by its alias, which is its old name. New jobs get that name before they reach the
//! store, so all of the store's rules for ids, keys and limits hold across both names.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::job::NewJob;
use crate::names::Name;

/// The alias of each renamed kind. Cheap to clone, and the empty value allocates nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<Name, Name>", into = "BTreeMap<Name, Name>")]
pub struct KindAliases(Arc<[(Name, Name)]>);

impl KindAliases {
    /// Whether no kind has an alias.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each renamed kind, with its alias.
    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Name)> {
        self.0.iter().map(|(kind, alias)| (kind, alias))
    }

    /// The alias of a kind, if it is renamed.
    pub fn alias_of(&self, kind: &Name) -> Option<&Name> {
        let (_, alias) = self.iter().find(|(other, _)| *other == kind)?;
        Some(alias)
    }

    /// The name that the jobs of a kind have in the store.
    pub fn stored_name<'a>(&'a self, kind: &'a Name) -> &'a Name {
        self.alias_of(kind).unwrap_or(kind)
    }

    /// The kinds that have this alias. There are several if a kind was renamed more than once.
    pub fn new_names(&self, alias: &str) -> impl Iterator<Item = &Name> {
        self.iter()
            .filter(move |(_, other)| other.as_str() == alias)
            .map(|(kind, _)| kind)
    }

    /// Replaces a renamed kind by its alias. The kind keeps its default queue, so that name is replaced too.
    pub fn apply(&self, kind: &mut Name, queue: &mut Name) {
        let Some(alias) = self.alias_of(kind) else {
            return;
        };

        if queue == kind {
            queue.clone_from(alias);
        }
        kind.clone_from(alias);
    }

    /// Gives a job the names under which it is stored.
    pub fn apply_to_job(&self, job: &mut NewJob) {
        self.apply(&mut job.kind, &mut job.queue);
    }
}

impl From<BTreeMap<Name, Name>> for KindAliases {
    fn from(aliases: BTreeMap<Name, Name>) -> Self {
        if aliases.is_empty() {
            return Self::default();
        }
        Self(aliases.into_iter().collect())
    }
}

impl From<KindAliases> for BTreeMap<Name, Name> {
    fn from(aliases: KindAliases) -> Self {
        aliases.0.iter().cloned().collect()
    }
}

/// Of several aliases for one kind, the last one applies.
impl<'a> FromIterator<(&'a Name, &'a Name)> for KindAliases {
    fn from_iter<T: IntoIterator<Item = (&'a Name, &'a Name)>>(pairs: T) -> Self {
        let mut aliases = BTreeMap::new();
        for (kind, alias) in pairs {
            aliases.insert(kind.clone(), alias.clone());
        }
        aliases.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).expect("a name")
    }

    #[test]
    fn a_renamed_kind_keeps_its_default_queue_and_other_queues_stay() {
        let aliases = KindAliases::from_iter([(&name("new"), &name("old"))]);

        for (given, stored) in [
            (("new", "new"), ("old", "old")),
            (("new", "mail"), ("old", "mail")),
            (("old", "old"), ("old", "old")),
            (("other", "new"), ("other", "new")),
        ] {
            let mut kind = name(given.0);
            let mut queue = name(given.1);
            aliases.apply(&mut kind, &mut queue);
            assert_eq!((kind.as_str(), queue.as_str()), stored);
        }
    }
}
