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
use hourhand_fleet::schedules::slot_jobs::follow;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::schedule::{Declared, Origin, Record, SCHEDULES_FILE, Schedule, Upheld};
use hourhand_handlers::schedules_file::FileSchedules;
use hourhand_handlers::{Snapshot, Status};
use hourhand_store::{
    Counted, Page, RunnerSessions, ScheduleChange, ScheduleChanged, SessionId, Store, StoreError,
    StoredSchedule,
};
use tokio::sync::watch;

use self::log::{log_changes, log_surprises};
use super::write::write_changes;
use crate::liveness::heartbeat::SchedulesSeen;
use crate::shared::served::Served;
use crate::shared::served::file_reports::name_of;
use crate::shared::served::report::ScheduleLocation;

mod log;

/// How often the files are compared with the store: a schedule that overrode them may be gone.
const COMPARE_EVERY: Duration = Duration::from_secs(30);
/// A successor removes a schedule once all its runners have been gone this long, in milliseconds. They may be restarting.
const LEFT_MS: u64 = 60_000;
/// The home of all runners whose handlers come from the store.
pub(crate) const RELEASES: &str = "releases";

pub(crate) struct DeclaredSchedules {
    pub(super) served: Arc<Served>,
    /// This runner's entry, with `file_ms` left at 0.
    me: Upheld,
    /// The time of its release, or 0 without one. `None` with a directory.
    release_ms: Option<u64>,
    file: watch::Receiver<Arc<FileSchedules>>,
    generations: watch::Receiver<u64>,
    /// The files that this runner has, by name.
    files: BTreeSet<String>,
    /// Whether all modules found at startup have been loaded.
    is_loaded: bool,
    /// When to compare the files with the store again.
    due: Option<Monotonic>,
    /// The schedules that the files declare. `None` for a schedule with an error.
    told: BTreeMap<Name, Option<Entry>>,
    /// Files that have an error: their schedules stay as they are.
    unreadable: BTreeSet<String>,
    /// Schedules whose name conflict has already been logged.
    warned: BTreeSet<Name>,
}

/// The ids of the sessions registered in the store, each with whether its runner is stopping.
type Live = BTreeMap<String, bool>;

/// A schedule, and the file that it is in.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    schedule: Schedule,
    file: String,
    /// The file's modification time, or the time of its release.
    file_ms: u64,
}

/// The result of comparing the files with the store.
#[derive(Default)]
struct Compared {
    changes: Vec<ScheduleChange>,
    added: Vec<Name>,
    changed: Vec<Name>,
    removed: Vec<Name>,
}

/// The state of the fleet against which the files are compared.
struct ScheduleSyncContext {
    sessions: Live,
    /// Whether this runner may change the schedules that a later release has declared.
    overrides_later_release: bool,
    /// With the store's time at the comparison.
    heartbeat: SchedulesSeen,
}

impl DeclaredSchedules {
    /// `home` is this runner's machine and directory of handlers, or [`RELEASES`].
    pub(crate) fn new(
        served: Arc<Served>,
        session: &SessionId,
        runner: &str,
        home: String,
    ) -> Self {
        let registry = &served.registry;
        Self {
            file: registry.schedules(),
            generations: registry.subscribe(),
            me: Upheld {
                session: session.to_string(),
                runner: runner.to_owned(),
                home,
                file_ms: 0,
                started_ms: wall_ms(),
            },
            release_ms: None,
            files: BTreeSet::new(),
            is_loaded: false,
            due: None,
            told: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            warned: BTreeSet::new(),
            served,
        }
    }

    /// Resolves when the schedules in the files may have changed. Then call [`read`](Self::read).
    pub(crate) async fn changed(&mut self) {
        if !self.is_loaded {
            return self.served.registry.settled().await;
        }

        // The senders live as long as the registry.
        tokio::select! {
            changed = self.file.changed() => drop(changed),
            changed = self.generations.changed() => drop(changed),
        }
    }

