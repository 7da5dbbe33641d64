//! Reads and changes schedules. The store changes a schedule and its waiting jobs atomically.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::facts::META_OVERLAP;
use hourhand_core::job::{JobState, NewJob};
use hourhand_core::names::Name;
use hourhand_core::spelled;
use hourhand_fleet::schedules::slot_jobs::{
    OVERLAP_WAIT, find_holder, read_slot_job, read_slot_jobs, refresh_record,
};
use hourhand_handlers::schedule::{
    OverlapPolicy, SCHEDULES_FILE, Schedule, ScheduleFileDeclaration, ScheduleOrigin,
    ScheduleRecord, ScheduleSlot, ScheduleSlotJobState, SpentSchedulePeriods, slot_id,
};
use hourhand_store::{
    AuxiliaryDataStore, EnqueueReply, JobChange, JobListQuery, JobRef, Page, QueueSelection,
    Retention, ScheduleChange, ScheduleChangeOutcome, Store, StoreError, StoredSchedule,
};
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::ActionError;

pub mod listed;

/// How long a runner may take to release a prefetched job of a schedule that changes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before another try.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How many pages of a kind's scheduled jobs are searched for old slots that an operator has postponed. The kind may have millions.
const SCHEDULED_PAGES_MAX: usize = 10;

/// Can reject a change of a schedule. It gets the very record that the change replaces, so no other
/// writer can come between the check and the change.
pub(crate) type ScheduleChangeGuardFn<'a> =
    &'a (dyn Fn(&ScheduleRecord) -> Result<(), ActionError> + Sync);

/// The guard that allows every change.
pub const ALLOW_ANY_CHANGE: ScheduleChangeGuardFn<'static> = &|_| Ok(());

/// The outcome of changing a schedule.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ScheduleChanged")]
pub struct ScheduleChangeOut<'a> {
    #[schemars(with = "schema::NameSchema")]
    pub name: &'a str,
    #[schemars(extend("enum" = ["added", "changed", "unchanged", "removed", "paused", "resumed"]))]
    pub result: &'static str,
    /// Ways in which the schedule may not do what you expect.
    pub warnings: Vec<String>,
}

type UnreadableSchedules = Vec<(Name, StoreError)>;

/// The schedules of a store.
#[derive(Default)]
pub struct SchedulesSnapshot {
    /// In order of name.
    pub schedules: Vec<(Name, ScheduleRecord)>,
    /// Those that this version cannot read.
    pub unreadable: UnreadableSchedules,
    /// The store's clock.
    pub now_ms: u64,
}

/// Reads all schedules.
pub async fn read_all(store: &dyn AuxiliaryDataStore) -> Result<SchedulesSnapshot, StoreError> {
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let mut schedules = Vec::new();
    let mut unreadable = Vec::new();

    for stored in Page::all(|cursor| store.schedules(cursor)).await? {
        match ScheduleRecord::from_stored(&stored) {
            Ok(record) if record.is_removed() => {}
            Ok(record) => schedules.push((stored.name, record)),
            Err(error) => unreadable.push((stored.name, error)),
        }
    }

    schedules.sort_by(|(a, _), (b, _)| a.cmp(b));
    schedules.dedup_by(|(a, _), (b, _)| a == b);
    Ok(SchedulesSnapshot {
        schedules,
        unreadable,
        now_ms,
    })
}

/// One schedule, and the store's clock.
///
/// # Errors
/// When there is none of this name, or the store fails.
pub async fn find(store: &dyn Store, name: &Name) -> Result<(ScheduleRecord, u64), ActionError> {
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let stored = read_stored(store, name)
        .await?
        .ok_or_else(|| no_such_schedule(name))?;
    let record = ScheduleRecord::from_stored(&stored)?;
    if record.is_removed() {
        return Err(no_such_schedule(name));
    }

    let record = refresh_record(store, name, record, now_ms).await?;
    Ok((record, now_ms))
}

