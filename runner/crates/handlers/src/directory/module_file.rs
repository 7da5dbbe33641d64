//! Tracks the module file of one entry: when to load it, and the result. It does no IO and reads no clock.
//!
//! The failure of a recently written file is reported only after a delay, because a copy may still be in progress. The
//! last module that loaded is kept.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_sandbox::{HandlerModule, ModuleLoadError};

use super::backoff::ModuleLoadBackoff;
use super::file_check;
use super::pairing::FileLoadState;
use super::problem::{HandlerFileProblem, UnreadablePath};
use super::when_to_load::{
    CHANGING_FILE_TIMEOUT, ERROR_REPORT_DELAY, FileReadDebouncer, FileRereadPolicy, REREAD_INTERVAL,
};
use crate::files::loader::{ModuleLoadOutcome, ModuleLoadRequest};
use crate::files::path_state::{FileFingerprint, PathState};

/// Like [`ERROR_REPORT_DELAY`], for a truncated file.
const TRUNCATED_REPORT_DELAY: Duration = Duration::from_secs(10);

/// The state of one module file.
#[derive(Debug)]
pub(crate) struct ModuleFileTracker {
    pub(crate) debouncer: FileReadDebouncer,
    length_changed_at: Monotonic,
    /// The file was written in place since the last scan. Its modification time may come from another machine's clock.
    is_written_in_place: bool,
    /// When the file began to change repeatedly. Time spent loading it is not counted.
    changing_since: Option<Monotonic>,
    /// The fingerprint of the file that is being loaded, and when the load began.
    loading: Option<(FileFingerprint, Monotonic)>,
    /// It is being compiled, which may take minutes.
    is_compiling: bool,
    /// The backoff for compilations that failed because the machine lacked resources.
    compile_backoff: ModuleLoadBackoff,
    /// The hash that was read last while the file kept changing.
    read_hash: Option<String>,
    /// Only the file's timestamps have changed since it was loaded.
    is_only_touched: bool,
    /// The last module that loaded.
    pub(crate) last_loaded: Option<Arc<HandlerModule>>,
    /// A failure that is held back, and when to report it.
    deferred_problem: Option<(HandlerFileProblem, Monotonic)>,
    problem: Option<HandlerFileProblem>,
    is_problem_logged: bool,
    unreadable: Option<UnreadablePath>,
    /// The file was present at startup, and its first load has no result yet.
    pub(crate) is_awaited_at_startup: bool,
}

impl ModuleFileTracker {
    pub(crate) fn new(now: Monotonic) -> Self {
        Self {
            debouncer: FileReadDebouncer::new(now),
            length_changed_at: now,
            is_written_in_place: false,
            changing_since: None,
            loading: None,
            is_compiling: false,
            compile_backoff: ModuleLoadBackoff::default(),
            read_hash: None,
            is_only_touched: false,
            last_loaded: None,
            deferred_problem: None,
            problem: None,
            is_problem_logged: true,
            unreadable: None,
            is_awaited_at_startup: false,
        }
    }

    /// Applies what a scan saw at the module's path. Returns true once a file that existed counts as deleted.
    pub(crate) fn apply_scan(
        &mut self,
        path: &Path,
        scanned: &PathState,
        is_first_scan: bool,
        now: Monotonic,
        wall_ms: u64,
    ) -> bool {
        match scanned {
            PathState::Missing => {
                let existed = self.exists() || self.problem.is_some();
                return existed && self.debouncer.record_missing(now);
            }
            PathState::File(fingerprint) => {
                self.unreadable = None;
                if self.debouncer.last_seen != Some(*fingerprint) {
                    self.record_change(*fingerprint, now, wall_ms);
                }
            }
            PathState::Unreadable(reason) => {
                self.unreadable
                    .get_or_insert_with(|| UnreadablePath::new(path, reason, now, wall_ms));
            }
        }

        self.debouncer.record_present();
        self.is_awaited_at_startup |= is_first_scan;
        false
    }

    fn record_change(&mut self, fingerprint: FileFingerprint, now: Monotonic, wall_ms: u64) {
        let previous = self.debouncer.last_seen;
        if !previous.is_some_and(|previous| previous.same_file_and_length(&fingerprint)) {
            // The contents are new, so failures of the old contents no longer matter.
            self.length_changed_at = now;
            self.deferred_problem = None;
            self.compile_backoff = ModuleLoadBackoff::default();
        }
        if self.debouncer.last_read == Some(fingerprint) {
            self.deferred_problem = None;
        }
        if previous.is_some() {
            self.changing_since.get_or_insert(now);
        }

        self.debouncer.record_change(fingerprint, now, wall_ms);
        self.is_written_in_place =
            previous.is_some_and(|previous| previous.same_file(&fingerprint));
        self.debouncer.was_moved_in &= !self.is_written_in_place;
        self.is_only_touched = false;
    }

    /// Whether anything exists at the module's path.
    pub(crate) fn exists(&self) -> bool {
        self.debouncer.last_seen.is_some() || self.unreadable.is_some()
    }