    /// Reads the schedules that the files declare now.
    pub(crate) async fn read(&mut self) {
        // A release changes the file and the snapshot while it holds the lock of this channel.
        let (file, snapshot) = {
            let guard = self.file.borrow_and_update();
            (Arc::clone(&guard), self.served.registry.snapshot())
        };
        self.release_ms = (self.me.home == RELEASES).then_some(file.changed_ms);

        let errors = file.errors.iter().cloned().collect();
        self.served.report_schedules(ScheduleLocation::File, errors);

        self.files = snapshot
            .files
            .iter()
            .map(|file| name_of(&file.file))
            .collect();
        if file.changed_ms > 0 || !file.schedules.is_empty() {
            self.files.insert(SCHEDULES_FILE.to_owned());
        }

        let broken = snapshot
            .files
            .iter()
            .filter(|file| file.status == Status::Broken);
        let mut unreadable: BTreeSet<String> = broken.map(|file| name_of(&file.file)).collect();
        if !file.is_whole {
            unreadable.insert(SCHEDULES_FILE.to_owned());
        }

        let mut entries = read_module_schedules(&snapshot, self.release_ms).await;
        for (name, schedule) in &file.schedules {
            let entry = schedule.clone().map(|schedule| Entry {
                schedule,
                file: SCHEDULES_FILE.to_owned(),
                file_ms: file.changed_ms,
            });
            entries.insert(name.clone(), entry);
        }

        if !self.is_loaded || entries != self.told || unreadable != self.unreadable {
            log_surprises(&entries, &self.told);
            self.told = entries;
            self.unreadable = unreadable;
            self.is_loaded = true;
            self.warned.clear();
            self.again();
        }
    }

    /// Requests another comparison with the store, which may have lost schedules or had a wrong clock.
    pub(crate) fn again(&mut self) {
        self.due = self.is_loaded.then(monotonic);
    }

    /// Whether the files have been read, and the last comparison has left nothing to write.
    pub(crate) fn is_stored(&self) -> bool {
        self.is_loaded && self.due.is_none_or(|due| due > monotonic())
    }

