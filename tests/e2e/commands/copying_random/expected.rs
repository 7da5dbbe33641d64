//! What a target may hold after a copy, and the comparison with what it holds.

use std::collections::{BTreeMap, BTreeSet};

use super::contents::{Contents, Job, Thing, What, keys_of, shown};
use super::rules::Rule;

#[derive(Default)]
pub struct Expected {
    /// The versions of each job that are right; `None` if it may be missing.
    pub jobs: BTreeMap<u64, Vec<Option<Job>>>,
    /// The same for other things. An empty list allows anything.
    pub things: BTreeMap<(What, String), Vec<Option<Thing>>>,
    pub exit_codes: Vec<i32>,
    /// What the command must name: conflicts, or what it leaves out.
    pub named: BTreeSet<String>,
    /// The rules that have decided.
    pub rules: Vec<(Rule, What)>,
}

impl Expected {
    /// Checks the target, and gives each of its jobs the `change` of the version that it has.
    pub fn check(&self, target: &mut Contents) {
        for serial in target.jobs.keys() {
            assert!(
                self.jobs.contains_key(serial),
                "neither store had j{serial}"
            );
        }
        for (serial, right) in &self.jobs {
            let job = target.jobs.get(serial);
            let is_it = |version: &&Option<Job>| match (version, job) {
                (Some(version), Some(job)) => version.is_like(job),
                (version, job) => version.is_none() && job.is_none(),
            };
            let Some(version) = right.iter().find(is_it) else {
                let right: Vec<String> = right
                    .iter()
                    .map(|version| shown(version.as_ref()))
                    .collect();
                panic!(
                    "j{serial} is: {}\n  expected: {}",
                    shown(job),
                    right.join("\n  or: ")
                );
            };
            if let (Some(version), Some(job)) = (version, target.jobs.get_mut(serial)) {
                job.change = version.change;
            }
        }
        for key in keys_of([&target.things])
            .into_iter()
            .chain(keys_of([&self.things]))
        {
            let (thing, right) = (target.things.get(&key).cloned(), self.things.get(&key));
            let is_right = right.is_some_and(|right| right.is_empty() || right.contains(&thing));
            assert!(is_right, "{key:?} is {thing:?}, expected one of {right:?}");
        }
        for (name, batch) in &target.batches {
            let is_open_member = |job: &&Job| job.is_awaited_by_batch && job.batch() == Some(name);
            let open_members = target.jobs.values().filter(is_open_member).count();
            assert_eq!(
                batch.open, open_members as u64,
                "the open members of {batch:?}"
            );
        }
        assert_eq!(
            target.slot_jobs, target.slots,
            "each schedule has its job, and there is no other"
        );
    }
}
