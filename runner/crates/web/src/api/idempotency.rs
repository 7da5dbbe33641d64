//! The header `Idempotency-Key`, which makes an enqueue safe to repeat.
//!
//! The key gives each job without an id its id, so the store recognizes a repeat like any other.
//! Each job also stores hashes of the key and of the jobs: they tell a repeat from another request
//! with the same key.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use hourhand_client::{ANSWER_WITHIN, Accepted};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::hex;
use hourhand_core::job::{Due, NewJob, facts};
use hourhand_core::names::JobId;
use hourhand_store::{Disposition, FindJobs, StoreError};
use http::header::WARNING;
use http::{HeaderMap, HeaderValue, StatusCode};
use parking_lot::Mutex;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::Problem;
use super::access::tokens::Caller;
use super::call::Answer;

pub(super) const HEADER: &str = "Idempotency-Key";
const KEY_BYTES_MAX: usize = 255;
/// A runner remembers between so many keys and twice as many, for this time.
const RECENT_KEYS: usize = 10_000;
const RECENT_FOR: Duration = Duration::from_secs(3_600);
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
pub(super) struct Keyed {
    /// The hash of the token's name and the key.
    key: String,
    /// The hash of the jobs.
    jobs: String,
    /// The job whose hashes are compared: the first one that has its id from the key, if there is
    /// one.
    witness: usize,
}

/// The last keys that this runner has accepted. The store can't show a job of the same key
/// that is in another queue or in the spool, has another id, or has no record.
#[derive(Default)]
pub(super) struct RecentKeys(Mutex<[HashMap<String, Recent>; 2]>);

#[derive(Clone)]
struct Recent {
    jobs: String,
    /// For each job, whether its id is known to belong to this request.
    is_own: Vec<bool>,
    at: Monotonic,
}

/// Adds a warning to the answer if the request has the header, although its repeat can't be
/// recognized. A refusal would break programs that send the header with every request.
pub(super) fn warned(headers: &HeaderMap, mut answer: Answer) -> Answer {
    const TEXT: &str = "299 hourhand \"Idempotency-Key cannot make this request safe to repeat: look at the jobs first\"";

    let has_header = !matches!(key_of(headers), Ok(None));
    if has_header {
        answer
            .headers
            .push((WARNING, HeaderValue::from_static(TEXT)));
    }
    answer
}

fn reused(consequence: &str) -> Problem {
    let detail = format!(
        "this {HEADER} was used for other jobs: choose a new key for each new request; {consequence}"
    );
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
}

/// The key of a request, without the quotes of a structured header (RFC 8941). An empty one is
/// none.
fn key_of(headers: &HeaderMap) -> Result<Option<String>, Problem> {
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
    Err(Problem::wrong(format!(
        "{HEADER}: expected {expected}, in quotes or not"
    )))
}

/// The first bytes of a hash, in hex. Stored jobs have these hashes: they must stay as they are.
fn hashed(bytes: usize, text: impl AsRef<[u8]>) -> String {
    hex::encode(&Sha256::digest(text)[..bytes])
}

/// The hash of a payload: of its value if it is JSON.
fn payload_hash(payload: &[u8]) -> String {
    let Ok(mut value) = serde_json::from_slice::<serde_json::Value>(payload) else {
        return hashed(PAYLOAD_HASH_BYTES, payload);
    };
    value.sort_all_objects();
    hashed(PAYLOAD_HASH_BYTES, value.to_string())
}