    /// Why the newest contents do not load.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&HandlerFileProblem> {
        match &self.unreadable {
            Some(unreadable) => unreadable.problem(now),
            None => self.problem.as_ref(),
        }
    }

    /// The problem, if it is new since the last call.
    pub(crate) fn take_unlogged_problem(&mut self, now: Monotonic) -> Option<HandlerFileProblem> {
        if !self.is_problem_logged {
            self.is_problem_logged = true;
            return self.problem.clone();
        }

        let problem = self
            .unreadable
            .as_mut()?
            .take_unreported_problem(now)?
            .clone();
        self.is_awaited_at_startup = false;
        Some(problem)
    }

    /// The state of the module in the directory.
    pub(crate) fn state(&self, now: Monotonic) -> FileLoadState<Arc<HandlerModule>> {
        if self.problem(now).is_some() {
            return FileLoadState::Broken;
        }

        // A file of which only the timestamps keep changing counts as known once it has been read.
        let is_known = self.debouncer.last_seen == self.debouncer.last_read || self.is_only_touched;
        let is_pending =
            self.loading.is_some() || self.deferred_problem.is_some() || self.unreadable.is_some();

        match &self.last_loaded {
            Some(module) if is_known && !is_pending => {
                FileLoadState::Ready(Arc::clone(module), self.debouncer.last_read)
            }
            _ => FileLoadState::Pending,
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
        self.last_loaded.as_deref().map(HandlerModule::sha256)
    }

    /// Whether a load has failed, and the report is deferred because a copy may be in progress.
    pub(crate) fn has_deferred_problem(&self) -> bool {
        self.deferred_problem.is_some()
    }

    /// Whether a change is being read or compiled, or is about to be.
    pub(crate) fn is_loading(&self, now: Monotonic) -> bool {
        self.loading.is_some() || self.debouncer.has_recent_unread_change(now)
    }

    pub(crate) fn is_compiling(&self) -> bool {
        self.is_compiling
    }

    /// Whether startup must wait for this file's first load. The wait for a file that keeps changing ends after
    /// [`CHANGING_FILE_TIMEOUT`]. The wait for a queued or running load has no limit.
    pub(crate) fn blocks_startup(&self, now: Monotonic) -> bool {
        let has_timed_out = self
            .changing_since
            .is_some_and(|since| now.duration_since(since) >= CHANGING_FILE_TIMEOUT);
        self.is_awaited_at_startup && (self.loading.is_some() || !has_timed_out)
    }

    /// Forgets a failure, so that the same contents are loaded again.
    pub(crate) fn retry_failed(&mut self) {
        // A load in progress already counts as the retry.
        if self.loading.is_none() && self.problem.take().is_some() {
            self.debouncer.force_reread();
        }
    }

    /// The load to start now, if one is due.
    pub(crate) fn next_load_request(
        &mut self,
        path: &Path,
        stem: &str,
        bytes_max: u64,
        now: Monotonic,
        wall_ms: u64,
    ) -> Option<ModuleLoadRequest> {
        let fingerprint = self.debouncer.last_seen?;
        if !self.can_start_load() {
            return None;
        }

        if let Some((problem, _)) = self
            .deferred_problem
            .take_if(|(_, report_at)| *report_at <= now)
        {
            self.record_problem(problem);
            self.is_awaited_at_startup = false;
        }
        if self.debouncer.last_read == Some(fingerprint) || !self.is_load_due(now) {
            return None;
        }

        let format = file_check::format_of(path);
        if let Some(message) =
            file_check::refusal_by_name_or_size(format, stem, fingerprint.len, bytes_max)
        {
            self.record_problem(HandlerFileProblem::without_hash(message, wall_ms));
            self.debouncer.last_read = Some(fingerprint);
            self.is_awaited_at_startup = false;
            return None;
        }

        self.loading = Some((fingerprint, now));
        self.debouncer.record_attempt(now);

        Some(ModuleLoadRequest {
            path: path.to_owned(),
            stem: stem.to_owned(),
            fingerprint,
            known_hashes: self.known_hashes(),
            // For a file that keeps changing, only two reads with the same hash prove that it is complete.
            needs_two_reads: !self.debouncer.is_quiet(now),
            previous_hash: self.read_hash.clone(),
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
        if let Some((problem, _)) = &self.deferred_problem {
            hashes.extend(problem.sha256.clone());
        }

        hashes
    }

    fn is_load_due(&self, now: Monotonic) -> bool {
        // If the length is stable, the contents most likely are too.
        let is_length_stable = now.duration_since(self.length_changed_at) >= REREAD_INTERVAL;
        let policy = FileRereadPolicy {
            interval: self.compile_backoff.delay(),
            rereads_unchanged: self.deferred_problem.is_none(),
            reads_while_changing: is_length_stable,
        };

        self.debouncer.is_due(policy, now)
    }

    /// Records that the load needs a compilation. Returns false if the request is stale.
    pub(crate) fn record_compiling(&mut self, request: &ModuleLoadRequest) -> bool {
        let is_current = self
            .loading
            .is_some_and(|(fingerprint, _)| fingerprint == request.fingerprint);
        self.is_compiling |= is_current;
        is_current
    }

    pub(crate) fn apply_load_result(
        &mut self,
        request: &ModuleLoadRequest,
        outcome: ModuleLoadOutcome,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let Some((_, started_at)) = self
            .loading
            .take_if(|(fingerprint, _)| *fingerprint == request.fingerprint)
        else {
            return;
        };

        // The duration of the load doesn't count as time in which the file kept changing.
        if let Some(changing_since) = &mut self.changing_since {
            *changing_since += now.duration_since(started_at.max(*changing_since));
        }
        self.read_hash = None;
        self.is_compiling = false;

        // The result is stale if the file was replaced or its length has changed.
        let is_stale = self
            .debouncer
            .last_seen
            .is_none_or(|current| !current.same_file_and_length(&request.fingerprint));
        let needs_reread = is_stale
            || matches!(
                outcome,
                ModuleLoadOutcome::Changed | ModuleLoadOutcome::ReadOnce(_)
            );
        match outcome {
            ModuleLoadOutcome::OutOfResources(_) if !is_stale => {
                self.compile_backoff.record_failure()
            }
            _ => self.compile_backoff = ModuleLoadBackoff::default(),
        }

        match outcome {
            _ if is_stale => self.debouncer.discard_attempt(),
            ModuleLoadOutcome::Changed if self.debouncer.last_seen == Some(request.fingerprint) => {
                self.debouncer.discard_attempt()
            }
            ModuleLoadOutcome::Changed => {}
            ModuleLoadOutcome::ReadOnce(sha256) => self.read_hash = Some(sha256),
            ModuleLoadOutcome::KnownHash(sha256) => {
                if self.loaded_sha256() == Some(&sha256) {
                    self.clear_problems();
                }
                self.debouncer.last_read = Some(request.fingerprint);
            }
            ModuleLoadOutcome::Loaded(module) => {
                self.last_loaded = Some(module);
                self.clear_problems();
                self.debouncer.last_read = Some(request.fingerprint);
            }
            ModuleLoadOutcome::Failed { sha256, error } => {
                self.record_load_failure(request, sha256, &error, now, wall_ms)
            }
            ModuleLoadOutcome::Unreadable(reason) => {
                let message = format!("cannot be read: {reason}");
                self.record_problem(HandlerFileProblem::without_hash(message, wall_ms));
            }
            ModuleLoadOutcome::OutOfResources(message) => {
                self.record_problem(HandlerFileProblem::without_hash(message, wall_ms))
            }
        }

        self.is_only_touched = !needs_reread;
        if !needs_reread && self.deferred_problem.is_none() {
            self.is_awaited_at_startup = false;
        }
    }

    fn clear_problems(&mut self) {
        self.problem = None;
        self.deferred_problem = None;
    }

    /// Records a failed load. If the file was written recently, the report is deferred.
    fn record_load_failure(
        &mut self,
        request: &ModuleLoadRequest,
        sha256: String,
        error: &ModuleLoadError,
        now: Monotonic,
        wall_ms: u64,
    ) {
        let age = if self.is_written_in_place {
            now.duration_since(self.debouncer.changed_at)
        } else {
            Duration::from_millis(request.fingerprint.age_ms(wall_ms))
        };
        let report_delay = match error {
            ModuleLoadError::Incomplete(_) => TRUNCATED_REPORT_DELAY,
            _ => ERROR_REPORT_DELAY,
        };

        let problem = HandlerFileProblem {
            sha256: Some(sha256),
            message: error.to_string(),
            since_ms: wall_ms,
        };
        let is_already_deferred = self
            .deferred_problem
            .as_ref()
            .is_some_and(|(deferred, _)| deferred.sha256 == problem.sha256);

        if age >= report_delay {
            self.deferred_problem = None;
            self.record_problem(problem);
            self.debouncer.last_read = Some(request.fingerprint);
        } else if !is_already_deferred {
            self.deferred_problem = Some((problem, now + (report_delay - age)));
        }
    }

    /// Records the problem unless it is already known, so that the same contents are reported only once.
    fn record_problem(&mut self, problem: HandlerFileProblem) {
        let is_same = |previous: &HandlerFileProblem| {
            previous.sha256 == problem.sha256
                && (previous.sha256.is_some() || previous.message == problem.message)
        };

        if !self.problem.as_ref().is_some_and(is_same) {
            self.problem = Some(problem);
            self.is_problem_logged = false;
        }
    }

    /// The time until this file needs a rescan that no file system event will trigger.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        let until_report = self
            .deferred_problem
            .as_ref()
            .map(|(_, report_at)| report_at.saturating_duration_since(now));
        let until_read = if self.can_start_load() {
            self.debouncer.next_read(self.compile_backoff.delay(), now)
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