    /// Compares the files with the store, if a comparison is due, and writes the differences.
    pub(crate) async fn bring(
        &mut self,
        store: &dyn Store,
        heartbeat: SchedulesSeen,
    ) -> Result<(), StoreError> {
        let now = monotonic();
        let is_due = match self.due {
            Some(due) => due <= now,
            None => heartbeat.wake_ms.is_some(),
        };
        if !self.is_loaded || !is_due {
            return Ok(());
        }

        let sessions = live(store).await?;
        let listed = Page::all(|cursor| store.schedules(cursor)).await?;
        let stored: BTreeMap<_, _> = listed
            .into_iter()
            .map(|schedule| (schedule.name.clone(), schedule))
            .collect();
        let now_ms = store.counts_of(Counted::None).await?.now_ms;
        let records = self.read_records(store, &stored, now_ms).await?;

        // `store copy` can bring the schedules of a later release without that release.
        let has_later_release = records.iter().any(|(_, record)| self.is_behind(record));
        let context = ScheduleSyncContext {
            sessions,
            overrides_later_release: has_later_release && self.has_current_release(store).await?,
            heartbeat: SchedulesSeen {
                now_ms,
                ..heartbeat
            },
        };

        let diff = self.compare(&stored, records, &context);
        let answers = write_changes(store, &diff.changes).await?;
        log_changes(&diff);

        let is_all_written = answers
            .iter()
            .all(|answer| *answer == ScheduleChanged::Done);
        let has_schedules = !stored.is_empty() || !self.told.is_empty();
        self.due = if is_all_written {
            has_schedules.then(|| now + COMPARE_EVERY)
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
    ) -> Result<Vec<(&'a StoredSchedule, Record)>, StoreError> {
        let mut records = Vec::with_capacity(schedules.len());
        for (name, stored) in schedules {
            let Ok(mut record) = Record::read(stored) else {
                continue;
            };

            let differs = match (self.told.get(name), &record.origin) {
                (Some(Some(entry)), _) => entry.schedule != record.schedule,
                (None, Origin::Declared(declared)) => {
                    self.had(declared) || declared.left_ms.is_some()
                }
                _ => false,
            };
            if differs || record.is_ahead(now_ms) {
                record = follow(store, name, record, now_ms).await?;
            }
            records.push((stored, record));
        }
        Ok(records)
    }

    /// Whether this runner's files are those of the store's current release.
    async fn has_current_release(&self, store: &dyn Store) -> Result<bool, StoreError> {
        let stored = store.canaries().await?;
        let releases = Canaries::read(&stored.record)?.releases;

        Ok(releases.current().map(|release| release.at_ms) == self.release_ms)
    }

    /// The changes that make the stored schedules match this runner's files.
    fn compare(
        &mut self,
        stored_schedules: &BTreeMap<Name, StoredSchedule>,
        records: Vec<(&StoredSchedule, Record)>,
        context: &ScheduleSyncContext,
    ) -> Compared {
        let now_ms = context.heartbeat.now_ms;
        let mut diff = Compared::default();

        for (name, entry) in &self.told {
            if let Some(entry) = entry
                && !stored_schedules.contains_key(name)
            {
                let new = self.new_record(entry.clone(), now_ms);
                diff.changes.extend(new.look_after(name, 0, now_ms, None));
                diff.added.push(name.clone());
            }
        }

        for (stored, record) in records {
            let changes_before = diff.changes.len();
            if record.is_removed() {
                self.compare_removed(&mut diff, stored, &record, now_ms);
            } else if context.overrides_later_release || !self.is_behind(&record) {
                self.compare_existing(&mut diff, stored, &record, context);
            }

            // A record that is ahead of the store's clock needs a new plan in any case.
            let is_unchanged = diff.changes.len() == changes_before;
            if is_unchanged && record.is_ahead(now_ms) {
                let downtime = context.heartbeat.away;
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
        diff: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        now_ms: u64,
    ) {
        let name = &stored.name;
        if let Some(Some(entry)) = self.told.get(name) {
            let new = self.new_record(entry.clone(), now_ms).after(Some(record));
            let change = new.look_after(name, stored.version, now_ms, None);
            diff.changes.extend(change);
            diff.added.push(name.clone());
        } else if !record.is_needed(now_ms) {
            diff.changes.push(record.remove(stored, now_ms));
        }
    }

    /// Keeps, replaces or removes a stored schedule, depending on what this runner's files declare.
    fn compare_existing(
        &mut self,
        diff: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        context: &ScheduleSyncContext,
    ) {
        let name = &stored.name;
        let sessions = &context.sessions;
        let now_ms = context.heartbeat.now_ms;
        let entry = self.told.get(name).cloned();
        let is_invalid = entry == Some(None);

        match (&record.origin, entry) {
            // While its entry or its file has an error, a schedule stays as it is.
            (Origin::Declared(declared), _)
                if self.had(declared)
                    && (is_invalid || self.unreadable.contains(&declared.file)) =>
            {
                let newest_ms = declared.upheld.iter().map(|runner| runner.file_ms).max();
                let runners = self.upheld(declared, sessions, Some(newest_ms.unwrap_or_default()));
                diff.changes
                    .extend(with_upheld(record, declared, runners, stored));
            }
            (_, Some(Some(entry))) if record.schedule.yields_to(&entry.schedule) => {
                if self.warned.insert(name.clone()) {
                    tracing::warn!(schedule = %name, file = entry.file, "{}", record.yielded());
                }

                let new = self.new_record(entry, now_ms);
                diff.changes.extend(record.yield_to(new, stored, now_ms));
                diff.added.push(name.clone());
            }
            (_, Some(Some(entry))) => self.compare_one(diff, stored, record, entry, context),
            // Only a runner whose files declared the schedule may remove it at once.
            (Origin::Declared(declared), None) if self.had(declared) => {
                let others = self.upheld(declared, sessions, None);
                if others.is_empty() {
                    diff.changes.push(record.remove(stored, now_ms));
                    diff.removed.push(name.clone());
                } else {
                    diff.changes
                        .extend(with_upheld(record, declared, others, stored));
                }
            }
            (Origin::Declared(declared), None)
                if self.upheld(declared, sessions, None).is_empty() =>
            {
                self.compare_left(diff, stored, record, declared, now_ms);
            }
            _ => {}
        }
    }

    /// Handles a schedule whose runners are gone. Only a successor removes it: a runner that serves
    /// its jobs, and has its file without it. Otherwise, the schedule's runners may just be down.
    fn compare_left(
        &mut self,
        diff: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        declared: &Declared,
        now_ms: u64,
    ) {
        let name = &stored.name;
        let file = &declared.file;

        let Some(left_ms) = declared.left_ms else {
            let origin = Origin::Declared(Declared {
                left_ms: Some(now_ms),
                ..declared.clone()
            });
            let orphaned = Record {
                origin,
                ..record.clone()
            };
            diff.changes.push(orphaned.noted(stored));
            return;
        };
        if now_ms < left_ms + LEFT_MS {
            return;
        }

        let is_successor = self.served.has(&record.lane())
            && self.files.contains(file)
            && !self.unreadable.contains(file);
        if is_successor {
            diff.changes.push(record.remove(stored, now_ms));
            diff.removed.push(name.clone());
        } else if self.warned.insert(name.clone()) {
            tracing::warn!(schedule = %name, file, "no live runner declares a schedule: it stays");
        }
    }

    /// Whether a runner with a later release has declared the schedule.
    fn is_behind(&self, record: &Record) -> bool {
        let is_later = |runner: &Upheld| {
            runner.home == RELEASES
                && self
                    .release_ms
                    .is_some_and(|own_ms| own_ms < runner.file_ms)
        };
        matches!(&record.origin, Origin::Declared(declared) if declared.upheld.iter().any(is_later))
    }

    /// Whether a runner with this host and handlers directory declared the schedule, in this session or an earlier one.
    fn had(&self, declared: &Declared) -> bool {
        declared
            .upheld
            .iter()
            .any(|runner| runner.home == self.me.home)
    }

    /// The runners that declare a schedule: the other live ones, and this one if `file_ms` (its file's modification time) is given.
    fn upheld(&self, declared: &Declared, sessions: &Live, file_ms: Option<u64>) -> Vec<Upheld> {
        // A runner that is stopping no longer updates its entry. If it has this runner's files,
        // this runner's entry replaces it.
        let is_active = |runner: &Upheld| match sessions.get(&runner.session) {
            Some(is_stopping) => !is_stopping || runner.home != self.me.home,
            None => false,
        };

        let mut runners = declared.upheld.clone();
        runners.retain(|runner| runner.session != self.me.session && is_active(runner));
        runners.extend(file_ms.map(|file_ms| self.own_declaration(file_ms)));

        // Sorted, so that every runner computes the same list.
        runners.sort_unstable_by(|a, b| a.session.cmp(&b.session));
        runners
    }

    fn own_declaration(&self, file_ms: u64) -> Upheld {
        Upheld {
            file_ms,
            ..self.me.clone()
        }
    }

    /// Replaces a stored schedule with this runner's entry, unless a command has added the schedule
    /// or another runner has a newer file.
    fn compare_one(
        &mut self,
        diff: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        entry: Entry,
        context: &ScheduleSyncContext,
    ) {
        let name = &stored.name;
        let Origin::Declared(declared) = &record.origin else {
            if self.warned.insert(name.clone()) {
                tracing::warn!(
                    schedule = %name, file = entry.file,
                    "a schedule of this name was added by a command, and counts until that is removed"
                );
            }
            return;
        };

        let sessions = &context.sessions;
        let runners = self.upheld(declared, sessions, Some(entry.file_ms));
        let replaces = record.schedule != entry.schedule
            && self.wins_conflict(name, &entry, declared, sessions);
        if !replaces {
            diff.changes
                .extend(with_upheld(record, declared, runners, stored));
            return;
        }

        let new = Record {
            schedule: entry.schedule.clone(),
            origin: self.origin(&entry, runners),
            ..record.clone()
        };
        let heartbeat = context.heartbeat;
        if let Ok(change) = record.change_to(new, stored, heartbeat.now_ms, heartbeat.away) {
            diff.changes.push(change);
            diff.changed.push(name.clone());
        }
    }

    /// Whether this runner's file is newer than those of the other runners that declare the
    /// schedule. Logs a conflict once.
    fn wins_conflict(
        &mut self,
        name: &Name,
        entry: &Entry,
        declared: &Declared,
        sessions: &Live,
    ) -> bool {
        let others = self.upheld(declared, sessions, None);
        // Ignore runners with the same host and directory: they just haven't reread the file yet.
        let elsewhere = others.iter().filter(|other| other.home != self.me.home);
        let Some(newest) = elsewhere.max_by_key(|other| other.rank()) else {
            return true;
        };

        let is_newer = newest.rank() < self.own_declaration(entry.file_ms).rank();
        if self.warned.insert(name.clone()) {
            let runner = &self.me.runner;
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
    fn new_record(&self, entry: Entry, now_ms: u64) -> Record {
        let origin = self.origin(&entry, vec![self.own_declaration(entry.file_ms)]);
        Record::new(entry.schedule, origin, now_ms)
    }

    fn origin(&self, entry: &Entry, runners: Vec<Upheld>) -> Origin {
        Origin::Declared(Declared {
            file: entry.file.clone(),
            runner: self.me.runner.clone(),
            upheld: runners,
            left_ms: None,
        })
    }
}

/// The change that records which runners declare a schedule. `None` if the record is up to date.
fn with_upheld(
    record: &Record,
    declared: &Declared,
    runners: Vec<Upheld>,
    stored: &StoredSchedule,
) -> Option<ScheduleChange> {
    let mut new = Declared {
        upheld: runners,
        left_ms: None,
        ..declared.clone()
    };

    let is_named_runner_gone = new.upheld.iter().all(|other| other.runner != new.runner);
    if is_named_runner_gone && let Some(last) = new.upheld.last() {
        new.runner = last.runner.clone();
    }
    if new == *declared {
        return None;
    }

    let updated = Record {
        origin: Origin::Declared(new),
        ..record.clone()
    };
    Some(updated.noted(stored))
}

/// The schedules that modules declare, by kind. Without `release_ms`, each gets its file's time.
async fn read_module_schedules(
    snapshot: &Snapshot,
    release_ms: Option<u64>,
) -> BTreeMap<Name, Option<Entry>> {
    let mut modules = Vec::new();
    for (_, handler) in snapshot.handlers() {
        if let Some(schedule) = &handler.schedule {
            modules.push((handler.kind.clone(), schedule.clone(), handler.file.clone()));
        }
    }

    // A network file system may block for any time.
    let reading = tokio::task::spawn_blocking(move || {
        let mut entries = BTreeMap::new();
        for (kind, schedule, path) in modules {
            let entry = Entry {
                schedule,
                file: name_of(&path),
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

async fn live(store: &dyn RunnerSessions) -> Result<Live, StoreError> {
    let mut sessions = Live::new();
    for snapshot in store.sessions().await? {
        let is_stopping = snapshot.info.is_some_and(|info| info.stopping);
        sessions.insert(snapshot.session.to_string(), is_stopping);
    }
    Ok(sessions)
}
