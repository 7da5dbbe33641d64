//! The build loop: waits for changes, builds the changed projects, and installs their modules. After a failed build the
//! old modules keep serving.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use hourhand_admin::json::job_out::micros_to_millis;
use hourhand_commands::local::cargo::BuildPurpose;
use hourhand_commands::local::load::ModuleAndManifestPaths;
use hourhand_commands::local::project::{BuildCanceller, BuildError, HandlerProject};
use hourhand_core::clock::{self, Monotonic};
use parking_lot::Mutex;

use super::application;
use super::install::DevHandlersDirectory;
use super::screen::DevSessionEvent;
use super::sources::{FILES_MAX, FinishedBuild, RebuildDecision, SourceChangeTracker};
use super::watch::SourceDirectoryWatcher;

/// A project and its files.
struct WatchedProject {
    project: HandlerProject,
    purpose: BuildPurpose,
    /// An application's handlers directory. Its files are installed only with a good build, because a webhook's
    /// pattern would otherwise take the jobs of the missing modules.
    application_handlers: Option<PathBuf>,
    sources: SourceChangeTracker,
    needs_build: bool,
    /// When to build again for files that change with every build.
    rebuild_at: Option<Monotonic>,
    has_reported_file_limit: bool,
    /// Files that change with every build and were already reported.
    reported_files: BTreeSet<PathBuf>,
}

/// When `dev` last printed an event. The output may be redirected to a file among the sources.
#[derive(Debug, Clone, Default)]
pub(super) struct LastOutputTime(Arc<Mutex<Option<Monotonic>>>);

impl LastOutputTime {
    /// Records that there was output just now.
    pub(super) fn record_now(&self) {
        *self.0.lock() = Some(clock::monotonic());
    }
}

impl WatchedProject {
    fn new(
        project: HandlerProject,
        purpose: BuildPurpose,
        application_handlers: Option<PathBuf>,
    ) -> Self {
        let mut watched = Self {
            sources: SourceChangeTracker::new(project.dir.clone()),
            project,
            purpose,
            application_handlers,
            needs_build: true,
            rebuild_at: None,
            has_reported_file_limit: false,
            reported_files: BTreeSet::new(),
        };
        watched.update_source_roots();
        watched
    }

    /// While a Cargo.toml is invalid, the last known sources stay.
    fn update_source_roots(&mut self) {
        if let Some(workspace) = self.project.cargo_workspace() {
            let mut roots = workspace.sources();
            roots.extend(self.application_handlers.clone());
            self.sources.set_roots(roots);
        }
    }

    /// Scans the sources, and marks the project for a build if one is due.
    fn scan(&mut self, last_output: &LastOutputTime, events: &Sender<DevSessionEvent>) {
        let now = clock::monotonic();
        let decision = self.sources.scan(now, *last_output.0.lock());
        self.apply_decision(decision, events);
        self.needs_build |= self.rebuild_at.is_some_and(|rebuild_at| rebuild_at <= now);

        if self.sources.is_at_file_limit() && !self.has_reported_file_limit {
            self.has_reported_file_limit = true;
            let _ = events.send(DevSessionEvent::Note(format!(
                "{} has more than {FILES_MAX} files: changes in the others are not noticed",
                self.project.name()
            )));
        }
    }

    fn apply_decision(&mut self, decision: RebuildDecision, events: &Sender<DevSessionEvent>) {
        match decision {
            RebuildDecision::NoBuild => {}
            RebuildDecision::BuildNow => self.needs_build = true,
            RebuildDecision::BuildAfter(backoff, files) => {
                self.rebuild_at = Some(clock::monotonic() + backoff);
                self.report_backoff(&files, events);
            }
        }
    }

    /// Names the files that change with every build. Each file is reported only once, as the output
    /// may be redirected to that file.
    fn report_backoff(&mut self, files: &[PathBuf], events: &Sender<DevSessionEvent>) {
        let mut names = Vec::new();
        for file in files {
            if self.reported_files.insert(file.clone()) {
                names.push(file.display().to_string());
            }
        }

        if !names.is_empty() {
            let _ = events.send(DevSessionEvent::Note(format!(
                "{} changes with every build: builds for it alone become less and less frequent",
                names.join(", ")
            )));
        }
    }
}

