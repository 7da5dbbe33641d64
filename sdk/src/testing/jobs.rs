//! Records a handler's follow-up jobs, and checks them by the runner's rules
//! (`runner/crates/sandbox/src/capabilities/jobs`). A test of the runner compares the two.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use super::reserved::{self, META_DEPTH, META_PARENT, RUNNER_META_KEYS};
use super::{EnqueuedJob, recorder};
pub(crate) use crate::enqueue::NewJob;
use crate::spans::millis_rounded_up;
use crate::{Context, Due, Refused, host};

const JOBS_MAX: usize = 2_000;
const LANES_MAX: usize = 64;
const ALL_PAYLOADS_BYTES_MAX: usize = 4 << 20;
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
const META_BYTES_MAX: usize = 4 << 10;
const NAME_BYTES_MAX: usize = 128;
const ID_BYTES_MAX: usize = 200;
const ATTEMPTS_MAX: u32 = 1_000;
const TIMEOUT_MS_MAX: u64 = 86_400_000;
/// 100 years.
pub(super) const DELAY_MS_MAX: u64 = 3_155_760_000_000;
const DAY_MS: u64 = 86_400_000;

/// Records a follow-up job, and returns its id. A run may use its own id only to hand over.
pub(crate) fn enqueue(job: &NewJob) -> Result<String, Refused> {
    let host = recorder::require_host()?;
    let mut tracker = host.tracker.borrow_mut();
    let queue = job.queue.as_ref().unwrap_or(&job.kind);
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
        check_name(&job.kind)?;
        self.check_attempt_limits(job.payload.len())?;

        let event_job_id = reserved::event_job_id(&job).map_err(invalid)?;
        let id = match event_job_id.or(job.id.clone()) {
            Some(id) => id,
            None => format!("child-{}", self.earlier_job_count + self.enqueued.len()),
        };
        if let Some(chosen_id) = &job.id {
            check_id(chosen_id)?;
        }

        let queue = job.queue.clone().unwrap_or_else(|| job.kind.clone());
        check_name(&queue)?;
        check_ranges(&job, now)?;
        self.check_meta(&job.meta)?;
        reserved::check_metadata(&job, &self.inherited).map_err(invalid)?;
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

    fn check_meta(&self, meta: &[(String, String)]) -> Result<(), Refused> {
        // The runner's own entries count too. They replace the handler's entries with those keys.
        let mut bytes = META_DEPTH.len() + "1".len() + META_PARENT.len() + self.parent.len();
        for (key, value) in meta {
            if !RUNNER_META_KEYS.contains(&key.as_str()) {
                bytes += key.len() + value.len();
            }
        }
        if bytes > META_BYTES_MAX {
            return Err(invalid(format!(
                "meta of {bytes} bytes: expected at most {META_BYTES_MAX}"
            )));
        }

        if meta.iter().any(|(key, _)| key.is_empty()) {
            return Err(invalid(
                "empty meta key: expected a name before the value".to_owned(),
            ));
        }
        Ok(())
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

fn check_name(name: &str) -> Result<(), Refused> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().all(is_allowed)
        && !name.starts_with(['.', '-'])
    {
        return Ok(());
    }

    Err(invalid(format!(
        "invalid name {name:?}: expected 1 to {NAME_BYTES_MAX} characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _"
    )))
}

pub(super) fn check_id(id: &str) -> Result<(), Refused> {
    if (1..=ID_BYTES_MAX).contains(&id.len())
        && id.trim() == id
        && !id.chars().any(char::is_control)
    {
        return Ok(());
    }

    Err(invalid(format!(
        "invalid id {id:?}: expected 1 to {ID_BYTES_MAX} bytes of UTF-8, no control characters, no white space at either end"
    )))
}

/// Checks the payload's size, the due time, the number of attempts and the timeout.
fn check_ranges(job: &NewJob, now: SystemTime) -> Result<(), Refused> {
    let payload = job.payload.len();
    if payload > PAYLOAD_BYTES_MAX {
        return Err(invalid(format!(
            "payload of {payload} bytes: expected at most {PAYLOAD_BYTES_MAX} (1 MiB)"
        )));
    }

    match job.due {
        Due::In(delay) if millis_rounded_up(delay) > DELAY_MS_MAX => {
            return Err(invalid(format!(
                "delay of {delay:?}: expected at most 100 years ({DELAY_MS_MAX} ms)"
            )));
        }
        // The limit is a day shorter, because the clocks of runner and store may differ.
        Due::At(time) if time > now + Duration::from_millis(DELAY_MS_MAX - DAY_MS) => {
            return Err(invalid(
                "due time: expected at most 100 years ahead".to_owned(),
            ));
        }
        _ => {}
    }

    if let Some(attempts) = job.max_attempts
        && !(1..=ATTEMPTS_MAX).contains(&attempts)
    {
        return Err(invalid(format!(
            "max_attempts of {attempts}: expected 1 to {ATTEMPTS_MAX}"
        )));
    }

    if let Some(timeout) = job.timeout
        && !(1..=TIMEOUT_MS_MAX).contains(&millis_rounded_up(timeout))
    {
        return Err(invalid(format!(
            "timeout of {timeout:?}: expected 1 ms to 24 h ({TIMEOUT_MS_MAX} ms)"
        )));
    }
    Ok(())
}

fn invalid(text: String) -> Refused {
    Refused::Invalid(text)
}
