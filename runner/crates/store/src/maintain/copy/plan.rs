//! Plans a whole copy before its first write: [`merge`] for each item, then the rules that span
//! several items. No IO.

mod batches;
mod ids;

use std::collections::{BTreeMap, HashMap, HashSet};

use hourhand_core::job::JobState;
use hourhand_core::names::Name;

use super::inventory::{
    CopyItem, CopyJobSummary, RELEASE, SCHEDULE, StoreInventory, TOKEN, VersionedCopyItem,
};
use super::merge::{ABSENT, MergeDecision, merge};
use super::{CopyBaseline, ExportedJobIdReservation, ExportedQueue, ImportOutcome};
use crate::JobRef;

/// The index of completed jobs in the totals of a queue.
const COMPLETED_INDEX: usize = 1;

const CHANGED_IN_BOTH: &str = "both stores have changed it";

/// The conflict about an open batch under active runners. `--prefer` can't resolve it.
const BATCH_IN_USE: &str =
    "it could end before all its jobs have arrived: stop the runners of the target";

/// What a plan depends on, beside the two stores.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopyOptions {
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

/// The decision about each item of a copy.
#[derive(Debug)]
pub struct CopyPlan {
    /// The decisions, by item key.
    pub steps: HashMap<u64, CopyPlanStep>,
    /// The queues of the source, each with the part of its totals that the target lacks.
    pub queues: BTreeMap<Name, (ExportedQueue, [u64; 4])>,
    /// Jobs that are gone from the source, and stay for the runners of the target.
    pub spared: Vec<String>,
    pub(super) options: CopyOptions,
}

/// One item's versions in both stores, and what the copy does with it.
#[derive(Debug, Default)]
pub struct CopyPlanStep {
    pub(super) key: u64,
    pub source: Option<VersionedCopyItem>,
    pub target: Option<VersionedCopyItem>,
    /// Whether the target gets the source's version, or loses the item if the source has none.
    pub takes: bool,
    /// Why one store's version is left out.
    pub left_out: Option<&'static str>,
    /// Whether that is a conflict, which only an operator may decide.
    pub is_conflict: bool,
    /// Whether the write to the target has succeeded.
    pub is_done: bool,
    /// Whether the target may have had the item at the last copy.
    pub(super) was_in_target: bool,
    /// Whether the source may be an outbox that was purged after it had handed this job to the
    /// target's runners. Nothing shows that the job has run in the source.
    may_be_purged: bool,
    /// Whether the other store has an older job in this one's record.
    pub(super) is_replacement: bool,
    /// Whether the other store has a newer job in this one's record.
    is_replaced: bool,
    /// Whether it is a job that takes the place of another one with its id, or that other one.
    pub(super) replaces: bool,
    /// Whether the job comes as a dead letter, because it may have run since the backup was made.
    pub(super) is_doubtful: bool,
    /// Set if the job gets its id in the target: the record that has the id now, or 0.
    pub(super) id_from: Option<u64>,
    /// Whether it is an entry of a completed run. The target needs it until the job has completed
    /// there too.
    pub(super) is_of_completed_run: bool,
    /// The name under which the job is written.
    pub(super) written_as: Option<JobRef>,
}

impl CopyPlanStep {
    /// The item in the source, or else in the target.
    pub fn thing(&self) -> &CopyItem {
        let item = self.source.as_ref().or(self.target.as_ref());
        &item.expect("a step has a thing").thing
    }

    pub(super) fn target_item(&self) -> Option<&CopyItem> {
        Some(&self.target.as_ref()?.thing)
    }

    pub fn source_job(&self) -> Option<&CopyJobSummary> {
        self.source.as_ref()?.job()
    }

    pub fn target_job(&self) -> Option<&CopyJobSummary> {
        self.target.as_ref()?.job()
    }

    /// The item's key and content digest, which the ledger records once the step is done.
    pub fn entry(&self) -> (u64, u64) {
        (self.key, self.source_digest())
    }

    pub(super) fn source_digest(&self) -> u64 {
        content_digest(self.source.as_ref())
    }

    pub(super) fn contents_differ(&self) -> bool {
        self.source_digest() != content_digest(self.target.as_ref())
    }

    /// The outcome to report for an item that the source has.
    pub fn answer(&self) -> ImportOutcome {
        if !self.takes {
            let was_removed = self.was_in_target && self.target.is_none();
            return if was_removed {
                ImportOutcome::Before
            } else {
                ImportOutcome::There
            };
        }

        if self.is_doubtful {
            ImportOutcome::Doubtful
        } else if self.target.is_some() || self.replaces {
            ImportOutcome::Renewed
        } else {
            ImportOutcome::Copied
        }
    }

