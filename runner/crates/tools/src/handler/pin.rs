//! `handler rollback`, `pin` and `unpin`: pin a version of a handler, or remove the pin.
//!
//! A pin is a file beside the module. These commands use the runner's logic to decide which version serves a kind, so they can
//! print how a pin affects other kinds.

use std::fmt;
use std::path::{Path, PathBuf};

use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::Context;
use hourhand_commands::print::output::{note, plain};
use hourhand_core::names::Name;
use hourhand_handlers::survey::FoundVersion;
use hourhand_handlers::versions::pins::{self, StoredVersion};
use hourhand_handlers::versions::rolled_back::RolledBack;
use hourhand_handlers::versions::version::VersionKey;
use hourhand_handlers::which_serves::{Decision, Source};
use hourhand_sandbox::inspect;
use serde::Serialize;

use super::fleet::FOLLOW_WITHIN;
use super::versions::ModuleVersions;

/// The answer of the three commands.
#[derive(Debug, Serialize)]
pub(super) struct PinnedOut<'a> {
    pub(super) kind: &'a str,
    pub(super) file: String,
    pub(super) pin: Option<&'a str>,
    pub(super) manifest_sha256: Option<&'a str>,
    pub(super) was: Option<&'a str>,
    pub(super) folder_sha256: Option<&'a str>,
    /// The live runners that serve another version, a line for each version.
    pub(super) not_reached: &'a [String],
}

/// Pins the previous version, or the one that is named, and lists the versions after it as rolled back.
pub(super) async fn rollback(
    context: &mut Context,
    kind: &Name,
    to: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let subject = ModuleVersions::find(context, kind).await?;
    let (version, on_takeover) = match to {
        Some(name) => (subject.named(name, false)?, OnTakeover::Allow),
        None => {
            subject.check_promoted_is_known().await?;
            (subject.version_before()?, OnTakeover::Refuse)
        }
    };
    let target = subject.pin_to(context, &version, on_takeover).await?;

    let mut rolled_back = subject.name().rolled_back.clone();
    rolled_back.add(
        &subject.left_by_rollback_to(&target.version),
        &target.version,
    );
    if let Err(why) = subject.set_rolled_back(&rolled_back) {
        note(&format!(
            "warning: {why}: a deploy that deletes the pin ends this rollback"
        ));
    }

    if let Some(earlier) = subject.with_earlier_manifest(&target.version) {
        note(&format!(
            "the manifest is unchanged. This module has also served with an earlier one: `--to {}` goes back to that",
            earlier.full_name()
        ));
    }
    subject.report(format!(
        "handler {kind} rolled back to {}",
        target.version.full_name()
    ));
    Ok(subject.answer_with_pin(context, &target).await)
}

/// Pins a version, or the stable one.
pub(super) async fn pin(
    context: &mut Context,
    kind: &Name,
    name: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let subject = ModuleVersions::find(context, kind).await?;
    if name.is_none() {
        subject.check_promoted_is_known().await?;
    }
    let is_kept_out = subject.name().rolled_back_in_folder().is_some();
    let version = match (name, subject.name().promoted()) {
        (Some(name), _) => subject.named(name, true)?,
        (None, Some((_, promoted))) => promoted.clone(),
        (None, None) if is_kept_out && subject.name().pin.is_none() => {
            return Err(ActionError::conflict(format!(
                "nothing was changed: the version in the directory was rolled back; name one of `hourhand handler versions {kind}`"
            )));
        }
        (None, None) => subject.survey.in_folder(subject.stem()).map_err(|error| {
            let file = subject.file();
            ActionError::not_found(format!(
                "cannot read {}: {error}; name a version",
                file.display()
            ))
        })?,
    };
    let target = subject.pin_to(context, &version, OnTakeover::Allow).await?;
    if subject.name().rolled_back.has(&target.version) {
        note("warning: this version was rolled back, and now serves again");
    }

    subject.report(format!(
        "handler {kind} pinned to {}",
        target.version.full_name()
    ));
    Ok(subject.answer_with_pin(context, &target).await)
}

