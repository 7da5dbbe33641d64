//! Tracks the module file of one entry: when to load it, and the result. It does no IO and reads no clock.
//!
//! The failure of a recently written file is reported only after a delay, because a copy may still be in progress. The
//! last module that loaded is kept.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::{LoadError, Module};

use super::file_check;
use super::pairing::FileState;
use super::problem::{Problem, UnreadablePath};
use super::retries::Retries;
use super::when_to_load::{HOLD_BACK, LoadTiming, RESTLESS, RETRY};
use crate::files::loader::{LoadOrder, Loaded};
use crate::files::scan::{FileId, PathState};

/// Like [`HOLD_BACK`], for a truncated file.
const HOLD_BACK_INCOMPLETE: Duration = Duration::from_secs(10);

/// The state of one module file.
#[derive(Debug)]
pub(crate) struct ModuleFile {
    pub(crate) timing: LoadTiming,
    length_changed_at: Monotonic,
    /// The file was written in place since the last scan. Its modification time may come from another machine's clock.
    in_place: bool,
    /// When the file began to change repeatedly. Time spent loading it is not counted.
    changing_since: Option<Monotonic>,
    /// The file state that is being loaded, and when the load began.
    loading: Option<(FileId, Monotonic)>,
    /// It is being compiled, which may take minutes.
    compiling: bool,
    /// The backoff for compilations that failed because the machine lacked resources.
    compilations: Retries,
    /// The hash that was read last while the file kept changing.
    read_hash: Option<String>,
    /// Only the file's timestamps have changed since it was loaded.
    touched: bool,
    /// The last module that loaded.
    pub(crate) module: Option<Arc<Module>>,
    /// A failure that is held back, and when to report it.
    held: Option<(Problem, Monotonic)>,
    problem: Option<Problem>,
    is_logged: bool,
    unreadable: Option<UnreadablePath>,
    /// The file was present at startup, and its first load has no result yet.
    pub(crate) awaited: bool,
}

