//! The rules of docs/reference/store-copy.md for a copy between two stores.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::job::JobState;
use hourhand_store::BatchState;

use super::contents::{Contents, Job, Thing, What, keys_of};
use super::expected::Expected;
use super::rules::Rule;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prefer {
    Source,
    Target,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Certainty {
    #[default]
    No,
    /// The manual leaves it open.
    Maybe,
    Yes,
}

/// What the model remembers of the last copy.
#[derive(Default)]
pub struct LastCopy {
    /// What its source held.
    source: Contents,
    /// The jobs that are ended or missing in both stores, but in different ways. Neither way is the later one.
    pub ended_apart: BTreeSet<u64>,
    /// The jobs that a backup has brought back, until both stores have the same version.
    pub restored: BTreeSet<u64>,
}

/// The model of one copy.
pub struct Merge<'a> {
    source: &'a Contents,
    target: &'a Contents,
    /// The jobs that have completed in the target.
    completed: &'a BTreeSet<u64>,
    last: &'a LastCopy,
    prefer: Option<Prefer>,
    conflict: Certainty,
    /// Whether a job is left out without a conflict.
    leaves_out: Certainty,
    /// The jobs that `--prefer` may decide.
    pub disputed: BTreeSet<u64>,
    pub expected: Expected,
}

impl<'a> Merge<'a> {
    pub fn new(
        source: &'a Contents,
        target: &'a Contents,
        completed: &'a BTreeSet<u64>,
        last: &'a LastCopy,
        prefer: Option<Prefer>,
    ) -> Self {
        let (conflict, leaves_out, disputed, expected) = Default::default();
        let mut merge = Self {
            source,
            target,
            completed,
            last,
            prefer,
            conflict,
            leaves_out,
            disputed,
            expected,
        };
        for key in keys_of([&source.things, &target.things]) {
            merge.decide_thing(key);
        }
        let mut by_id: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
        for (serial, job) in [source, target, &last.source]
            .into_iter()
            .flat_map(|contents| &contents.jobs)
        {
            by_id.entry(job.id()).or_default().insert(*serial);
        }
        for (id, serials) in by_id {
            serials.iter().for_each(|serial| merge.decide_job(*serial));
            merge.decide_id(id, &serials);
        }
        merge.expected.exit_codes = match (merge.conflict, prefer) {
            (Certainty::No, _) => vec![0],
            (Certainty::Maybe, None) => vec![0, 4],
            (Certainty::Yes, None) => vec![4],
            (Certainty::Yes, Some(Prefer::Target)) => vec![1],
            (_, Some(_)) => vec![0, 1],
        };
        if merge.leaves_out != Certainty::No && merge.expected.exit_codes.contains(&0) {
            merge
                .expected
                .exit_codes
                .retain(|code| *code != 0 || merge.leaves_out == Certainty::Maybe);
            merge.expected.exit_codes.push(1);
        }
        merge
    }

    /// The memory of this copy, once it has given the target these contents.
    pub fn done(&self, after: &Contents) -> LastCopy {
        let is_apart = |serial: &u64| {
            let [source, target, last] = self.versions(*serial);
            let after = after.jobs.get(serial);
            let had_own_end = change(target) != change(last);
            !waits(source)
                && !waits(after)
                && change(source) != change(after)
                && (source.is_none() || had_own_end || self.last.ended_apart.contains(serial))
        };
        let ended_apart = keys_of([&self.source.jobs, &after.jobs])
            .into_iter()
            .filter(is_apart)
            .collect();
        let differs =
            |serial: &u64| change(self.source.jobs.get(serial)) != change(after.jobs.get(serial));
        let restored = self.last.restored.iter().copied().filter(differs).collect();
        LastCopy {
            source: self.source.clone(),
            ended_apart,
            restored,
        }
    }

