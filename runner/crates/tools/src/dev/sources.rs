//! Decides from changed files whether to build a project again.
//!
//! A file that is saved during a build needs another build. But builds also write files among the sources, and a
//! changed file does not show who wrote it. So if a file changes with every build, new builds back off exponentially.
//! The backoff ends when the file changes while no build runs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

mod files;

pub(super) use files::FILES_MAX;
use files::Files;

/// A file that changes this soon after a build may have been written by the build, or may be the log of this command.
const ECHO: Duration = Duration::from_secs(1);
/// How many builds in a row start without backoff for a file that changes with each build.
const IMMEDIATE_BUILDS_IF_MODULES_SAME: u32 = 1;
const IMMEDIATE_BUILDS_IF_MODULES_CHANGED: u32 = 8;
/// How many builds in a row start for a file that was rewritten with the same contents. A user may have changed it and
/// changed it back.
const REWRITES_MAX: u32 = 2;
/// The first and the longest pause before a build. It doubles each time.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Keeps the backoff's factor from overflowing.
const DOUBLINGS_MAX: u32 = 20;

/// The files of one project, and which of them changed with builds.
#[derive(Debug)]
pub(super) struct Sources {
    files: Files,
    /// Files that changed during or right after builds, each with the number of such builds in a row.
    suspects: BTreeMap<PathBuf, u32>,
    /// Files that changed right after the last build.
    echoes: BTreeSet<PathBuf>,
    /// Files that were rewritten with the same contents during builds of this project, and the number of builds in a
    /// row.
    rewritten: BTreeMap<PathBuf, u32>,
    last_build: Option<LastBuild>,
    /// Whether the last build of this project failed.
    failed: bool,
}

/// How the last build of any project ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastBuild {
    pub(super) ended_at: Monotonic,
    pub(super) failed: bool,
    pub(super) changed: bool,
}

/// What to do about the changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Next {
    Rest,
    Build,
    /// Build after this pause, as these files change with every build.
    BuildIn(Duration, Vec<PathBuf>),
}