impl ModuleFile {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            timing: LoadTiming::new(now),
            length_changed_at: now,
            in_place: false,
            changing_since: None,
            loading: None,
            compiling: false,
            compilations: Retries::default(),
            read_hash: None,
            touched: false,
            module: None,
            held: None,
            problem: None,
            is_logged: true,
            unreadable: None,
            awaited: false,
        }
    }

    /// Applies what a scan saw at the module's path. Returns true once a file that existed counts as deleted.
    pub(crate) fn take_in(
        &mut self,
        path: &Path,
        seen: &PathState,
        at_start: bool,
        now: Monotonic,
        wall_ms: u64,
    ) -> bool {
        match seen {
            PathState::Missing => {
                let was_there = self.is_there() || self.problem.is_some();
                return was_there && self.timing.is_deleted(now);
            }
            PathState::File(id) => {
                self.unreadable = None;
                if self.timing.id != Some(*id) {
                    self.changed(*id, now, wall_ms);
                }
            }
            PathState::Unreadable(why) => {
                self.unreadable
                    .get_or_insert_with(|| UnreadablePath::new(path, why, now, wall_ms));
            }
        }
        self.timing.is_there();
        self.awaited |= at_start;
        false
    }

    fn changed(&mut self, id: FileId, now: Monotonic, wall_ms: u64) {
        let before = self.timing.id;
        if !before.is_some_and(|before| before.same_length(&id)) {
            // The contents are new, so failures of the old contents no longer matter.
            self.length_changed_at = now;
            self.held = None;
            self.compilations = Retries::default();
        }
        if self.timing.read == Some(id) {
            self.held = None;
        }
        if before.is_some() {
            self.changing_since.get_or_insert(now);
        }
        self.timing.changed(id, now, wall_ms);
        self.in_place = before.is_some_and(|before| before.same_file(&id));
        self.timing.moved_in &= !self.in_place;
        self.touched = false;
    }

    /// Whether anything exists at the module's path.
    pub(crate) fn is_there(&self) -> bool {
        self.timing.id.is_some() || self.unreadable.is_some()
    }

    /// Why the newest contents do not load.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&Problem> {
        self.unreadable
            .as_ref()
            .map_or(self.problem.as_ref(), |unreadable| unreadable.problem(now))
    }

    /// The problem, if it is new since the last call.
    pub(crate) fn new_problem(&mut self, now: Monotonic) -> Option<Problem> {
        if !std::mem::replace(&mut self.is_logged, true) {
            return self.problem.clone();
        }
        let new = self.unreadable.as_mut()?.new_problem(now).cloned();
        self.awaited &= new.is_none();
        new
    }

    /// The state of the module in the directory.
    pub(crate) fn state(&self, now: Monotonic) -> FileState<Arc<Module>> {
        if self.problem(now).is_some() {
            return FileState::Broken;
        }
        // A file of which only the timestamps keep changing counts as known once it has been read.
        let is_known = self.timing.id == self.timing.read || self.touched;
        let is_pending = self.loading.is_some() || self.held.is_some() || self.unreadable.is_some();
        match &self.module {
            Some(module) if is_known && !is_pending => {
                FileState::Ready(Arc::clone(module), self.timing.read)
            }
            _ => FileState::Pending,
        }
    }

    /// The hash of the latest contents that were read, if any.
    pub(crate) fn sha256(&self) -> Option<String> {
        let of_problem = self
            .problem
            .as_ref()
            .and_then(|problem| problem.sha256.clone());
        of_problem.or_else(|| {
            self.module
                .as_ref()
                .map(|module| module.sha256().to_owned())
        })
    }

    /// Whether a load failure is being held back.
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    pub(crate) fn is_compiling(&self) -> bool {
        self.compiling
    }

    /// Whether startup must wait for this file's first load. The wait for a file that keeps changing ends after
    /// [`RESTLESS`]. The wait for a queued or running load has no limit.
    pub(crate) fn keeps_the_start_waiting(&self, now: Monotonic) -> bool {
        let restless = self
            .changing_since
            .is_some_and(|since| now.duration_since(since) >= RESTLESS);
        self.awaited && (self.loading.is_some() || !restless)
    }

    /// Forgets a failure, so that the same contents are loaded again.
    pub(crate) fn try_again(&mut self) {
        // A load in progress already counts as the retry.
        if self.loading.is_none() && self.problem.take().is_some() {
            self.timing.forget();
        }
    }

    /// The load to start now, if one is due.
    pub(crate) fn order(
        &mut self,
        path: &Path,
        stem: &str,
        bytes_max: u64,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<LoadOrder> {
        let id = self
            .timing
            .id
            .filter(|_| self.loading.is_none() && self.unreadable.is_none())?;
        if let Some((problem, _)) = self.held.take_if(|(_, report_at)| *report_at <= now) {
            self.report(problem);
            self.awaited = false;
        }
        if self.timing.read == Some(id) || !self.is_due(now) {
            return None;
        }
        if let Some(message) =
            file_check::refused_unread(file_check::format_of(path), stem, id.len, bytes_max)
        {
            self.report(Problem {
                sha256: None,
                message,
                since_ms: wall_ms,
            });
            self.timing.read = Some(id);
            self.awaited = false;
            return None;
        }
        self.loading = Some((id, now));
        self.timing.tried(now);
        let of_module = self
            .module
            .as_ref()
            .map(|module| module.sha256().to_owned());
        let of_problems = [
            self.problem.as_ref(),
            self.held.as_ref().map(|(problem, _)| problem),
        ];
        let of_problems = of_problems
            .into_iter()
            .flatten()
            .filter_map(|problem| problem.sha256.clone());
        Some(LoadOrder {
            path: path.to_owned(),
            stem: stem.to_owned(),
            id,
            known: of_module.into_iter().chain(of_problems).collect(),
            // For a file that keeps changing, only two reads with the same hash prove that it is complete.
            twice: !self.timing.is_quiet(now),
            read: self.read_hash.clone(),
        })
    }

    fn is_due(&self, now: Monotonic) -> bool {
        // If the length is stable, the contents most likely are too.
        let length_stands = now.duration_since(self.length_changed_at) >= RETRY;
        self.timing.is_due(
            self.compilations.pause(),
            self.held.is_none(),
            length_stands,
            now,
        )
    }

    /// Records that the load needs a compilation. Returns false if the order is stale.
    pub(crate) fn compiles(&mut self, order: &LoadOrder) -> bool {
        let is_current = self.loading.is_some_and(|(id, _)| id == order.id);
        self.compiling |= is_current;
        is_current
    }

    pub(crate) fn loaded(
        &mut self,
        order: &LoadOrder,
        loaded: Loaded,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let Some((_, since)) = self.loading.take_if(|(id, _)| *id == order.id) else {
            return;
        };
        if let Some(changing) = &mut self.changing_since {
            *changing += now.duration_since(since.max(*changing));
        }
        // The result is stale: the file was replaced or its length has changed.
        let is_past = self.timing.id.is_none_or(|id| !id.same_length(&order.id));
        let changed = is_past || matches!(loaded, Loaded::Changed | Loaded::ReadOnce(_));
        self.read_hash = None;
        self.compiling = false;
        match loaded {
            Loaded::NotNow(_) if !is_past => self.compilations.failed(),
            _ => self.compilations = Retries::default(),
        }
        match loaded {
            _ if is_past => self.timing.not_tried(),
            Loaded::Changed if self.timing.id == Some(order.id) => self.timing.not_tried(),
            Loaded::Changed => {}
            Loaded::ReadOnce(sha256) => self.read_hash = Some(sha256),
            Loaded::Known(sha256) => {
                if self
                    .module
                    .as_ref()
                    .is_some_and(|module| module.sha256() == sha256)
                {
                    (self.problem, self.held) = (None, None);
                }
                self.timing.read = Some(order.id);
            }
            Loaded::Version(module) => {
                self.module = Some(module);
                (self.problem, self.held) = (None, None);
                self.timing.read = Some(order.id);
            }
            Loaded::Failed { sha256, error } => self.failed(order, sha256, &error, now, wall_ms),
            Loaded::Unreadable(why) => {
                let message = format!("cannot be read: {why}");
                self.report(Problem {
                    sha256: None,
                    message,
                    since_ms: wall_ms,
                });
            }
            Loaded::NotNow(message) => self.report(Problem {
                sha256: None,
                message,
                since_ms: wall_ms,
            }),
        }
        self.touched = !changed;
        self.awaited &= changed || self.held.is_some();
    }

    fn failed(
        &mut self,
        order: &LoadOrder,
        sha256: String,
        error: &LoadError,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let age = match self.in_place {
            true => now.duration_since(self.timing.changed_at),
            false => Duration::from_millis(order.id.age_ms(wall_ms)),
        };
        let hold = match error {
            LoadError::Incomplete(_) => HOLD_BACK_INCOMPLETE,
            _ => HOLD_BACK,
        };
        let problem = Problem {
            sha256: Some(sha256),
            message: error.to_string(),
            since_ms: wall_ms,
        };
        let is_held = self
            .held
            .as_ref()
            .is_some_and(|(held, _)| held.sha256 == problem.sha256);
        if age >= hold {
            self.held = None;
            self.report(problem);
            self.timing.read = Some(order.id);
        } else if !is_held {
            self.held = Some((problem, now + (hold - age)));
        }
    }

    /// Records the problem unless it is already known, so that the same contents are reported only once.
    fn report(&mut self, problem: Problem) {
        let same = |before: &Problem| {
            before.sha256 == problem.sha256
                && (before.sha256.is_some() || before.message == problem.message)
        };
        if !self.problem.as_ref().is_some_and(same) {
            self.problem = Some(problem);
            self.is_logged = false;
        }
    }

    /// The time until this file needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        let held = self
            .held
            .as_ref()
            .map(|(_, report_at)| report_at.saturating_duration_since(now));
        let is_free = self.loading.is_none() && self.unreadable.is_none();
        let read = is_free
            .then(|| self.timing.next_read(self.compilations.pause(), now))
            .flatten();
        let unreadable = self
            .unreadable
            .as_ref()
            .and_then(|unreadable| unreadable.next_check(now));
        held.into_iter().chain(read).chain(unreadable).min()
    }
}
