//! The header `Idempotency-Key`, which makes an enqueue safe to repeat.
//!
//! The key gives each job without an id its id, so the store recognizes a repeat like any other.
//! Each job also stores hashes of the key and of the jobs: they tell a repeat from another request
//! with the same key.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_client::{ANSWER_WITHIN, AcceptedJob};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_core::job::{DueTime, NewJob, OnConflict, facts};
use hourhand_core::names::JobId;
use hourhand_store::{EnqueueDisposition, FindJobs, StoreError};
use http::header::WARNING;
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::ApiError;
use super::access::tokens::ApiCaller;
use super::call::BufferedHttpResponse;

pub(super) const HEADER: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;
/// A runner remembers between so many keys and twice as many, for this time.
const KEYS_PER_GENERATION: usize = 10_000;
const RECENT_KEY_TTL: Duration = Duration::from_secs(3_600);
/// Lengths of hashes. Stored jobs have these hashes, so the lengths must not change.
const KEY_HASH_BYTES: usize = 10;
const JOBS_HASH_BYTES: usize = 6;
const ID_HASH_BYTES: usize = 12;
const PAYLOAD_HASH_BYTES: usize = 16;

/// How a request compares with an earlier one that had the same key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdempotencyMatch {
    SameJobs,
    OtherJobs,
    /// No earlier request with this key was found.
    Unknown,
}

/// An enqueue with an idempotency key.
pub(super) struct IdempotentEnqueueHashes {
    /// The hash of the token's name and the key.
    key_hash: String,
    /// The hash of the jobs.
    jobs_hash: String,
    /// The job whose hashes are compared: the first one that has its id from the key, if there is
    /// one.
    compared_job_index: usize,
}

/// The last keys that this runner has accepted. The store can't show a job of the same key
/// that is in another queue or in the spool, has another id, or has no record.
#[derive(Default)]
pub(super) struct RecentIdempotencyKeys(Mutex<[HashMap<String, IdempotencyKeyRecord>; 2]>);

#[derive(Clone)]
struct IdempotencyKeyRecord {
    jobs_hash: String,
    /// For each job, whether its id is known to belong to this request.
    owns_id: Vec<bool>,
    accepted_at: Monotonic,
}

/// Adds a warning to the answer if the request has the header, although its repeat can't be
/// recognized. A refusal would break programs that send the header with every request.
pub(super) fn warn_if_key_is_ineffective(
    headers: &HeaderMap,
    mut answer: BufferedHttpResponse,
) -> BufferedHttpResponse {
    const TEXT: &str = "299 hourhand \"Idempotency-Key cannot make this request safe to repeat: look at the jobs first\"";

    let has_header = !matches!(parse_key(headers), Ok(None));
    if has_header {
        answer
            .headers
            .push((WARNING, HeaderValue::from_static(TEXT)));
    }
    answer
}

fn key_reused_error(consequence: &str) -> ApiError {
    let detail = format!(
        "this {HEADER} was used for other jobs: choose a new key for each new request; {consequence}"
    );
    ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
}

/// The key of a request, without the quotes of a structured header (RFC 8941). An empty one is
/// none.
fn parse_key(headers: &HeaderMap) -> Result<Option<String>, ApiError> {
    let mut values = headers
        .get_all(HEADER)
        .iter()
        .filter(|value| !matches!(value.as_bytes(), b"" | b"\"\""));
    let Some(value) = values.next() else {
        return Ok(None);
    };

    // A repeated or malformed header becomes an empty key, which is rejected below.
    let key = match value.to_str() {
        Ok(key) if values.next().is_none() => key,
        _ => "",
    };
    let key = if key.starts_with('"') {
        serde_json::from_str(key).unwrap_or_default()
    } else {
        key.to_owned()
    };
    if (1..=KEY_BYTES_MAX).contains(&key.len()) {
        return Ok(Some(key));
    }

    let expected = format!("one header with 1 to {KEY_BYTES_MAX} ASCII characters, such as a UUID");
    Err(ApiError::bad_request(format!(
        "{HEADER}: expected {expected}, in quotes or not"
    )))
}

/// The first bytes of a hash, in hex. Stored jobs have these hashes: they must stay as they are.
fn hash_prefix(bytes: usize, text: impl AsRef<[u8]>) -> String {
    hex::encode(&Sha256::digest(text)[..bytes])
}

