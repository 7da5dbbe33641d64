//! Records a handler's follow-up jobs, and checks them by the runner's rules
//! (`runner/crates/sandbox/src/capabilities/jobs`). A test of the runner compares the two.

use std::collections::BTreeSet;
use std::time::SystemTime;

pub(crate) use hourhand_jobs::__private::JobFields as NewJob;
use hourhand_jobs::__private::{check_id, check_meta_size, check_name, check_ranges, reserved};

use super::{EnqueuedJob, recorder};
use crate::{Context, Refused, host};

const JOBS_MAX: usize = 2_000;
const LANES_MAX: usize = 64;
const ALL_PAYLOADS_BYTES_MAX: usize = 4 << 20;

/// The metadata that the runner attaches itself. It drops a handler's values for these keys.
const RUNNER_META_KEYS: [&str; 4] = [
    META_DEPTH,
    META_PARENT,
    "hourhand.receipt",
    "hourhand.outbox_row",
];
const META_DEPTH: &str = "hourhand.depth";
const META_PARENT: &str = "hourhand.parent";

/// Records a follow-up job, and returns its id. A run may use its own id only to hand over.
pub(crate) fn enqueue(job: &NewJob) -> Result<String, Refused> {
    let host = recorder::require_host()?;
    let mut tracker = host.tracker.borrow_mut();
    let queue = match tracker.renamed {
        Some((alias, kind)) if job.queue_or_default() == alias => kind,
        _ => job.queue_or_default(),
    };
    let has_own_id = match &job.id {
        Some(id) => format!("{queue}/{id}") == host.jobs.borrow().parent,
        None => false,
    };

    if has_own_id && tracker.may_hand_over() {
        let id = record_job(job)?;
        tracker.has_handed_over = true;
        return Ok(id);
    }

    tracker.ensure_inside_step("an enqueue or a send");
    if has_own_id && tracker.run_id.is_some() {
        return Err(invalid(
            "the run keeps its own id until it ends: choose another id, or hand over outside a step".to_owned(),
        ));
    }
    record_job(job)
}

pub(super) fn record_job(job: &NewJob) -> Result<String, Refused> {
    recorder::require_host()?
        .jobs
        .borrow_mut()
        .record_job(job.clone(), host::now())
}

/// The jobs that an attempt has enqueued so far.
pub(super) struct FollowUpJobs {
    /// The running job, as `queue/id`.
    parent: String,
    /// The parent's metadata, which the handler may pass on.
    inherited: Vec<(String, String)>,
    enqueued: Vec<EnqueuedJob>,
    payload_bytes: usize,
    /// The number of jobs of earlier steps.
    earlier_job_count: usize,
}

impl FollowUpJobs {
    pub(super) fn new(job: &Context, earlier_job_count: usize) -> Self {
        let parent = format!("{}/{}", job.queue, job.id);
        Self {
            parent,
            inherited: job.meta.clone(),
            enqueued: Vec::new(),
            payload_bytes: 0,
            earlier_job_count,
        }
    }

    /// Checks and records a job, and returns its id.
    fn record_job(&mut self, job: NewJob, now: SystemTime) -> Result<String, Refused> {
        check_name(&job.kind).map_err(invalid)?;
        self.check_attempt_limits(job.payload.len())?;

        let event_job_id = reserved::event_job_id(&job).map_err(invalid)?;
        let id = match event_job_id.or(job.id.clone()) {
            Some(id) => id,
            None => format!("child-{}", self.earlier_job_count + self.enqueued.len()),
        };
        if let Some(chosen_id) = &job.id {
            check_id(chosen_id).map_err(invalid)?;
        }

        let queue = job.queue_or_default().to_owned();
        check_name(&queue).map_err(invalid)?;
        check_ranges(&job, now).map_err(invalid)?;
        self.check_meta(job.clone()).map_err(invalid)?;
        self.check_lane_limit(&queue, &job.kind)?;

        self.payload_bytes += job.payload.len();
        self.enqueued.push(EnqueuedJob {
            id: id.clone(),
            queue,
            kind: job.kind,
            priority: job.priority,
            due: job.due,
            max_attempts: job.max_attempts,
            timeout: job.timeout,
            meta: job.meta,
            payload: job.payload,
        });
        Ok(id)
    }

    /// Removes and returns the jobs, in the order in which they were enqueued.
    pub(super) fn take(&mut self) -> Vec<EnqueuedJob> {
        std::mem::take(&mut self.enqueued)
    }

    fn check_attempt_limits(&self, payload: usize) -> Result<(), Refused> {
        if self.enqueued.len() >= JOBS_MAX {
            return Err(Refused::Limit(format!(
                "an attempt may enqueue at most {JOBS_MAX} jobs"
            )));
        }

        let total = self.payload_bytes + payload;
        if total > ALL_PAYLOADS_BYTES_MAX {
            return Err(Refused::Limit(format!(
                "the jobs that an attempt enqueues would have {total} bytes of payload together: expected at most \
                 {ALL_PAYLOADS_BYTES_MAX}"
            )));
        }
        Ok(())
    }

    fn check_meta(&self, mut job: NewJob) -> Result<(), String> {
        // The runner's own entries count too. They replace the handler's entries with those keys.
        job.meta
            .retain(|(key, _)| !RUNNER_META_KEYS.contains(&key.as_str()));
        let runner_bytes = META_DEPTH.len() + "1".len() + META_PARENT.len() + self.parent.len();

        // The runner reads this entry, and removes it.
        if job.id.is_none() && job.meta_value("hourhand.on_conflict").is_some() {
            return Err("on_conflict: expected an id beside it, got none".to_owned());
        }
        job.meta.retain(|(key, _)| key != "hourhand.on_conflict");

        check_meta_size(&job.meta, runner_bytes)?;
        reserved::check_metadata(&job, &self.inherited)
    }

    fn check_lane_limit(&self, queue: &str, kind: &str) -> Result<(), Refused> {
        let mut lanes: BTreeSet<_> = self
            .enqueued
            .iter()
            .map(|job| (&*job.queue, &*job.kind))
            .collect();
        lanes.insert((queue, kind));

        if lanes.len() > LANES_MAX {
            return Err(Refused::Limit(format!(
                "the jobs that an attempt enqueues may go to at most {LANES_MAX} queues and kinds"
            )));
        }
        Ok(())
    }
}

fn invalid(text: String) -> Refused {
    Refused::Invalid(text)
}
