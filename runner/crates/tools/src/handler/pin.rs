//! `handler rollback`, `pin` and `unpin`: pin a version of a handler, or remove the pin.
//!
//! A pin is a file beside the module. These commands use the runner's logic to decide which version serves a kind, so they can
//! print how a pin affects other kinds.

use std::fmt;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::{actions, open_runs};
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::print_note;
use hourhand_core::names::Name;
use hourhand_handlers::survey::InspectedHandlerVersion;
use hourhand_handlers::versions::pins::{self, ModuleBytesAndManifest};
use hourhand_handlers::versions::rolled_back::RolledBackVersions;
use hourhand_handlers::versions::version::HandlerVersionHashes;
use hourhand_handlers::which_serves::{KindToModuleAssignment, ServingVersionSource};
use hourhand_sandbox::inspect;
use serde::Serialize;

use super::fleet::FOLLOW_TIMEOUT;
use super::module_versions::ModuleVersions;
use super::module_versions::names::AmbiguousVersionPolicy;
use crate::print_warnings;

/// The JSON output of `rollback`, `pin` and `unpin`.
#[derive(Debug, Serialize)]
pub(super) struct HandlerPinOut<'a> {
    pub(super) kind: &'a str,
    pub(super) file: String,
    /// The hash of the pinned module.
    pub(super) pin: Option<&'a str>,
    pub(super) manifest_sha256: Option<&'a str>,
    /// The hash of the module that was pinned before the command.
    pub(super) was: Option<&'a str>,
    /// The hash of the module in the directory. With releases, of the one that serves without a pin.
    pub(super) folder_sha256: Option<&'a str>,
    /// The live runners that serve another version, a line for each version.
    pub(super) not_reached: &'a [String],
}

/// Pins the previous version, or the one that is named, and lists the versions after it as rolled back.
pub(super) async fn rollback(
    context: &mut CommandContext,
    kind: &Name,
    to: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let module = ModuleVersions::find(context, kind).await?;
    let (version, on_takeover) = match to {
        Some(name) => {
            let version = module.read_named_version(name, AmbiguousVersionPolicy::Reject)?;
            (version, KindTakeoverPolicy::Allow)
        }
        None => {
            module.check_promoted_is_known().await?;
            (module.read_rollback_target()?, KindTakeoverPolicy::Refuse)
        }
    };
    let target = module.pin_to(context, &version, on_takeover).await?;

    let mut rolled_back = module.surveyed().rolled_back.clone();
    let abandoned = module.abandoned_by_rollback_to(&target.version);
    rolled_back.record_rollback(&abandoned, &target.version);
    if let Err(reason) = module.set_rolled_back(&rolled_back) {
        print_note(&format!(
            "warning: {reason}: a deploy that deletes the pin ends this rollback"
        ));
    }

    if let Some(earlier) = module.with_earlier_manifest(&target.version) {
        print_note(&format!(
            "the manifest is unchanged. This module has also served with an earlier one: `--to {}` goes back to that",
            earlier.full_name()
        ));
    }
    module.report_event(format!(
        "handler {kind} rolled back to {}",
        target.version.full_name()
    ));
    Ok(module.await_runners_and_print(context, &target).await)
}

/// Pins a version, or the stable one.
pub(super) async fn pin(
    context: &mut CommandContext,
    kind: &Name,
    name: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let module = ModuleVersions::find(context, kind).await?;
    if name.is_none() {
        module.check_promoted_is_known().await?;
    }

    let is_rolled_back = module.surveyed().rolled_back_in_directory().is_some();
    let version = match (name, module.surveyed().promoted()) {
        (Some(name), _) => {
            module.read_named_version(name, AmbiguousVersionPolicy::PreferServing)?
        }
        (None, Some((_, promoted))) => promoted.clone(),
        (None, None) if is_rolled_back && module.surveyed().pin.is_none() => {
            return Err(ActionError::conflict(format!(
                "nothing was changed: the version in the directory was rolled back; name one of `hourhand handler versions {kind}`"
            )));
        }
        (None, None) => module
            .survey
            .read_from_directory(module.stem())
            .map_err(|error| {
                let file = module.file();
                ActionError::not_found(format!(
                    "cannot read {}: {error}; name a version",
                    file.display()
                ))
            })?,
    };

    let target = module
        .pin_to(context, &version, KindTakeoverPolicy::Allow)
        .await?;
    if module.surveyed().rolled_back.contains(&target.version) {
        print_note("warning: this version was rolled back, and now serves again");
    }

    module.report_event(format!(
        "handler {kind} pinned to {}",
        target.version.full_name()
    ));
    Ok(module.await_runners_and_print(context, &target).await)
}