async fn read_stored(store: &dyn Store, name: &Name) -> Result<Option<StoredSchedule>, StoreError> {
    let mut found = store.schedules_named(std::slice::from_ref(name)).await?;
    Ok(found.pop())
}

pub fn no_such_schedule(name: &Name) -> ActionError {
    ActionError::not_found(format!("there is no schedule {name}"))
}

spelled! {
    /// What [`add`] did to the stored schedule.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum ScheduleChangeKind {
        Added = "added",
        Changed = "changed",
        Unchanged = "unchanged",
    }
}

/// The result of [`add`].
pub struct AddScheduleOutcome {
    pub result: ScheduleChangeKind,
    pub is_paused: bool,
    /// The warning that a bound token's schedule has lost the name.
    pub takeover_warning: Option<String>,
    /// The times that get no job again.
    pub spent: SpentSchedulePeriods,
}

/// Adds a schedule, or replaces the one with this name.
///
/// # Errors
/// When it would never fire, when the schedule of this name is in a file, or the store fails.
pub async fn add(
    store: &dyn Store,
    name: &Name,
    schedule: &Schedule,
    by: &str,
    guard: ScheduleChangeGuardFn<'_>,
) -> Result<AddScheduleOutcome, ActionError> {
    let times = schedule.times().map_err(ActionError::failed)?;
    let origin = || ScheduleOrigin::Added { by: by.to_owned() };
    let outcome = |result, record: &ScheduleRecord| AddScheduleOutcome {
        result,
        is_paused: record.paused,
        takeover_warning: None,
        spent: record.spent.clone(),
    };

    let added = update_schedule(store, name, guard, &[], |current, now_ms| {
        schedule
            .first_slot_ms(&times, now_ms)
            .map_err(ActionError::usage)?;

        let is_stored = current.is_some_and(|(_, record)| record.schedule.cron == schedule.cron);
        if !is_stored && let Some(reason) = times.ambiguous_weekday() {
            return Err(ActionError::usage(reason));
        }

        let new_record = || ScheduleRecord::new(schedule.clone(), origin(), now_ms);
        let Ok((stored, record)) = require_existing(current, name) else {
            let new = new_record().inherit_from_removed(current.map(|(_, removed)| removed));
            let version = current.map_or(0, |(stored, _)| stored.version);
            let added = outcome(ScheduleChangeKind::Added, &new);
            let write = new.advance(name, version, now_ms, None)?;
            return Ok((added, Some(write)));
        };

        if record.schedule.yields_to(schedule) {
            let added = AddScheduleOutcome {
                takeover_warning: Some(record.name_taken_warning()),
                ..outcome(ScheduleChangeKind::Added, &new_record())
            };
            let write = record.yield_to(new_record(), stored, now_ms)?;
            return Ok((added, Some(write)));
        }

        if let ScheduleOrigin::Declared(ScheduleFileDeclaration { file, .. }) = &record.origin {
            let advice = if file == SCHEDULES_FILE {
                "change it there".to_owned()
            } else {
                format!("to change it, add a table [{name}] to {SCHEDULES_FILE} beside it")
            };
            return Err(ActionError::conflict(format!(
                "schedule {name} is in {file} of a runner: {advice}"
            )));
        }

        if record.schedule == *schedule {
            return Ok((outcome(ScheduleChangeKind::Unchanged, record), None));
        }

        let new = ScheduleRecord {
            schedule: schedule.clone(),
            origin: origin(),
            ..record.clone()
        };
        let write = record.change_to(new, stored, now_ms, None)?;
        Ok((outcome(ScheduleChangeKind::Changed, record), Some(write)))
    })
    .await?;

    if added.result != ScheduleChangeKind::Unchanged {
        actions::report(format!("schedule {name} {}", added.result));
    }
    Ok(added)
}