/// Builds each project now and whenever its sources change, until builds are cancelled.
pub(super) fn run_build_loop(
    projects: Vec<HandlerProject>,
    purpose: BuildPurpose,
    application_handlers: Option<PathBuf>,
    mut install_dir: DevHandlersDirectory,
    canceller: &BuildCanceller,
    last_output: &LastOutputTime,
    events: &Sender<DevSessionEvent>,
) {
    let mut projects: Vec<WatchedProject> = projects
        .into_iter()
        .map(|project| WatchedProject::new(project, purpose, application_handlers.clone()))
        .collect();
    let mut watcher = SourceDirectoryWatcher::new();

    scan_all(&mut projects, last_output, events);
    watcher.set_directories(source_dirs(&projects));
    // Finds files that were saved before the watch began.
    scan_all(&mut projects, last_output, events);

    while !canceller.is_cancelled() {
        build_changed(&mut projects, &mut install_dir, canceller, events);

        watcher.set_directories(source_dirs(&projects));
        if let Some(error) = watcher.take_unreported_error() {
            let _ = events.send(DevSessionEvent::Note(format!(
                "no file events for some directories ({error}): scanning them every half second"
            )));
        }

        while !canceller.is_cancelled() && !projects.iter().any(|project| project.needs_build) {
            if watcher.wait_for_change() {
                scan_all(&mut projects, last_output, events);
                watcher.set_directories(source_dirs(&projects));
            }
        }
    }
}

fn scan_all(
    projects: &mut [WatchedProject],
    last_output: &LastOutputTime,
    events: &Sender<DevSessionEvent>,
) {
    for project in projects {
        project.scan(last_output, events);
    }
}

fn source_dirs(projects: &[WatchedProject]) -> impl Iterator<Item = &PathBuf> {
    projects
        .iter()
        .flat_map(|project| project.sources.directories())
}

/// Builds each project that needs it, and scans all projects after each build.
fn build_changed(
    projects: &mut [WatchedProject],
    install_dir: &mut DevHandlersDirectory,
    canceller: &BuildCanceller,
    events: &Sender<DevSessionEvent>,
) {
    for index in 0..projects.len() {
        if !projects[index].needs_build {
            continue;
        }
        let Some(finished) =
            build_and_install(index, &mut projects[index], install_dir, canceller, events)
        else {
            continue;
        };

        // The build may have written into other projects too.
        for (other_index, project) in projects.iter_mut().enumerate() {
            let is_own_build = other_index == index;
            let decision = project.sources.scan_after_build(finished, is_own_build);
            project.apply_decision(decision, events);
        }

        // The build may have included further files.
        projects[index].update_source_roots();
    }
}

/// Builds a project and installs its modules. `None` if the build was stopped.
fn build_and_install(
    index: usize,
    watched: &mut WatchedProject,
    install_dir: &mut DevHandlersDirectory,
    canceller: &BuildCanceller,
    events: &Sender<DevSessionEvent>,
) -> Option<FinishedBuild> {
    let project = watched.project.name();
    let _ = events.send(DevSessionEvent::Building {
        project: project.clone(),
        tool: watched.project.tool_name(),
    });
    watched.needs_build = false;
    watched.rebuild_at = None;
    watched.update_source_roots();

    let started = clock::monotonic();
    let built = watched.project.build(watched.purpose, canceller);
    let ended_at = clock::monotonic();
    let build_ms = micros_to_millis(ended_at.duration_since(started).as_micros() as u64);

    let installed = match built {
        Ok(mut artifacts) => {
            if let Some(dir) = &watched.application_handlers {
                artifacts.extend(application::other_files(dir, &artifacts));
            }
            install_if_complete(index, &artifacts, install_dir)
        }
        Err(BuildError::Stopped) => return None,
        Err(error) => Err(error.to_string()),
    };
    let finished = FinishedBuild {
        ended_at,
        failed: installed.is_err(),
        modules_changed: installed.as_ref().is_ok_and(|changed| !changed.is_empty()),
    };

    let event = match installed {
        Ok(changed) => DevSessionEvent::Built {
            project,
            build_ms,
            changed,
        },
        Err(error) => DevSessionEvent::BuildFailed { project, error },
    };
    let _ = events.send(event);
    Some(finished)
}

/// Installs the artifacts, unless one is still being written. Returns the names of changed files.
fn install_if_complete(
    project_index: usize,
    artifacts: &[ModuleAndManifestPaths],
    install_dir: &mut DevHandlersDirectory,
) -> Result<Vec<String>, String> {
    let mut files = artifacts
        .iter()
        .flat_map(|artifact| [&artifact.module].into_iter().chain(&artifact.manifest));
    if let Some(file) = files.find(|file| hourhand_handlers::is_open_for_writing(file)) {
        return Err(format!(
            "{}: it is still being written: it loads when the writer closes it",
            file.display()
        ));
    }

    install_dir
        .install(project_index, artifacts)
        .map_err(|error| error.to_string())
}