/// The parts of a job that a repeat must match. Whitespace, key order and `traceparent` may differ.
fn content(job: &NewJob) -> serde_json::Value {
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
    let due = match job.due {
        Due::In(ms) => ("in", ms),
        Due::At(ms) => ("at", ms),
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

impl Keyed {
    /// Derives the missing job ids from the request's key. Returns `None` without a key.
    pub(super) fn give_ids(
        headers: &HeaderMap,
        caller: &Caller,
        jobs: &mut [NewJob],
    ) -> Result<Option<Self>, Problem> {
        let Some(key) = key_of(headers)? else {
            return Ok(None);
        };

        // Not the token's secret: a token that replaces another one must recognize its requests.
        let key = format!("{}\n{key}", caller.name);
        let contents: serde_json::Value = jobs.iter().map(content).collect();
        let keyed = Self {
            key: hashed(KEY_HASH_BYTES, &key),
            jobs: hashed(JOBS_HASH_BYTES, contents.to_string()),
            witness: jobs.iter().position(|job| job.id.is_none()).unwrap_or(0),
        };

        for (index, job) in jobs.iter_mut().enumerate() {
            if job.id.is_none() {
                let id = format!("key-{}", hashed(ID_HASH_BYTES, format!("{key}\n{index}")));
                job.id = Some(JobId::new(&id).expect("it is short and plain"));
            }
        }
        Ok(Some(keyed))
    }

    /// Stores the request's hashes in one of its jobs.
    pub(super) fn mark(&self, job: &mut NewJob) {
        facts::set_request(job, &format!("{}.{}", self.key, self.jobs));
    }

    /// Refuses a key that is known with other jobs, before anything is enqueued.
    pub(super) async fn check(
        &self,
        recent: &RecentKeys,
        store: &dyn FindJobs,
        jobs: &[NewJob],
    ) -> Result<(), Problem> {
        let comparison = match recent.get(&self.key) {
            Some(earlier) => self.compare_jobs(&earlier.jobs),
            // The store keeps the job that it has, and `confirm` finds it.
            None if jobs.len() == 1 => IdempotencyMatch::Unknown,
            None => {
                let lookup = self.is_stored(store, &jobs[self.witness]);
                match timeout(ANSWER_WITHIN, lookup).await {
                    Ok(Ok(comparison)) => comparison,
                    // While the store is unavailable, the jobs go to the spool.
                    _ => IdempotencyMatch::Unknown,
                }
            }
        };

        if comparison == IdempotencyMatch::OtherJobs {
            return Err(reused("nothing was enqueued"));
        }
        Ok(())
    }

    /// After the enqueue, compares the request with the stored jobs that already had its ids, and
    /// remembers the key. A conflict becomes `kept` if an earlier try of this request made that
    /// job.
    pub(super) async fn confirm(
        self,
        recent: &RecentKeys,
        store: &dyn FindJobs,
        jobs: &[NewJob],
        answers: &mut [Accepted],
    ) -> Result<(), Problem> {
        let created = answers.iter().filter(|answer| is_created(answer)).count();
        let earlier = recent
            .get(&self.key)
            .filter(|earlier| earlier.jobs == self.jobs);

        let mut is_accepted = created > 0;
        let mut owns_id = vec![false; jobs.len()];
        for (index, (job, answer)) in jobs.iter().zip(answers).enumerate() {
            let is_witness = index == self.witness;
            owns_id[index] = is_created(answer);

            if let Accepted::Stored(answer) = answer
                && (answer.disposition == Disposition::Conflict
                    || (answer.disposition == Disposition::Kept && is_witness))
            {
                let is_duplicate_in_request = jobs[..index]
                    .iter()
                    .any(|other| other.id == job.id && other.queue == job.queue);
                if is_duplicate_in_request {
                    continue;
                }

                let is_remembered = earlier
                    .as_ref()
                    .is_some_and(|earlier| earlier.is_own.get(index) == Some(&true));
                let comparison = if is_remembered {
                    IdempotencyMatch::SameJobs
                } else {
                    self.is_stored(store, job).await?
                };
                match comparison {
                    IdempotencyMatch::SameJobs => {
                        answer.disposition = Disposition::Kept;
                        owns_id[index] = true;
                    }
                    IdempotencyMatch::OtherJobs if created == 0 => {
                        return Err(reused("nothing was enqueued"));
                    }
                    IdempotencyMatch::OtherJobs => {
                        return Err(reused(&format!(
                            "{created} of these jobs were enqueued all the same"
                        )));
                    }
                    IdempotencyMatch::Unknown => continue,
                }
            }
            is_accepted |= is_witness;
        }

        if is_accepted && earlier.is_none() {
            let record = Recent {
                jobs: self.jobs,
                is_own: owns_id,
                at: monotonic(),
            };
            recent.add(self.key, record);
        }
        Ok(())
    }

    /// Compares the request with the hashes in the stored job that has this job's id.
    async fn is_stored(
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
            Some((key_hash, jobs_hash)) if key_hash == self.key => Ok(self.compare_jobs(jobs_hash)),
            _ => Ok(IdempotencyMatch::Unknown),
        }
    }

    fn compare_jobs(&self, earlier_hash: &str) -> IdempotencyMatch {
        if earlier_hash == self.jobs {
            IdempotencyMatch::SameJobs
        } else {
            IdempotencyMatch::OtherJobs
        }
    }
}

fn is_created(answer: &Accepted) -> bool {
    matches!(answer, Accepted::Stored(stored) if stored.disposition == Disposition::Created)
}

impl RecentKeys {
    fn get(&self, key: &str) -> Option<Recent> {
        let recent = self.0.lock().iter().find_map(|keys| keys.get(key).cloned());
        recent.filter(|recent| monotonic() < recent.at + RECENT_FOR)
    }

    fn add(&self, key: String, recent: Recent) {
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= RECENT_KEYS {
            *older = std::mem::take(newer);
        }
        newer.insert(key, recent);
    }
}