    /// The ids that the source has begun to remember since the last copy, and that no job in the target has.
    pub fn ids_to_remember(&self) -> Vec<&'a str> {
        let is_new = |id: &&String| {
            self.source
                .jobs
                .values()
                .all(|job| job.change > 0 || job.id() != *id)
                && !self.last.source.kept_ids.contains_key(*id)
                && [self.target, &self.last.source]
                    .iter()
                    .flat_map(|it| it.jobs.values())
                    .all(|job| job.id() != *id)
        };
        self.source
            .kept_ids
            .keys()
            .filter(is_new)
            .map(String::as_str)
            .collect()
    }

    /// Whether the target has changed a job with this ordering key since the last copy.
    pub fn has_own_jobs(&self, key: &str) -> bool {
        keys_of([&self.target.jobs, &self.last.source.jobs])
            .into_iter()
            .any(|serial| {
                let [_, target, last] = self.versions(serial);
                let is_same = target
                    .zip(last)
                    .is_some_and(|(target, last)| target.is_like(last));
                let mut versions = target.into_iter().chain(last);
                !is_same && versions.any(|job| job.waits() && job.ordering_key() == Some(key))
            })
    }

    fn hit(&mut self, rule: Rule, what: What) {
        self.expected.rules.push((rule, what));
    }

    fn note_conflict(&mut self, conflict: Certainty, what: What, name: &str) {
        self.conflict = self.conflict.max(conflict);
        if conflict == Certainty::Maybe {
            return self.hit(Rule::Open, what);
        }
        match self.prefer {
            None => drop(self.expected.named.insert(name.to_owned())),
            Some(Prefer::Source) => self.hit(Rule::PreferSource, what),
            Some(Prefer::Target) => self.hit(Rule::PreferTarget, what),
        }
    }

    fn decide_thing(&mut self, key: (What, String)) {
        let [source, target, last] =
            [self.source, self.target, &self.last.source].map(|it| it.things.get(&key));
        let text = |thing: Option<&'a Thing>| thing.map(|thing| &thing.text);
        let step = |thing: Option<&Thing>| thing.map(|thing| thing.step);
        let has_hidden_conflict = self.hides_conflict(&key, self.source, self.target)
            || self.hides_conflict(&key, self.target, self.source);

        let (rule, right) = match (text(source) != text(last), text(target) != text(last)) {
            _ if has_hidden_conflict => {
                self.note_conflict(Certainty::Yes, key.0, &key.1);
                // With `--prefer`, the members that arrive add to the numbers of the store that wins.
                (Some(Rule::Conflict), vec![])
            }
            (false, false) if step(source) > step(target) => {
                (Some(Rule::FurtherInSource), vec![source])
            }
            (false, false) => (
                (step(source) < step(target)).then_some(Rule::FurtherInTarget),
                vec![target],
            ),
            (true, false) => (
                Some(from_source(source.is_some(), last.is_some())),
                vec![source],
            ),
            (false, true) => (Some(from_target(target.is_some())), vec![target]),
            // The numbers of a batch may also be added up: the ledger checks them.
            (true, true) if key.0 == What::Batch => {
                self.note_conflict(Certainty::Maybe, key.0, &key.1);
                (None, vec![])
            }
            (true, true) if text(source) == text(target) => {
                (Some(Rule::SameInBoth), vec![source, target])
            }
            (true, true) => {
                self.note_conflict(Certainty::Yes, key.0, &key.1);
                (
                    Some(Rule::Conflict),
                    vec![if self.prefer == Some(Prefer::Source) {
                        source
                    } else {
                        target
                    }],
                )
            }
        };
        self.expected.rules.extend(rule.map(|rule| (rule, key.0)));
        self.expected.things.insert(
            key,
            right.into_iter().map(Option::<&Thing>::cloned).collect(),
        );
    }

    /// Whether one store has retried a member of an open batch and has its old numbers again, while members have ended in the other.
    fn hides_conflict(&self, key: &(What, String), one: &Contents, other: &Contents) -> bool {
        let (what, name) = key;
        let last = &self.last.source;
        let ended_members = |contents: &Contents| {
            let batch = contents.batches.get(name)?;
            (batch.state == BatchState::Open).then_some([
                batch.completed,
                batch.dead,
                batch.cancelled,
            ])
        };
        let is_retried_member = |(serial, job): (&u64, &Job)| {
            let had_ended = last
                .jobs
                .get(serial)
                .is_some_and(|earlier| !earlier.waits());
            had_ended && job.is_awaited_by_batch && job.batch() == Some(name)
        };

        let has_old_numbers =
            ended_members(one).is_some() && one.things.get(key) == last.things.get(key);
        let has_other_changed =
            ended_members(other).is_some() && ended_members(other) != ended_members(last);
        *what == What::Batch
            && has_old_numbers
            && has_other_changed
            && one.jobs.iter().any(is_retried_member)
    }

    /// A job in the source, in the target, and at the last copy. Only the target's counts if a copy has cancelled it.
    fn versions(&self, serial: u64) -> [Option<&'a Job>; 3] {
        let [source, last] = [self.source, &self.last.source]
            .map(|contents| contents.jobs.get(&serial).filter(|job| job.change > 0));
        [source, self.target.jobs.get(&serial), last]
    }

    fn decide_job(&mut self, serial: u64) {
        let [source, target, last] = self.versions(serial);
        let is_apart = self.last.ended_apart.contains(&serial);
        let (in_source, in_target) = (
            change(source) != change(last),
            change(target) != change(last),
        );
        let either = || vec![source.cloned(), target.cloned()];
        let mut conflict = Certainty::No;
        let (rule, right) = match (in_source, in_target) {
            _ if source.is_none() && target.is_none() => (None, vec![None]),
            _ if is_apart && !waits(source) && !waits(target) => {
                (None, [either(), vec![None]].concat())
            }
            _ if is_apart && waits(source) != waits(target) => {
                conflict = Certainty::Maybe;
                (
                    None,
                    vec![if waits(source) { source } else { target }.cloned()],
                )
            }
            (false, false) => match progress(source).cmp(&progress(target)) {
                std::cmp::Ordering::Greater => (Some(Rule::FurtherInSource), vec![source.cloned()]),
                std::cmp::Ordering::Less => (Some(Rule::FurtherInTarget), vec![target.cloned()]),
                std::cmp::Ordering::Equal => (None, either()),
            },
            (true, false) => (
                Some(from_source(source.is_some(), last.is_some())),
                as_in_source(source, target),
            ),
            (false, true) => (Some(from_target(target.is_some())), vec![target.cloned()]),
            (true, true) if !waits(source) && !waits(target) => (Some(Rule::EndedInBoth), either()),
            (true, true)
                if source
                    .zip(target)
                    .is_some_and(|(source, target)| source.is_like(target)) =>
            {
                (Some(Rule::SameInBoth), either())
            }
            (true, true) => {
                conflict = Certainty::Yes;
                (Some(Rule::Conflict), vec![])
            }
        };
        self.expected
            .rules
            .extend(rule.map(|rule| (rule, What::Job)));
        self.expected.jobs.insert(serial, right);
        // It is open whether a backup changes a job if it brings back an earlier version.
        let is_older = |job| change(job).is_some() && change(job) < change(last);
        let meets_other =
            self.last.restored.contains(&serial) && change(source).and(change(target)).is_some();
        if is_older(source) || is_older(target) || meets_other {
            conflict = conflict.min(Certainty::Maybe);
            self.expected
                .jobs
                .entry(serial)
                .or_default()
                .extend(either());
            self.allow_batch_without(source, target);
        }
        // The manual doesn't say whether a last job changes when it gets its numbers.
        if let (Some(source), Some(target)) = (source, target)
            && source.awaited_batch().is_some()
            && source.payload() != target.payload()
            && (in_target || source.payload().is_empty() && in_source)
        {
            conflict = conflict.max(Certainty::Maybe);
        }
        self.dispute(serial, conflict);
        if let Some(job) = source.filter(|job| job.waits() && !in_source && target.is_none()) {
            self.decide_missing(serial, job);
        }
    }

    /// If a member that waits in the source may stay ended in the target, its batch may have one open member fewer.
    fn allow_batch_without(&mut self, source: Option<&Job>, target: Option<&Job>) {
        let member = source.filter(|job| job.is_awaited_by_batch && !waits(target));
        let Some(name) = member.and_then(Job::batch) else {
            return;
        };
        let mut batch = self.source.batches[name].clone();
        let key = (What::Batch, name.to_owned());
        let right = self.expected.things.entry(key).or_default();

        if right.contains(&Some(Thing::of_batch(&batch))) {
            batch.open -= 1;
            right.push(Some(Thing::of_batch(&batch)));
        }
    }

    /// Decides about a job that waits in the source, and that the target has had. It has run there, or was deleted.
    fn decide_missing(&mut self, serial: u64, job: &Job) {
        let is_due = job.view.state == JobState::Ready;
        // A copy can only count how many due jobs have completed in a queue, so it may name all or none.
        let is_explained = |(serial, other): (&u64, &Job)| {
            let is_missing = other.view.state == JobState::Ready
                && other.view.job.queue == job.view.job.queue
                && self.last.source.jobs.contains_key(serial)
                && !self.target.jobs.contains_key(serial);
            !is_missing || self.completed.contains(serial)
        };
        if is_due && self.source.jobs.iter().all(is_explained) {
            return;
        }
        let is_deleted = !is_due && !self.target.knows_id(job.id());
        self.hit(
            if is_deleted {
                Rule::DeletedInTarget
            } else {
                Rule::Open
            },
            What::Job,
        );
        let certainty = if is_deleted {
            Certainty::Yes
        } else {
            Certainty::Maybe
        };
        if self.prefer == Some(Prefer::Source) {
            return self.follow_preference(serial, certainty);
        }
        self.leaves_out = self.leaves_out.max(certainty);
        self.expected
            .named
            .extend(is_deleted.then(|| job.id().to_owned()));
    }

    fn dispute(&mut self, serial: u64, conflict: Certainty) {
        let [source, target, _] = self.versions(serial);
        let Some(job) = source.or(target).filter(|_| conflict != Certainty::No) else {
            return;
        };
        self.note_conflict(conflict, What::Job, job.id());
        self.follow_preference(serial, conflict);
    }

    /// Lets `--prefer` decide about a job: alone if that is certain, and otherwise as one more right result.
    fn follow_preference(&mut self, serial: u64, certainty: Certainty) {
        let [source, target, _] = self.versions(serial);
        let preferred = match self.prefer {
            None => return,
            Some(Prefer::Source) => as_in_source(source, target),
            Some(Prefer::Target) => vec![target.cloned()],
        };
        let right = self.expected.jobs.entry(serial).or_default();
        if certainty == Certainty::Yes {
            right.clear();
        }
        right.extend(preferred);
        self.disputed.insert(serial);
        // A job that waits again may count in its batch again.
        if let Some(batch) = source.or(target).and_then(Job::batch) {
            self.expected
                .things
                .insert((What::Batch, batch.to_owned()), vec![]);
        }
    }

    /// Decides between the jobs that have had one id.
    fn decide_id(&mut self, id: &str, serials: &BTreeSet<u64>) {
        // The jobs that only one of the stores has, and that no copy has seen.
        let own = |side: usize| -> Vec<(u64, &'a Job)> {
            let versions = serials
                .iter()
                .map(|serial| (*serial, self.versions(*serial)));
            let own = versions.filter(|(_, versions)| versions.iter().flatten().count() == 1);
            own.filter_map(|(serial, versions)| {
                Some((serial, versions[side].filter(|job| job.change > 0)?))
            })
            .collect()
        };
        let (in_source, in_target) = (own(0), own(1));
        let arrives = in_source
            .iter()
            .find(|(_, job)| job.waits() && job.holds_id());
        let holder = in_target.iter().find(|(_, job)| job.holds_id());
        match (arrives, holder) {
            (Some((new, _)), Some((old, holder))) if holder.waits() => {
                self.hit(Rule::TwoWaitWithOneId, What::Job);
                self.dispute(*new, Certainty::Yes);
                self.dispute(*old, Certainty::Yes);
            }
            (Some((new, _)), Some((later, job)))
                if later > new
                    && job.view.state != JobState::Cancelled
                    && self.target.kept_ids.contains_key(id) =>
            {
                self.hit(Rule::LaterJobUsedTheId, What::Job);
                self.dispute(*new, Certainty::Yes);
            }
            (Some(_), _) if serials.len() > 1 => self.hit(Rule::IdIsUsedAgain, What::Job),
            _ => {}
        }
        // Otherwise it is open what happens if both stores have used an id for different jobs. One of those may have replaced a job.
        let has_used = |side: usize, contents: &Contents| {
            let kept = contents.kept_ids.get(id).filter(|kept| !kept.has_record);
            let known = self.last.source.kept_ids.get(id);
            let for_another =
                kept.is_some_and(|kept| known.is_none_or(|known| known.due_ms != kept.due_ms));
            let mut versions = serials.iter().map(|serial| self.versions(*serial));
            (
                for_another,
                for_another
                    || versions
                        .any(|it| change(it[side]).unwrap_or(0) != change(it[2]).unwrap_or(0)),
            )
        };
        let (by_source, by_target) = (has_used(0, self.source), has_used(1, self.target));
        let any_waits = serials
            .iter()
            .any(|serial| self.versions(*serial)[..2].iter().any(|job| waits(*job)));
        if by_source.1
            && by_target.1
            && any_waits
            && (serials.len() > 1 || by_source.0 || by_target.0)
        {
            serials
                .iter()
                .for_each(|serial| self.dispute(*serial, Certainty::Maybe));
        }
    }
}