/// The hash of a payload: of its value if it is JSON.
fn payload_hash(payload: &[u8]) -> String {
    let Ok(mut value) = serde_json::from_slice::<serde_json::Value>(payload) else {
        return hash_prefix(PAYLOAD_HASH_BYTES, payload);
    };
    value.sort_all_objects();
    hash_prefix(PAYLOAD_HASH_BYTES, value.to_string())
}

/// The parts of a job that a repeat must match. Whitespace, key order and `traceparent` may differ.
fn canonical_job(job: &NewJob) -> serde_json::Value {
    let NewJob {
        id,
        kind,
        queue,
        priority,
        max_attempts,
        timeout_ms,
        on_conflict,
        ..
    } = job;
    // Stored hashes have this word for a job without the key.
    let on_conflict = match on_conflict {
        OnConflict::Unset => &OnConflict::Keep,
        named => named,
    };
    let due = match job.due {
        DueTime::In(ms) => ("in", ms),
        DueTime::At(ms) => ("at", ms),
    };
    let meta: BTreeMap<_, _> = job.meta.iter().map(|(key, value)| (key, value)).collect();

    json!([
        id,
        kind,
        queue,
        priority,
        max_attempts,
        timeout_ms,
        on_conflict,
        due,
        meta,
        payload_hash(&job.payload)
    ])
}

impl IdempotentEnqueueHashes {
    /// Derives the missing job ids from the request's key. Returns `None` without a key.
    pub(super) fn assign_ids(
        headers: &HeaderMap,
        caller: &ApiCaller,
        jobs: &mut [NewJob],
    ) -> Result<Option<Self>, ApiError> {
        let Some(key) = parse_key(headers)? else {
            return Ok(None);
        };

        // Not the token's secret: a token that replaces another one must recognize its requests.
        let key = format!("{}\n{key}", caller.name);
        let contents: serde_json::Value = jobs.iter().map(canonical_job).collect();
        let hashes = Self {
            key_hash: hash_prefix(KEY_HASH_BYTES, &key),
            jobs_hash: hash_prefix(JOBS_HASH_BYTES, contents.to_string()),
            compared_job_index: jobs.iter().position(|job| job.id.is_none()).unwrap_or(0),
        };

        for (index, job) in jobs.iter_mut().enumerate() {
            if job.id.is_none() {
                let id = format!(
                    "key-{}",
                    hash_prefix(ID_HASH_BYTES, format!("{key}\n{index}"))
                );
                job.id = Some(JobId::new(&id).expect("it is short and plain"));
                // Only a request with the same key has this id, even after a cancel.
                job.on_conflict = OnConflict::Keep;
            }
        }
        Ok(Some(hashes))
    }

    /// Stores the request's hashes in its jobs. The store answers `kept` to a job that finds its own hashes, so a job gets none
    /// if it is in conflict with an earlier one of the request.
    pub(super) fn attach_hashes(&self, jobs: &mut [NewJob]) {
        let hashes = format!("{}.{}", self.key_hash, self.jobs_hash);
        let mut holders = HashMap::new();

        for index in 0..jobs.len() {
            let job = &jobs[index];
            let key = (job.queue.clone(), job.id.clone());
            let holder = holders.entry(key).or_insert(index);
            if *holder != index && is_in_conflict(job, &jobs[*holder]) {
                continue;
            }

            if job.on_conflict == OnConflict::Replace {
                *holder = index;
            }
            facts::set_request(&mut jobs[index], &hashes);
        }
    }

    /// Refuses a key that is known with other jobs, before anything is enqueued.
    pub(super) async fn check_key_not_reused(
        &self,
        recent: &RecentIdempotencyKeys,
        store: &dyn FindJobs,
        jobs: &[NewJob],
    ) -> Result<(), ApiError> {
        let comparison = match recent.get(&self.key_hash) {
            Some(earlier) => self.compare_jobs(&earlier.jobs_hash),
            // The store keeps the job that it has, and `confirm` finds it.
            None if jobs.len() == 1 => IdempotencyMatch::Unknown,
            None => {
                let lookup = self.compare_with_stored(store, &jobs[self.compared_job_index]);
                match timeout(ANSWER_WITHIN, lookup).await {
                    Ok(Ok(comparison)) => comparison,
                    // While the store is unavailable, the jobs go to the spool.
                    _ => IdempotencyMatch::Unknown,
                }
            }
        };

        if comparison == IdempotencyMatch::OtherJobs {
            return Err(key_reused_error("nothing was enqueued"));
        }
        Ok(())
    }

