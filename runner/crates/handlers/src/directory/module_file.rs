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
use super::when_to_load::{HOLD_BACK, LoadTiming, RESTLESS, RETRY, ReadPolicy};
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
    /// The fingerprint of the file that is being loaded, and when the load began.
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
        scanned: &PathState,
        is_first_scan: bool,
        now: Monotonic,
        wall_ms: u64,
    ) -> bool {
        match scanned {
            PathState::Missing => {
                let existed = self.is_there() || self.problem.is_some();
                return existed && self.timing.is_deleted(now);
            }
            PathState::File(fingerprint) => {
                self.unreadable = None;
                if self.timing.id != Some(*fingerprint) {
                    self.changed(*fingerprint, now, wall_ms);
                }
            }
            PathState::Unreadable(reason) => {
                self.unreadable
                    .get_or_insert_with(|| UnreadablePath::new(path, reason, now, wall_ms));
            }
        }

        self.timing.is_there();
        self.awaited |= is_first_scan;
        false
    }

    fn changed(&mut self, fingerprint: FileId, now: Monotonic, wall_ms: u64) {
        let previous = self.timing.id;
        if !previous.is_some_and(|previous| previous.same_length(&fingerprint)) {
            // The contents are new, so failures of the old contents no longer matter.
            self.length_changed_at = now;
            self.held = None;
            self.compilations = Retries::default();
        }
        if self.timing.read == Some(fingerprint) {
            self.held = None;
        }
        if previous.is_some() {
            self.changing_since.get_or_insert(now);
        }

        self.timing.changed(fingerprint, now, wall_ms);
        self.in_place = previous.is_some_and(|previous| previous.same_file(&fingerprint));
        self.timing.moved_in &= !self.in_place;
        self.touched = false;
    }

    /// Whether anything exists at the module's path.
    pub(crate) fn is_there(&self) -> bool {
        self.timing.id.is_some() || self.unreadable.is_some()
    }

    /// Why the newest contents do not load.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&Problem> {
        match &self.unreadable {
            Some(unreadable) => unreadable.problem(now),
            None => self.problem.as_ref(),
        }
    }

    /// The problem, if it is new since the last call.
    pub(crate) fn new_problem(&mut self, now: Monotonic) -> Option<Problem> {
        if !self.is_logged {
            self.is_logged = true;
            return self.problem.clone();
        }

        let problem = self.unreadable.as_mut()?.new_problem(now)?.clone();
        self.awaited = false;
        Some(problem)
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
        if let Some(problem) = &self.problem
            && problem.sha256.is_some()
        {
            return problem.sha256.clone();
        }

        self.loaded_sha256().map(str::to_owned)
    }

    /// The hash of the last module that loaded.
    fn loaded_sha256(&self) -> Option<&str> {
        self.module.as_deref().map(Module::sha256)
    }

    /// Whether a load has failed, and the report is deferred because a copy may be in progress.
    pub(crate) fn is_held(&self) -> bool {
        self.held.is_some()
    }

    pub(crate) fn is_compiling(&self) -> bool {
        self.compiling
    }

    /// Whether startup must wait for this file's first load. The wait for a file that keeps changing ends after
    /// [`RESTLESS`]. The wait for a queued or running load has no limit.
    pub(crate) fn keeps_the_start_waiting(&self, now: Monotonic) -> bool {
        let has_timed_out = self
            .changing_since
            .is_some_and(|since| now.duration_since(since) >= RESTLESS);
        self.awaited && (self.loading.is_some() || !has_timed_out)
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
        let fingerprint = self.timing.id?;
        if !self.can_start_load() {
            return None;
        }

        if let Some((problem, _)) = self.held.take_if(|(_, report_at)| *report_at <= now) {
            self.report(problem);
            self.awaited = false;
        }
        if self.timing.read == Some(fingerprint) || !self.is_due(now) {
            return None;
        }

        let format = file_check::format_of(path);
        if let Some(message) = file_check::refused_unread(format, stem, fingerprint.len, bytes_max)
        {
            self.report(Problem::without_hash(message, wall_ms));
            self.timing.read = Some(fingerprint);
            self.awaited = false;
            return None;
        }

        self.loading = Some((fingerprint, now));
        self.timing.tried(now);

        Some(LoadOrder {
            path: path.to_owned(),
            stem: stem.to_owned(),
            id: fingerprint,
            known: self.known_hashes(),
            // For a file that keeps changing, only two reads with the same hash prove that it is complete.
            twice: !self.timing.is_quiet(now),
            read: self.read_hash.clone(),
        })
    }

    fn can_start_load(&self) -> bool {
        self.loading.is_none() && self.unreadable.is_none()
    }

    /// The hashes that needn't be loaded again: those of the last module and the latest failures.
    fn known_hashes(&self) -> Vec<String> {
        let mut hashes = Vec::from_iter(self.loaded_sha256().map(str::to_owned));
        if let Some(problem) = &self.problem {
            hashes.extend(problem.sha256.clone());
        }
        if let Some((problem, _)) = &self.held {
            hashes.extend(problem.sha256.clone());
        }

        hashes
    }

    fn is_due(&self, now: Monotonic) -> bool {
        // If the length is stable, the contents most likely are too.
        let is_length_stable = now.duration_since(self.length_changed_at) >= RETRY;
        let policy = ReadPolicy {
            interval: self.compilations.pause(),
            rereads_unchanged: self.held.is_none(),
            reads_while_changing: is_length_stable,
        };

        self.timing.is_due(policy, now)
    }

    /// Records that the load needs a compilation. Returns false if the request is stale.
    pub(crate) fn compiles(&mut self, request: &LoadOrder) -> bool {
        let is_current = self
            .loading
            .is_some_and(|(fingerprint, _)| fingerprint == request.id);
        self.compiling |= is_current;
        is_current
    }

    pub(crate) fn loaded(
        &mut self,
        request: &LoadOrder,
        loaded: Loaded,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let Some((_, started_at)) = self
            .loading
            .take_if(|(fingerprint, _)| *fingerprint == request.id)
        else {
            return;
        };

        // The duration of the load doesn't count as time in which the file kept changing.
        if let Some(changing_since) = &mut self.changing_since {
            *changing_since += now.duration_since(started_at.max(*changing_since));
        }
        self.read_hash = None;
        self.compiling = false;

        // The result is stale if the file was replaced or its length has changed.
        let is_stale = self
            .timing
            .id
            .is_none_or(|current| !current.same_length(&request.id));
        let needs_reread = is_stale || matches!(loaded, Loaded::Changed | Loaded::ReadOnce(_));
        match loaded {
            Loaded::NotNow(_) if !is_stale => self.compilations.failed(),
            _ => self.compilations = Retries::default(),
        }

        match loaded {
            _ if is_stale => self.timing.not_tried(),
            Loaded::Changed if self.timing.id == Some(request.id) => self.timing.not_tried(),
            Loaded::Changed => {}
            Loaded::ReadOnce(sha256) => self.read_hash = Some(sha256),
            Loaded::Known(sha256) => {
                if self.loaded_sha256() == Some(&sha256) {
                    self.clear_problems();
                }
                self.timing.read = Some(request.id);
            }
            Loaded::Version(module) => {
                self.module = Some(module);
                self.clear_problems();
                self.timing.read = Some(request.id);
            }
            Loaded::Failed { sha256, error } => self.failed(request, sha256, &error, now, wall_ms),
            Loaded::Unreadable(reason) => {
                let message = format!("cannot be read: {reason}");
                self.report(Problem::without_hash(message, wall_ms));
            }
            Loaded::NotNow(message) => self.report(Problem::without_hash(message, wall_ms)),
        }

        self.touched = !needs_reread;
        if !needs_reread && self.held.is_none() {
            self.awaited = false;
        }
    }

    fn clear_problems(&mut self) {
        self.problem = None;
        self.held = None;
    }

    /// Records a failed load. If the file was written recently, the report is deferred.
    fn failed(
        &mut self,
        request: &LoadOrder,
        sha256: String,
        error: &LoadError,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let age = if self.in_place {
            now.duration_since(self.timing.changed_at)
        } else {
            Duration::from_millis(request.id.age_ms(wall_ms))
        };
        let report_delay = match error {
            LoadError::Incomplete(_) => HOLD_BACK_INCOMPLETE,
            _ => HOLD_BACK,
        };

        let problem = Problem {
            sha256: Some(sha256),
            message: error.to_string(),
            since_ms: wall_ms,
        };
        let is_already_deferred = self
            .held
            .as_ref()
            .is_some_and(|(deferred, _)| deferred.sha256 == problem.sha256);

        if age >= report_delay {
            self.held = None;
            self.report(problem);
            self.timing.read = Some(request.id);
        } else if !is_already_deferred {
            self.held = Some((problem, now + (report_delay - age)));
        }
    }

    /// Records the problem unless it is already known, so that the same contents are reported only once.
    fn report(&mut self, problem: Problem) {
        let is_same = |previous: &Problem| {
            previous.sha256 == problem.sha256
                && (previous.sha256.is_some() || previous.message == problem.message)
        };

        if !self.problem.as_ref().is_some_and(is_same) {
            self.problem = Some(problem);
            self.is_logged = false;
        }
    }

    /// The time until this file needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        let until_report = self
            .held
            .as_ref()
            .map(|(_, report_at)| report_at.saturating_duration_since(now));
        let until_read = if self.can_start_load() {
            self.timing.next_read(self.compilations.pause(), now)
        } else {
            None
        };
        let until_unreadable_report = self
            .unreadable
            .as_ref()
            .and_then(|unreadable| unreadable.next_check(now));

        [until_report, until_read, until_unreadable_report]
            .into_iter()
            .flatten()
            .min()
    }
}
