//! What a receipt in the application's database has: the key of its job, and the outcome of the attempt that wrote it.
//! Pure. Receipts outlive a version of Hourhand, so neither may change.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hourhand_core::hex;
use hourhand_core::job::facts::{META_AFTER_BATCH, META_RECEIPT};
use hourhand_core::job::{Due, Job, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::Step;
use hourhand_handlers::schedule::Slot;
use hourhand_sandbox::RunSteps;
use hourhand_sql::receipts::Key;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The format of an outcome. That of a step has its own, so that version 0.3 doesn't complete the job from it.
fn format(steps: &[Step]) -> u32 {
    if steps.is_empty() { 1 } else { 2 }
}

/// The key of a job. It stays the same in each attempt and each copy of the job, unlike its record number. The payload
/// is part of it, because a replaced job may keep its time of enqueue.
pub(crate) fn key_of(namespace: &Name, job: &Job) -> Key {
    hash(namespace, job, &job.payload)
}

/// The key of a run. It has no payload, because an edit keeps the run, and a `replace` gives a started job a new time.
pub(crate) fn key_of_run(namespace: &Name, job: &Job, life_us: u64) -> Key {
    hash(namespace, job, format!("\0run {life_us}").as_bytes())
}

/// The key of a run's next step. It goes by the number, because the receipt is looked for before the handler names its step.
///
/// `None` for the first step, which has the job's own key: its kind may gain or lose steps between two attempts.
pub(super) fn key_of_step(run: &RunSteps) -> Option<Key> {
    (!run.done.is_empty()).then(|| Sha256::digest(format!("{} {}", run.key, run.done.len())).into())
}

/// For the last job of a batch: what identifies it without its payload. The store makes that from the batch's counts, which
/// can differ after a restore. The job keeps the key that it had first.
pub(crate) fn alias_of(namespace: &Name, job: &Job) -> Option<Key> {
    job.facts()
        .after_batch()
        .map(|_| hash(namespace, job, META_AFTER_BATCH.as_bytes()))
}

fn hash(namespace: &Name, job: &Job, payload: &[u8]) -> Key {
    // After a loss of data, the runner enqueues a child, or the job of a slot or a row, again, at another time.
    let origin = match (job.facts().receipt(), Slot::of(&job.id, &job.meta)) {
        (Some(origin), _) => format!("child {origin}"),
        (None, Some(slot)) => format!("slot {}", slot.slot_ms),
        (None, None) => match job.facts().outbox_row() {
            Some(row) => format!("row {row}"),
            None => format!("enqueued {}", job.enqueued_ms),
        },
    };
    let parts = [
        namespace.as_str(),
        job.queue.as_str(),
        job.kind.as_str(),
        job.id.as_str(),
        &origin,
    ];
    let part = |hash: Sha256, part: &&str| {
        hash.chain_update((part.len() as u64).to_le_bytes())
            .chain_update(part)
    };
    parts
        .iter()
        .fold(Sha256::new(), part)
        .chain_update(payload)
        .finalize()
        .into()
}

/// The column `job`: `STORE/RECORD/QUEUE/ID`. Only that store shows whether an old receipt is still needed, and only the
/// record finds a job whose id a newer one has taken. It is ASCII, which every encoding of a database has.
pub(crate) fn label(store: &str, record: u64, job: &Job) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    format!(
        "{store}/{record}/{}/{}",
        job.queue,
        utf8_percent_encode(job.id.as_str(), ESCAPED)
    )
}

/// Record, queue and id in a [`label`].
pub(crate) fn job_in(label: &str) -> Option<(u64, Name, JobId)> {
    let mut parts = label.splitn(4, '/').skip(1);
    let (record, queue, id) = (
        parts.next()?,
        parts.next()?,
        percent_decode_str(parts.next()?).decode_utf8().ok()?,
    );
    Some((
        record.parse().ok()?,
        Name::new(queue).ok()?,
        JobId::new(&id).ok()?,
    ))
}

/// The outcome of an attempt that has committed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Written {
    /// When the attempt was claimed, in milliseconds since 1970 on the store's clock.
    pub(crate) taken_ms: u64,
    pub(crate) result: Bytes,
    pub(crate) children: Vec<NewJob>,
    /// In place of a result: the attempt's step.
    pub(crate) step: Option<Box<Step>>,
    /// The attempt's [`RunSteps::last_wait`].
    pub(crate) last_wait: Option<Box<Step>>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    taken_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    result: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<StoredJob>,
    /// The last wait, if any, and then the step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<Step>,
    /// The last wait before a completion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_wait: Option<Box<Step>>,
}

