//! The key `alias`, and the aliases that follow from it or from a module's metadata.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::aliases::KindAliases;
use hourhand_core::names::Name;
use hourhand_sandbox::HandlerMetadata;
use hourhand_util::document::LocatedTomlValue;
use hourhand_util::problems::ValidationErrors;

use super::Manifest;
use crate::patterns;

const TABLE_FORM: &str = "alias = { \"NEW\" = \"OLD\" }";

/// The key `alias`, as a manifest has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AliasSetting {
    /// The old name of the handler's only kind.
    One(Name),
    /// The old name of each renamed kind.
    ByKind(BTreeMap<Name, Name>),
}

pub(super) fn read(item: LocatedTomlValue<'_>) -> Option<(AliasSetting, String)> {
    if !item.is_table() {
        let expected = format!("the kind's old name in quotes, or {TABLE_FORM}");
        let alias = item.parsed(&expected, parse_kind)?;
        return Some((AliasSetting::One(alias), item.origin()));
    }

    let entries = item.table_reader("a table")?.read_entries(|key, entry| {
        let kind = match parse_kind(key) {
            Ok(kind) => kind,
            Err(reason) => return entry.report_error(&reason),
        };
        let alias = entry.parsed(
            &format!("both names in quotes, as in {TABLE_FORM}"),
            parse_kind,
        )?;
        Some((kind, alias))
    });

    let mut seen = BTreeSet::new();
    for name in entries.iter().flat_map(|(kind, alias)| [kind, alias]) {
        if !seen.insert(name) {
            return item.report_error(&format!("{name} is there more than once"));
        }
    }

    let by_kind = entries.into_iter().collect();
    Some((AliasSetting::ByKind(by_kind), item.origin()))
}

fn parse_kind(text: &str) -> Result<Name, String> {
    if text.ends_with(['.', '*']) {
        return Err(format!("expected one kind, got the pattern {text:?}"));
    }
    Name::new(text).map_err(|error| error.to_string())
}

/// The aliases of those `kinds` that are renamed. `kinds` may have either name of a kind, or both.
///
/// # Errors
/// When the manifest's `alias` doesn't fit the kinds, or belongs into the module's code.
pub(super) fn of_kinds(
    kinds: &[Name],
    declared: &[HandlerMetadata],
    manifest: Option<&Manifest>,
) -> Result<KindAliases, ValidationErrors> {
    let Some((setting, location)) = manifest.and_then(|manifest| manifest.alias.as_ref()) else {
        let served = declared
            .iter()
            .filter(|handler| kinds.iter().any(|kind| handler.has_name(kind)));
        let renamed = served.filter_map(|handler| Some((&handler.kind, handler.alias.as_ref()?)));
        return Ok(renamed.collect());
    };
    let error = |message: String| Err(ValidationErrors::one(format!("{location}: {message}")));

    if !declared.is_empty() {
        return error(
            "this module declares its kinds in its code: move the alias there, next to the kind"
                .to_owned(),
        );
    }

    match setting {
        AliasSetting::One(alias) => {
            let others: Vec<&Name> = kinds.iter().filter(|kind| *kind != alias).collect();
            match others[..] {
                [] => error(format!(
                    "expected the kind's old name, got its present one, {alias}: rename the handler's files, or set kinds"
                )),
                [kind] if !patterns::is_pattern(kind) => {
                    Ok(KindAliases::from_iter([(kind, alias)]))
                }
                _ => error(format!(
                    "the handler has several kinds: name the renamed one, as in {TABLE_FORM}"
                )),
            }
        }
        AliasSetting::ByKind(by_kind) => {
            let is_served = |kind: &Name| {
                kinds
                    .iter()
                    .any(|served| patterns::covers(served, kind.as_str()))
            };
            match by_kind.keys().find(|kind| !is_served(kind)) {
                Some(unknown) => error(format!(
                    "expected a kind that the handler serves, as in {TABLE_FORM}, got {unknown}"
                )),
                None => Ok(by_kind.clone().into()),
            }
        }
    }
}
