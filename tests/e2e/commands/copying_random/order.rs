//! The order of the jobs of a key, and the ids of waiting jobs, after a copy.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::JobId;

use super::contents::{Contents, Job};

/// Maps the source's places to the target's, as of the earlier copies in one direction.
#[derive(Default)]
pub struct CopiedPlaces {
    /// For each place in the source, the last place in the target that doesn't come after it.
    in_target: BTreeMap<u64, u64>,
}

impl CopiedPlaces {
    /// Notes the places that a copy has met for the first time. They follow all that the target had.
    pub fn note(&mut self, source: &Contents, before: &Contents, after: &Contents) {
        let mut jobs = Vec::from_iter(&source.jobs);
        jobs.retain(|(_, job)| !self.in_target.contains_key(&job.place));
        jobs.sort_by_key(|(_, job)| job.place);

        let mut last_place = before.jobs.values().map(|job| job.place).max().unwrap_or(0);
        for (serial, job) in jobs {
            if let Some(copied) = after.jobs.get(serial) {
                last_place = last_place.max(copied.place);
            }
            self.in_target.insert(job.place, last_place);
        }
    }

    /// Where an arriving job belongs in the target. It comes last, unless it has inherited a place that was copied before.
    fn rank(&self, in_source: &Job) -> (u64, u64) {
        let in_target = self.in_target.get(&in_source.place);
        (in_target.copied().unwrap_or(u64::MAX), in_source.place)
    }
}

/// The waiting jobs with an ordering key, in the order of their line.
fn line<'a>(contents: &'a Contents, key: &str) -> Vec<(u64, &'a Job)> {
    let of_key = contents
        .jobs
        .iter()
        .filter(|(_, job)| job.waits() && job.ordering_key() == Some(key));
    let mut line: Vec<_> = of_key.map(|(serial, job)| (*serial, job)).collect();
    line.sort_by_key(|(_, job)| job.position);
    line
}

/// Checks a key whose jobs have changed in one store at a time. Returns whether two of its jobs have one due time.
pub fn check_same_line(key: &str, source: &Contents, after: &Contents) -> bool {
    let seen = |contents| -> Vec<(u64, bool)> {
        line(contents, key)
            .iter()
            .map(|(serial, job)| (*serial, job.view.blocked.is_some()))
            .collect()
    };
    assert_eq!(
        seen(after),
        seen(source),
        "the jobs of {key} in their order, and whether they are blocked"
    );
    line(after, key)
        .windows(2)
        .any(|pair| pair[0].1.view.due_ms == pair[1].1.view.due_ms)
}

/// Checks any key. Only a waiting job blocks others. Of the jobs with one due time, those that were there keep their order.
/// The new ones follow in the source's order, except that a replacement has the place of the job that it has replaced.
pub fn check_merged_line(
    key: &str,
    source: &Contents,
    before: &Contents,
    after: &Contents,
    copied_earlier: &BTreeSet<u64>,
    copied_places: &CopiedPlaces,
) {
    for (serial, job) in line(after, key) {
        let by = job
            .view
            .blocked
            .as_ref()
            .and_then(|blocked| blocked.by.as_ref());
        let waits = |id: &JobId| {
            line(after, key)
                .iter()
                .any(|(_, other)| other.view.job.id == *id)
        };
        assert!(
            by.is_none_or(waits),
            "j{serial} is blocked by {by:?}, which doesn't wait"
        );
    }
    let places = line(after, key).into_iter().filter_map(|(serial, job)| {
        let rank = match before.jobs.get(&serial) {
            Some(old) if old.is_like(job) => (old.place, 0),
            Some(_) => return None,
            // A job that comes back is not new: it may be older than those that stayed.
            None if copied_earlier.contains(&serial) => return None,
            None => copied_places.rank(&source.jobs[&serial]),
        };
        Some((job.view.due_ms, rank, serial))
    });
    let places: Vec<_> = places.collect();
    assert!(
        places.is_sorted(),
        "the jobs of {key} by due time, place in the target, place in the source, serial: {places:?}"
    );
}

/// Checks that a waiting job is still found by its id, unless another job had that id in its store.
pub fn check_ids(source: &Contents, before: &Contents, after: &Contents) {
    let waiting = || after.jobs.iter().filter(|(_, job)| job.waits());
    let held: BTreeSet<&str> = waiting()
        .filter(|(_, job)| job.holds_id())
        .map(|(_, job)| job.id())
        .collect();
    for (serial, job) in waiting().filter(|(_, job)| !held.contains(job.id())) {
        let versions = [source, before]
            .into_iter()
            .filter_map(|contents| contents.jobs.get(serial));
        let had_lost_it = versions.into_iter().any(|version| !version.holds_id());
        assert!(had_lost_it, "j{serial} waits, and has lost its id: {job}");
    }
}
