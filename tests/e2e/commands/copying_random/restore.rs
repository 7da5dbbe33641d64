//! The rules for a copy from a backup into the store that it was made from.

use hourhand_core::job::JobState;

use super::contents::{Contents, Job, What, keys_of};
use super::expected::Expected;
use super::rules::Rule;

pub fn expected(backup: &Contents, target: &Contents) -> Expected {
    let mut expected = Expected::default();
    let mut may_leave_out = backup.slots != target.slots;
    for serial in keys_of([&backup.jobs, &target.jobs]) {
        let right = match (backup.jobs.get(&serial), target.jobs.get(&serial)) {
            // It is open whether a job that a copy has cancelled is missing.
            (Some(cancelled), None) if cancelled.change == 0 => vec![None, Some(cancelled.clone())],
            (Some(job), Some(cancelled)) if cancelled.change == 0 => {
                expected.rules.push((Rule::Open, What::Job));
                may_leave_out = true;
                vec![
                    Some(cancelled.clone()),
                    restored(job, target).1.pop().flatten(),
                ]
            }
            (Some(missing), None) => {
                let (rule, right) = restored(missing, target);
                may_leave_out |= rule == Rule::Open;
                expected.rules.push((rule, What::Job));
                right
            }
            (_, there) => vec![there.cloned()],
        };
        expected.jobs.insert(serial, right);
    }
    for key in keys_of([&backup.things, &target.things]) {
        let (what, thing) = (key.0, target.things.get(&key));
        if [What::Schedule, What::Token].contains(&what) && thing.is_none() {
            expected.named.insert(key.1.clone());
            expected.rules.push((Rule::BackupIsLeftOut, what));
        }
        // The manual doesn't say whether a job from a backup joins its batch again.
        let is_of_it = |job: &Job| job.batch() == Some(&key.1);
        let gets_jobs = backup
            .jobs
            .iter()
            .any(|(serial, job)| is_of_it(job) && is_missing(*serial, target));
        expected.things.insert(
            key,
            if gets_jobs {
                vec![]
            } else {
                vec![thing.cloned()]
            },
        );
    }
    expected.exit_codes = match (expected.named.is_empty(), may_leave_out) {
        (false, _) => vec![1],
        (true, true) => vec![0, 1],
        (true, false) => vec![0],
    };
    expected
}

/// Whether a store has no such job, or only one that a copy has cancelled.
pub fn is_missing(serial: u64, target: &Contents) -> bool {
    target.jobs.get(&serial).is_none_or(|job| job.change == 0)
}

/// What becomes of a job that the target doesn't have.
fn restored(job: &Job, target: &Contents) -> (Rule, Vec<Option<Job>>) {
    let (rule, comes_as) = match job.view.state {
        JobState::Scheduled => (Rule::BackupWaitsAgain, job.clone()),
        JobState::Ready => (Rule::BackupBecomesDead, job.ended_as(JobState::Dead)),
        _ => (Rule::BackupHasEnded, job.clone()),
    };
    match target.knows_id(job.id()) {
        // The id may show that this job has ended, or that another has replaced it.
        true => (Rule::Open, vec![None, Some(comes_as)]),
        false => (rule, vec![Some(comes_as)]),
    }
}
