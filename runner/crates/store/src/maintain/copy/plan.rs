//! Decides a whole copy before its first write: [`merge`] for each thing, then the rules that tie things together. No IO.

use std::collections::{BTreeMap, HashMap};

use hourhand_core::job::State;
use hourhand_core::names::Name;

use super::merge::{ABSENT, Merged, merge};
use super::survey::{JobSeen, RELEASE, SCHEDULE, Seen, Survey, TOKEN, Thing};
use super::{ExportedQueue, Imported, Past, RememberedId};
use crate::JobRef;

/// The place of completed jobs in the totals of a queue.
const COMPLETED: usize = 1;

/// The conflict that no preference decides.
const UNDER_RUNNERS: &str =
    "it could end before all its jobs have arrived: stop the runners of the target";

/// What a plan depends on, beside the two stores.
#[derive(Debug, Clone, Copy, Default)]
pub struct Terms {
    /// Whether the source is a backup of the target.
    pub backup: bool,
    /// Whether that backup has got further than the target. Then it is a clone that was in use.
    pub is_ahead: bool,
    /// Whether a runner works on the target.
    pub in_use: bool,
    /// Whether the source wins a conflict. If not, the target does.
    pub source_wins: bool,
    /// The target's clock, in milliseconds since 1970.
    pub now_ms: u64,
}

/// What becomes of each thing.
#[derive(Debug)]
pub struct Plan {
    /// By the keys of the things.
    pub steps: HashMap<u64, Step>,
    /// The queues of the source, each with the part of its totals that the target lacks.
    pub queues: BTreeMap<Name, (ExportedQueue, [u64; 4])>,
    /// Jobs that are gone from the source, and stay for the runners of the target.
    pub spared: Vec<String>,
    pub(super) terms: Terms,
}

/// What becomes of one thing.
#[derive(Debug, Default)]
pub struct Step {
    pub(super) key: u64,
    pub source: Option<Seen>,
    pub target: Option<Seen>,
    /// Whether the target gets the source's version, or loses the thing if the source has none.
    pub takes: bool,
    /// Why one store's version is left out.
    pub left_out: Option<&'static str>,
    /// Whether that is a conflict, which only an operator may decide.
    pub is_conflict: bool,
    /// Whether it is written.
    pub is_done: bool,
    /// Whether the target has had it.
    pub(super) was_there: bool,
    /// Whether the source may be an outbox that has handed this job to the runners of the target. Nothing shows that it has run there.
    may_be_purged: bool,
    /// Whether the other store has an older job in this one's record.
    pub(super) is_replacement: bool,
    /// Whether it is a job that takes the place of another one with its id, or that other one.
    pub(super) replaces: bool,
    /// Whether the job comes as a dead letter, because it may have run since the backup was made.
    pub(super) is_doubtful: bool,
    /// Whether the job gets its id: the record that has it now, or 0.
    pub(super) id_from: Option<u64>,
    /// Whether it is an entry of a completed run. The target needs it until the job has completed there too.
    pub(super) is_after_job: bool,
    /// The name under which the job is written.
    pub(super) written: Option<JobRef>,
}

impl Step {
    pub fn thing(&self) -> &Thing {
        &self
            .source
            .as_ref()
            .or(self.target.as_ref())
            .expect("a step has a thing")
            .thing
    }

    pub fn source_job(&self) -> Option<&JobSeen> {
        self.source.as_ref()?.job()
    }

    pub fn target_job(&self) -> Option<&JobSeen> {
        self.target.as_ref()?.job()
    }

    /// Its entry in the ledger, once it is settled.
    pub fn entry(&self) -> (u64, u64) {
        (
            self.key,
            self.source
                .as_ref()
                .map_or(ABSENT, |seen| seen.version.decided),
        )
    }

    pub(super) fn differs(&self) -> bool {
        self.entry().1
            != self
                .target
                .as_ref()
                .map_or(ABSENT, |seen| seen.version.decided)
    }

