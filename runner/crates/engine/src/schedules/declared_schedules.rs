//! Syncs the schedules in this runner's handlers directory to the store: those in `schedules.toml`, and those in modules. An
//! entry in the file overrides a module's schedule of the same name.
//!
//! A schedule stays until its runners, or their successors, no longer declare it. If the runners' files differ, the newest one wins. The
//! files of a release are as old as its switch, so a rollback counts as the newest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::refresh_record;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::schedule::{
    SCHEDULES_FILE, Schedule, ScheduleDeclaringRunner, ScheduleFileDeclaration, ScheduleOrigin,
    ScheduleRecord,
};
use hourhand_handlers::schedules_file::ParsedSchedulesFile;
use hourhand_handlers::{HandlerFileStatus, HandlersSnapshot};
use hourhand_store::records::aliases;
use hourhand_store::{
    Page, QueueSelection, RunnerSessionStore, ScheduleChange, ScheduleChangeOutcome, SessionId,
    Store, StoreError, StoredSchedule,
};
use tokio::sync::watch;

use self::log::{log_changes, log_schedule_warnings};
use super::heartbeat_data::{
    ScheduleHeartbeatData, ScheduleInFileOrStore, ScheduleTimesFromHeartbeat,
};
use super::write::write_changes;
use crate::shared::served::ServedHandlers;
use crate::shared::served::file_reports::file_name;

mod log;
mod refusal;
mod succession;

/// How often the files are compared with the store: a schedule that overrode them may be gone.
const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
/// The home of all runners whose handlers come from the store.
pub(crate) const RELEASES_HOME: &str = "releases";

pub(crate) struct DeclaredScheduleSyncer {
    served: Arc<ServedHandlers>,
    pub(super) heartbeat_data: Arc<ScheduleHeartbeatData>,
    /// This runner's entry, with `file_ms` left at 0.
    this_runner: ScheduleDeclaringRunner,
    /// The time of its release, or 0 without one. `None` with a directory.
    release_ms: Option<u64>,
    schedules_file: watch::Receiver<Arc<ParsedSchedulesFile>>,
    generations: watch::Receiver<u64>,
    /// The files that this runner has, by name.
    files: BTreeSet<String>,
    /// Whether all modules found at startup have been loaded.
    is_loaded: bool,
    /// When to compare the files with the store again.
    next_comparison: Option<Monotonic>,
    /// The schedules that the files declare. `None` for a schedule with an error, and for a kind whose module doesn't serve.
    declared_entries: BTreeMap<Name, Option<ScheduleFromFile>>,
    /// The same at the last comparison, with the aliases of renamed kinds.
    entries: BTreeMap<Name, Option<ScheduleFromFile>>,
    /// Files that have an error: their schedules stay as they are.
    unreadable: BTreeSet<String>,
    /// The errors of the schedules in the files, by name.
    errors: BTreeMap<String, String>,
    /// The sessions of older runners whose schedules end as soon as they stop.
    predecessors: BTreeSet<String>,
    /// Schedules whose name conflict has already been logged.
    warned: BTreeSet<Name>,
}

/// The ids of the sessions registered in the store, each with whether its runner is stopping.
type IsStoppingBySession = BTreeMap<String, bool>;

/// A schedule, and the file that it is in.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ScheduleFromFile {
    schedule: Schedule,
    file: String,
    /// The kinds of that file, if it is a module.
    kinds: Vec<Name>,
    /// The file's modification time, or the time of its release.
    file_ms: u64,
}

/// The result of comparing the files with the store.
#[derive(Default)]
struct ScheduleSyncDiff {
    changes: Vec<ScheduleChange>,
    added: Vec<Name>,
    changed: Vec<Name>,
    removed: Vec<Name>,
}

/// The state of the fleet against which the files are compared.
struct FleetStateForScheduleSync {
    sessions: IsStoppingBySession,
    /// Whether this runner may change the schedules that a later release has declared.
    overrides_later_release: bool,
    /// With the store's time at the comparison.
    heartbeat: ScheduleTimesFromHeartbeat,
}