fn change(job: Option<&Job>) -> Option<u64> {
    job.map(|job| job.change).filter(|change| *change > 0)
}

fn waits(job: Option<&Job>) -> bool {
    job.is_some_and(Job::waits)
}

/// How far a waiting job has got: its attempts, and whether a last job has its numbers.
fn progress(job: Option<&Job>) -> Option<(u32, bool)> {
    job.filter(|job| job.waits())
        .map(|job| (job.view.attempt, !job.payload().is_empty()))
}

fn as_in_source(source: Option<&Job>, target: Option<&Job>) -> Vec<Option<Job>> {
    match (source, target) {
        (None, Some(target)) if target.waits() => {
            vec![Some(target.ended_as(JobState::Cancelled)), None]
        }
        (None, Some(target)) => vec![Some(target.clone()), None],
        _ => vec![source.cloned()],
    }
}

fn from_source(is_there: bool, was_there: bool) -> Rule {
    match (is_there, was_there) {
        (false, _) => Rule::RemovedFromSource,
        (true, false) => Rule::NewInSource,
        (true, true) => Rule::ChangedInSource,
    }
}

fn from_target(is_there: bool) -> Rule {
    if is_there {
        Rule::ChangedInTarget
    } else {
        Rule::RemovedFromTarget
    }
}