/// Removes a schedule with its upcoming jobs, and cancels its due and rescheduled ones.
///
/// # Errors
/// When there is none, when it is in a file of a live runner, or the store fails.
pub async fn remove(
    store: &dyn Store,
    name: &Name,
    by: &str,
    retention: Retention,
    guard: ScheduleChangeGuardFn<'_>,
) -> Result<(), ActionError> {
    let sessions = store.sessions().await?;
    let is_live = |id: &str| sessions.iter().any(|session| &*session.session.0 == id);

    if let Some(stored) = read_stored(store, name).await?
        && ScheduleRecord::from_stored(&stored).is_err()
    {
        return remove_unreadable(store, name, stored).await;
    }

    let (record, now_ms) = update_schedule(store, name, guard, &[], |current, now_ms| {
        let (stored, record) = require_existing(current, name)?;
        if let ScheduleOrigin::Declared(declared) = &record.origin
            && declared.upheld.iter().any(|by| is_live(&by.session))
        {
            return Err(ActionError::conflict(format!(
                "schedule {name} is in {} of a runner: remove it there, or pause it here",
                declared.file
            )));
        }

        let unpaused = ScheduleRecord {
            paused: false,
            ..record.clone()
        };
        let record = unpaused.with_cancelled_slots_restored(now_ms);
        let write = record.remove(stored, now_ms);
        Ok(((record, now_ms), Some(write)))
    })
    .await?;
    actions::report(format!("schedule {name} removed"));

    // One by one, because a cancel would stop a job that has started since the list was read.
    let queue = &record.schedule.queue;
    let slots = slots_with_remaining_jobs(store, name, &record, now_ms).await?;
    for slot in slots.into_iter().rev() {
        if let ScheduleSlotJobState::Waiting { .. } =
            read_slot_job(store, name, queue, slot).await?
            && let Some(id) = slot_id(name, slot)
        {
            let job = JobRef {
                queue: queue.clone(),
                id,
            };
            store
                .change(&[job], JobChange::Cancel(retention), by)
                .await?;
        }
    }
    Ok(())
}

/// Deletes a record that this version can't read. Its waiting jobs stay, because only the record
/// identifies them.
async fn remove_unreadable(
    store: &dyn Store,
    name: &Name,
    stored: StoredSchedule,
) -> Result<(), ActionError> {
    let deletion = ScheduleChange::new(stored.name, stored.version, None);
    let outcomes = store.change_schedules(&[deletion]).await?;
    if !matches!(outcomes[..], [ScheduleChangeOutcome::Done]) {
        let message = format!("schedule {name} has just changed: try again");
        return Err(ActionError::conflict(message));
    }

    actions::report(format!("schedule {name} removed"));
    Ok(())
}