impl DeclaredScheduleSyncer {
    /// `home` is this runner's machine and directory of handlers, or [`RELEASES_HOME`].
    pub(crate) fn new(
        served: Arc<ServedHandlers>,
        heartbeat_data: Arc<ScheduleHeartbeatData>,
        session: &SessionId,
        runner: &str,
        home: String,
    ) -> Self {
        let registry = &served.registry;
        Self {
            schedules_file: registry.schedules(),
            generations: registry.subscribe(),
            this_runner: ScheduleDeclaringRunner {
                session: session.to_string(),
                runner: runner.to_owned(),
                home,
                file_ms: 0,
                started_ms: wall_ms(),
            },
            heartbeat_data,
            release_ms: None,
            files: BTreeSet::new(),
            is_loaded: false,
            next_comparison: None,
            declared_entries: BTreeMap::new(),
            entries: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            errors: BTreeMap::new(),
            predecessors: BTreeSet::new(),
            warned: BTreeSet::new(),
            served,
        }
    }

    /// Resolves when the schedules in the files may have changed. Then call [`read_files`](Self::read_files).
    pub(crate) async fn wait_for_change(&mut self) {
        if !self.is_loaded {
            return self.served.registry.wait_for_startup().await;
        }

        // The senders live as long as the registry.
        tokio::select! {
            changed = self.schedules_file.changed() => drop(changed),
            changed = self.generations.changed() => drop(changed),
        }
    }

    /// Reads the schedules that the files declare now.
    pub(crate) async fn read_files(&mut self) {
        // A release changes the file and the snapshot while it holds the lock of this channel.
        let (file, snapshot) = {
            let guard = self.schedules_file.borrow_and_update();
            (Arc::clone(&guard), self.served.registry.snapshot())
        };
        self.release_ms = (self.this_runner.home == RELEASES_HOME).then_some(file.changed_ms);

        self.errors = file.errors.iter().cloned().collect();
        self.heartbeat_data
            .report_errors(ScheduleInFileOrStore::File, self.errors.clone());

        self.files = snapshot
            .files
            .iter()
            .map(|file| file_name(&file.file))
            .collect();
        if file.changed_ms > 0 || !file.schedules.is_empty() {
            self.files.insert(SCHEDULES_FILE.to_owned());
        }

        let broken = snapshot
            .files
            .iter()
            .filter(|file| file.status == HandlerFileStatus::Broken);
        let mut unreadable: BTreeSet<String> = broken.map(|file| file_name(&file.file)).collect();
        if !file.is_complete {
            unreadable.insert(SCHEDULES_FILE.to_owned());
        }

        let mut entries = read_module_schedules(&snapshot, self.release_ms).await;
        // The module to which a kind has moved may be loading or broken.
        for kind in &snapshot.reserved_kinds {
            entries.entry(kind.clone()).or_insert(None);
        }
        for (name, schedule) in &file.schedules {
            let entry = schedule.clone().map(|schedule| ScheduleFromFile {
                schedule,
                file: SCHEDULES_FILE.to_owned(),
                kinds: Vec::new(),
                file_ms: file.changed_ms,
            });
            entries.insert(name.clone(), entry);
        }

        if !self.is_loaded || entries != self.declared_entries || unreadable != self.unreadable {
            log_schedule_warnings(&entries, &self.declared_entries);
            self.declared_entries = entries;
            self.unreadable = unreadable;
            self.is_loaded = true;
            self.warned.clear();
        }
        // Also for unchanged entries, because the comparison finds the errors of refused ones again.
        self.request_comparison();
    }

    /// Requests another comparison with the store, which may have lost schedules or had a wrong clock.
    pub(crate) fn request_comparison(&mut self) {
        self.next_comparison = self.is_loaded.then(monotonic);
    }

    /// Whether the files have been read, and the last comparison has left nothing to write.
    pub(crate) fn is_synced(&self) -> bool {
        self.is_loaded && self.next_comparison.is_none_or(|due| due > monotonic())
    }

