//! Looking at schedules, and changing them. A change and what it does to waiting jobs are one step of the store.

use std::collections::BTreeSet;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::facts::META_OVERLAP;
use hourhand_core::job::{NewJob, State};
use hourhand_core::names::Name;
use hourhand_fleet::schedules::slot_jobs::{WAIT, follow, holder_of, job_of, jobs_of};
use hourhand_handlers::schedule::{
    Declared, Origin, Overlap, Record, SCHEDULES_FILE, Schedule, Slot, SlotJob, Spent, slot_id,
};
use hourhand_store::{
    Change, Counted, Enqueued, JobRef, ListQuery, Page, Records, Retention, ScheduleChange,
    ScheduleChanged, SessionSeen, Store, StoreError, StoredSchedule,
};
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::ActionError;

pub mod listed;

/// How long a runner may take to release a prefetched job of a schedule that changes.
const GIVE_BACK_MAX: Duration = Duration::from_secs(2);
/// The pause before another try.
const AGAIN_AFTER: Duration = Duration::from_millis(20);
/// How many pages of a kind's scheduled jobs are searched for old slots that an operator has postponed. The kind may have millions.
const SCHEDULED_PAGES: usize = 10;

/// Refuses a change of a schedule. It sees the schedule as the change finds it, so no other writer can come between.
pub(crate) type Guard<'a> = &'a (dyn Fn(&Record) -> Result<(), ActionError> + Sync);

/// The guard that allows every change.
pub const ANY: Guard<'static> = &|_| Ok(());

/// The outcome of changing a schedule.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "ScheduleChanged")]
pub struct ScheduleAnswer<'a> {
    #[schemars(with = "schema::Name")]
    pub name: &'a str,
    #[schemars(extend("enum" = ["added", "changed", "unchanged", "removed", "paused", "resumed"]))]
    pub result: &'static str,
    /// Ways in which the schedule may not do what you expect.
    pub warnings: Vec<String>,
}

type Unreadable = Vec<(Name, StoreError)>;

/// All schedules in order of name, and the store's clock. Those that this version cannot read are returned as errors.
pub async fn all(
    store: &dyn Records,
) -> Result<(Vec<(Name, Record)>, Unreadable, u64), StoreError> {
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let (mut schedules, mut errors) = (Vec::new(), Vec::new());
    for stored in Page::all(|cursor| store.schedules(cursor)).await? {
        match Record::read(&stored) {
            Ok(record) if record.is_removed() => {}
            Ok(record) => schedules.push((stored.name, record)),
            Err(error) => errors.push((stored.name, error)),
        }
    }
    schedules.sort_by(|(a, _), (b, _)| a.cmp(b));
    schedules.dedup_by(|(a, _), (b, _)| a == b);
    Ok((schedules, errors, now_ms))
}

/// One schedule, and the store's clock.
///
/// # Errors
/// When there is none of this name, or the store fails.
pub async fn find(store: &dyn Store, name: &Name) -> Result<(Record, u64), ActionError> {
    let now_ms = store.counts_of(Counted::None).await?.now_ms;
    let stored = store
        .schedules_named(std::slice::from_ref(name))
        .await?
        .pop();
    let record = stored
        .as_ref()
        .map(Record::read)
        .transpose()?
        .filter(|record| !record.is_removed());
    Ok((
        follow(store, name, record.ok_or_else(|| unknown(name))?, now_ms).await?,
        now_ms,
    ))
}

pub fn unknown(name: &Name) -> ActionError {
    ActionError::not_found(format!("there is no schedule {name}"))
}

/// What [`add`] did.
pub struct Added {
    /// `added`, `changed` or `unchanged`.
    pub result: &'static str,
    pub is_paused: bool,
    /// The warning that a bound token's schedule has lost the name.
    pub yielded: Option<String>,
    /// The times that get no job again.
    pub spent: Spent,
}