/// Removes the pin, and lets rolled-back versions serve again.
pub(super) async fn unpin(
    context: &mut CommandContext,
    kind: &Name,
) -> Result<ExitCode, ActionError> {
    let module = ModuleVersions::find_without_versions(context, kind).await?;
    let after = module.survey.decide_with_pin(module.index, None);
    let next_serving =
        after.sources[module.index].and_then(|source| module.surveyed().version_from(source));
    module.check_open_runs(next_serving).await?;

    // The rollback list is cleared before the pin. Otherwise a runner would reject the directory's
    // version in between.
    let was_rolled_back = !module.surveyed().rolled_back.is_empty();
    if was_rolled_back {
        module
            .set_rolled_back(&RolledBackVersions::default())
            .map_err(ActionError::failed)?;
    }

    let dir = module.survey.dir();
    let stem = module.stem();
    let removed = pins::remove(dir, stem).map_err(|error| {
        let pin = pins::pin_file(Path::new(""), stem);
        ActionError::failed(format!(
            "cannot write into {}: {error}; a pin is a file beside the module: remove {} as a user who may write there",
            dir.display(),
            pin.display()
        ))
    })?;

    if removed || was_rolled_back {
        module.report_event(format!("handler {kind} unpinned"));
    } else {
        print_note(&format!(
            "{kind} was not pinned. If a deploy has deleted a rollback's pin, run this as the runner's user, with its cache_dir"
        ));
    }
    for change in module.reassignments(&after) {
        print_note(&change.to_string());
    }
    if after.sources[module.index] == Some(ServingVersionSource::Last) {
        print_note("the version in the directory cannot serve: the last version keeps serving");
    }

    let not_reached = module.warn_of_lagging_runners(next_serving, &after).await;
    module.print_pin_state(context, None, &not_reached);
    Ok(ExitCode::Done)
}

/// What to do if a pin takes a kind from another module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KindTakeoverPolicy {
    /// Pin, and print a note.
    Allow,
    /// Refuse, as the user has not named the version.
    Refuse,
}

/// A kind that another module will serve.
struct KindReassignment {
    kind: Name,
    /// The file that serves it now.
    from: Option<PathBuf>,
    /// The file that will serve it.
    to: Option<PathBuf>,
}

impl fmt::Display for KindReassignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |file: &Path| {
            file.file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned()
        };

        match (&self.from, &self.to) {
            (_, None) => write!(f, "no module serves {} from now on", self.kind),
            (None, Some(to)) => write!(f, "{} is served by {} from now on", self.kind, name(to)),
            (Some(from), Some(to)) => {
                write!(
                    f,
                    "{} is served by {} from now on, no longer by {}",
                    self.kind,
                    name(to),
                    name(from)
                )
            }
        }
    }
}

