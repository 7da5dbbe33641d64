//! The host function `enqueue`. It checks a job against the manifest, and buffers it until the attempt completes.

use std::collections::BTreeSet;

use bytes::Bytes;
use hourhand_core::aliases::KindAliases;
use hourhand_core::clock;
use hourhand_core::effects::{
    CHILDREN_BYTES_MAX, CHILDREN_LANES_MAX, CHILDREN_MAX, META_DEPTH, META_PARENT,
};
use hourhand_core::job::facts::ReservedMetadata;
use hourhand_core::job::{
    ConcurrencyKey, DELAY_MS_MAX, DueTime, NewJob, OnConflict, Priority, facts,
};
use hourhand_core::names::{InvalidNameError, JobId, Name};
use hourhand_core::outcome::capped;
use hourhand_core::steps::event;

use super::AttemptId;
use super::grant::EnqueueGrant;
use crate::GuestJob;
use crate::attempt::bindings::hourhand::job::jobs;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::linkers::IntoHostFunctionReturn;
use crate::capabilities::{HostLinkers, steps};
use crate::grants::Grants;

/// The maximum length of a job's `source` field, in bytes: see [`NewJob::validate`].
const SOURCE_BYTES_MAX: usize = 256;

record!(jobs::NewJob {
    kind,
    queue,
    id,
    priority,
    due,
    max_attempts,
    timeout_ms,
    meta,
    payload
});
variant!(jobs::Priority { High, Normal, Low });
variant!(jobs::Due { In(ms), At(ms) });

/// Why a handler may not enqueue a job.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EnqueueRefusedError(String);

pub(crate) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add("jobs", "enqueue", enqueue)
}

pub(crate) async fn enqueue(
    guest: &mut GuestInstanceData,
    (mut job,): (jobs::NewJob,),
) -> wasmtime::Result<Result<String, Refusal>> {
    // First, because a job is recognized as the handler's own by its stored queue.
    if let Some(children) = &guest.capabilities.jobs {
        children.use_stored_names(&mut job);
    }

    let answer = match steps::admit_enqueue(guest, &job)? {
        Some(refusal) => Err(refusal),
        None => buffer_job(guest, job),
    };

    // Records a denial, which gives a dead letter its reason.
    let (answer,) = answer.record_and_convert(guest)?;
    Ok(answer)
}

fn buffer_job(guest: &mut GuestInstanceData, job: jobs::NewJob) -> Result<String, Refusal> {
    let manifest = guest.manifest_file();
    match (
        &mut guest.capabilities.jobs,
        &guest.capabilities.gateway.grants.enqueue,
    ) {
        (Some(jobs), Some(grant)) => jobs.add(job, grant, &manifest),
        _ => {
            let kind = Name::new(&job.kind).map_err(invalid_name)?;
            Err(kind_denial(&kind, None, &manifest))
        }
    }
}

/// Checks the jobs that an earlier attempt of `parent` has enqueued, as if its handler enqueued them now.
///
/// # Errors
/// The refusal of the first one that is not allowed.
pub fn recheck_enqueued_jobs(
    parent: &GuestJob,
    grants: &Grants,
    children: Vec<NewJob>,
) -> Result<Vec<NewJob>, EnqueueRefusedError> {
    let mut jobs = ChildJobBuffer::for_parent(parent);
    let manifest = grants.manifest_file_for(&parent.kind);

    for child in children {
        let added = match &grants.enqueue {
            Some(grant) => jobs.add(to_guest_request(child), grant, &manifest),
            None => Err(kind_denial(&child.kind, None, &manifest)),
        };
        added.map_err(|refusal| EnqueueRefusedError(refusal_text(refusal)))?;
    }
    Ok(jobs.into_jobs())
}

pub(crate) fn refusal_text(refusal: Refusal) -> String {
    let (Refusal::Denied(reason)
    | Refusal::Limit(reason)
    | Refusal::Invalid(reason)
    | Refusal::Unavailable(reason)) = refusal;
    reason
}

fn invalid_name(error: InvalidNameError) -> Refusal {
    Refusal::Invalid(error.to_string())
}

