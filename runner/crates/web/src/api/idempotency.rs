//! The header `Idempotency-Key`, which makes an enqueue safe to repeat.
//!
//! The key gives each job without an id its id, so the store recognizes a repeat like any other. Each job also stores
//! hashes of the key and of the jobs: they tell a repeat from another request with the same key.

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

/// A request with a key.
pub(super) struct Keyed {
    /// The hash of the token's name and the key.
    key: String,
    /// The hash of the jobs.
    jobs: String,
    /// The job whose hashes are compared: the first one that has its id from the key, if there is one.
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

/// Adds a warning to the answer if the request has the header, although its repeat can't be recognized. A refusal would break
/// programs that send the header with every request.
pub(super) fn warned(headers: &HeaderMap, mut answer: Answer) -> Answer {
    const TEXT: &str = "299 hourhand \"Idempotency-Key cannot make this request safe to repeat: look at the jobs first\"";
    answer.headers.extend(
        matches!(key_of(headers), Ok(Some(_)) | Err(_))
            .then_some((WARNING, HeaderValue::from_static(TEXT))),
    );
    answer
}

fn reused(done: &str) -> Problem {
    let detail = format!(
        "this {HEADER} was used for other jobs: choose a new key for each new request; {done}"
    );
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
}

/// The key of a request, without the quotes of a structured header (RFC 8941). An empty one is none.
fn key_of(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers
        .get_all(HEADER)
        .iter()
        .filter(|value| !matches!(value.as_bytes(), b"" | b"\"\""));
    let Some(value) = values.next() else {
        return Ok(None);
    };
    let key = value
        .to_str()
        .ok()
        .filter(|_| values.next().is_none())
        .unwrap_or_default();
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
        return hashed(16, payload);
    };
    value.sort_all_objects();
    hashed(16, value.to_string())
}

/// What a repeat has in common with its request. It may have other spaces, another order of keys, and another `traceparent`.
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
    /// Gives the jobs of a request with a key their ids.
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
        let keyed = Self {
            key: hashed(10, &key),
            jobs: hashed(
                6,
                jobs.iter()
                    .map(content)
                    .collect::<serde_json::Value>()
                    .to_string(),
            ),
            witness: jobs.iter().position(|job| job.id.is_none()).unwrap_or(0),
        };
        for (index, job) in jobs.iter_mut().enumerate() {
            if job.id.is_none() {
                let id = format!("key-{}", hashed(12, format!("{key}\n{index}")));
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
        let is_same = match recent.get(&self.key) {
            Some(first) => Some(first.jobs == self.jobs),
            // The store keeps the job that it has, and `confirm` finds it.
            None if jobs.len() == 1 => None,
            // While the store is unavailable, the jobs go to the spool.
            None => timeout(ANSWER_WITHIN, self.is_stored(store, &jobs[self.witness]))
                .await
                .ok()
                .and_then(|found| found.ok()?),
        };
        if is_same == Some(false) {
            Err(reused("nothing was enqueued"))
        } else {
            Ok(())
        }
    }

    /// Compares the request with the jobs that had its ids. A job that `reject` has met is `kept` if this request made it.
    pub(super) async fn confirm(
        self,
        recent: &RecentKeys,
        store: &dyn FindJobs,
        jobs: &[NewJob],
        answers: &mut [Accepted],
    ) -> Result<(), Problem> {
        let is_new = |answer: &Accepted| matches!(answer, Accepted::Stored(it) if it.disposition == Disposition::Created);
        let (created, first) = (
            answers.iter().filter(|answer| is_new(answer)).count(),
            recent.get(&self.key),
        );
        let first = first.filter(|first| first.jobs == self.jobs);
        let (mut is_accepted, mut is_own) = (created > 0, vec![false; jobs.len()]);
        for (index, (job, answer)) in jobs.iter().zip(answers).enumerate() {
            is_own[index] = is_new(answer);
            if let Accepted::Stored(answer) = answer
                && (answer.disposition == Disposition::Conflict
                    || (answer.disposition == Disposition::Kept && index == self.witness))
            {
                // The id belongs to an earlier job of the same array.
                if jobs[..index]
                    .iter()
                    .any(|other| other.id == job.id && other.queue == job.queue)
                {
                    continue;
                }
                let is_known = first
                    .as_ref()
                    .is_some_and(|first| first.is_own.get(index) == Some(&true));
                match if is_known {
                    Some(true)
                } else {
                    self.is_stored(store, job).await?
                } {
                    Some(true) => (answer.disposition, is_own[index]) = (Disposition::Kept, true),
                    Some(false) if created == 0 => return Err(reused("nothing was enqueued")),
                    Some(false) => {
                        return Err(reused(&format!(
                            "{created} of these jobs were enqueued all the same"
                        )));
                    }
                    None => continue,
                }
            }
            is_accepted |= index == self.witness;
        }
        if is_accepted && first.is_none() {
            recent.add(
                self.key,
                Recent {
                    jobs: self.jobs,
                    is_own,
                    at: monotonic(),
                },
            );
        }
        Ok(())
    }

    /// Whether the stored job with this job's id is of the same request. `None` if it has another key, or no record.
    async fn is_stored(
        &self,
        store: &dyn FindJobs,
        job: &NewJob,
    ) -> Result<Option<bool>, StoreError> {
        let Some(id) = &job.id else { return Ok(None) };
        let Some(view) = store.find(Some(&job.queue), id).await?.pop() else {
            return Ok(None);
        };
        let hashes = view.job.request().and_then(|hashes| hashes.split_once('.'));
        Ok(hashes
            .filter(|(key, _)| *key == self.key)
            .map(|(_, jobs)| jobs == self.jobs))
    }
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
