//! The build loop: waits for changes, builds the changed projects, and installs their modules. After a failed build the
//! old modules keep serving.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::Sender;

use hourhand_admin::json::job_out::ms_of_us;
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
    /// Whether the note about too many files was printed.
    cut_reported: bool,
    /// Files that change with every build and were already reported.
    named: BTreeSet<PathBuf>,
}

/// The time of the last output.
#[derive(Debug, Clone, Default)]
pub(super) struct Said(Arc<Mutex<Option<Monotonic>>>);

impl Said {
    /// Records that there was output just now.
    pub(super) fn now(&self) {
        *self.0.lock() = Some(clock::monotonic());
    }
}

impl Watched {
    fn look(&mut self, said: &Said, news: &Sender<News>) {
        let now = clock::monotonic();
        let next = self.sources.look(now, *said.0.lock());
        self.take(next, news);
        self.dirty |= self.again_at.is_some_and(|at| at <= now);
        if self.sources.is_cut() && !std::mem::replace(&mut self.cut_reported, true) {
            let _ = news.send(News::Remark(format!(
                "{} has more than {FILES_MAX} files: changes in the others are not noticed",
                self.project.name()
            )));
        }
    }

    fn take(&mut self, next: Next, news: &Sender<News>) {
        match next {
            Next::Rest => {}
            Next::Build => self.dirty = true,
            Next::BuildIn(pause, files) => {
                self.again_at = Some(clock::monotonic() + pause);
                // Each file is reported only once, as the output may be redirected to that file.
                let new: Vec<PathBuf> = files
                    .into_iter()
                    .filter(|file| self.named.insert(file.clone()))
                    .collect();
                if !new.is_empty() {
                    let names: Vec<String> =
                        new.iter().map(|file| file.display().to_string()).collect();
                    let _ = news.send(News::Remark(format!(
                        "{} changes with every build: builds for it alone become less and less frequent",
                        names.join(", ")
                    )));
                }
            }
        }
    }
}

/// Builds until it is stopped.
pub(super) fn run(
    projects: Vec<Project>,
    mut folder: HandlersFolder,
    stop: &BuildStop,
    printed: &Said,
    news: &Sender<News>,
) {
    let watched = |project: Project| {
        let sources = Sources::new(project.dir.clone());
        Watched {
            sources,
            project,
            dirty: true,
            again_at: None,
            cut_reported: false,
            named: BTreeSet::new(),
        }
    };
    let mut all: Vec<Watched> = projects.into_iter().map(watched).collect();
    let mut watch = Watch::new();
    let mut said = false;
    all.iter_mut()
        .for_each(|watched| watched.look(printed, news));
    watch.follow(all.iter().flat_map(|watched| watched.sources.folders()));
    // Finds files that were saved before the watch began.
    all.iter_mut()
        .for_each(|watched| watched.look(printed, news));
    while !stop.is_stopped() {
        for number in 0..all.len() {
            if all[number].dirty
                && let Some(build) = build(number, &mut all[number], &mut folder, stop, news)
            {
                // The build may have written into other projects too.
                for (other, watched) in all.iter_mut().enumerate() {
                    let next = watched.sources.look_after_build(build, other == number);
                    watched.take(next, news);
                }
            }
        }
        watch.follow(all.iter().flat_map(|watched| watched.sources.folders()));
        if let Some(trouble) = watch.new_trouble(&mut said) {
            let _ = news.send(News::Remark(format!(
                "no file events for some directories ({trouble}): scanning them every half second"
            )));
        }
        while !stop.is_stopped() && !all.iter().any(|watched| watched.dirty) {
            if watch.wait() {
                all.iter_mut()
                    .for_each(|watched| watched.look(printed, news));
                watch.follow(all.iter().flat_map(|watched| watched.sources.folders()));
            }
        }
    }
}

/// Builds a project and installs its modules. `None` if the build was stopped.
fn build(
    number: usize,
    watched: &mut Watched,
    folder: &mut HandlersFolder,
    stop: &BuildStop,
    news: &Sender<News>,
) -> Option<LastBuild> {
    let project = watched.project.name();
    let _ = news.send(News::Building {
        project: project.clone(),
        tool: watched.project.tool_name(),
    });
    (watched.dirty, watched.again_at) = (false, None);
    let started = clock::monotonic();
    let built = watched.project.build(stop);
    let ended_at = clock::monotonic();
    let build_ms = ms_of_us(ended_at.duration_since(started).as_micros() as u64);
    let installed = match built {
        Ok(artifacts) => {
            let mut files = artifacts
                .iter()
                .flat_map(|artifact| [&artifact.module].into_iter().chain(&artifact.manifest));
            match files.find(|file| hourhand_handlers::is_open_for_writing(file)) {
                Some(file) => Err(format!(
                    "{}: it is still being written: it loads when the writer closes it",
                    file.display()
                )),
                None => folder
                    .install(number, &artifacts)
                    .map_err(|error| error.to_string()),
            }
        }
        Err(BuildError::Stopped) => return None,
        Err(error) => Err(error.to_string()),
    };
    let (failed, changed) = (
        installed.is_err(),
        installed.as_ref().is_ok_and(|changed| !changed.is_empty()),
    );
    let _ = news.send(match installed {
        Ok(changed) => News::Built {
            project,
            build_ms,
            changed,
        },
        Err(error) => News::NotBuilt { project, error },
    });
    Some(LastBuild {
        ended_at,
        failed,
        changed,
    })
}