/// The slots that still have a job from before the removal at `now_ms`. The record tracks only the latest ones.
async fn slots_with_remaining_jobs(
    store: &dyn Store,
    name: &Name,
    record: &ScheduleRecord,
    now_ms: u64,
) -> Result<BTreeSet<u64>, StoreError> {
    let lane = record.lane();
    let mut slots = BTreeSet::from_iter(record.rescheduled.postponed_slots(now_ms));

    for (state, max_pages) in [
        (JobState::Ready, usize::MAX),
        (JobState::Scheduled, SCHEDULED_PAGES_MAX),
    ] {
        let mut query = JobListQuery {
            queue: Some(lane.queue.clone()),
            kind: Some(lane.kind.clone()),
            states: vec![state],
            limit: 1_000,
            ..JobListQuery::default()
        };

        for _ in 0..max_pages {
            let page = store.list(&query).await?;
            for view in page.items {
                if view.job.enqueued_ms <= now_ms
                    && let Some(slot) = ScheduleSlot::from_job(&view.job.id, &view.job.meta)
                    && slot.schedule == *name
                {
                    slots.insert(slot.slot_ms);
                }
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }
    }
    Ok(slots)
}

/// Pauses or resumes a schedule. Slots that pass while it is paused are left out. Due and rescheduled jobs stay.
///
/// # Errors
/// When there is none, or the store fails.
pub async fn set_paused(
    store: &dyn Store,
    name: &Name,
    paused: bool,
    guard: ScheduleChangeGuardFn<'_>,
) -> Result<(), ActionError> {
    let was_paused = update_schedule(store, name, guard, &[], |current, now_ms| {
        let (stored, record) = require_existing(current, name)?;
        if record.paused == paused {
            return Ok((paused, None));
        }

        let new = ScheduleRecord {
            paused,
            ..record.clone()
        };
        let write = record.change_to(new, stored, now_ms, None)?;
        Ok((record.paused, Some(write)))
    })
    .await?;

    if was_paused != paused {
        let action = if paused { "paused" } else { "resumed" };
        actions::report(format!("schedule {name} {action}"));
    }
    Ok(())
}

/// Enqueues the cancelled and deleted jobs of a schedule's coming times again.
pub async fn restore_cancelled_slots(store: &dyn Store, name: &Name) -> Result<(), ActionError> {
    update_schedule(store, name, ALLOW_ANY_CHANGE, &[], |current, now_ms| {
        let (stored, record) = require_existing(current, name)?;
        let restored = record.clone().with_cancelled_slots_restored(now_ms);
        let write = record.change_to(restored, stored, now_ms, None)?;
        Ok(((), Some(write)))
    })
    .await?;

    actions::report(format!("cancelled times of schedule {name} restored"));
    Ok(())
}

/// Enqueues a job of a schedule now, beside its slots. With `force`, the job may overlap others.
///
/// # Errors
/// When there is no such schedule, the job would overlap another, or the store fails.
pub async fn trigger(
    store: &dyn Store,
    name: &Name,
    force: bool,
    by: &str,
    guard: ScheduleChangeGuardFn<'_>,
) -> Result<EnqueueReply, ActionError> {
    let (record, now_ms) = find(store, name).await?;
    guard(&record)?;

    let times = record.schedule.times().map_err(ActionError::failed)?;
    let mut job = NewJob {
        source: by.to_owned(),
        ..record.schedule.immediate_job(name, &times, now_ms)
    };

    if record.schedule.overlap == OverlapPolicy::Skip {
        if !force && let Some(holder) = find_holder(store, name, &record, now_ms).await? {
            return Err(ActionError::conflict(format!(
                "schedule {name} skips overlaps, and its job {} has not ended. To run another one beside it, use \
                 `hourhand cron trigger {name} --force`, or `force=true` in the HTTP API",
                holder.id
            )));
        }
        let overlap = if force {
            OverlapPolicy::Allow.as_str()
        } else {
            OVERLAP_WAIT
        };
        job.meta.push((META_OVERLAP.to_owned(), overlap.to_owned()));
    }

    let mut answers = store
        .enqueue(&[job])
        .await
        .map_err(|error| ActionError::from_store_write(error, "a job", "enqueued"))?;
    actions::report(format!("schedule {name} triggered"));
    answers
        .pop()
        .ok_or_else(|| ActionError::failed("the store returned no answer for the job"))
}

/// The jobs of the coming slots of some schedules.
type UpcomingJobsBySchedule = Vec<(Name, Vec<(u64, ScheduleSlotJobState)>)>;

/// Reads the next jobs of a queue's schedules, before a purge.
pub async fn read_upcoming_jobs(
    store: &dyn Store,
    queue: &Name,
) -> Result<UpcomingJobsBySchedule, ActionError> {
    let SchedulesSnapshot {
        schedules, now_ms, ..
    } = read_all(store).await?;

    let mut upcoming = Vec::new();
    for (name, record) in schedules {
        if record.schedule.queue == *queue && !record.paused {
            let jobs = read_slot_jobs(store, &name, &record, |slot| slot > now_ms).await?;
            upcoming.push((name, jobs));
        }
    }
    Ok(upcoming)
}

/// Enqueues the [`read_upcoming_jobs`] again that a purge has deleted. Returns how many schedules there are.
pub async fn restore_purged_jobs(
    store: &dyn Store,
    purged: &UpcomingJobsBySchedule,
) -> Result<usize, ActionError> {
    for (name, jobs) in purged {
        update_schedule(store, name, ALLOW_ANY_CHANGE, jobs, |current, now_ms| {
            let Ok((stored, record)) = require_existing(current, name) else {
                return Ok(((), None));
            };
            let write = record.change_to(record.clone(), stored, now_ms, None)?;
            Ok(((), Some(write)))
        })
        .await?;
    }
    Ok(purged.len())
}

/// A schedule as it is stored and as it is parsed, even if it is marked as removed.
type MaybeStoredSchedule<'a> = Option<(&'a StoredSchedule, &'a ScheduleRecord)>;

fn require_existing<'a>(
    current: MaybeStoredSchedule<'a>,
    name: &Name,
) -> Result<(&'a StoredSchedule, &'a ScheduleRecord), ActionError> {
    current
        .filter(|(_, record)| !record.is_removed())
        .ok_or_else(|| no_such_schedule(name))
}