    /// The result for a thing that the source has.
    pub fn answer(&self) -> Imported {
        match (self.takes, self.target.is_some()) {
            (true, _) if self.is_doubtful => Imported::Doubtful,
            (true, is_there) if is_there || self.replaces => Imported::Renewed,
            (true, _) => Imported::Copied,
            (false, false) if self.was_there => Imported::Before,
            (false, _) => Imported::There,
        }
    }

    /// Whether it is a job that the target loses, and no other takes its place.
    pub fn is_gone(&self) -> bool {
        self.takes && self.source.is_none() && !self.replaces && self.target_job().is_some()
    }

    /// Notes that it could not be written.
    pub fn leave_out(&mut self, why: &'static str) {
        (self.takes, self.left_out, self.is_conflict) = (false, Some(why), false);
    }

    pub(super) fn settle(&mut self, takes: bool) {
        (self.takes, self.left_out, self.is_conflict) = (takes, None, false);
    }

    fn conflict(&mut self, why: &'static str, terms: Terms) {
        (self.takes, self.left_out, self.is_conflict) = (terms.source_wins, Some(why), true);
    }
}

impl Plan {
    pub fn new(source: Survey, target: Survey, past: &Past, terms: Terms) -> Self {
        let mut plan = Self {
            steps: HashMap::new(),
            queues: BTreeMap::new(),
            spared: Vec::new(),
            terms,
        };
        for (name, queue) in source.queues {
            let before = if terms.backup && target.queues.contains_key(&name) {
                queue.totals
            } else {
                past.totals(&name)
            };
            let more = std::array::from_fn(|i| queue.totals[i].saturating_sub(before[i]));
            plan.queues.insert(name, (queue, more));
        }
        let steps = &mut plan.steps;
        source
            .things
            .into_iter()
            .for_each(|(key, seen)| steps.entry(key).or_default().source = Some(seen));
        target
            .things
            .into_iter()
            .for_each(|(key, seen)| steps.entry(key).or_default().target = Some(seen));
        // What can't be read is not gone.
        steps.retain(|_, step| {
            step.source.is_some() || !source.unread.contains(&step.thing().name().0)
        });
        // No command removes all releases, so a source without any has lost them or never had them.
        steps.retain(|_, step| {
            step.source.is_some() || !matches!(step.thing(), Thing::Record(RELEASE, ..))
        });
        mark_replacements(steps, past);
        for (key, step) in steps {
            step.key = *key;
            let has_run = |queue| {
                plan.queues
                    .get(queue)
                    .is_some_and(|(_, more)| more[COMPLETED] > 0)
            };
            let is_idle = step
                .target_job()
                .is_some_and(|job| job.schedule.is_none() && !has_run(&job.name.queue));
            step.may_be_purged = terms.in_use && step.source.is_none() && is_idle;
            if !target.unread.is_empty() && target.unread.contains(&step.thing().name().0) {
                step.leave_out("the target's can't be read: `hourhand doctor` shows why");
            } else if terms.backup {
                step.takes = step.source_job().is_some() && step.target.is_none();
            } else {
                decide(step, past.decided(step), terms);
            }
        }
        plan.slots_follow_schedules();
        plan.ids_stay_unique(|queue| {
            let completed = target
                .queues
                .get(queue)
                .map_or(0, |queue| queue.totals[COMPLETED]);
            completed.saturating_sub(past.totals(queue)[COMPLETED])
        });
        for step in plan.steps.values_mut() {
            plan.spared
                .extend(last_word(step, source.has_quarantine, terms));
        }
        plan.runs_follow_jobs();
        plan
    }

    /// Whether the copy must not begin. `prefers` tells whether an operator has chosen the store that wins conflicts.
    pub fn is_refused(&self, prefers: bool) -> bool {
        self.steps
            .values()
            .any(|step| step.is_conflict && (!prefers || step.left_out == Some(UNDER_RUNNERS)))
    }