fn to_guest_request(job: NewJob) -> jobs::NewJob {
    jobs::NewJob {
        kind: job.kind.to_string(),
        queue: Some(job.queue.to_string()),
        id: job.id.map(|id| id.to_string()),
        priority: match job.priority {
            Priority::High => jobs::Priority::High,
            Priority::Normal => jobs::Priority::Normal,
            Priority::Low => jobs::Priority::Low,
        },
        due: match job.due {
            DueTime::In(ms) => jobs::Due::In(ms),
            DueTime::At(ms) => jobs::Due::At(ms),
        },
        max_attempts: job.max_attempts,
        timeout_ms: job.timeout_ms,
        meta: job.meta,
        payload: job.payload.into(),
    }
}

/// The jobs that an attempt has enqueued so far.
pub(crate) struct ChildJobBuffer {
    jobs: Vec<NewJob>,
    /// The distinct lanes (queue and kind) of the jobs.
    lanes: BTreeSet<(Name, Name)>,
    payload_bytes: usize,
    /// Their memory beside the payloads, in bytes.
    other_bytes: usize,
    id_prefix: Option<String>,
    parent: ParentJob,
    aliases: KindAliases,
}

/// What the enqueued jobs inherit.
struct ParentJob {
    attempt_id: AttemptId,
    /// The `queue/id` of the running job.
    job_ref: String,
    /// `queue/id` of the job that enqueued this one.
    enqueued_by: Option<String>,
    /// The reserved metadata of the running job, which its handler may pass on.
    reserved_meta: Vec<(String, String)>,
    source: String,
    traceparent: Option<String>,
    depth: u32,
}

impl ChildJobBuffer {
    pub(crate) fn for_parent(job: &GuestJob) -> Self {
        let reserved = job
            .meta
            .iter()
            .filter(|(key, _)| key.starts_with(facts::PREFIX));
        let traceparent = job.facts.iter().rfind(|(name, _)| name == "traceparent");

        let parent = ParentJob {
            attempt_id: job.attempt_id.clone(),
            job_ref: format!("{}/{}", job.queue, job.id),
            enqueued_by: ReservedMetadata::new(&job.meta).parent().map(str::to_owned),
            reserved_meta: reserved.cloned().collect(),
            source: capped(format!("job:{}/{}", job.kind, job.id), SOURCE_BYTES_MAX),
            traceparent: traceparent.map(|(_, value)| value.clone()),
            // Programs that enqueue jobs may have put any value into this metadata.
            depth: ReservedMetadata::new(&job.meta).depth().unwrap_or(0),
        };

        Self {
            jobs: Vec::new(),
            lanes: BTreeSet::new(),
            payload_bytes: 0,
            other_bytes: 0,
            id_prefix: None,
            parent,
            aliases: job.aliases.clone(),
        }
    }

    /// Gives a job of a renamed kind its alias. Invalid names stay, for [`add`](Self::add) to refuse.
    fn use_stored_names(&self, job: &mut jobs::NewJob) {
        if self.aliases.is_empty() {
            return;
        }

        let queue = job.queue.as_ref().unwrap_or(&job.kind);
        if let (Ok(mut kind), Ok(mut queue)) = (Name::new(&job.kind), Name::new(queue)) {
            self.aliases.apply(&mut kind, &mut queue);
            job.kind = kind.to_string();
            job.queue = Some(queue.to_string());
        }
    }

    /// Whether the grant has any name of this stored kind.
    fn is_granted(&self, kind: &Name, grant: &EnqueueGrant) -> bool {
        let mut new_names = self.aliases.new_names(kind.as_str());
        grant.allows(kind.as_str()) || new_names.any(|name| grant.allows(name.as_str()))
    }