/// Changes a schedule by compare-and-set, and retries after a conflict.
///
/// `decide` gets the current schedule and the store's time. It returns the answer for the caller,
/// and the write to make, if any. `purged` jobs count as not deleted.
async fn update_schedule<T>(
    store: &dyn Store,
    name: &Name,
    guard: ScheduleChangeGuardFn<'_>,
    purged: &[(u64, ScheduleSlotJobState)],
    decide: impl Fn(MaybeStoredSchedule<'_>, u64) -> Result<(T, Option<ScheduleChange>), ActionError>,
) -> Result<T, ActionError> {
    let began = monotonic();
    // After a lost reply, the store may have applied a write and still report it as stale.
    let mut unconfirmed_answer = None;

    loop {
        let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        let stored = read_stored(store, name).await?;

        let mut record = None;
        if let Some(stored) = &stored {
            let current = ScheduleRecord::from_stored(stored)?;
            // Retries are checked too: the schedule may now belong to a caller who wrote first.
            if !current.is_removed() {
                guard(&current)?;
            }

            let mut jobs = read_slot_jobs(store, name, &current, |_| true).await?;
            ignore_purge(&mut jobs, purged);
            record = Some(current.with_job_states(name, &jobs, now_ms));
        }

        let decided = decide(stored.as_ref().zip(record.as_ref()), now_ms);
        let (answer, write) = match (decided, unconfirmed_answer.take()) {
            (Ok((answer, Some(write))), _) => (answer, write),
            (_, Some(answer)) => return Ok(answer),
            (Ok((answer, None)), None) => return Ok(answer),
            (Err(error), None) => return Err(error),
        };

        let write_error =
            |error| ActionError::from_store_write(error, &format!("schedule {name}"), "changed");
        let outcomes = store
            .change_schedules(&[write])
            .await
            .map_err(write_error)?;
        let reason = match outcomes.first() {
            Some(ScheduleChangeOutcome::Done) => return Ok(answer),
            Some(ScheduleChangeOutcome::Held) => {
                "a runner has prefetched its next job, and does not release it"
            }
            _ => {
                unconfirmed_answer = Some(answer);
                "others keep changing it"
            }
        };

        if monotonic().duration_since(began) > RELEASE_TIMEOUT {
            return Err(ActionError::conflict(format!(
                "schedule {name} was not changed: {reason}. Try again"
            )));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Gives each slot whose job a purge has deleted its state from before that purge.
fn ignore_purge(jobs: &mut [(u64, ScheduleSlotJobState)], purged: &[(u64, ScheduleSlotJobState)]) {
    for (slot_ms, job) in jobs {
        if *job == ScheduleSlotJobState::Gone
            && let Some((_, before_purge)) = purged.iter().find(|(ms, _)| ms == slot_ms)
        {
            *job = *before_purge;
        }
    }
}