impl Sources {
    /// Starts with no known files: the first scan reports all files as changed.
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            files: Files::new(root),
            suspects: BTreeMap::new(),
            echoes: BTreeSet::new(),
            rewritten: BTreeMap::new(),
            last_build: None,
            failed: false,
        }
    }

    /// Scans for changes while no build runs. The output of `dev` may go to a file among the
    /// sources, so `last_output_at` counts like the end of a build.
    pub(super) fn look(&mut self, now: Monotonic, last_output_at: Option<Monotonic>) -> Next {
        let changes = self.files.changes();
        // After a failed build, a file saved without changes asks for another attempt.
        if self.failed && !changes.rewritten.is_empty() {
            return Next::Build;
        }

        let build_ended_at = self.last_build.map(|build| build.ended_at);
        let last_activity = build_ended_at.max(last_output_at);
        let may_be_side_effect =
            last_activity.is_some_and(|time| now.saturating_duration_since(time) < ECHO);
        if may_be_side_effect {
            self.echoes.extend(changes.other.iter().cloned());
            return self.suspect(changes.other);
        }

        self.suspects
            .retain(|path, _| !changes.other.contains(path));
        if changes.other.is_empty() {
            Next::Rest
        } else {
            Next::Build
        }
    }

    /// Scans for changes after a build of any project, as files may have been saved meanwhile.
    pub(super) fn look_after_build(&mut self, build: LastBuild, is_own_build: bool) -> Next {
        // The first build of cargo or npm writes a lock file.
        let is_lock_file = |path: &PathBuf| {
            path.file_name()
                .is_some_and(|name| name == "Cargo.lock" || name == "package-lock.json")
        };
        let had_lock_file = self.files.paths().any(is_lock_file);
        let mut changes = self.files.changes();
        if !had_lock_file {
            changes.other.retain(|path| !is_lock_file(path));
        }

        self.last_build = Some(build);
        let changed_after_build = std::mem::take(&mut self.echoes);
        self.suspects
            .retain(|path, _| changes.other.contains(path) || changed_after_build.contains(path));

        let mut may_be_reverted_edit = false;
        if is_own_build {
            self.failed = build.failed;
            let previous_streaks = std::mem::take(&mut self.rewritten);
            for path in changes.rewritten {
                let streak = previous_streaks.get(&path).map_or(1, |streak| streak + 1);
                may_be_reverted_edit |= streak <= REWRITES_MAX;
                self.rewritten.insert(path, streak);
            }
        }

        match self.suspect(changes.other) {
            Next::Rest if may_be_reverted_edit => Next::Build,
            decision => decision,
        }
    }

    /// Counts one more build for each changed file, and decides whether to build now or after a backoff.
    fn suspect(&mut self, changed: Vec<PathBuf>) -> Next {
        if changed.is_empty() {
            return Next::Rest;
        }

        let mut shortest_streak = u32::MAX;
        for path in &changed {
            let streak = self.suspects.entry(path.clone()).or_insert(0);
            *streak += 1;
            shortest_streak = shortest_streak.min(*streak);
        }

        let immediate_builds = match self.last_build {
            Some(build) if build.changed => IMMEDIATE_BUILDS_IF_MODULES_CHANGED,
            _ => IMMEDIATE_BUILDS_IF_MODULES_SAME,
        };
        if shortest_streak <= immediate_builds {
            return Next::Build;
        }

        let doublings = (shortest_streak - immediate_builds - 1).min(DOUBLINGS_MAX);
        let backoff = PAUSE.saturating_mul(1 << doublings);
        Next::BuildIn(backoff.min(PAUSE_MAX), changed)
    }

    /// The directories with sources, including that of the project.
    pub(super) fn folders(&self) -> &BTreeSet<PathBuf> {
        &self.files.folders
    }

    /// Whether there are more than [`FILES_MAX`] files.
    pub(super) fn is_cut(&self) -> bool {
        self.files.is_cut()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use hourhand_core::clock;

    use super::*;

    struct Project {
        dir: tempfile::TempDir,
        sources: Sources,
        now: Monotonic,
    }

    impl Project {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a folder");
            let sources = Sources::new(dir.path().to_owned());
            Self {
                dir,
                sources,
                now: clock::monotonic(),
            }
        }

        fn write(&self, name: &str, text: &str) {
            let path = self.dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            fs::write(path, text).expect("a file");
        }

        /// Scans for changes long after the last build.
        fn look(&mut self) -> Next {
            self.now += Duration::from_secs(60);
            self.sources.look(self.now, None)
        }

        fn built(&mut self, failed: bool, changed: bool) -> Next {
            self.sources.look_after_build(
                LastBuild {
                    ended_at: self.now,
                    failed,
                    changed,
                },
                true,
            )
        }

        /// The seconds until the next build.
        fn pause(&mut self, changed: bool) -> u64 {
            match self.built(false, changed) {
                Next::Rest => panic!("a save would be missed"),
                Next::Build => 0,
                Next::BuildIn(pause, files) => {
                    assert_eq!(files, [self.dir.path().join("stamp.txt")]);
                    pause.as_secs()
                }
            }
        }
    }

    #[test]
    fn a_change_is_one_of_contents_among_sources() {
        let mut project = Project::new();
        let generated = [
            "target/release/lib.rs",
            "crates/one/target/release/lib.rs",
            "greet.wasm",
            "dev.log",
            "src/lib.rs~",
            "src/.lib.rs.swo",
            "src/#lib.rs#",
            ".git/index",
            "node_modules/a/b.js",
        ];
        project.write("crates/one/target/CACHEDIR.TAG", "");

        for (n, sources) in [
            ["src/lib.rs", ".cargo/config.toml"],
            ["src/env/mod.rs", "crates/build/main.rs"],
        ]
        .iter()
        .enumerate()
        {
            for name in generated {
                project.write(name, &n.to_string());
            }
            assert_eq!(project.look(), Next::Rest, "{n}");

            for name in sources {
                project.write(name, "1");
                assert_eq!(
                    (project.look(), project.look()),
                    (Next::Build, Next::Rest),
                    "{name}"
                );
                project.write(name, "1");
                assert_eq!(project.look(), Next::Rest, "it was touched");
                project.write(name, "2");
                assert_eq!(project.look(), Next::Build, "{name}");
            }
        }

        fs::remove_file(project.dir.path().join("src/lib.rs")).expect("removed");
        assert_eq!(project.look(), Next::Build);
        assert!(
            project
                .sources
                .folders()
                .contains(&project.dir.path().join("src"))
        );
        assert!(
            !project
                .sources
                .folders()
                .contains(&project.dir.path().join("target"))
        );
    }

    #[test]
    fn folders_behind_links_are_looked_at_once() {
        let mut project = Project::new();
        let shared = tempfile::tempdir().expect("a folder");
        fs::write(shared.path().join("common.rs"), "1").expect("a file");
        symlink(shared.path(), project.dir.path().join("common")).expect("a link");
        symlink(project.dir.path(), project.dir.path().join("up")).expect("a link");
        assert_eq!(project.look(), Next::Build);
        assert_eq!(project.sources.files.paths().count(), 1);
        fs::write(shared.path().join("common.rs"), "2").expect("a file");
        assert_eq!(project.look(), Next::Build);
    }

    #[test]
    fn no_save_during_a_build_is_missed_and_what_each_build_writes_sets_off_ever_fewer() {
        for (changed, expected) in [
            (false, [0, 2, 4, 8, 16, 32, 64, 128, 256, 512]),
            (true, [0, 0, 0, 0, 0, 0, 0, 0, 2, 4]),
        ] {
            let mut project = Project::new();
            project.write("src/lib.rs", "0");
            project.look();

            let pauses: Vec<u64> = (0..10)
                .map(|n| {
                    project.write("stamp.txt", &n.to_string());
                    project.pause(changed)
                })
                .collect();
            assert_eq!(pauses, expected);

            // A change in another file is the user's edit.
            project.write("stamp.txt", "more");
            project.write("src/lib.rs", "1");
            assert_eq!(project.built(false, changed), Next::Build);

            // So is a change while no build runs.
            project.write("stamp.txt", "by hand");
            assert_eq!(project.look(), Next::Build);
            project.write("stamp.txt", "once more");
            assert_eq!(
                (project.pause(changed), project.built(false, changed)),
                (0, Next::Rest)
            );
        }
    }

    #[test]
    fn what_is_written_in_answer_to_a_build_counts_as_its_doing() {
        let mut project = Project::new();
        project.write("src/lib.rs", "0");
        project.look();

        let decisions = (0..4).map(|n| {
            assert_eq!(project.built(false, false), Next::Rest);
            project.write("stamp.txt", &n.to_string());
            project.sources.look(project.now, None)
        });
        let decisions: Vec<Next> = decisions.collect();
        let stamp = || vec![project.dir.path().join("stamp.txt")];
        let later = |seconds| Next::BuildIn(Duration::from_secs(seconds), stamp());
        assert_eq!(decisions, [Next::Build, later(2), later(4), later(8)]);
    }

    #[test]
    fn a_file_that_was_changed_and_changed_back_during_a_build_is_built_again() {
        let mut project = Project::new();
        project.write("src/lib.rs", "0");
        project.look();
        project.write("src/lib.rs", "0");
        assert_eq!(project.built(false, true), Next::Build);
        project.write("src/lib.rs", "0");
        assert_eq!(project.built(false, true), Next::Build, "twice");

        // A tool that rewrites the file unchanged in every build causes no endless rebuilds, even if other projects are built
        // in between.
        let other = LastBuild {
            ended_at: project.now,
            failed: false,
            changed: true,
        };
        for _ in 0..3 {
            assert_eq!(project.sources.look_after_build(other, false), Next::Rest);
            project.write("src/lib.rs", "0");
            assert_eq!(project.built(false, false), Next::Rest);
        }
    }

    #[test]
    fn after_a_failure_a_file_that_is_saved_as_it_was_is_built() {
        let mut project = Project::new();
        project.write("src/lib.rs", "0");
        project.look();
        assert_eq!(project.built(true, false), Next::Rest);
        assert_eq!(project.look(), Next::Rest);
        project.write("src/lib.rs", "0");
        let other = LastBuild {
            ended_at: project.now,
            failed: false,
            changed: true,
        };
        assert_eq!(project.sources.look_after_build(other, false), Next::Rest);
        project.write("src/lib.rs", "0");
        assert_eq!(project.look(), Next::Build);
    }

    #[test]
    fn what_changes_as_soon_as_something_is_said_may_be_where_that_goes() {
        let mut project = Project::new();
        project.write("src/lib.rs", "0");
        project.look();

        let decisions = (0..4).map(|n| {
            project.now += Duration::from_secs(60);
            project.write("said.txt", &n.to_string());
            project.sources.look(project.now, Some(project.now))
        });
        let builds = decisions.filter(|next| *next == Next::Build).count();
        assert_eq!(builds, 1);
    }

    #[test]
    fn a_lock_file_that_the_first_build_makes_sets_off_no_other() {
        let mut project = Project::new();
        project.write("src/lib.rs", "0");
        project.look();
        project.write("Cargo.lock", "1");
        assert_eq!(project.built(false, true), Next::Rest);
        project.write("Cargo.lock", "2");
        assert_eq!(
            project.built(false, true),
            Next::Build,
            "somebody has changed it"
        );
    }
}