    /// Where two schedules differ, the target gets the next jobs of the one that wins. And a slot that has ended in one
    /// store doesn't run in the other.
    fn slots_follow_schedules(&mut self) {
        let (mut winners, mut remembered) = (HashMap::new(), HashMap::new());
        for step in self.steps.values() {
            let sides = [step.source.is_some(), step.target.is_some()];
            match step.thing() {
                Thing::Record(SCHEDULE, name, _) if step.differs() => {
                    winners.insert(name.clone(), (step.takes, !sides[usize::from(!step.takes)]));
                }
                Thing::Id(id) if id.id.as_str().contains('@') => {
                    remembered.insert(name_of(id), sides);
                }
                _ => {}
            }
        }
        for step in self.steps.values_mut().filter(|step| step.differs()) {
            let jobs = [step.source_job(), step.target_job()];
            // Nothing has happened to this one yet.
            let Some(side) = jobs
                .iter()
                .position(|job| job.is_some_and(|job| job.last_event.is_empty()))
            else {
                continue;
            };
            let (
                Some(
                    job @ JobSeen {
                        schedule: Some(schedule),
                        ..
                    },
                ),
                other,
            ) = (jobs[side], jobs[1 - side])
            else {
                continue;
            };
            let has_ended = match other {
                Some(other) => other.end.is_some() && step.is_conflict,
                None => remembered
                    .get(&job.name)
                    .is_some_and(|sides| sides[1 - side]),
            };
            let follows = |is_removed: bool| {
                other.map_or(is_removed || job.due_ms > self.terms.now_ms, |job| {
                    job.last_event.is_empty()
                })
            };
            match winners.get(schedule) {
                _ if has_ended => step.settle(side == 1),
                Some((takes, is_removed)) if follows(*is_removed) => step.settle(*takes),
                _ => {}
            }
        }
    }

    /// Decides who has each id afterwards. Two waiting jobs can't both have it. `runs` tells how many jobs of a queue the target
    /// has completed itself.
    fn ids_stay_unique(&mut self, runs: impl Fn(&Name) -> u64) {
        let name = |seen: &Option<Seen>| match &seen.as_ref()?.thing {
            Thing::Job(job) if job.has_id => Some(job.name.clone()),
            Thing::Id(id) => Some(name_of(id)),
            _ => None,
        };
        let owners: HashMap<JobRef, u64> = self
            .steps
            .values()
            .filter_map(|step| Some((name(&step.target)?, step.key)))
            .collect();
        // A waiting job of the source that has left the target without a trace. Unless it can have run there, it was deleted.
        let vanished = |step: &Step| {
            let job = step
                .source_job()
                .filter(|job| job.end.is_none() && job.schedule.is_none())?;
            let is_missing = (step.answer(), step.left_out) == (Imported::Before, None);
            (is_missing && !owners.contains_key(&job.name))
                .then(|| (job.name.queue.clone(), job.due_ms <= self.terms.now_ms))
        };
        // For each queue, the completions that would explain all jobs which still wait in the source.
        let (mut coming, mut due) = (Vec::new(), HashMap::<Name, u64>::new());
        for step in self.steps.values() {
            let Some(job) = step.source_job().filter(|job| job.end.is_none()) else {
                continue;
            };
            let there = step
                .target
                .as_ref()
                .or_else(|| self.steps[owners.get(&job.name)?].target.as_ref());
            let counts = match there.map(|seen| &seen.thing) {
                Some(Thing::Job(job)) => {
                    step.target.is_some()
                        && job.end.is_some_and(|end| end.state == State::Completed)
                }
                Some(Thing::Id(id)) => step.was_there && id.state == State::Completed,
                _ => vanished(step).is_some_and(|(_, is_due)| is_due),
            };
            *due.entry(job.name.queue.clone()).or_default() += u64::from(counts);
        }
        for step in self.steps.values_mut() {
            if vanished(step).is_some_and(|(queue, is_due)| !is_due || due[&queue] > runs(&queue)) {
                step.leave_out("it waits in the source, and the target has deleted it or run it without a trace: --prefer source brings it back");
                if self.terms.source_wins {
                    step.settle(true);
                }
            }
            coming.extend(
                name(&step.source)
                    .filter(|_| step.takes)
                    .map(|name| (owners.get(&name), step.key)),
            );
        }
        for (owner, key) in coming {
            match owner
                .filter(|owner| **owner != key)
                .map(|owner| self.steps.get_disjoint_mut([&key, owner]))
            {
                Some([Some(step), Some(owner)]) => contest(step, owner, self.terms),
                _ => drop(
                    self.steps
                        .entry(key)
                        .and_modify(|step| step.id_from = Some(0)),
                ),
            }
        }
    }
}