    /// Compares the files with the store, if a comparison is due, and writes the differences.
    pub(crate) async fn sync_to_store(
        &mut self,
        store: &dyn Store,
        heartbeat: ScheduleTimesFromHeartbeat,
    ) -> Result<(), StoreError> {
        let now = monotonic();
        let is_due = match self.next_comparison {
            Some(due) => due <= now,
            None => heartbeat.wake_ms.is_some(),
        };
        if !self.is_loaded || !(is_due || self.has_predecessor_stopped(store).await?) {
            return Ok(());
        }

        let aliases = self.served.with_own_aliases(&aliases::read(store).await?);
        self.entries.clone_from(&self.declared_entries);
        for entry in self.entries.values_mut().flatten() {
            entry.schedule.use_stored_names(&aliases);
        }

        let sessions = read_sessions(store).await?;
        let listed = Page::all(|cursor| store.schedules(cursor)).await?;
        let stored: BTreeMap<_, _> = listed
            .into_iter()
            .map(|schedule| (schedule.name.clone(), schedule))
            .collect();
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        let records = self.read_records(store, &stored, now_ms).await?;

        self.refuse_new_entries(&records);

        // `store copy` can bring the schedules of a later release without that release.
        let has_later_release = records
            .iter()
            .any(|(_, record)| self.is_from_later_release(record));
        let context = FleetStateForScheduleSync {
            sessions,
            overrides_later_release: has_later_release && self.has_current_release(store).await?,
            heartbeat: ScheduleTimesFromHeartbeat {
                now_ms,
                ..heartbeat
            },
        };

        let diff = self.compare(&stored, &records, &context);
        let answers = write_changes(store, &diff.changes).await?;
        log_changes(&diff);

        let is_all_written = answers
            .iter()
            .all(|answer| *answer == ScheduleChangeOutcome::Done);
        let has_schedules = !stored.is_empty() || !self.entries.is_empty();
        self.next_comparison = if is_all_written {
            has_schedules.then(|| now + COMPARE_INTERVAL)
        } else {
            // Another writer may have interfered, or a prefetched job must be released first.
            Some(now)
        };
        Ok(())
    }