impl ModuleVersions<'_> {
    /// The kinds whose module changes with the decision `after`. This kind is included only if this module does not serve it then.
    fn reassignments(&self, after: &KindToModuleAssignment) -> Vec<KindReassignment> {
        let before = self.survey.decide();
        let file_of = |index: usize| self.survey.module_file(&self.survey.modules[index].stem);
        let new_kinds = after
            .by_kind
            .keys()
            .filter(|kind| !before.by_kind.contains_key(*kind));

        let mut reassignments = Vec::new();
        for kind in before.by_kind.keys().chain(new_kinds) {
            let from = before.serving_module_index(kind);
            let to = after.serving_module_index(kind);
            let is_requested = kind == self.kind && to == Some(self.index);
            if from != to && !is_requested {
                reassignments.push(KindReassignment {
                    kind: kind.clone(),
                    from: from.map(file_of),
                    to: to.map(file_of),
                });
            }
        }
        reassignments
    }

    /// Gives the live runners time to switch to `version`, then prints and returns lines that name
    /// those that haven't.
    async fn warn_of_lagging_runners(
        &self,
        version: Option<&InspectedHandlerVersion>,
        after: &KindToModuleAssignment,
    ) -> Vec<String> {
        let Some(InspectedHandlerVersion {
            version,
            kinds: Ok(kinds),
            ..
        }) = version
        else {
            return Vec::new();
        };

        let versions = kinds
            .iter()
            .filter(|kind| after.serving_module_index(kind) == Some(self.index))
            .map(|kind| (kind.clone(), version.full_name()))
            .collect();
        let lines = self
            .fleet
            .describe_differing_runners(&versions, FOLLOW_TIMEOUT)
            .await;
        print_warnings(&lines);

        if !lines.is_empty() {
            print_note(&format!(
                "a pin holds only for the runners of {}, once they have compiled the version: repeat the command on each \
                 machine with a directory of its own",
                self.survey.dir().display()
            ));
        }
        lines
    }

    /// Reports an event, if the store has answered. These commands work without it, and create none.
    fn report_event(&self, text: String) {
        if self.fleet.store.is_some() {
            actions::report(text);
        }
    }

    fn set_rolled_back(&self, rolled_back: &RolledBackVersions) -> Result<(), String> {
        let versions = self.survey.versions().ok_or("cache_dir is off")?;
        let written = versions.set_rolled_back(self.stem(), rolled_back);
        written.map_err(|error| format!("cannot write into {}: {error}", versions.dir().display()))
    }

    /// Checks a version, and writes its pin.
    async fn pin_to(
        &self,
        context: &CommandContext,
        version: &ModuleBytesAndManifest,
        on_takeover: KindTakeoverPolicy,
    ) -> Result<InspectedHandlerVersion, ActionError> {
        let inspected: InspectedHandlerVersion = self.survey.inspect_version(self.stem(), version);
        let name = self.display_name(&inspected.version);
        self.check_loads(context, version, &inspected)?;
        self.check_serves_kind(&inspected, &name)?;

        let after = self.survey.decide_with_pin(self.index, Some(&inspected));
        let changes = self.reassignments(&after);
        if on_takeover == KindTakeoverPolicy::Refuse {
            self.check_no_takeover(&changes, &name)?;
        }
        self.check_open_runs(Some(&inspected)).await?;

        let serves_already =
            self.survey.decide().sources[self.index] == Some(ServingVersionSource::Last);
        pins::write(self.survey.dir(), self.stem(), version).map_err(|error| {
            ActionError::failed(format!(
                "cannot write into {}: {error}; a pin is a file beside the module: write {} into {} as a user who may write there",
                self.survey.dir().display(),
                inspected.version.sha256,
                pins::pin_file(Path::new(""), self.stem()).display()
            ))
        })?;

        for change in changes {
            print_note(&format!("{change}, until {} is unpinned", self.kind));
        }
        if on_takeover == KindTakeoverPolicy::Refuse
            && serves_already
            && self.surveyed().pin.is_none()
        {
            print_note(&format!(
                "{name} was serving already, in place of the version in the directory: run `rollback` again for an older one"
            ));
        }
        Ok(inspected)
    }

    /// Fails unless the version, which messages call `name`, serves this kind.
    fn check_serves_kind(
        &self,
        version: &InspectedHandlerVersion,
        name: &str,
    ) -> Result<(), ActionError> {
        let kinds = version.kinds.as_ref().map_err(|reason| {
            ActionError::usage(format!("version {name} cannot serve: {reason}"))
        })?;
        if kinds.contains(self.kind) {
            return Ok(());
        }

        let served: Vec<_> = kinds.iter().map(Name::as_str).collect();
        Err(ActionError::conflict(format!(
            "version {name} does not serve {}, but {}",
            self.kind,
            served.join(", ")
        )))
    }

    /// Fails if pinning the version `name` would move a kind from another module to this one.
    fn check_no_takeover(
        &self,
        changes: &[KindReassignment],
        name: &str,
    ) -> Result<(), ActionError> {
        let this_file = self.file();
        for change in changes {
            if let Some(from) = &change.from
                && change.to.as_ref() == Some(&this_file)
            {
                let from = from.file_name().unwrap_or_default().to_string_lossy();
                return Err(ActionError::conflict(format!(
                    "nothing was changed: version {name} would take {} from {from}. To allow \
                     that, use `hourhand handler pin {} {name}`",
                    change.kind, self.kind
                )));
            }
        }
        Ok(())
    }

    /// Waits for the runners to follow a new pin, and prints the pin.
    async fn await_runners_and_print(
        &self,
        context: &mut CommandContext,
        pinned: &InspectedHandlerVersion,
    ) -> ExitCode {
        let after = self.survey.decide_with_pin(self.index, Some(pinned));
        let not_reached = self.warn_of_lagging_runners(Some(pinned), &after).await;
        self.print_pin_state(context, Some(&pinned.version), &not_reached);
        ExitCode::Done
    }

    /// Fails if a kind has open runs, and the version `next` has no steps for it. Skipped while the
    /// store is unavailable.
    async fn check_open_runs(
        &self,
        next: Option<&InspectedHandlerVersion>,
    ) -> Result<(), ActionError> {
        let source = self.survey.decide().sources[self.index];
        let serving = source.and_then(|source| self.surveyed().version_from(source));
        let (Some(store), Some(serving)) = (self.fleet.store.as_deref(), serving) else {
            return Ok(());
        };

        open_runs::ensure_not_stranded(
            store,
            &serving.kinds_with_steps,
            next.map_or(&[], |next| &next.kinds_with_steps),
        )
        .await
    }

    /// Checks that a version loads. Kept versions have loaded before.
    fn check_loads(
        &self,
        context: &CommandContext,
        version: &ModuleBytesAndManifest,
        inspected: &InspectedHandlerVersion,
    ) -> Result<(), ActionError> {
        let sha256 = &inspected.version.sha256;
        if self.kept.iter().any(|kept| kept.sha256 == *sha256) {
            return Ok(());
        }

        let memory_bytes_max = hourhand_config::setup::memory_bytes_max(context.layers.operator());
        let cache_dir =
            hourhand_config::resolve_handler_dirs(&context.layers, &context.machine)?.cache_dir;
        let inspection = inspect(
            inspected.format,
            self.stem(),
            &version.bytes,
            memory_bytes_max,
            cache_dir.as_deref(),
        );

        match inspection.refusal {
            None => Ok(()),
            Some(refusal) => {
                let name = self.display_name(&inspected.version);
                Err(ActionError::usage(format!(
                    "version {name} does not load: {refusal}"
                )))
            }
        }
    }

    fn print_pin_state(
        &self,
        context: &mut CommandContext,
        pin: Option<&HandlerVersionHashes>,
        not_reached: &[String],
    ) {
        let directory_version = self.directory_version();
        if context.out.is_json() {
            context.out.json_line(&HandlerPinOut {
                kind: self.kind.as_str(),
                file: self.file().display().to_string(),
                pin: pin.map(|pin| pin.sha256.as_str()),
                manifest_sha256: pin.and_then(|pin| pin.manifest.hash()),
                was: self.pinned_version().map(|was| was.sha256.as_str()),
                folder_sha256: directory_version.map(|version| version.sha256.as_str()),
                not_reached,
            });
            return;
        }

        let mut in_directory = match directory_version {
            Some(version) => self.display_name(version),
            None => "no module".to_owned(),
        };
        if let Some((promoted, _)) = self.surveyed().promoted() {
            in_directory += &format!(
                ", over which {} was promoted",
                self.display_name(&promoted.version)
            );
        }

        let kind = self.kind;
        let line = match pin {
            Some(pin) => format!(
                "{kind} is pinned to {}; the directory has {in_directory}",
                self.display_name(pin)
            ),
            None => format!("{kind} is not pinned; the directory has {in_directory}"),
        };
        context.out.line(&line);
    }
}