    /// Whether it is a job that the target loses, and no other takes its place.
    pub fn is_gone(&self) -> bool {
        self.takes && self.source.is_none() && !self.replaces && self.target_job().is_some()
    }

    /// Skips the item, and records the reason for the report.
    pub fn leave_out(&mut self, reason: &'static str) {
        self.takes = false;
        self.left_out = Some(reason);
        self.is_conflict = false;
    }

    /// Overrides the merge's decision, and clears any conflict.
    pub(super) fn resolve(&mut self, takes_source: bool) {
        self.takes = takes_source;
        self.left_out = None;
        self.is_conflict = false;
    }

    fn keep_target(&mut self) {
        self.resolve(false);
    }

    fn take_source(&mut self) {
        self.resolve(true);
    }

    fn mark_conflict(&mut self, reason: &'static str, options: CopyOptions) {
        self.takes = options.source_wins;
        self.left_out = Some(reason);
        self.is_conflict = true;
    }

    /// Whether the item is of one of these sorts, as [`CopyItem::name`] has them.
    fn is_of_sort(&self, sorts: &[&str]) -> bool {
        if sorts.is_empty() {
            return false;
        }

        let (sort, _) = self.thing().name();
        sorts.contains(&sort)
    }
}

/// The result of merging a schedule that differs between the stores.
struct ScheduleMergeResult {
    source_wins: bool,
    /// Whether the winning store lacks the schedule.
    is_removed: bool,
}

impl CopyPlan {
    /// Plans the copy of `source` into `target`.
    pub fn new(
        source: StoreInventory,
        target: StoreInventory,
        baseline: &CopyBaseline,
        options: CopyOptions,
    ) -> Self {
        let mut plan = Self {
            steps: pair_items(source.items, target.items),
            queues: BTreeMap::new(),
            spared: Vec::new(),
            options,
        };
        for (name, queue) in source.queues {
            let imported = if options.backup && target.queues.contains_key(&name) {
                queue.totals
            } else {
                baseline.queue_totals(&name)
            };
            let missing = std::array::from_fn(|i| queue.totals[i].saturating_sub(imported[i]));
            plan.queues.insert(name, (queue, missing));
        }

        plan.drop_unproven_removals(&source.unread);
        mark_replacements(&mut plan.steps, baseline);
        plan.decide_each_item(baseline, &target.unread);
        plan.align_jobs_with_schedules();

        let completed_in_target = |name: &Name| {
            let queue = target.queues.get(name);
            let completed = queue.map_or(0, |queue| queue.totals[COMPLETED_INDEX]);
            completed.saturating_sub(baseline.queue_totals(name)[COMPLETED_INDEX])
        };
        let id_holders = plan.id_holders_in_target();
        plan.report_deleted_jobs(&id_holders, completed_in_target);
        plan.assign_ids(&id_holders);
        plan.align_batches_with_members(baseline);

        for step in plan.steps.values_mut() {
            if let Some(spared_job) = apply_exceptions(step, source.has_quarantine, options) {
                plan.spared.push(spared_job);
            }
        }
        plan.align_runs_with_jobs();
        plan
    }

    /// Whether a conflict forbids the copy. `has_preference` is set if an operator has chosen the
    /// store that wins conflicts.
    pub fn is_refused(&self, has_preference: bool) -> bool {
        let mut conflicts = self.steps.values().filter(|step| step.is_conflict);
        conflicts.any(|step| !has_preference || step.left_out == Some(BATCH_IN_USE))
    }

    /// Drops the steps of items whose absence from the source doesn't prove that they were removed.
    fn drop_unproven_removals(&mut self, unreadable_in_source: &[&str]) {
        self.steps.retain(|_, step| {
            if step.source.is_some() {
                return true;
            }

            // No command removes all releases, so a source without any has lost them or never had
            // them.
            let is_release_list = matches!(step.thing(), CopyItem::Record(RELEASE, ..));
            !is_release_list && !step.is_of_sort(unreadable_in_source)
        });
    }

