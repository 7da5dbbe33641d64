//! Decides which version serves which kind. Runners and commands both call [`decide`], so commands report what runners do. No IO, no clock.
//!
//! 1. The pinned version serves, else the promoted one, else the one in the handlers directory.
//! 2. If that one cannot serve, or was rolled back, the version that served last does. The directory is the last resort for a promoted one.
//! 3. If several modules have a kind, the one that is named like it serves it, else the first by name.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

mod versions_of_module;

pub(crate) use versions_of_module::{ChoosableVersion, VersionsOfModule};

/// Whether a version exists and can serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionAvailability<'a> {
    /// There is none.
    Missing,
    /// It is broken, not found or not loaded yet.
    Unusable,
    /// It is about to be loaded, and no other version may serve meanwhile.
    Awaited,
    /// It can serve these kinds.
    Usable(&'a [Name]),
}

impl<'a> VersionAvailability<'a> {
    /// `Usable` if there are `kinds`. Otherwise `Unusable` or `Missing`, depending on `exists`.
    pub(crate) fn new(exists: bool, kinds: Option<&'a [Name]>) -> Self {
        if exists {
            Self::usable_or_unusable(kinds)
        } else {
            Self::usable_or_missing(kinds)
        }
    }

    pub(crate) fn usable_or_unusable(kinds: Option<&'a [Name]>) -> Self {
        kinds.map_or(Self::Unusable, Self::Usable)
    }

    pub(crate) fn usable_or_missing(kinds: Option<&'a [Name]>) -> Self {
        kinds.map_or(Self::Missing, Self::Usable)
    }
}

/// The versions of one name: of `charge.wasm`, its manifest and its pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AvailableModuleVersions<'a> {
    /// The name: `charge`.
    pub stem: &'a str,
    /// The version that its pin names.
    pub pinned: VersionAvailability<'a>,
    /// The candidate that was promoted over the version in the handlers directory.
    pub promoted: VersionAvailability<'a>,
    /// The version in the handlers directory.
    pub directory: VersionAvailability<'a>,
    /// The version that served last.
    pub last_served: VersionAvailability<'a>,
    /// The kinds reserved for this module while it loads. No other module of lower precedence serves them meanwhile.
    pub reserved_kinds: &'a [Name],
    /// The module was present at startup, and its kinds are not known yet.
    pub has_unknown_kinds: bool,
}

impl<'a> AvailableModuleVersions<'a> {
    /// A name without versions.
    pub(crate) fn empty(stem: &'a str) -> Self {
        let none = VersionAvailability::Missing;
        Self {
            stem,
            pinned: none,
            promoted: none,
            directory: none,
            last_served: none,
            reserved_kinds: &[],
            has_unknown_kinds: false,
        }
    }
}

/// Where the version that serves comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum ServingVersionSource {
    /// A pin names it.
    Pin,
    /// It is in the handlers directory.
    Directory,
    /// It served last, and the version that should serve cannot.
    Last,
    /// It was a candidate, and was promoted over the version in the handlers directory.
    Promoted,
    /// It belongs to a release in the store.
    Release,
}

impl ServingVersionSource {
    /// The name of the source in the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pin => "pin",
            Self::Directory => "directory",
            Self::Last => "kept versions",
            Self::Promoted => "promoted",
            Self::Release => "release",
        }
    }
}

/// Which version of each name serves, and which name serves each kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KindToModuleAssignment {
    /// The source of each name's serving version, in the order of [`decide`]'s argument. `None` where nothing serves.
    pub sources: Vec<Option<ServingVersionSource>>,
    /// For each kind, the indexes of the names that have it or most likely will, by precedence. The first one serves the
    /// kind, if it has a serving version.
    pub by_kind: BTreeMap<Name, Vec<usize>>,
}

impl KindToModuleAssignment {
    /// The index of the name that serves a kind.
    pub fn serving_module_index(&self, kind: &Name) -> Option<usize> {
        let first = *self.by_kind.get(kind)?.first()?;
        self.sources[first].is_some().then_some(first)
    }
}