    /// Parses the stored schedules, and skips the unreadable ones. Those that may change also get
    /// the current states of their jobs.
    async fn read_records<'a>(
        &self,
        store: &dyn Store,
        schedules: &'a BTreeMap<Name, StoredSchedule>,
        now_ms: u64,
    ) -> Result<Vec<(&'a StoredSchedule, ScheduleRecord)>, StoreError> {
        let mut records = Vec::with_capacity(schedules.len());
        for (name, stored) in schedules {
            let Ok(mut record) = ScheduleRecord::from_stored(stored) else {
                continue;
            };

            let differs = match (self.entries.get(name), &record.origin) {
                (Some(Some(entry)), _) => entry.schedule != record.schedule,
                (None, ScheduleOrigin::Declared(declared)) => {
                    !record.is_removed()
                        && (self.was_declared_here(declared)
                            || self.is_successor(&record, declared))
                }
                _ => false,
            };
            if differs || record.is_ahead_of_clock(now_ms) {
                record = refresh_record(store, name, record, now_ms).await?;
            }
            records.push((stored, record));
        }
        Ok(records)
    }

    /// Whether this runner's files are those of the store's current release.
    async fn has_current_release(&self, store: &dyn Store) -> Result<bool, StoreError> {
        let stored = store.canaries().await?;
        let releases = CanariesRecord::parse(&stored.record)?.releases;

        Ok(releases.current().map(|release| release.at_ms) == self.release_ms)
    }

    /// The changes that make the stored schedules match this runner's files.
    fn compare(
        &mut self,
        stored_schedules: &BTreeMap<Name, StoredSchedule>,
        records: &[(&StoredSchedule, ScheduleRecord)],
        context: &FleetStateForScheduleSync,
    ) -> ScheduleSyncDiff {
        let now_ms = context.heartbeat.now_ms;
        let mut diff = ScheduleSyncDiff::default();
        self.predecessors.clear();

        for (name, entry) in &self.entries {
            if let Some(entry) = entry
                && !stored_schedules.contains_key(name)
            {
                let new = self.new_record(entry.clone(), now_ms);
                diff.changes.extend(new.advance(name, 0, now_ms, None));
                diff.added.push(name.clone());
            }
        }

        for (stored, record) in records {
            let changes_before = diff.changes.len();
            if record.is_removed() {
                self.compare_removed(&mut diff, stored, record, now_ms);
            } else if context.overrides_later_release || !self.is_from_later_release(record) {
                self.compare_existing(&mut diff, stored, record, context);
            }

            // A record that is ahead of the store's clock needs a new plan in any case.
            let is_unchanged = diff.changes.len() == changes_before;
            if is_unchanged && record.is_ahead_of_clock(now_ms) {
                let downtime = context.heartbeat.downtime;
                let change = record.change_to(record.clone(), stored, now_ms, downtime);
                diff.changes.extend(change);
            }
        }
        diff
    }

    /// Adds a removed schedule again if a file declares it. Otherwise deletes its record, once that
    /// is no longer needed.
    fn compare_removed(
        &self,
        diff: &mut ScheduleSyncDiff,
        stored: &StoredSchedule,
        record: &ScheduleRecord,
        now_ms: u64,
    ) {
        let name = &stored.name;
        if let Some(Some(entry)) = self.entries.get(name) {
            let new = self.new_record(entry.clone(), now_ms);
            let change = new.return_to_files(record, stored, now_ms);
            diff.changes.extend(change);
            diff.added.push(name.clone());
        } else if !record.has_state_to_keep(now_ms) {
            diff.changes.push(record.remove(stored, now_ms));
        }
    }

    /// Keeps, replaces or removes a stored schedule, depending on what this runner's files declare.
    fn compare_existing(
        &mut self,
        diff: &mut ScheduleSyncDiff,
        stored: &StoredSchedule,
        record: &ScheduleRecord,
        context: &FleetStateForScheduleSync,
    ) {
        let name = &stored.name;
        let sessions = &context.sessions;
        let now_ms = context.heartbeat.now_ms;
        let entry = self.entries.get(name).cloned();
        let is_invalid = entry == Some(None);

        match (&record.origin, entry) {
            // While its entry or its file has an error, a schedule stays as it is.
            (ScheduleOrigin::Declared(declared), _)
                if self.was_declared_here(declared)
                    && (is_invalid || self.unreadable.contains(&declared.file)) =>
            {
                let newest_ms = declared.upheld.iter().map(|runner| runner.file_ms).max();
                let runners =
                    self.declaring_runners(declared, sessions, Some(newest_ms.unwrap_or_default()));
                diff.changes
                    .extend(update_declaring_runners(record, declared, runners, stored));
            }
            (_, Some(Some(entry))) if record.schedule.yields_to(&entry.schedule) => {
                if self.warned.insert(name.clone()) {
                    tracing::warn!(schedule = %name, file = entry.file, "{}", record.name_taken_warning());
                }

                let new = self.new_record(entry, now_ms);
                diff.changes.extend(record.yield_to(new, stored, now_ms));
                diff.added.push(name.clone());
            }
            (_, Some(Some(entry))) => self.compare_with_entry(diff, stored, record, entry, context),
            // Only a runner whose files declared the schedule may remove it at once.
            (ScheduleOrigin::Declared(declared), None) if self.was_declared_here(declared) => {
                let others = self.declaring_runners(declared, sessions, None);
                if others.is_empty() {
                    diff.changes.push(record.drop_from_files(stored, now_ms));
                    diff.removed.push(name.clone());
                } else {
                    diff.changes
                        .extend(update_declaring_runners(record, declared, others, stored));
                }
            }
            (ScheduleOrigin::Declared(declared), None) => {
                self.compare_with_others(diff, stored, record, declared, context);
            }
            _ => {}
        }
    }

    /// Whether a runner with a later release has declared the schedule.
    fn is_from_later_release(&self, record: &ScheduleRecord) -> bool {
        let is_later = |runner: &ScheduleDeclaringRunner| {
            runner.home == RELEASES_HOME
                && self
                    .release_ms
                    .is_some_and(|own_ms| own_ms < runner.file_ms)
        };
        matches!(&record.origin, ScheduleOrigin::Declared(declared) if declared.upheld.iter().any(is_later))
    }

    /// Whether a runner with this host and handlers directory declared the schedule, in this session or an earlier one.
    fn was_declared_here(&self, declared: &ScheduleFileDeclaration) -> bool {
        declared
            .upheld
            .iter()
            .any(|runner| runner.home == self.this_runner.home)
    }

    /// The runners that declare a schedule: the other live ones, and this one if `file_ms` (its file's modification time) is given.
    fn declaring_runners(
        &self,
        declared: &ScheduleFileDeclaration,
        sessions: &IsStoppingBySession,
        file_ms: Option<u64>,
    ) -> Vec<ScheduleDeclaringRunner> {
        // A runner that is stopping no longer updates its entry. If it has this runner's files,
        // this runner's entry replaces it.
        let is_active = |runner: &ScheduleDeclaringRunner| match sessions.get(&runner.session) {
            Some(is_stopping) => !is_stopping || runner.home != self.this_runner.home,
            None => false,
        };

        let mut runners = declared.upheld.clone();
        runners.retain(|runner| runner.session != self.this_runner.session && is_active(runner));
        runners.extend(file_ms.map(|file_ms| self.own_declaration(file_ms)));

        // Sorted, so that every runner computes the same list.
        runners.sort_unstable_by(|a, b| a.session.cmp(&b.session));
        runners
    }

    fn own_declaration(&self, file_ms: u64) -> ScheduleDeclaringRunner {
        ScheduleDeclaringRunner {
            file_ms,
            ..self.this_runner.clone()
        }
    }

    /// Replaces a stored schedule with this runner's entry, unless a command has added the schedule
    /// or another runner has a newer file.
    fn compare_with_entry(
        &mut self,
        diff: &mut ScheduleSyncDiff,
        stored: &StoredSchedule,
        record: &ScheduleRecord,
        entry: ScheduleFromFile,
        context: &FleetStateForScheduleSync,
    ) {
        let name = &stored.name;
        let ScheduleOrigin::Declared(declared) = &record.origin else {
            if self.warned.insert(name.clone()) {
                tracing::warn!(
                    schedule = %name, file = entry.file,
                    "a schedule of this name was added by a command, and counts until that is removed"
                );
            }
            return;
        };

        let sessions = &context.sessions;
        let runners = self.declaring_runners(declared, sessions, Some(entry.file_ms));
        let replaces = record.schedule != entry.schedule
            && self.wins_conflict(name, &entry, declared, sessions);
        if !replaces {
            // The schedule may have moved to another file. Only the runner with the newest file records
            // that, so that runners with different files don't alternate.
            let newest = runners.iter().max_by_key(|runner| runner.rank());
            let mut declared = declared.clone();
            if newest.is_some_and(|runner| runner.session == self.this_runner.session) {
                declared.file = entry.file;
                declared.kinds = entry.kinds;
            }

            diff.changes
                .extend(update_declaring_runners(record, &declared, runners, stored));
            return;
        }

        let new = ScheduleRecord {
            schedule: entry.schedule.clone(),
            origin: self.origin(&entry, runners),
            ..record.clone()
        };
        let heartbeat = context.heartbeat;
        if let Ok(change) = record.change_to(new, stored, heartbeat.now_ms, heartbeat.downtime) {
            diff.changes.push(change);
            diff.changed.push(name.clone());
        }
    }

    /// Whether this runner's file is newer than those of the other runners that declare the
    /// schedule. Logs a conflict once.
    fn wins_conflict(
        &mut self,
        name: &Name,
        entry: &ScheduleFromFile,
        declared: &ScheduleFileDeclaration,
        sessions: &IsStoppingBySession,
    ) -> bool {
        let others = self.declaring_runners(declared, sessions, None);
        // Ignore runners with the same host and directory: they just haven't reread the file yet.
        let elsewhere = others
            .iter()
            .filter(|other| other.home != self.this_runner.home);
        let Some(newest) = elsewhere.max_by_key(|other| other.rank()) else {
            return true;
        };

        let is_newer = newest.rank() < self.own_declaration(entry.file_ms).rank();
        if self.warned.insert(name.clone()) {
            let runner = &self.this_runner.runner;
            let other = &newest.runner;
            if is_newer {
                tracing::warn!(
                    schedule = %name, file = entry.file, runner, other,
                    "another runner has an older schedule of this name: this one counts"
                );
            } else {
                tracing::warn!(
                    schedule = %name, file = entry.file, runner, other,
                    "another runner has a newer schedule of this name, which counts"
                );
            }
        }
        is_newer
    }

    /// The record of a schedule that only this runner has declared so far.
    fn new_record(&self, entry: ScheduleFromFile, now_ms: u64) -> ScheduleRecord {
        let origin = self.origin(&entry, vec![self.own_declaration(entry.file_ms)]);
        ScheduleRecord::new(entry.schedule, origin, now_ms)
    }

    fn origin(
        &self,
        entry: &ScheduleFromFile,
        runners: Vec<ScheduleDeclaringRunner>,
    ) -> ScheduleOrigin {
        ScheduleOrigin::Declared(ScheduleFileDeclaration {
            file: entry.file.clone(),
            kinds: entry.kinds.clone(),
            runner: self.this_runner.runner.clone(),
            upheld: runners,
            left_ms: None,
            dropped_ms: None,
        })
    }
}