/// A job that replaces another keeps its record, but has another key. So does a job that a reschedule puts into a batch.
fn mark_replacements(steps: &mut HashMap<u64, Step>, past: &Past) {
    let age = |seen: &Seen| {
        (
            seen.job().map(|job| job.enqueued_ms),
            seen.version.history.len(),
        )
    };
    let unpaired = steps
        .values_mut()
        .filter(|step| step.source.is_none() || step.target.is_none());
    let (in_source, in_target): (Vec<_>, Vec<_>) = unpaired.partition(|step| step.source.is_some());
    let mut by_record: HashMap<_, _> = in_target
        .into_iter()
        .filter_map(|step| Some((step.target_job()?.record, step)))
        .collect();
    for step in in_source {
        if let Some(other) = step
            .source_job()
            .and_then(|job| by_record.remove(&past.record_in_target(job)?))
        {
            step.is_replacement = step.source.as_ref().map(age) >= other.target.as_ref().map(age);
            other.is_replacement = !step.is_replacement;
        }
    }
}

/// Decides about a thing by itself.
fn decide(step: &mut Step, last: Option<u64>, terms: Terms) {
    step.was_there = last != Some(ABSENT);
    let [source, target] = [&step.source, &step.target].map(|seen| Some(&seen.as_ref()?.version));
    let is_schedule = matches!(step.thing(), Thing::Record(SCHEDULE, ..));
    let removed =
        [source, target].map(|version| is_schedule && version.is_some_and(|it| it.is_over));
    match (merge(source, target, last), last) {
        // Users don't see the record of a removed schedule, so it gives way to a new schedule of its name.
        (Merged::Conflict, Some(ABSENT)) if removed.contains(&true) => step.takes = removed[1],
        (Merged::Conflict, None) => step.conflict(
            "the stores differ, and the last copy doesn't show which has changed",
            terms,
        ),
        (Merged::Conflict, Some(ABSENT)) => {
            step.conflict("the stores have different versions of it", terms)
        }
        (Merged::Conflict, _) => step.conflict("both stores have changed it", terms),
        (merged, _) => step.takes = merged == Merged::Take,
    }
}

