//! `handler versions`: lists the versions of the module that serves a kind.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::jobs::listing;
use hourhand_commands::print::table::TextTable;
use hourhand_core::names::Name;
use hourhand_handlers::versions::version::HandlerVersionHashes;
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::module_versions::ModuleVersions;
use super::module_versions::names::short_hash;
use crate::print_warnings;

/// A row of `handler versions`.
#[derive(Debug, Serialize)]
pub(super) struct HandlerVersionOut {
    pub(super) sha256: String,
    /// Hash of its manifest; `null` without a manifest, or if it is unknown.
    pub(super) manifest_sha256: Option<String>,
    /// When it last replaced another version.
    pub(super) loaded_at: Option<String>,
    pub(super) size_bytes: u64,
    pub(super) in_folder: bool,
    pub(super) pinned: bool,
    /// Whether it was promoted over the version in the directory.
    pub(super) promoted: bool,
    /// Whether it serves now.
    pub(super) serves: bool,
    pub(super) kept: bool,
    /// Whether it has ever served.
    pub(super) served: bool,
    /// Whether `rollback` would pin it.
    pub(super) before: bool,
    /// Whether a rollback keeps it from serving from the directory.
    pub(super) rolled_back: bool,
}

/// Runs `handler versions`.
pub(super) async fn run(
    context: &mut CommandContext,
    kind: &Name,
) -> Result<ExitCode, ActionError> {
    let module = ModuleVersions::find(context, kind).await?;

    let mut serving = BTreeMap::new();
    if let Some(version) = module.serving_version() {
        serving.insert(kind.clone(), version.full_name());
    }
    print_warnings(
        &module
            .fleet
            .describe_differing_runners(&serving, Duration::ZERO)
            .await,
    );

    Ok(print_versions(context, module.version_rows(), "directory"))
}

/// Prints versions. `origin_label` is the word for where new versions arrive.
pub(super) fn print_versions(
    context: &mut CommandContext,
    versions: Vec<HandlerVersionOut>,
    origin_label: &str,
) -> ExitCode {
    if context.out.is_json() {
        listing::print_json_list(context, versions);
        return ExitCode::Done;
    }

    let mut table = TextTable::new(&["sha256", "manifest", "loaded", "size", "where"]);
    for version in versions {
        let flags = [
            (version.serves, "serves"),
            (version.pinned, "pinned"),
            (version.promoted, "promoted"),
            (version.in_folder, origin_label),
            (version.kept, "kept"),
            (!version.served, "never served"),
            (version.rolled_back, "rolled back"),
            (version.before, "rollback goes here"),
        ];
        let labels: Vec<_> = flags
            .into_iter()
            .filter_map(|(is_set, label)| is_set.then_some(label))
            .collect();
        let manifest = version.manifest_sha256.as_deref().map_or("-", short_hash);

        table.add_row([
            short_hash(&version.sha256).to_owned(),
            manifest.to_owned(),
            version.loaded_at.unwrap_or_default(),
            format!("{} bytes", version.size_bytes),
            labels.join(", "),
        ]);
    }
    table.print(&mut context.out, "no versions");
    ExitCode::Done
}

impl ModuleVersions<'_> {
    /// The rows that `handler versions` prints.
    fn version_rows(&self) -> Vec<HandlerVersionOut> {
        self.known_versions()
            .into_iter()
            .map(|version| self.version_row(version))
            .collect()
    }

    fn version_row(&self, version: HandlerVersionHashes) -> HandlerVersionOut {
        let module = self.surveyed();
        let kept = self.kept.iter().find(|kept| kept.sha256 == version.sha256);
        let surveyed = [
            module.stable(),
            module.in_directory(),
            module.pinned.as_ref(),
        ]
        .into_iter()
        .flatten()
        .find(|found| found.version.sha256 == version.sha256);
        let size_bytes = match (kept, surveyed) {
            (Some(kept), _) => kept.size_bytes,
            (None, Some(found)) => found.size_bytes,
            (None, None) => 0,
        };

        HandlerVersionOut {
            manifest_sha256: version.manifest.hash().map(str::to_owned),
            loaded_at: kept.map(|kept| rfc3339(kept.since_ms)),
            size_bytes,
            in_folder: self.directory_version() == Some(&version),
            pinned: self.pinned_version() == Some(&version),
            promoted: self.promoted_version() == Some(&version),
            serves: self.serving_version() == Some(&version),
            kept: kept.is_some(),
            served: self.has_served(&version),
            before: self.rollback_target() == Some(&version),
            rolled_back: module.rolled_back.contains(&version),
            sha256: version.sha256,
        }
    }
}