    /// Adds a job and returns its id. `manifest` is the name of the file with the grant.
    pub(super) fn add(
        &mut self,
        mut job: jobs::NewJob,
        grant: &EnqueueGrant,
        manifest: &str,
    ) -> Result<String, Refusal> {
        let kind = Name::new(&job.kind).map_err(invalid_name)?;
        if !self.is_granted(&kind, grant) {
            return Err(kind_denial(&kind, Some(grant), manifest));
        }

        let on_conflict = take_on_conflict(&mut job).map_err(Refusal::Invalid)?;

        // An event gets its id from its run and its name.
        let has_id = job.id.is_some() || ReservedMetadata::new(&job.meta).event_name().is_none();
        let id = match job.id {
            Some(id) => id,
            None => self.generate_id().map_err(invalid_name)?.to_string(),
        };
        let queue = job.queue.unwrap_or_else(|| kind.to_string());

        // Check first whether the job is allowed, then whether it is valid.
        let depth = self.depth_of(&format!("{queue}/{id}"));
        self.check_limits(grant, depth, job.payload.len(), manifest)?;
        let id = JobId::new(&id).map_err(invalid_name)?;
        let queue = Name::new(&queue).map_err(invalid_name)?;

        let child = NewJob {
            id: has_id.then(|| id.clone()),
            kind,
            queue,
            priority: match job.priority {
                jobs::Priority::High => Priority::High,
                jobs::Priority::Normal => Priority::Normal,
                jobs::Priority::Low => Priority::Low,
            },
            due: match job.due {
                jobs::Due::In(ms) => DueTime::In(ms),
                jobs::Due::At(ms) => DueTime::At(ms),
            },
            age_ms: 0,
            payload: Bytes::from(job.payload),
            max_attempts: job.max_attempts,
            timeout_ms: job.timeout_ms,
            meta: self.child_meta(job.meta, depth).map_err(Refusal::Invalid)?,
            traceparent: self.parent.traceparent.clone(),
            source: self.parent.source.clone(),
            on_conflict,
        };
        let child = event::from_meta(child).map_err(|error| Refusal::Invalid(error.to_string()))?;
        let id = child.id.clone().unwrap_or(id);

        validate_child(&child).map_err(Refusal::Invalid)?;
        self.push(child)?;
        Ok(id.to_string())
    }

    /// Buffers a valid job and counts its memory, unless it needs one lane too many.
    fn push(&mut self, child: NewJob) -> Result<(), Refusal> {
        let lane = (child.queue.clone(), child.kind.clone());
        if self.lanes.len() >= CHILDREN_LANES_MAX && !self.lanes.contains(&lane) {
            return Err(Refusal::Limit(format!(
                "an attempt may enqueue jobs into at most {CHILDREN_LANES_MAX} queues and kinds"
            )));
        }
        self.lanes.insert(lane);

        self.payload_bytes += child.payload.len();
        let meta = child
            .meta
            .iter()
            .map(|(key, value)| key.len() + value.len() + size_of::<(String, String)>());
        self.other_bytes += size_of::<NewJob>() + meta.sum::<usize>();

        self.jobs.push(child);
        Ok(())
    }

    /// Whether one of the jobs has the queue and the ordering key of the running job.
    pub(crate) fn has_job_blocked_by_parent(&self) -> bool {
        let Some(key) = facts::value(&self.parent.reserved_meta, facts::META_ORDERING_KEY) else {
            return false;
        };

        let queue = self.parent.job_ref.split('/').next();
        self.jobs.iter().any(|job| {
            job.key() == Some(ConcurrencyKey::Ordering(key)) && queue == Some(job.queue.as_str())
        })
    }