/// What the handler chose of a new job. The rest follows from its parent.
#[derive(Serialize, Deserialize)]
struct StoredJob {
    kind: String,
    queue: String,
    id: String,
    priority: Priority,
    due: StoredDue,
    max_attempts: Option<u32>,
    timeout_ms: Option<u64>,
    meta: Vec<(String, String)>,
    payload: String,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StoredDue {
    In(u64),
    At(u64),
}

impl Written {
    /// The column `outcome`: JSON, with result and payloads in base64.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let stored = |job: &NewJob| StoredJob {
            kind: job.kind.to_string(),
            queue: job.queue.to_string(),
            id: job.id.as_ref().map(JobId::to_string).unwrap_or_default(),
            priority: job.priority,
            due: match job.due {
                Due::In(ms) => StoredDue::In(ms),
                Due::At(ms) => StoredDue::At(ms),
            },
            max_attempts: job.max_attempts,
            timeout_ms: job.timeout_ms,
            meta: job.meta.clone(),
            payload: STANDARD.encode(&job.payload),
        };
        let (result, jobs) = (
            STANDARD.encode(&self.result),
            self.children.iter().map(stored).collect(),
        );
        let mut last_wait = self.last_wait.clone();
        let mut steps = Vec::new();
        if let Some(step) = &self.step {
            steps.extend(last_wait.take().map(|wait| *wait));
            steps.push(Step::clone(step));
        }

        // Serializing strings and numbers to JSON can't fail.
        serde_json::to_vec(&Stored {
            format: format(&steps),
            taken_ms: self.taken_ms,
            result,
            jobs,
            steps,
            last_wait,
        })
        .unwrap_or_default()
    }

    /// Reads the column. Whoever may write to the database may have written it.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let mut stored = serde_json::from_slice::<Stored>(bytes)
            .ok()
            .filter(|it| it.format == format(&it.steps))?;
        let child = |job: StoredJob| {
            Some(NewJob {
                id: Some(JobId::new(&job.id).ok()?),
                queue: Name::new(&job.queue).ok()?,
                priority: job.priority,
                due: match job.due {
                    StoredDue::In(ms) => Due::In(ms),
                    StoredDue::At(ms) => Due::At(ms),
                },
                payload: STANDARD.decode(job.payload).ok()?.into(),
                max_attempts: job.max_attempts,
                timeout_ms: job.timeout_ms,
                meta: job.meta,
                ..NewJob::new(Name::new(&job.kind).ok()?)
            })
        };
        let children = stored.jobs.into_iter().map(child).collect::<Option<_>>()?;
        Some(Self {
            taken_ms: stored.taken_ms,
            result: STANDARD.decode(stored.result).ok()?.into(),
            children,
            step: stored.steps.pop().map(Box::new),
            last_wait: stored.steps.pop().map(Box::new).or(stored.last_wait),
        })
    }

    /// Whether the job has completed after this was written. Then an operator has retried it. `completed_us` is from
    /// [`Job::completed_us`].
    pub(crate) fn is_of_an_earlier_life(&self, completed_us: u64) -> bool {
        self.taken_ms <= completed_us / 1_000
    }

    /// The children with the metadata that gives each the same key, however often it is enqueued from this receipt.
    pub(crate) fn marked_children(&self, parent: &Key) -> Vec<NewJob> {
        let hash = Sha256::new()
            .chain_update(parent)
            .chain_update(self.taken_ms.to_le_bytes())
            .finalize();
        let origin = hex::encode(&hash[..12]);
        let mut children = self.children.clone();
        children
            .iter_mut()
            .for_each(|child| child.meta.push((META_RECEIPT.to_owned(), origin.clone())));
        children
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    #[test]
    fn a_stored_outcome_reads_as_it_was_written() {
        let stored = r#"{"format":1,"taken_ms":5,"result":"/w==","jobs":[{"kind":"k","queue":"q","id":"a/b","priority":"low","due":{"in":7},"max_attempts":2,"timeout_ms":null,"meta":[["a","b"]],"payload":"e30="}]}"#;
        let written = Written::read(stored.as_bytes()).unwrap();
        assert_eq!(
            (&written.result[..], &written.children[0].payload[..]),
            (&[255][..], &b"{}"[..])
        );
        assert_eq!(String::from_utf8(written.bytes()).unwrap(), stored);
        for other in [
            "",
            "{}",
            r#"{"format":2,"taken_ms":5}"#,
            &stored.replace("\"k\"", "\"k k\""),
        ] {
            assert_eq!(Written::read(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn the_key_of_a_job_stays() {
        let job = Job {
            id: JobId::new("order-7").unwrap(),
            kind: name("order_close"),
            queue: name("orders"),
            priority: Priority::Normal,
            enqueued_ms: 1,
            max_attempts: None,
            timeout_ms: None,
            meta: Vec::new(),
            traceparent: None,
            source: String::new(),
            payload: Bytes::from_static(b"{}"),
        };
        let hex = hex::encode(key_of(&name("hourhand"), &job));
        assert_eq!(
            hex,
            "6d6ebc8ab4498a5c1b0a4a1310cf0554fe06947b2807d70980994ec7c0ca87d0"
        );
        let job = Job {
            id: JobId::new("é/%41").unwrap(),
            ..job
        };
        assert_eq!(label("5f", 9, &job), "5f/9/orders/%C3%A9/%2541");
        assert_eq!(job_in(&label("5f", 9, &job)), Some((9, job.queue, job.id)));
    }
}