/// Removes the pin, and lets rolled-back versions serve again.
pub(super) async fn unpin(context: &mut Context, kind: &Name) -> Result<ExitCode, ActionError> {
    let subject = ModuleVersions::find_without_versions(context, kind).await?;
    let after = subject.survey.decide_with(subject.place, None);
    let serves = after.sources[subject.place].and_then(|source| subject.name().of(source));
    subject.check_steps(serves).await?;
    let (dir, stem) = (subject.survey.dir(), subject.stem());

    // Before the pin goes, so that no runner keeps the directory's version out in between.
    let was_rolled_back = !subject.name().rolled_back.is_empty();
    if was_rolled_back {
        subject
            .set_rolled_back(&RolledBack::default())
            .map_err(ActionError::failed)?;
    }
    let removed = pins::remove(dir, stem).map_err(|error| {
        let pin = pins::pin_file(Path::new(""), stem);
        ActionError::failed(format!(
            "cannot write into {}: {error}; a pin is a file beside the module: remove {} as a user who may write there",
            dir.display(),
            pin.display()
        ))
    })?;
    if removed || was_rolled_back {
        subject.report(format!("handler {kind} unpinned"));
    } else {
        note(&format!(
            "{kind} was not pinned. If a deploy has deleted a rollback's pin, run this as the runner's user, with its cache_dir"
        ));
    }
    for change in subject.changes(&after) {
        note(&change.to_string());
    }
    if after.sources[subject.place] == Some(Source::Last) {
        note("the version in the directory cannot serve: the last version keeps serving");
    }
    let not_reached = subject.not_reached(serves, &after).await;
    subject.answer(context, None, &not_reached);
    Ok(ExitCode::Done)
}

/// What to do if a pin takes a kind from another module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnTakeover {
    /// Pin, and print a note.
    Allow,
    /// Refuse, as the user has not named the version.
    Refuse,
}

/// A kind that another module will serve.
struct KindChange {
    kind: Name,
    /// The file that serves it now.
    from: Option<PathBuf>,
    /// The file that will serve it.
    to: Option<PathBuf>,
}

impl fmt::Display for KindChange {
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
    fn changes(&self, after: &Decision) -> Vec<KindChange> {
        let before = self.survey.decide();
        let file = |place: usize| self.survey.file(&self.survey.names[place].stem);
        let kinds = before.by_kind.keys().chain(
            after
                .by_kind
                .keys()
                .filter(|k| !before.by_kind.contains_key(*k)),
        );
        let changed = kinds.filter(|kind| before.server(kind) != after.server(kind));
        let changed =
            changed.filter(|kind| *kind != self.kind || after.server(kind) != Some(self.place));
        changed
            .map(|kind| KindChange {
                kind: kind.clone(),
                from: before.server(kind).map(file),
                to: after.server(kind).map(file),
            })
            .collect()
    }

    /// Names the live runners that don't serve this version, after they have had time to follow.
    async fn not_reached(&self, version: Option<&FoundVersion>, after: &Decision) -> Vec<String> {
        let Some(FoundVersion {
            version,
            kinds: Ok(kinds),
            ..
        }) = version
        else {
            return Vec::new();
        };
        let kinds = kinds
            .iter()
            .filter(|kind| after.server(kind) == Some(self.place));
        let versions = kinds
            .map(|kind| (kind.clone(), version.full_name()))
            .collect();
        let lines = self.fleet.differing(&versions, FOLLOW_WITHIN).await;
        lines
            .iter()
            .for_each(|line| note(&plain(&format!("warning: {line}"))));
        if !lines.is_empty() {
            note(&format!(
                "a pin holds only for the runners of {}, once they have compiled the version: repeat the command on each \
                 machine with a directory of its own",
                self.survey.dir().display()
            ));
        }
        lines
    }

    /// Reports an event, if the store has answered. These commands work without it, and create none.
    fn report(&self, text: String) {
        if self.fleet.store.is_some() {
            actions::report(text);
        }
    }

    fn set_rolled_back(&self, rolled_back: &RolledBack) -> Result<(), String> {
        let versions = self.survey.versions().ok_or("cache_dir is off")?;
        let written = versions.set_rolled_back(self.stem(), rolled_back);
        written.map_err(|error| format!("cannot write into {}: {error}", versions.dir().display()))
    }