/// Adds a schedule, or puts it in the place of the one of this name.
///
/// # Errors
/// When it would never fire, when the schedule of this name is in a file, or the store fails.
pub async fn add(
    store: &dyn Store,
    name: &Name,
    schedule: &Schedule,
    by: &str,
    guard: Guard<'_>,
) -> Result<Added, ActionError> {
    let times = schedule.times().map_err(ActionError::failed)?;
    let origin = || Origin::Added { by: by.to_owned() };
    let done = |result, record: &Record| Added {
        result,
        is_paused: record.paused,
        yielded: None,
        spent: record.spent.clone(),
    };
    let added = change(store, name, guard, &[], |known, now_ms| {
        schedule
            .first_ms(&times, now_ms)
            .map_err(ActionError::usage)?;
        let fresh = || Record::new(schedule.clone(), origin(), now_ms);
        let Ok((stored, record)) = existing(known, name) else {
            let new = fresh().after(known.map(|(_, removed)| removed));
            let version = known.map_or(0, |(stored, _)| stored.version);
            return Ok((
                done("added", &new),
                Some(new.look_after(name, version, now_ms, None)?),
            ));
        };
        if record.schedule.yields_to(schedule) {
            let added = Added {
                yielded: Some(record.yielded()),
                ..done("added", &fresh())
            };
            return Ok((added, Some(record.yield_to(fresh(), stored, now_ms)?)));
        }
        if let Origin::Declared(Declared { file, .. }) = &record.origin {
            let how = if file == SCHEDULES_FILE {
                "change it there".to_owned()
            } else {
                format!("to change it, add a table [{name}] to {SCHEDULES_FILE} beside it")
            };
            return Err(ActionError::conflict(format!(
                "schedule {name} is in {file} of a runner: {how}"
            )));
        }
        if record.schedule == *schedule {
            return Ok((done("unchanged", record), None));
        }
        let new = Record {
            schedule: schedule.clone(),
            origin: origin(),
            ..record.clone()
        };
        Ok((
            done("changed", record),
            Some(record.change_to(new, stored, now_ms, None)?),
        ))
    })
    .await?;
    if added.result != "unchanged" {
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
    guard: Guard<'_>,
) -> Result<(), ActionError> {
    let live = store.sessions().await?;
    let is_live = |session: &str| {
        live.iter()
            .any(|seen: &SessionSeen| &*seen.session.0 == session)
    };
    if let Some(stored) = store
        .schedules_named(std::slice::from_ref(name))
        .await?
        .pop()
        && Record::read(&stored).is_err()
    {
        // This version can't read the record, so it does not know which jobs wait. They stay.
        let gone = ScheduleChange::new(stored.name, stored.version, None);
        return match store.change_schedules(&[gone]).await?[..] {
            [ScheduleChanged::Done] => {
                actions::report(format!("schedule {name} removed"));
                Ok(())
            }
            _ => Err(ActionError::conflict(format!(
                "schedule {name} has just changed: try again"
            ))),
        };
    }
    let (record, now_ms) = change(store, name, guard, &[], |known, now_ms| {
        let (stored, record) = existing(known, name)?;
        if let Origin::Declared(declared) = &record.origin
            && declared.upheld.iter().any(|by| is_live(&by.session))
        {
            return Err(ActionError::conflict(format!(
                "schedule {name} is in {} of a runner: remove it there, or pause it here",
                declared.file
            )));
        }
        let record = Record {
            paused: false,
            ..record.clone()
        }
        .restored(now_ms);
        let change = record.remove(stored, now_ms);
        Ok(((record, now_ms), Some(change)))
    })
    .await?;
    actions::report(format!("schedule {name} removed"));
    let queue = &record.schedule.queue;
    // One by one, because a cancel would stop a job that has started since the list was read.
    for slot in slots_left(store, name, &record, now_ms)
        .await?
        .into_iter()
        .rev()
    {
        if let (SlotJob::Waits { .. }, Some(id)) =
            (job_of(store, name, queue, slot).await?, slot_id(name, slot))
        {
            store
                .change(
                    &[JobRef {
                        queue: queue.clone(),
                        id,
                    }],
                    Change::Cancel(retention),
                    by,
                )
                .await?;
        }
    }
    Ok(())
}

/// The slots that still have a job from before the removal at `now_ms`. The record tracks only the latest ones.
async fn slots_left(
    store: &dyn Store,
    name: &Name,
    record: &Record,
    now_ms: u64,
) -> Result<BTreeSet<u64>, StoreError> {
    let (lane, mut slots) = (
        record.lane(),
        BTreeSet::from_iter(record.followed.postponed(now_ms)),
    );
    for (state, pages) in [
        (State::Ready, usize::MAX),
        (State::Scheduled, SCHEDULED_PAGES),
    ] {
        let mut query = ListQuery {
            queue: Some(lane.queue.clone()),
            kind: Some(lane.kind.clone()),
            states: vec![state],
            limit: 1_000,
            ..ListQuery::default()
        };
        for _ in 0..pages {
            let page = store.list(&query).await?;
            let jobs = page
                .items
                .into_iter()
                .map(|view| view.job)
                .filter(|job| job.enqueued_ms <= now_ms);
            let all = jobs.filter_map(|job| Slot::of(&job.id, &job.meta));
            slots.extend(
                all.filter(|slot| slot.schedule == *name)
                    .map(|slot| slot.slot_ms),
            );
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
pub async fn pause(
    store: &dyn Store,
    name: &Name,
    paused: bool,
    guard: Guard<'_>,
) -> Result<(), ActionError> {
    let was_paused = change(store, name, guard, &[], |known, now_ms| {
        let (stored, record) = existing(known, name)?;
        if record.paused == paused {
            return Ok((paused, None));
        }
        let new = Record {
            paused,
            ..record.clone()
        };
        Ok((!paused, Some(record.change_to(new, stored, now_ms, None)?)))
    })
    .await?;
    if was_paused != paused {
        actions::report(format!(
            "schedule {name} {}",
            if paused { "paused" } else { "resumed" }
        ));
    }
    Ok(())
}

/// Enqueues the cancelled and deleted jobs of a schedule's coming times again.
pub async fn restore(store: &dyn Store, name: &Name) -> Result<(), ActionError> {
    change(store, name, ANY, &[], |known, now_ms| {
        let (stored, record) = existing(known, name)?;
        Ok((
            (),
            Some(record.change_to(record.clone().restored(now_ms), stored, now_ms, None)?),
        ))
    })
    .await?;
    actions::report(format!("cancelled times of schedule {name} restored"));
    Ok(())
}

/// Enqueues a job of a schedule now, beside its slots. With `force`, the job may overlap others.
///
/// # Errors
/// When there is none, when a job holds it, or the store fails.
pub async fn trigger(
    store: &dyn Store,
    name: &Name,
    force: bool,
    by: &str,
    guard: Guard<'_>,
) -> Result<Enqueued, ActionError> {
    let (record, now_ms) = find(store, name).await?;
    guard(&record)?;
    let times = record.schedule.times().map_err(ActionError::failed)?;
    let mut job = NewJob {
        source: by.to_owned(),
        ..record.schedule.job_now(name, &times, now_ms)
    };
    if record.schedule.overlap == Overlap::Skip {
        if !force && let Some(holder) = holder_of(store, name, &record, now_ms).await? {
            return Err(ActionError::conflict(format!(
                "schedule {name} skips overlaps, and its job {} has not ended. To run another one beside it, use \
                 `hourhand cron trigger {name} --force`, or `force=true` in the HTTP API",
                holder.id
            )));
        }
        let overlap = if force { Overlap::Allow.as_str() } else { WAIT };
        job.meta.push((META_OVERLAP.to_owned(), overlap.to_owned()));
    }
    let mut answers = store
        .enqueue(&[job])
        .await
        .map_err(|error| ActionError::unsure(error, "a job", "enqueued"))?;
    actions::report(format!("schedule {name} triggered"));
    answers
        .pop()
        .ok_or_else(|| ActionError::failed("the store returned no answer for the job"))
}

/// The jobs of the coming slots of some schedules.
type NextJobs = Vec<(Name, Vec<(u64, SlotJob)>)>;

/// Reads the next jobs of a queue's schedules, before a purge.
pub async fn next_jobs(store: &dyn Store, queue: &Name) -> Result<NextJobs, ActionError> {
    let ((all, _, now_ms), mut jobs) = (self::all(store).await?, Vec::new());
    for (name, record) in all
        .iter()
        .filter(|(_, record)| record.schedule.queue == *queue && !record.paused)
    {
        jobs.push((
            name.clone(),
            jobs_of(store, name, record, |slot| slot > now_ms).await?,
        ));
    }
    Ok(jobs)
}

/// Enqueues the [`next_jobs`] again that a purge has deleted. Returns how many schedules there are.
pub async fn renew(store: &dyn Store, purged: &NextJobs) -> Result<usize, ActionError> {
    for (name, jobs) in purged {
        change(store, name, ANY, jobs, |known, now_ms| {
            let Ok((stored, record)) = existing(known, name) else {
                return Ok(((), None));
            };
            Ok((
                (),
                Some(record.change_to(record.clone(), stored, now_ms, None)?),
            ))
        })
        .await?;
    }
    Ok(purged.len())
}

type Known<'a> = Option<(&'a StoredSchedule, &'a Record)>;

fn existing<'a>(
    known: Known<'a>,
    name: &Name,
) -> Result<(&'a StoredSchedule, &'a Record), ActionError> {
    known
        .filter(|(_, record)| !record.is_removed())
        .ok_or_else(|| unknown(name))
}

/// Makes the change that `decide` wants of the schedule as it is, until the store has taken it. `purged` jobs count as not deleted.
async fn change<T>(
    store: &dyn Store,
    name: &Name,
    guard: Guard<'_>,
    purged: &[(u64, SlotJob)],
    decide: impl Fn(Known<'_>, u64) -> Result<(T, Option<ScheduleChange>), ActionError>,
) -> Result<T, ActionError> {
    let began = monotonic();
    // After a lost reply, the store may have taken a change and say that it is stale.
    let mut tried = None;
    loop {
        let now_ms = store.counts_of(Counted::None).await?.now_ms;
        let stored = store
            .schedules_named(std::slice::from_ref(name))
            .await?
            .pop();
        let mut record = stored.as_ref().map(Record::read).transpose()?;
        // Also after a try: the schedule is then another's, who was first.
        record
            .as_ref()
            .filter(|record| !record.is_removed())
            .map_or(Ok(()), guard)?;
        if let Some(known) = record.take() {
            let mut jobs = jobs_of(store, name, &known, |_| true).await?;
            for gone in jobs.iter_mut().filter(|(_, job)| *job == SlotJob::Gone) {
                *gone = *purged
                    .iter()
                    .find(|(slot, _)| *slot == gone.0)
                    .unwrap_or(gone);
            }
            record = Some(known.following(name, &jobs, now_ms));
        }
        let decided = decide(stored.as_ref().zip(record.as_ref()), now_ms);
        let (answer, change) = match (decided, tried.take()) {
            (Ok((answer, Some(change))), _) => (answer, change),
            (_, Some(answer)) => return Ok(answer),
            (Ok((answer, None)), None) => return Ok(answer),
            (Err(error), None) => return Err(error),
        };
        let unsure = |error| ActionError::unsure(error, &format!("schedule {name}"), "changed");
        let changed = store.change_schedules(&[change]).await.map_err(unsure)?;
        let why = match changed.first() {
            Some(ScheduleChanged::Done) => return Ok(answer),
            Some(ScheduleChanged::Held) => {
                "a runner has prefetched its next job, and does not release it"
            }
            _ => {
                tried = Some(answer);
                "others keep changing it"
            }
        };
        if monotonic().duration_since(began) > GIVE_BACK_MAX {
            return Err(ActionError::conflict(format!(
                "schedule {name} was not changed: {why}. Try again"
            )));
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}