    /// Makes the first decision about each item, regardless of the other items.
    fn decide_each_item(&mut self, baseline: &CopyBaseline, unreadable_in_target: &[&str]) {
        let options = self.options;
        let has_new_completions = |queue: &Name| {
            self.queues
                .get(queue)
                .is_some_and(|(_, missing)| missing[COMPLETED_INDEX] > 0)
        };

        for step in self.steps.values_mut() {
            let is_of_idle_queue = step
                .target_job()
                .is_some_and(|job| job.schedule.is_none() && !has_new_completions(&job.name.queue));
            step.may_be_purged = options.in_use && step.source.is_none() && is_of_idle_queue;

            if step.is_of_sort(unreadable_in_target) {
                step.leave_out("the target's can't be read: `hourhand doctor` shows why");
            } else if options.backup {
                step.takes = step.source_job().is_some() && step.target.is_none();
            } else {
                merge_item(step, baseline.base_digest(step), options);
            }
        }
    }

    /// Where a schedule differs, the target gets the upcoming jobs of the version that wins. A
    /// scheduled job that has ended in one store doesn't run in the other.
    fn align_jobs_with_schedules(&mut self) {
        let schedules = self.merged_schedules();
        let ended_in_source =
            ended_schedule_job_ids(self.steps.values().flat_map(|step| &step.source));
        let ended_in_target =
            ended_schedule_job_ids(self.steps.values().flat_map(|step| &step.target));

        for step in self
            .steps
            .values_mut()
            .filter(|step| step.contents_differ())
        {
            let is_untouched_in_source =
                step.source_job().is_some_and(CopyJobSummary::is_untouched);
            let (job, counterpart) = match (step.source_job(), step.target_job()) {
                (Some(job), counterpart) if is_untouched_in_source => (job, counterpart),
                (counterpart, Some(job)) if job.is_untouched() => (job, counterpart),
                _ => continue,
            };
            let Some(schedule) = &job.schedule else {
                continue;
            };

            let has_ended_in_other_store = match counterpart {
                Some(counterpart) => counterpart.end.is_some() && step.is_conflict,
                None if is_untouched_in_source => ended_in_target.contains(&job.name),
                None => ended_in_source.contains(&job.name),
            };
            if has_ended_in_other_store {
                step.resolve(!is_untouched_in_source);
                continue;
            }

            let Some(merged) = schedules.get(schedule) else {
                continue;
            };
            let follows_schedule = match counterpart {
                Some(counterpart) => counterpart.is_untouched(),
                None => merged.is_removed || job.due_ms > self.options.now_ms,
            };
            if follows_schedule {
                step.resolve(merged.source_wins);
            }
        }
    }

    /// The result for each schedule that differs between the stores, by name.
    fn merged_schedules(&self) -> HashMap<Name, ScheduleMergeResult> {
        let mut schedules = HashMap::new();
        for step in self.steps.values().filter(|step| step.contents_differ()) {
            let CopyItem::Record(SCHEDULE, name, _) = step.thing() else {
                continue;
            };

            let winner = if step.takes {
                &step.source
            } else {
                &step.target
            };
            let result = ScheduleMergeResult {
                source_wins: step.takes,
                is_removed: winner.is_none(),
            };
            schedules.insert(name.clone(), result);
        }
        schedules
    }
}

fn content_digest(item: Option<&VersionedCopyItem>) -> u64 {
    item.map_or(ABSENT, |item| item.version.decided)
}

/// Joins the items of both stores by their keys, into steps without a decision.
fn pair_items(
    source: HashMap<u64, VersionedCopyItem>,
    target: HashMap<u64, VersionedCopyItem>,
) -> HashMap<u64, CopyPlanStep> {
    let mut steps = HashMap::<u64, CopyPlanStep>::new();
    for (key, item) in source {
        steps.entry(key).or_default().source = Some(item);
    }
    for (key, item) in target {
        steps.entry(key).or_default().target = Some(item);
    }

    for (key, step) in &mut steps {
        step.key = *key;
    }
    steps
}

/// The remembered ids of finished jobs that may be those of schedules: `name@time`.
fn ended_schedule_job_ids<'a>(
    items: impl Iterator<Item = &'a VersionedCopyItem>,
) -> HashSet<JobRef> {
    let mut names = HashSet::new();
    for item in items {
        if let CopyItem::Id(id) = &item.thing
            && id.id.as_str().contains('@')
        {
            names.insert(to_job_ref(id));
        }
    }
    names
}