    /// Checks a version, and writes its pin.
    async fn pin_to(
        &self,
        context: &Context,
        version: &StoredVersion,
        on_takeover: OnTakeover,
    ) -> Result<FoundVersion, ActionError> {
        let found: FoundVersion = self.survey.found(self.stem(), version);
        let name = self.call(&found.version);
        self.check_loads(context, version, &found)?;
        let kinds = found
            .kinds
            .as_ref()
            .map_err(|why| ActionError::usage(format!("version {name} cannot serve: {why}")))?;
        if !kinds.contains(self.kind) {
            let served = kinds
                .iter()
                .map(Name::as_str)
                .collect::<Vec<_>>()
                .join(", ");
            return Err(ActionError::conflict(format!(
                "version {name} does not serve {}, but {served}",
                self.kind
            )));
        }
        let after = self.survey.decide_with(self.place, Some(&found));
        let changes = self.changes(&after);
        let here = self.file();
        let taken =
            |change: &&KindChange| change.from.is_some() && change.to.as_ref() == Some(&here);
        if on_takeover == OnTakeover::Refuse
            && let Some(taken) = changes.iter().find(taken)
        {
            let from = taken
                .from
                .as_deref()
                .and_then(Path::file_name)
                .unwrap_or_default()
                .to_string_lossy();
            return Err(ActionError::conflict(format!(
                "nothing was changed: version {name} would take {} from {from}. To allow that, use `hourhand handler pin {} {name}`",
                taken.kind, self.kind
            )));
        }
        self.check_steps(Some(&found)).await?;
        let serves_already = self.survey.decide().sources[self.place] == Some(Source::Last);
        pins::write(self.survey.dir(), self.stem(), version).map_err(|error| {
            ActionError::failed(format!(
                "cannot write into {}: {error}; a pin is a file beside the module: write {} into {} as a user who may write there",
                self.survey.dir().display(),
                found.version.sha256,
                pins::pin_file(Path::new(""), self.stem()).display()
            ))
        })?;
        for change in changes {
            note(&format!("{change}, until {} is unpinned", self.kind));
        }
        if on_takeover == OnTakeover::Refuse && serves_already && self.name().pin.is_none() {
            note(&format!(
                "{name} was serving already, in place of the version in the directory: run `rollback` again for an older one"
            ));
        }
        Ok(found)
    }

    /// Waits for the runners to follow a new pin, and prints the answer.
    async fn answer_with_pin(&self, context: &mut Context, pinned: &FoundVersion) -> ExitCode {
        let after = self.survey.decide_with(self.place, Some(pinned));
        let not_reached = self.not_reached(Some(pinned), &after).await;
        self.answer(context, Some(&pinned.version), &not_reached);
        ExitCode::Done
    }

    /// Refuses to take the steps from a kind with open runs, if the store answers.
    async fn check_steps(&self, next: Option<&FoundVersion>) -> Result<(), ActionError> {
        let serves =
            self.survey.decide().sources[self.place].and_then(|source| self.name().of(source));
        let Some((store, serves)) = self.fleet.store.as_deref().zip(serves) else {
            return Ok(());
        };
        hourhand_admin::operate::open_runs::check(
            store,
            &serves.steps,
            next.map_or(&[], |it| &it.steps),
        )
        .await
    }

    /// Checks that a version loads. Kept versions have loaded before.
    fn check_loads(
        &self,
        context: &Context,
        version: &StoredVersion,
        found: &FoundVersion,
    ) -> Result<(), ActionError> {
        if self
            .kept
            .iter()
            .any(|kept| kept.sha256 == found.version.sha256)
        {
            return Ok(());
        }
        let memory_bytes_max = hourhand_config::setup::memory_bytes_max(context.layers.operator());
        let (_, cache_dir) = hourhand_config::handlers(&context.layers, &context.machine)?;
        match inspect(
            found.format,
            self.stem(),
            &version.bytes,
            memory_bytes_max,
            cache_dir.as_deref(),
        )
        .refusal
        {
            None => Ok(()),
            Some(refusal) => {
                let name = self.call(&found.version);
                Err(ActionError::usage(format!(
                    "version {name} does not load: {refusal}"
                )))
            }
        }
    }

    fn answer(&self, context: &mut Context, pin: Option<&VersionKey>, not_reached: &[String]) {
        let folder = self.in_folder();
        if context.out.json() {
            context.out.value(&PinnedOut {
                kind: self.kind.as_str(),
                file: self.file().display().to_string(),
                pin: pin.map(|pin| pin.sha256.as_str()),
                manifest_sha256: pin.and_then(|pin| pin.manifest.hash()),
                was: self.pinned().map(|was| was.sha256.as_str()),
                folder_sha256: folder.map(|version| version.sha256.as_str()),
                not_reached,
            });
            return;
        }
        let (kind, mut in_folder) = (
            self.kind,
            folder.map_or("no module".to_owned(), |folder| self.call(folder)),
        );
        if let Some((promoted, _)) = self.name().promoted() {
            in_folder += &format!(", over which {} was promoted", self.call(&promoted.version));
        }
        context.out.line(&match pin {
            Some(pin) => format!(
                "{kind} is pinned to {}; the directory has {in_folder}",
                self.call(pin)
            ),
            None => format!("{kind} is not pinned; the directory has {in_folder}"),
        });
    }
}