/// Chooses the serving version of each module, and the serving module of each kind.
pub fn decide(modules: &[AvailableModuleVersions<'_>]) -> KindToModuleAssignment {
    let mut decision = KindToModuleAssignment::default();
    let mut with_unknown_kinds = BTreeMap::new();

    for (index, module) in modules.iter().enumerate() {
        let (source, kinds) = serving_version(module).unzip();
        decision.sources.push(source);
        for kind in kinds.unwrap_or(module.reserved_kinds) {
            decision
                .by_kind
                .entry(kind.clone())
                .or_default()
                .push(index);
        }

        if module.has_unknown_kinds {
            with_unknown_kinds.insert(module.stem, index);
        }
    }

    for (kind, indexes) in &mut decision.by_kind {
        let kind = kind.as_str();
        // The module that is named like the kind comes first, then the others by name.
        indexes.sort_by_key(|&index| (modules[index].stem != kind, modules[index].stem));

        let first_stem = indexes.first().map_or("", |&index| modules[index].stem);
        if let Some(index) = blocking_module(&with_unknown_kinds, kind, first_stem) {
            indexes.insert(0, index);
        }
    }

    decision
}

/// The index of a module that would precede `first_stem` if it turns out to have `kind`.
fn blocking_module(
    with_unknown_kinds: &BTreeMap<&str, usize>,
    kind: &str,
    first_stem: &str,
) -> Option<usize> {
    if let Some(&named_like_kind) = with_unknown_kinds.get(kind) {
        return Some(named_like_kind);
    }

    let (&stem, &index) = with_unknown_kinds.first_key_value()?;
    (first_stem != kind && stem < first_stem).then_some(index)
}

/// The source and the kinds of the version that serves for a module, if any does.
fn serving_version<'a>(
    module: &AvailableModuleVersions<'a>,
) -> Option<(ServingVersionSource, &'a [Name])> {
    use VersionAvailability::{Awaited, Missing, Unusable, Usable};

    match (
        module.pinned,
        module.promoted,
        module.directory,
        module.last_served,
    ) {
        (Usable(kinds), ..) => Some((ServingVersionSource::Pin, kinds)),
        (Missing, Awaited, ..) => None,
        (Missing, Usable(kinds), ..) => Some((ServingVersionSource::Promoted, kinds)),
        (Missing, Unusable, _, Usable(kinds)) => Some((ServingVersionSource::Last, kinds)),
        (Missing, _, Usable(kinds), _) => Some((ServingVersionSource::Directory, kinds)),
        // A module that was removed no longer serves.
        (Missing, _, Missing, _) => None,
        (.., Usable(kinds)) => Some((ServingVersionSource::Last, kinds)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<Name> {
        text.split_whitespace()
            .map(|name| Name::new(name).unwrap())
            .collect()
    }

    #[test]
    fn pin_precedes_the_directory_and_the_last_served_version_is_the_fallback() {
        use VersionAvailability::{Missing, Unusable, Usable};
        let new_kinds = names("new");
        let old_kinds = names("old");
        let pinned_kinds = names("pinned");
        let new = Usable(&new_kinds);
        let old = Usable(&old_kinds);
        let pinned = Usable(&pinned_kinds);

        for (pin, directory, last, expected) in [
            (pinned, new, old, Some(ServingVersionSource::Pin)),
            (pinned, Missing, Missing, Some(ServingVersionSource::Pin)),
            (Unusable, new, old, Some(ServingVersionSource::Last)),
            (Unusable, Missing, old, Some(ServingVersionSource::Last)),
            (Unusable, new, Missing, None),
            (Missing, new, old, Some(ServingVersionSource::Directory)),
            (Missing, Unusable, old, Some(ServingVersionSource::Last)),
            (Missing, Unusable, Missing, None),
            (Missing, Unusable, Unusable, None),
            (Missing, Missing, old, None),
        ] {
            let decision = decide(&[AvailableModuleVersions {
                pinned: pin,
                directory,
                last_served: last,
                ..AvailableModuleVersions::empty("k")
            }]);
            assert_eq!(
                decision.sources,
                [expected],
                "{pin:?} {directory:?} {last:?}"
            );
            assert_eq!(decision.by_kind.len(), usize::from(expected.is_some()));
        }
    }

    #[test]
    fn promoted_version_comes_after_a_pin_and_before_the_directory() {
        use VersionAvailability::{Awaited, Missing, Unusable, Usable};
        let kinds = names("k");
        let usable = Usable(&kinds);
        for (pinned, promoted, last, expected) in [
            (usable, usable, usable, Some(ServingVersionSource::Pin)),
            (
                Missing,
                usable,
                usable,
                Some(ServingVersionSource::Promoted),
            ),
            (Missing, Awaited, usable, None),
            (Missing, Unusable, usable, Some(ServingVersionSource::Last)),
            (
                Missing,
                Unusable,
                Missing,
                Some(ServingVersionSource::Directory),
            ),
        ] {
            let name = AvailableModuleVersions {
                pinned,
                promoted,
                directory: usable,
                last_served: last,
                ..AvailableModuleVersions::empty("k")
            };
            assert_eq!(decide(&[name]).sources, [expected], "{name:?}");
        }
    }

    #[test]
    fn a_kind_belongs_to_the_module_that_is_called_like_it_else_to_the_first() {
        let shop = names("charge refund");
        let store = names("refund void");
        let refund = names("refund");
        let charge = names("charge");
        let known = |stem, kinds| AvailableModuleVersions {
            directory: VersionAvailability::Usable(kinds),
            ..AvailableModuleVersions::empty(stem)
        };
        let server = |decision: &KindToModuleAssignment, kind| {
            decision.serving_module_index(&Name::new(kind).unwrap())
        };

        let two = decide(&[known("store", &store), known("shop", &shop)]);
        assert_eq!(
            (
                server(&two, "refund"),
                server(&two, "void"),
                server(&two, "charge")
            ),
            (Some(1), Some(0), Some(1))
        );

        let three = decide(&[
            known("store", &store),
            known("shop", &shop),
            known("refund", &refund),
        ]);
        assert_eq!(three.by_kind[&Name::new("refund").unwrap()], [2, 1, 0]);
        assert_eq!(server(&three, "nobody"), None);

        // Until `refund` is loaded, no other module gets its kind.
        let unread = AvailableModuleVersions {
            directory: VersionAvailability::Unusable,
            reserved_kinds: &refund,
            ..known("refund", &[])
        };
        let waiting = decide(&[known("store", &store), unread]);
        assert_eq!(
            (server(&waiting, "refund"), server(&waiting, "void")),
            (None, Some(0))
        );

        // An unread module might have any kind, so it blocks the kinds of the modules that it would precede.
        let unread = AvailableModuleVersions {
            directory: VersionAvailability::Unusable,
            has_unknown_kinds: true,
            ..known("shop", &[])
        };
        let waiting = decide(&[
            known("store", &store),
            unread,
            known("refund", &refund),
            known("a", &charge),
        ]);
        assert_eq!(
            (server(&waiting, "void"), server(&waiting, "refund")),
            (None, Some(2))
        );
        assert_eq!(server(&waiting, "charge"), Some(3));
    }
}
