//! `handler build`: builds projects, checks their modules, and installs them into the handlers directory.

mod claims;
mod install;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::local::cargo::BuildPurpose;
use hourhand_commands::local::load::ModuleAndManifestPaths;
use hourhand_commands::local::modules::build_or_find;
use hourhand_commands::print::output::{escape_line, print_note};
use hourhand_handlers::kinds_with_schedules;
use hourhand_handlers::schedule::Schedule;
use serde_json::json;

use self::claims::{Claim, find_dropped, find_superseded, read_claims};
use self::install::{Change, NewFile};
use super::check::serving_obstacles;
use super::checker::ModuleChecker;
use crate::workspace_root;

/// Flags of `handler build`.
#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 done, 1 a build failed, 2 a module would not load, 4 two handlers have the same kind or name."
)]
pub struct BuildHandlersArgs {
    /// Directories of projects. In a Cargo workspace, only the crates of handlers are built
    #[arg(value_name = "DIR", default_value = ".")]
    dirs: Vec<PathBuf>,
    /// Remove other modules whose kinds the built ones all serve, as after you have renamed or split a manifest
    #[arg(long)]
    take_over: bool,
}

/// Runs `handler build`.
pub(super) fn run(
    context: &mut CommandContext,
    args: &BuildHandlersArgs,
) -> Result<ExitCode, ActionError> {
    let projects = workspace_root::enter(context, &args.dirs)?;
    let dir = hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.handlers;

    let mut artifacts = Vec::new();
    for project in &projects {
        artifacts.extend(build_or_find(project, BuildPurpose::Release)?);
    }
    artifacts.sort();
    artifacts.dedup();

    let mut checker = ModuleChecker::default();
    let mut claims = Vec::new();
    let mut files = Vec::new();
    for artifact in artifacts {
        let (claim, own_files) = prepare_install(context, &mut checker, artifact, &dir)?;
        claims.push(claim);
        files.extend(own_files);
    }

    let installed = read_claims(&dir);
    let superseded = find_superseded(&claims, &installed, args.take_over)
        .map_err(|conflict| ActionError::conflict(format!("{conflict}; nothing was installed")))?;
    let mut changes = install::install(&dir, &files)?;
    for module in superseded {
        changes.extend(install::remove_with_manifest(&module)?);
    }

    print_changes(context, &changes);
    let dropped = find_dropped(&claims, &installed);
    if !dropped.is_empty() {
        print_note(&format!("warning: this build drops {}", dropped.join(", ")));
    }
    for claim in &claims {
        for obstacle in serving_obstacles(context, &claim.file, &claim.kinds) {
            print_note(&escape_line(&format!(
                "warning: {}: {obstacle}",
                claim.file.display()
            )));
        }
        if claim.is_pinned
            && let Some(kind) = claim.kinds.first()
        {
            print_note(&format!(
                "to serve this build, run `hourhand handler unpin {kind}`"
            ));
        }
    }
    Ok(ExitCode::Done)
}

/// Checks a handler. Returns its files with the manifest first, so that a new module never serves without its grants.
fn prepare_install(
    context: &CommandContext,
    checker: &mut ModuleChecker,
    mut artifact: ModuleAndManifestPaths,
    dir: &Path,
) -> Result<(Claim, Vec<NewFile>), ActionError> {
    let module_path = dir.join(artifact.file_name());
    let manifest_path = module_path.with_extension("toml");
    if artifact.manifest.is_none() && manifest_path.exists() {
        print_note(&format!(
            "the project has no manifest, so {} stays",
            manifest_path.display()
        ));
        artifact.manifest = Some(manifest_path.clone());
    }

    let checked = checker.check(context, &artifact)?;
    let about = |text: &str| escape_line(&format!("{}: {text}", artifact.file_name())).to_string();
    if let Some(refusal) = &checked.report.refusal {
        return Err(ActionError::usage(format!(
            "{}; nothing was installed",
            about(refusal)
        )));
    }
    for (kind, settings) in &checked.report.effective {
        if let Some(reason) = settings
            .schedule
            .as_ref()
            .and_then(Schedule::ambiguous_weekday)
        {
            return Err(ActionError::usage(format!(
                "{}; nothing was installed",
                about(&format!("the schedule of {kind}: {reason}"))
            )));
        }
    }
    let grant_notes = checked
        .report
        .effective
        .iter()
        .flat_map(|(_, settings)| &settings.notes);
    for warning in BTreeSet::from_iter(grant_notes.chain(&checked.report.warnings)) {
        print_note(&format!("warning: {}", about(warning)));
    }

    let schedules = kinds_with_schedules(&checked.bytes);
    let mut files = Vec::new();
    // A webhook is its own manifest.
    if let Some(source) = &artifact.manifest
        && manifest_path != module_path
    {
        let bytes = fs::read(source).map_err(|error| {
            ActionError::usage(format!("cannot read {}: {error}", source.display()))
        })?;
        files.push(NewFile {
            path: manifest_path,
            bytes,
        });
    }
    files.push(NewFile {
        path: module_path.clone(),
        bytes: checked.bytes,
    });

    let claim = Claim {
        is_pinned: module_path.with_extension("pin").exists(),
        file: module_path,
        origin: artifact.manifest.unwrap_or(artifact.module),
        kinds: checked.report.kinds,
        schedules,
    };
    Ok((claim, files))
}

fn print_changes(context: &mut CommandContext, changes: &[(PathBuf, Change)]) {
    let rows = changes
        .iter()
        .map(|(path, change)| (path.display().to_string(), change));

    if context.out.is_json() {
        let items: Vec<_> = rows
            .map(|(file, change)| json!({"file": file, "change": change.as_str()}))
            .collect();
        context.out.json_line(&json!({ "files": items }));
        return;
    }

    for (file, change) in rows.filter(|(_, change)| **change != Change::Unchanged) {
        context
            .out
            .line(&format!("{:8} {}", change.as_str(), escape_line(&file)));
    }
    context.out.flush();
    if changes
        .iter()
        .all(|(_, change)| *change == Change::Unchanged)
    {
        print_note("nothing has changed");
    }
}