/// The exceptions for backups, for removals, and for a target that is in use. Returns the name of a job that is spared.
fn last_word(step: &mut Step, has_quarantine: bool, terms: Terms) -> Option<String> {
    let is_removed = step.source.is_none() && !step.replaces && (step.takes || step.is_conflict);
    match (step.thing(), step.target.as_ref().map(|seen| &seen.thing)) {
        (Thing::Job(job), _) if terms.backup && step.takes => {
            step.is_doubtful = job.end.is_none() && job.due_ms <= terms.now_ms
        }
        // An id lapses by itself, and the target's own retention removes finished jobs.
        (Thing::Id(_), _) => step.takes &= !is_removed,
        (Thing::Job(job), _)
            if is_removed && job.end.is_some_and(|end| end.state != State::Dead) =>
        {
            step.settle(false)
        }
        (Thing::Record(TOKEN | SCHEDULE, ..), None) if terms.backup => {
            step.leave_out("it was removed since the backup was made")
        }
        _ if terms.is_ahead && step.source.is_some() && step.differs() => {
            step.leave_out(
                "the source is a clone of the target, and a copy from a clone only adds jobs",
            );
        }
        _ if is_removed && step.may_be_purged => {
            step.settle(false);
            return Some(step.thing().name().1);
        }
        (Thing::Job(job), _)
            if is_removed && has_quarantine && job.end.is_none() && job.schedule.is_none() =>
        {
            step.conflict(
                "the source no longer has it, or has it in quarantine",
                terms,
            );
        }
        (Thing::Batch(new), Some(Thing::Batch(old)))
            if terms.in_use
                && (step.takes || step.is_conflict)
                && old.open > 0
                && step.differs() =>
        {
            match new.open + new.completed + new.dead {
                0 => step.settle(false),
                _ => step.conflict(UNDER_RUNNERS, terms),
            }
        }
        _ => {}
    }
    None
}

fn name_of(id: &RememberedId) -> JobRef {
    JobRef {
        queue: id.queue.clone(),
        id: id.id.clone(),
    }
}

/// Decides about a job or a remembered id of the source, whose id has another `owner` in the target.
fn contest(step: &mut Step, owner: &mut Step, terms: Terms) {
    let (waits, since_ms, record, end) = match owner.target.as_ref().map(|seen| &seen.thing) {
        Some(Thing::Job(job)) => (
            job.end.is_none(),
            job.enqueued_ms,
            job.record,
            job.end.map(|end| (end.state, end.forget_ms)),
        ),
        Some(Thing::Id(id)) => (false, id.due_ms, 0, Some((id.state, id.forget_ms))),
        _ => return,
    };
    let is_reserved = end.is_none_or(|(_, forget_ms)| forget_ms > terms.now_ms);
    let Some(job) = step.source_job() else {
        // A job that stays keeps its id.
        let leaves = !owner.may_be_purged && end.is_none_or(|(state, _)| state == State::Dead);
        step.takes = !is_reserved || owner.takes && (owner.source.is_some() || leaves);
        return;
    };
    // A remembered id has only a due time, which can be before the enqueue.
    let is_later = since_ms >= job.enqueued_ms || record == 0 && since_ms == job.due_ms;
    let state = job.end.map(|end| end.state);
    // Up to version 0.3, a job that replaces another gets a new place in the order.
    let has_replaced = step.is_replacement || job.place != job.record;
    let owner_state = end.map(|(state, _)| state);
    // The source has decided who has the id, if it knows both jobs.
    let waits_there = owner.source_job().map(|job| job.end.is_none());
    let is_removed = owner.takes && (has_replaced || !waits || !owner.may_be_purged);
    let is_agreed = is_removed || waits_there.is_some_and(|waits_there| waits_there || !waits);
    let is_free = is_agreed || !(waits || is_later && is_reserved);
    if terms.backup && !is_agreed && (waits || is_later && (record != 0 || is_reserved)) {
        // The job has ended, or was replaced. Only a dead letter that was deleted comes back.
        step.takes = record == 0 && state == Some(State::Dead) && owner_state == state;
        step.id_from = Some(0);
        return;
    } else if state.is_some() && !is_free {
        // A finished job needs no id, and one that the target remembers has been there.
        step.takes = record != 0 || step.target.is_some();
        return;
    } else if !is_free && owner_state != Some(State::Cancelled) {
        step.conflict(
            if waits {
                "another job waits with its id"
            } else {
                "a later job has used its id"
            },
            terms,
        );
        owner.takes = waits && step.takes;
    }
    step.id_from = Some(record);
    // The target's job is deleted, not cancelled: it was replaced.
    step.replaces = step.takes
        && (has_replaced || step.is_conflict)
        && waits
        && owner.takes
        && owner.source.is_none();
    owner.replaces = step.replaces;
}