    /// After the enqueue, compares the request with the stored jobs that already had its ids, and
    /// remembers the key. A conflict becomes `kept` if an earlier try of this request made that
    /// job.
    pub(super) async fn confirm(
        self,
        recent: &RecentIdempotencyKeys,
        store: &dyn FindJobs,
        jobs: &[NewJob],
        answers: &mut [AcceptedJob],
    ) -> Result<(), ApiError> {
        let created = answers.iter().filter(|answer| is_created(answer)).count();
        let earlier = recent
            .get(&self.key_hash)
            .filter(|earlier| earlier.jobs_hash == self.jobs_hash);

        let mut is_accepted = created > 0;
        let mut owns_id = vec![false; jobs.len()];
        for (index, (job, answer)) in jobs.iter().zip(answers).enumerate() {
            let is_compared_job = index == self.compared_job_index;
            owns_id[index] = is_created(answer);

            if let AcceptedJob::Stored(answer) = answer
                && (answer.disposition == EnqueueDisposition::Conflict
                    || (answer.disposition == EnqueueDisposition::Kept && is_compared_job))
            {
                let is_duplicate_in_request = jobs[..index]
                    .iter()
                    .any(|other| other.id == job.id && other.queue == job.queue);
                if is_duplicate_in_request {
                    continue;
                }

                let is_remembered = earlier
                    .as_ref()
                    .is_some_and(|earlier| earlier.owns_id.get(index) == Some(&true));
                let comparison = if is_remembered {
                    IdempotencyMatch::SameJobs
                } else {
                    self.compare_with_stored(store, job).await?
                };
                match comparison {
                    IdempotencyMatch::SameJobs => {
                        answer.disposition = EnqueueDisposition::Kept;
                        owns_id[index] = true;
                    }
                    IdempotencyMatch::OtherJobs if created == 0 => {
                        return Err(key_reused_error("nothing was enqueued"));
                    }
                    IdempotencyMatch::OtherJobs => {
                        return Err(key_reused_error(&format!(
                            "{created} of these jobs were enqueued all the same"
                        )));
                    }
                    IdempotencyMatch::Unknown => continue,
                }
            }
            is_accepted |= is_compared_job;
        }

        if is_accepted && earlier.is_none() {
            let record = IdempotencyKeyRecord {
                jobs_hash: self.jobs_hash,
                owns_id,
                accepted_at: monotonic(),
            };
            recent.add(self.key_hash, record);
        }
        Ok(())
    }

    /// Compares the request with the hashes in the stored job that has this job's id.
    async fn compare_with_stored(
        &self,
        store: &dyn FindJobs,
        job: &NewJob,
    ) -> Result<IdempotencyMatch, StoreError> {
        let Some(id) = &job.id else {
            return Ok(IdempotencyMatch::Unknown);
        };
        let Some(view) = store.find(Some(&job.queue), id).await?.pop() else {
            return Ok(IdempotencyMatch::Unknown);
        };

        match view.job.request().and_then(|hashes| hashes.split_once('.')) {
            Some((key_hash, jobs_hash)) if key_hash == self.key_hash => {
                Ok(self.compare_jobs(jobs_hash))
            }
            _ => Ok(IdempotencyMatch::Unknown),
        }
    }

    fn compare_jobs(&self, earlier_hash: &str) -> IdempotencyMatch {
        if earlier_hash == self.jobs_hash {
            IdempotencyMatch::SameJobs
        } else {
            IdempotencyMatch::OtherJobs
        }
    }
}

/// Whether `job` gets a conflict after `holder`, which has its id.
fn is_in_conflict(job: &NewJob, holder: &NewJob) -> bool {
    match job.conflict_rule() {
        _ if job.kind != holder.kind => true,
        OnConflict::Reject => true,
        OnConflict::Unset => job.payload != holder.payload,
        OnConflict::Keep | OnConflict::Replace | OnConflict::Reschedule => false,
    }
}

fn is_created(answer: &AcceptedJob) -> bool {
    matches!(answer, AcceptedJob::Stored(stored) if stored.disposition == EnqueueDisposition::Created)
}

impl RecentIdempotencyKeys {
    fn get(&self, key: &str) -> Option<IdempotencyKeyRecord> {
        let recent = self.0.lock().iter().find_map(|keys| keys.get(key).cloned());
        recent.filter(|recent| monotonic() < recent.accepted_at + RECENT_KEY_TTL)
    }

    fn add(&self, key: String, recent: IdempotencyKeyRecord) {
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= KEYS_PER_GENERATION {
            *older = std::mem::take(newer);
        }
        newer.insert(key, recent);
    }
}
