//! The build loop: waits for changes, builds the changed projects, and installs their modules. After a failed build the
//! old modules keep serving.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use hourhand_admin::json::job_out::ms_of_us;
use hourhand_commands::local::load::Artifact;
use hourhand_commands::local::project::{BuildError, BuildStop, Project};
use hourhand_core::clock::{self, Monotonic};
use parking_lot::Mutex;

use super::install::HandlersFolder;
use super::screen::News;
use super::sources::{FILES_MAX, LastBuild, Next, Sources};
use super::watch::Watch;

/// A project and its files.
struct Watched {
    project: Project,
    sources: Sources,
    dirty: bool,
    /// When to build again for files that change with every build.
    again_at: Option<Monotonic>,
    cut_reported: bool,
    /// Files that change with every build and were already reported.
    named: BTreeSet<PathBuf>,
}

/// When `dev` last printed an event. The output may be redirected to a file among the sources.
#[derive(Debug, Clone, Default)]
pub(super) struct Said(Arc<Mutex<Option<Monotonic>>>);

impl Said {
    /// Records that there was output just now.
    pub(super) fn now(&self) {
        *self.0.lock() = Some(clock::monotonic());
    }
}

impl Watched {
    fn new(project: Project) -> Self {
        Self {
            sources: Sources::new(project.dir.clone()),
            project,
            dirty: true,
            again_at: None,
            cut_reported: false,
            named: BTreeSet::new(),
        }
    }

    /// Scans the sources, and marks the project for a build if one is due.
    fn look(&mut self, last_output: &Said, events: &Sender<News>) {
        let now = clock::monotonic();
        let decision = self.sources.look(now, *last_output.0.lock());
        self.take(decision, events);
        self.dirty |= self.again_at.is_some_and(|rebuild_at| rebuild_at <= now);

        if self.sources.is_cut() && !self.cut_reported {
            self.cut_reported = true;
            let _ = events.send(News::Remark(format!(
                "{} has more than {FILES_MAX} files: changes in the others are not noticed",
                self.project.name()
            )));
        }
    }

    fn take(&mut self, decision: Next, events: &Sender<News>) {
        match decision {
            Next::Rest => {}
            Next::Build => self.dirty = true,
            Next::BuildIn(backoff, files) => {
                self.again_at = Some(clock::monotonic() + backoff);
                self.report_backoff(&files, events);
            }
        }
    }

    /// Names the files that change with every build. Each file is reported only once, as the output
    /// may be redirected to that file.
    fn report_backoff(&mut self, files: &[PathBuf], events: &Sender<News>) {
        let mut names = Vec::new();
        for file in files {
            if self.named.insert(file.clone()) {
                names.push(file.display().to_string());
            }
        }

        if !names.is_empty() {
            let _ = events.send(News::Remark(format!(
                "{} changes with every build: builds for it alone become less and less frequent",
                names.join(", ")
            )));
        }
    }
}

/// Builds each project now and whenever its sources change, until `stop` is set.
pub(super) fn run(
    projects: Vec<Project>,
    mut install_dir: HandlersFolder,
    stop: &BuildStop,
    last_output: &Said,
    events: &Sender<News>,
) {
    let mut projects: Vec<Watched> = projects.into_iter().map(Watched::new).collect();
    let mut watcher = Watch::new();

    scan_all(&mut projects, last_output, events);
    watcher.follow(source_dirs(&projects));
    // Finds files that were saved before the watch began.
    scan_all(&mut projects, last_output, events);

    while !stop.is_stopped() {
        build_changed(&mut projects, &mut install_dir, stop, events);

        watcher.follow(source_dirs(&projects));
        if let Some(error) = watcher.new_trouble() {
            let _ = events.send(News::Remark(format!(
                "no file events for some directories ({error}): scanning them every half second"
            )));
        }

        while !stop.is_stopped() && !projects.iter().any(|project| project.dirty) {
            if watcher.wait() {
                scan_all(&mut projects, last_output, events);
                watcher.follow(source_dirs(&projects));
            }
        }
    }
}

fn scan_all(projects: &mut [Watched], last_output: &Said, events: &Sender<News>) {
    for project in projects {
        project.look(last_output, events);
    }
}

fn source_dirs(projects: &[Watched]) -> impl Iterator<Item = &PathBuf> {
    projects
        .iter()
        .flat_map(|project| project.sources.folders())
}

/// Builds each project that needs it, and scans all projects after each build.
fn build_changed(
    projects: &mut [Watched],
    install_dir: &mut HandlersFolder,
    stop: &BuildStop,
    events: &Sender<News>,
) {
    for index in 0..projects.len() {
        if !projects[index].dirty {
            continue;
        }
        let Some(finished) = build(index, &mut projects[index], install_dir, stop, events) else {
            continue;
        };

        // The build may have written into other projects too.
        for (other_index, project) in projects.iter_mut().enumerate() {
            let is_own_build = other_index == index;
            let decision = project.sources.look_after_build(finished, is_own_build);
            project.take(decision, events);
        }
    }
}

/// Builds a project and installs its modules. `None` if the build was stopped.
fn build(
    index: usize,
    watched: &mut Watched,
    install_dir: &mut HandlersFolder,
    stop: &BuildStop,
    events: &Sender<News>,
) -> Option<LastBuild> {
    let project = watched.project.name();
    let _ = events.send(News::Building {
        project: project.clone(),
        tool: watched.project.tool_name(),
    });
    watched.dirty = false;
    watched.again_at = None;

    let started = clock::monotonic();
    let built = watched.project.build(stop);
    let ended_at = clock::monotonic();
    let build_ms = ms_of_us(ended_at.duration_since(started).as_micros() as u64);

    let installed = match built {
        Ok(artifacts) => install_if_complete(index, &artifacts, install_dir),
        Err(BuildError::Stopped) => return None,
        Err(error) => Err(error.to_string()),
    };
    let finished = LastBuild {
        ended_at,
        failed: installed.is_err(),
        changed: installed.as_ref().is_ok_and(|changed| !changed.is_empty()),
    };

    let event = match installed {
        Ok(changed) => News::Built {
            project,
            build_ms,
            changed,
        },
        Err(error) => News::NotBuilt { project, error },
    };
    let _ = events.send(event);
    Some(finished)
}

/// Installs the artifacts, unless one is still being written. Returns the names of changed files.
fn install_if_complete(
    project_index: usize,
    artifacts: &[Artifact],
    install_dir: &mut HandlersFolder,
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