/// The change that records which runners declare a schedule. `None` if the record is up to date.
fn update_declaring_runners(
    record: &ScheduleRecord,
    declared: &ScheduleFileDeclaration,
    runners: Vec<ScheduleDeclaringRunner>,
    stored: &StoredSchedule,
) -> Option<ScheduleChange> {
    let mut new = ScheduleFileDeclaration {
        upheld: runners,
        left_ms: None,
        ..declared.clone()
    };

    let is_named_runner_gone = new.upheld.iter().all(|other| other.runner != new.runner);
    if is_named_runner_gone && let Some(last) = new.upheld.last() {
        new.runner = last.runner.clone();
    }
    let origin = ScheduleOrigin::Declared(new);
    if origin == record.origin {
        return None;
    }

    let updated = ScheduleRecord {
        origin,
        ..record.clone()
    };
    Some(updated.record_only_change(stored))
}

/// The schedules that modules declare, by kind. Without `release_ms`, each gets its file's time.
async fn read_module_schedules(
    snapshot: &HandlersSnapshot,
    release_ms: Option<u64>,
) -> BTreeMap<Name, Option<ScheduleFromFile>> {
    let mut modules = Vec::new();
    for (_, handler) in snapshot.handlers() {
        if let Some(schedule) = &handler.schedule {
            let declared = handler.module.declared().iter();
            let kinds = declared
                .map(|metadata| metadata.stored_kind().clone())
                .collect();
            modules.push((
                handler.kind.clone(),
                schedule.clone(),
                handler.file.clone(),
                kinds,
            ));
        }
    }

    // A network file system may block for any time.
    let reading = tokio::task::spawn_blocking(move || {
        let mut entries = BTreeMap::new();
        for (kind, schedule, path, kinds) in modules {
            let entry = ScheduleFromFile {
                schedule,
                file: file_name(&path),
                kinds,
                file_ms: release_ms.or_else(|| modified_ms(&path)).unwrap_or(0),
            };
            entries.insert(kind, Some(entry));
        }
        entries
    });
    reading.await.unwrap_or_default()
}

fn modified_ms(path: &Path) -> Option<u64> {
    let modified = std::fs::metadata(path).ok()?.modified().ok()?;
    Some(modified.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64)
}

async fn read_sessions(store: &dyn RunnerSessionStore) -> Result<IsStoppingBySession, StoreError> {
    let mut sessions = IsStoppingBySession::new();
    for snapshot in store.sessions().await? {
        let is_stopping = snapshot.info.is_some_and(|info| info.stopping);
        sessions.insert(snapshot.session.to_string(), is_stopping);
    }
    Ok(sessions)
}
