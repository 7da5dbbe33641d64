//! Syncs the schedules in this runner's handlers directory to the store: those in `schedules.toml`, and those in modules. An
//! entry in the file overrides a module's schedule of the same name.
//!
//! A schedule stays until its runners, or their successors, no longer declare it. If the runners' files differ, the newest one wins. The
//! files of a release are as old as its switch, so a rollback counts as the newest.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::follow;
use hourhand_handlers::Status;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::schedule::{Declared, Origin, Record, SCHEDULES_FILE, Schedule, Upheld};
use hourhand_handlers::schedules_file::FileSchedules;
use hourhand_store::{
    Counted, Page, RunnerSessions, ScheduleChange, ScheduleChanged, SessionId, Store, StoreError,
    StoredSchedule,
};
use tokio::sync::watch;

use self::log::{log_changes, log_surprises};
use super::schedule_keeper::write;
use crate::liveness::heartbeat::SchedulesSeen;
use crate::shared::served::Served;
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
        // A release changes both while it holds this lock.
        let both = |file: watch::Ref<'_, _>| (Arc::clone(&file), self.served.registry.snapshot());
        let (file, snapshot): (Arc<FileSchedules>, _) = both(self.file.borrow_and_update());
        let release_ms = (self.me.home == RELEASES).then_some(file.changed_ms);
        self.release_ms = release_ms;
        self.served.report_schedules(
            ScheduleLocation::File,
            file.errors.iter().cloned().collect(),
        );
        let of_modules: Vec<(Name, Schedule, PathBuf)> = snapshot
            .handlers()
            .filter_map(|(_, handler)| {
                Some((
                    handler.kind.clone(),
                    handler.schedule.clone()?,
                    handler.file.clone(),
                ))
            })
            .collect();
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
        // A network file system may block for any time.
        let entries = move || {
            of_modules
                .into_iter()
                .map(|module| of_module(module, release_ms))
                .collect()
        };
        let read = tokio::task::spawn_blocking(entries);
        let mut told: BTreeMap<Name, Option<Entry>> = read.await.unwrap_or_default();
        told.extend(file.schedules.iter().map(|(name, schedule)| {
            let file_ms = file.changed_ms;
            let entry = |schedule| Entry {
                schedule,
                file: SCHEDULES_FILE.to_owned(),
                file_ms,
            };
            (name.clone(), schedule.clone().map(entry))
        }));
        if !file.is_whole {
            unreadable.insert(SCHEDULES_FILE.to_owned());
        }
        if !self.is_loaded || told != self.told || unreadable != self.unreadable {
            log_surprises(&told, &self.told);
            (self.told, self.unreadable, self.is_loaded) = (told, unreadable, true);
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
        seen: SchedulesSeen,
    ) -> Result<(), StoreError> {
        let now = monotonic();
        let is_due = self.due.map_or(seen.wake_ms.is_some(), |due| due <= now);
        if !self.is_loaded || !is_due {
            return Ok(());
        }
        let live = live(store).await?;
        let stored = Page::all(|cursor| store.schedules(cursor)).await?;
        let known: BTreeMap<_, _> = stored
            .into_iter()
            .map(|stored| (stored.name.clone(), stored))
            .collect();
        let now_ms = store.counts_of(Counted::None).await?.now_ms;
        let mut records = Vec::with_capacity(known.len());
        for (name, stored) in &known {
            let Ok(record) = Record::read(stored) else {
                continue;
            };
            let differs = match (self.told.get(name), &record.origin) {
                (Some(Some(entry)), _) => entry.schedule != record.schedule,
                (None, Origin::Declared(declared)) => {
                    self.had(declared) || declared.left_ms.is_some()
                }
                _ => false,
            };
            let may_change = differs || record.is_ahead(now_ms);
            records.push((
                stored,
                if may_change {
                    follow(store, name, record, now_ms).await?
                } else {
                    record
                },
            ));
        }
        // `store copy` can bring the schedules of a later release without that release.
        let is_current = records.iter().any(|(_, record)| self.is_behind(record)) && {
            let releases = Canaries::read(&store.canaries().await?.record)?.releases;
            releases.current().map(|release| release.at_ms) == self.release_ms
        };
        let compared = self.compare(
            &known,
            records,
            &live,
            is_current,
            SchedulesSeen { now_ms, ..seen },
        );
        let is_done = write(store, &compared.changes)
            .await?
            .iter()
            .all(|answer| *answer == ScheduleChanged::Done);
        log_changes(&compared);
        // Retry at once unless all changes were made: another writer may have interfered, or a prefetched job must be released first.
        let is_watched = !known.is_empty() || !self.told.is_empty();
        self.due = if is_done {
            is_watched.then(|| now + COMPARE_EVERY)
        } else {
            Some(now)
        };
        Ok(())
    }

    fn compare(
        &mut self,
        known: &BTreeMap<Name, StoredSchedule>,
        records: Vec<(&StoredSchedule, Record)>,
        live: &Live,
        is_current: bool,
        seen: SchedulesSeen,
    ) -> Compared {
        let (mut compared, now_ms) = (Compared::default(), seen.now_ms);
        for (name, entry) in &self.told {
            let Some(entry) = entry.clone().filter(|_| !known.contains_key(name)) else {
                continue;
            };
            compared.changes.extend(
                self.new_record(entry, now_ms)
                    .look_after(name, 0, now_ms, None),
            );
            compared.added.push(name.clone());
        }
        for (stored, record) in records {
            let name = &stored.name;
            let told = self.told.get(name).cloned();
            let before = compared.changes.len();
            match (&record.origin, told) {
                (_, Some(Some(entry))) if record.is_removed() => {
                    let new = self.new_record(entry, now_ms).after(Some(&record));
                    compared
                        .changes
                        .extend(new.look_after(name, stored.version, now_ms, None));
                    compared.added.push(name.clone());
                }
                _ if record.is_removed() => {
                    compared
                        .changes
                        .extend((!record.is_needed(now_ms)).then(|| record.remove(stored, now_ms)));
                }
                _ if !is_current && self.is_behind(&record) => {}
                (Origin::Declared(declared), told)
                    if self.had(declared)
                        && (told == Some(None) || self.unreadable.contains(&declared.file)) =>
                {
                    let file_ms = declared
                        .upheld
                        .iter()
                        .map(|by| by.file_ms)
                        .max()
                        .unwrap_or_default();
                    let upheld = self.upheld(declared, live, Some(file_ms));
                    compared
                        .changes
                        .extend(with_upheld(&record, declared, upheld, stored));
                }
                (_, Some(Some(entry))) if record.schedule.yields_to(&entry.schedule) => {
                    if self.warned.insert(name.clone()) {
                        tracing::warn!(schedule = %name, file = entry.file, "{}", record.yielded());
                    }
                    compared.changes.extend(record.yield_to(
                        self.new_record(entry, now_ms),
                        stored,
                        now_ms,
                    ));
                    compared.added.push(name.clone());
                }
                (_, Some(Some(entry))) => {
                    self.compare_one(&mut compared, stored, &record, entry, live, seen)
                }
                // Only a runner whose files declared the schedule may remove it at once.
                (Origin::Declared(declared), None) if self.had(declared) => {
                    let others = self.upheld(declared, live, None);
                    if others.is_empty() {
                        compared.changes.push(record.remove(stored, now_ms));
                        compared.removed.push(name.clone());
                    } else {
                        compared
                            .changes
                            .extend(with_upheld(&record, declared, others, stored));
                    }
                }
                (Origin::Declared(declared), None)
                    if self.upheld(declared, live, None).is_empty() =>
                {
                    self.compare_left(&mut compared, stored, &record, declared, now_ms);
                }
                _ => {}
            }
            if record.is_ahead(now_ms) && compared.changes.len() == before {
                compared.changes.extend(record.change_to(
                    record.clone(),
                    stored,
                    now_ms,
                    seen.away,
                ));
            }
        }
        compared
    }

    /// Handles a schedule whose runners are gone. Only a successor removes it: a runner that serves its jobs, and has its
    /// file without it. For other runners, its own may just be down.
    fn compare_left(
        &mut self,
        compared: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        declared: &Declared,
        now_ms: u64,
    ) {
        let (name, file) = (&stored.name, &declared.file);
        let Some(left_ms) = declared.left_ms else {
            let origin = Origin::Declared(Declared {
                left_ms: Some(now_ms),
                ..declared.clone()
            });
            return compared.changes.push(
                Record {
                    origin,
                    ..record.clone()
                }
                .noted(stored),
            );
        };
        if now_ms < left_ms + LEFT_MS {
            return;
        }
        if self.served.has(&record.lane())
            && self.files.contains(file)
            && !self.unreadable.contains(file)
        {
            compared.changes.push(record.remove(stored, now_ms));
            compared.removed.push(name.clone());
        } else if self.warned.insert(name.clone()) {
            tracing::warn!(schedule = %name, file, "no live runner declares a schedule: it stays");
        }
    }

    /// Whether a runner with a later release has declared the schedule.
    fn is_behind(&self, record: &Record) -> bool {
        let is_later = |by: &Upheld| {
            by.home == RELEASES && self.release_ms.is_some_and(|own| own < by.file_ms)
        };
        matches!(&record.origin, Origin::Declared(declared) if declared.upheld.iter().any(is_later))
    }

    /// Whether a runner with this host and handlers directory declared the schedule, in this session or an earlier one.
    fn had(&self, declared: &Declared) -> bool {
        declared.upheld.iter().any(|by| by.home == self.me.home)
    }

    /// The runners that declare a schedule: the other live ones, and this one if `file_ms` (its file's modification time) is given.
    fn upheld(&self, declared: &Declared, live: &Live, file_ms: Option<u64>) -> Vec<Upheld> {
        let mut upheld = declared.upheld.clone();
        // A runner that is stopping no longer updates its entry. If it has this runner's files, this runner's entry counts.
        let counts = |by: &Upheld| {
            live.get(&by.session)
                .is_some_and(|stops| !stops || by.home != self.me.home)
        };
        upheld.retain(|by| by.session != self.me.session && counts(by));
        upheld.extend(file_ms.map(|file_ms| Upheld {
            file_ms,
            ..self.me.clone()
        }));
        // Sorted, so that every runner computes the same list.
        upheld.sort_unstable_by(|a, b| a.session.cmp(&b.session));
        upheld
    }

    fn compare_one(
        &mut self,
        compared: &mut Compared,
        stored: &StoredSchedule,
        record: &Record,
        entry: Entry,
        live: &Live,
        seen: SchedulesSeen,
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
        let others = self.upheld(declared, live, None);
        let is_same = record.schedule == entry.schedule;
        // Ignore runners with the same host and directory: they just haven't reread the file yet.
        let elsewhere = others.iter().filter(|by| by.home != self.me.home);
        let newest = elsewhere
            .max_by_key(|by| by.rank())
            .filter(|_| !is_same)
            .cloned();
        let mine = Upheld {
            file_ms: entry.file_ms,
            ..self.me.clone()
        };
        let counts = newest
            .as_ref()
            .is_none_or(|other| other.rank() < mine.rank());
        let runner = &self.me.runner;
        if let Some(other) = newest.map(|other| other.runner)
            && self.warned.insert(name.clone())
        {
            if counts {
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
        if !is_same && counts {
            let new = Record {
                schedule: entry.schedule.clone(),
                origin: self.origin(&entry, self.upheld(declared, live, Some(entry.file_ms))),
                ..record.clone()
            };
            if let Ok(change) = record.change_to(new, stored, seen.now_ms, seen.away) {
                compared.changes.push(change);
                compared.changed.push(name.clone());
            }
        } else {
            let upheld = self.upheld(declared, live, Some(entry.file_ms));
            compared
                .changes
                .extend(with_upheld(record, declared, upheld, stored));
        }
    }

    /// The record of a schedule that only this runner has declared so far.
    fn new_record(&self, entry: Entry, now_ms: u64) -> Record {
        let mine = Upheld {
            file_ms: entry.file_ms,
            ..self.me.clone()
        };
        let origin = self.origin(&entry, vec![mine]);
        Record::new(entry.schedule, origin, now_ms)
    }

    fn origin(&self, entry: &Entry, upheld: Vec<Upheld>) -> Origin {
        let (file, runner) = (entry.file.clone(), self.me.runner.clone());
        Origin::Declared(Declared {
            file,
            runner,
            upheld,
            left_ms: None,
        })
    }
}

/// The change that records which runners declare a schedule. `None` if the record is up to date.
fn with_upheld(
    record: &Record,
    declared: &Declared,
    upheld: Vec<Upheld>,
    stored: &StoredSchedule,
) -> Option<ScheduleChange> {
    let mut new = Declared {
        upheld,
        left_ms: None,
        ..declared.clone()
    };
    // The runner named in the record may be gone.
    if let Some(last) = new
        .upheld
        .last()
        .filter(|_| new.upheld.iter().all(|by| by.runner != new.runner))
    {
        new.runner = last.runner.clone();
    }
    let is_new = new != *declared;
    is_new.then(|| {
        Record {
            origin: Origin::Declared(new),
            ..record.clone()
        }
        .noted(stored)
    })
}

fn of_module(
    (name, schedule, path): (Name, Schedule, PathBuf),
    release_ms: Option<u64>,
) -> (Name, Option<Entry>) {
    let modified = || {
        std::fs::metadata(&path)
            .ok()?
            .modified()
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()
    };
    let file_ms = release_ms.unwrap_or_else(|| modified().unwrap_or_default().as_millis() as u64);
    (
        name,
        Some(Entry {
            schedule,
            file: name_of(&path),
            file_ms,
        }),
    )
}

async fn live(store: &dyn RunnerSessions) -> Result<Live, StoreError> {
    let sessions = store.sessions().await?.into_iter();
    Ok(sessions
        .map(|seen| {
            (
                seen.session.to_string(),
                seen.info.is_some_and(|info| info.stopping),
            )
        })
        .collect())
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}