/// Finds jobs of the two stores that share a record, and marks the newer one as the replacement.
///
/// A job that replaces another keeps its record, but has another item key. So does a job that a
/// reschedule puts into a batch.
fn mark_replacements(steps: &mut HashMap<u64, CopyPlanStep>, baseline: &CopyBaseline) {
    let mut only_in_source = Vec::new();
    let mut only_in_target = HashMap::new();
    for step in steps.values_mut() {
        if step.target.is_none() {
            only_in_source.push(step);
        } else if step.source.is_none()
            && let Some(job) = step.target_job()
        {
            only_in_target.insert(job.record, step);
        }
    }

    let recency = |item: &VersionedCopyItem| {
        let enqueued_ms = item.job().map(|job| job.enqueued_ms);
        (enqueued_ms, item.version.history.len())
    };
    for step in only_in_source {
        if let Some(job) = step.source_job()
            && let Some(record) = baseline.record_in_target(job)
            && let Some(other) = only_in_target.remove(&record)
        {
            let is_source_newer =
                step.source.as_ref().map(recency) >= other.target.as_ref().map(recency);
            let (newer, older) = if is_source_newer {
                (step, other)
            } else {
                (other, step)
            };

            newer.is_replacement = true;
            older.is_replaced = true;
        }
    }
}

/// Records the three-way merge of one item in its step. `base` is as for [`merge`].
fn merge_item(step: &mut CopyPlanStep, base: Option<u64>, options: CopyOptions) {
    step.was_in_target = base != Some(ABSENT);

    let source = step.source.as_ref().map(|item| &item.version);
    let target = step.target.as_ref().map(|item| &item.version);
    let decision = merge(source, target, base);
    if decision != MergeDecision::Conflict {
        step.takes = decision == MergeDecision::Take;
        return;
    }

    // Users don't see the record of a removed schedule, so a new schedule of its name wins.
    let is_schedule = matches!(step.thing(), CopyItem::Record(SCHEDULE, ..));
    let is_removed_in_source = source.is_some_and(|version| version.is_over);
    let is_removed_in_target = target.is_some_and(|version| version.is_over);
    if is_schedule && base == Some(ABSENT) && (is_removed_in_source || is_removed_in_target) {
        step.takes = is_removed_in_target;
        return;
    }

    let reason = match base {
        None => "the stores differ, and the last copy doesn't show which has changed",
        Some(ABSENT) => "the stores have different versions of it",
        Some(_) => CHANGED_IN_BOTH,
    };
    step.mark_conflict(reason, options);
}

/// Overrides a decision for backups, for removals, and for a target that is in use. The first
/// exception that matches applies. Returns the job's name if it is spared from removal.
fn apply_exceptions(
    step: &mut CopyPlanStep,
    has_quarantine: bool,
    options: CopyOptions,
) -> Option<String> {
    let may_write = step.takes || step.is_conflict;
    let is_removal = may_write && step.source.is_none() && !step.replaces;

    match (step.thing(), step.target_item()) {
        (CopyItem::Job(job), _) if options.backup && step.takes => {
            step.is_doubtful = job.is_waiting() && job.due_ms <= options.now_ms;
        }

        // An id expires by itself, and the target's own retention removes finished jobs.
        (CopyItem::Id(_), _) => step.takes &= !is_removal,
        (CopyItem::Job(job), _)
            if is_removal && job.end.is_some_and(|end| end.state != JobState::Dead) =>
        {
            step.keep_target();
        }

        (CopyItem::Record(TOKEN | SCHEDULE, ..), None) if options.backup => {
            step.leave_out("it was removed since the backup was made");
        }
        _ if options.is_ahead && step.source.is_some() && step.contents_differ() => {
            step.leave_out(
                "the source is a clone of the target, and a copy from a clone only adds jobs",
            );
        }

        _ if is_removal && step.may_be_purged => {
            step.keep_target();
            let (_, name) = step.thing().name();
            return Some(name);
        }
        (CopyItem::Job(job), _)
            if is_removal && has_quarantine && job.is_waiting() && job.schedule.is_none() =>
        {
            let reason = "the source no longer has it, or has it in quarantine";
            step.mark_conflict(reason, options);
        }

        (CopyItem::Batch(new), Some(CopyItem::Batch(old)))
            if options.in_use && may_write && old.open > 0 && step.contents_differ() =>
        {
            let uncancelled_jobs = new.open + new.completed + new.dead;
            if uncancelled_jobs == 0 {
                step.keep_target();
            } else {
                step.mark_conflict(BATCH_IN_USE, options);
            }
        }
        _ => {}
    }
    None
}

fn to_job_ref(id: &ExportedJobIdReservation) -> JobRef {
    JobRef {
        queue: id.queue.clone(),
        id: id.id.clone(),
    }
}