    /// The host memory that the buffered jobs use, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.payload_bytes + self.other_bytes
    }

    pub(crate) fn into_jobs(self) -> Vec<NewJob> {
        self.jobs
    }

    /// The chain depth of a new job with this `queue/id`. A job that reuses the id of the running job or of its parent
    /// replaces that job, so the depth stays the same.
    fn depth_of(&self, job_ref: &str) -> u32 {
        let parent = &self.parent;
        let reuses_id = parent.job_ref == job_ref || parent.enqueued_by.as_deref() == Some(job_ref);

        if reuses_id {
            parent.depth
        } else {
            parent.depth.saturating_add(1)
        }
    }

    fn check_limits(
        &self,
        grant: &EnqueueGrant,
        depth: u32,
        payload_bytes: usize,
        manifest: &str,
    ) -> Result<(), Refusal> {
        if depth > grant.depth_max {
            return Err(Refusal::Limit(format!(
                "{manifest} limits a chain of jobs that enqueue jobs to depth {}, and the new job would have depth {depth}: \
                 end the chain earlier, or raise depth in [allow.enqueue]",
                grant.depth_max
            )));
        }

        let jobs_max = CHILDREN_MAX.min(grant.jobs_max as usize);
        if self.jobs.len() >= jobs_max {
            return Err(Refusal::Limit(format!(
                "{manifest} lets an attempt enqueue at most {jobs_max} jobs (`jobs` in [allow.enqueue], up to {CHILDREN_MAX})"
            )));
        }

        if self.payload_bytes + payload_bytes > CHILDREN_BYTES_MAX {
            return Err(Refusal::Limit(format!(
                "an attempt may enqueue at most {CHILDREN_BYTES_MAX} bytes of payload; with this job of \
                 {payload_bytes} bytes it would be {}",
                self.payload_bytes + payload_bytes
            )));
        }
        Ok(())
    }

    /// Generates the id of the next job.
    fn generate_id(&mut self) -> Result<JobId, InvalidNameError> {
        let attempt_id = &self.parent.attempt_id;
        let prefix = self.id_prefix.get_or_insert_with(|| attempt_id.id_prefix());
        JobId::new(&format!("{prefix}-{}", self.jobs.len()))
    }

    /// The metadata that the guest supplied, plus depth and parent. The guest can't set those two, or
    /// it could build an endless chain. Nor does it pass on its own receipt or outbox row, with which
    /// the next job of a chain would count as written.
    fn child_meta(
        &self,
        given: Vec<(String, String)>,
        depth: u32,
    ) -> Result<Vec<(String, String)>, String> {
        let mut meta = given;
        meta.retain(|(key, _)| {
            facts::find_reserved_key(key).is_none_or(|fact| fact.kept_by.inheritance)
        });
        facts::accept_given(&mut meta, &self.parent.reserved_meta)?;
        meta.push((META_DEPTH.to_owned(), depth.to_string()));
        meta.push((META_PARENT.to_owned(), self.parent.job_ref.clone()));
        Ok(meta)
    }
}

/// Removes the job's rule for a taken id from its metadata. Only a repeat of this attempt can have a generated id.
fn take_on_conflict(job: &mut jobs::NewJob) -> Result<OnConflict, String> {
    let named = job
        .meta
        .extract_if(.., |(key, _)| key == facts::META_ON_CONFLICT)
        .last();

    match (named, &job.id) {
        (Some((_, word)), Some(_)) => word
            .parse()
            .map_err(|error| format!("on_conflict: {error}")),
        (Some(_), None) => Err("on_conflict: expected an id beside it, got none".to_owned()),
        (None, Some(_)) => Ok(OnConflict::Unset),
        (None, None) => Ok(OnConflict::Keep),
    }
}

fn validate_child(child: &NewJob) -> Result<(), String> {
    child.validate()?;

    // Only two durations are compared: a replay or a receipt must get the same answer later.
    if let (Some(DueTime::In(ms)), DueTime::In(_)) = (child.facts().deadline(), child.due) {
        child
            .clone()
            .with_deadline(DueTime::In(ms), 0)
            .map_err(|error| format!("deadline: {error}"))?;
    }
    check_due_time(child.due, clock::wall_ms())
}

/// Rejects a due time that the store would reject when the attempt completes. The store uses its own clock, so this check
/// allows for a day of clock skew.
fn check_due_time(due: DueTime, now_ms: u64) -> Result<(), String> {
    const DAY_MS: u64 = 86_400_000;
    match due {
        DueTime::At(ms) if ms > now_ms + DELAY_MS_MAX - DAY_MS => Err(format!(
            "due time {ms} ms: expected at most 100 years ahead"
        )),
        _ => Ok(()),
    }
}

/// The denial for an ungranted kind. It names the manifest line that would grant the kind.
fn kind_denial(kind: &Name, grant: Option<&EnqueueGrant>, manifest: &str) -> Refusal {
    const SHOWN: usize = 10;
    let granted = grant
        .map(|grant| grant.kinds.as_slice())
        .unwrap_or_default();
    let mut kinds: Vec<String> = granted
        .iter()
        .take(SHOWN)
        .map(|kind| format!("{kind:?}"))
        .collect();
    if granted.len() > SHOWN {
        kinds.push("...".to_owned());
    }
    kinds.push(format!("{:?}", kind.as_str()));

    Refusal::Denied(format!(
        "jobs of kind {kind} need {manifest}: [allow] enqueue = [{}]",
        kinds.join(", ")
    ))
}
