//! The contents of a receipt in the application's database: the key of its job, and the outcome of
//! the attempt that wrote it. No IO. Receipts outlive upgrades, so neither format may change.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hourhand_core::hex;
use hourhand_core::job::facts::{META_AFTER_BATCH, META_RECEIPT};
use hourhand_core::job::{DueTime, Job, NewJob, OnConflict, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::Step;
use hourhand_handlers::schedule::ScheduleSlot;
use hourhand_sandbox::{WorkflowRunHistory, sha256_of};
use hourhand_sql::receipts::ReceiptKey;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Payment providers accept keys of this length, with room for a suffix.
const IDEMPOTENCY_KEY_DIGITS: usize = 32;

/// The outcome of a step has its own format, because it doesn't complete the job.
fn format_version(steps: &[Step]) -> u32 {
    if steps.is_empty() { 1 } else { 2 }
}

/// The key of a job. Unlike the record number, it is the same in each attempt and each copy of the
/// job. The payload is part of it, because a replaced job may keep its enqueue time.
pub(crate) fn job_receipt_key(namespace: &Name, job: &Job) -> ReceiptKey {
    hash_job(namespace, job, &job.payload)
}

/// The key by which an application recognises the attempts of one webhook job, in hex digits. It includes the time of the job's
/// last completion, so that an operator's retry of a completed job isn't dropped as a duplicate.
pub(crate) fn webhook_key(namespace: &Name, job: &Job) -> String {
    let key = job_receipt_key(namespace, job);
    sha256_of(&[&key[..], &job.life_us().to_le_bytes()].concat())
}

/// The key that a handler sends for the same purpose. Every job gets one, and SHA-256 would cost a short job a twentieth of its time.
pub(crate) fn idempotency_key(namespace: &Name, job: &Job) -> String {
    let mut hasher = blake3::Hasher::new();
    write_identity(namespace, job, |bytes| {
        hasher.update(bytes);
    });
    hasher.update(&job.facts().completed_us().unwrap_or(0).to_le_bytes());
    hasher.update(&job.payload);

    hasher.finalize().to_hex()[..IDEMPOTENCY_KEY_DIGITS].to_owned()
}

/// The key of a run. It omits the payload, because an edit keeps the run, and a `replace` gives a
/// started job a new enqueue time.
pub(crate) fn run_receipt_key(namespace: &Name, job: &Job, life_us: u64) -> ReceiptKey {
    hash_job(namespace, job, format!("\0run {life_us}").as_bytes())
}

/// The key of a run's next step. It uses the step's number, because the receipt is looked up before
/// the handler names its step.
///
/// `None` for the first step, which has the job's own key: its kind may gain or lose steps between
/// two attempts.
pub(crate) fn step_receipt_key(run: &WorkflowRunHistory) -> Option<ReceiptKey> {
    if run.done.is_empty() {
        return None;
    }

    let numbered_key = format!("{} {}", run.key, run.done.len());
    Some(Sha256::digest(numbered_key).into())
}

/// Identifies the last job of a batch without its payload. `None` for any other job.
///
/// The store builds that payload from the batch's counts, which can differ after a restore. With
/// the alias, the job keeps the key that it had first.
pub(crate) fn batch_job_alias(namespace: &Name, job: &Job) -> Option<ReceiptKey> {
    let is_last_of_batch = job.facts().after_batch().is_some();
    is_last_of_batch.then(|| hash_job(namespace, job, META_AFTER_BATCH.as_bytes()))
}

fn hash_job(namespace: &Name, job: &Job, payload: &[u8]) -> ReceiptKey {
    let mut hasher = Sha256::new();
    write_identity(namespace, job, |bytes| hasher.update(bytes));
    hasher.update(payload);
    hasher.finalize().into()
}

fn write_identity(namespace: &Name, job: &Job, mut write: impl FnMut(&[u8])) {
    let origin = enqueue_origin(job);
    let parts = [
        namespace.as_str(),
        job.queue.as_str(),
        job.kind.as_str(),
        job.id.as_str(),
        &origin,
    ];

    for part in parts {
        write(&(part.len() as u64).to_le_bytes());
        write(part.as_bytes());
    }
}

/// What distinguishes a job from others with the same id.
///
/// The enqueue time is the last choice. After a loss of data, the runner enqueues a follow-up job,
/// or the job of a schedule's slot or an outbox row, again at another time.
fn enqueue_origin(job: &Job) -> String {
    if let Some(origin) = job.facts().receipt() {
        format!("child {origin}")
    } else if let Some(slot) = ScheduleSlot::from_job(&job.id, &job.meta) {
        format!("slot {}", slot.slot_ms)
    } else if let Some(row) = job.facts().outbox_row() {
        format!("row {row}")
    } else {
        format!("enqueued {}", job.enqueued_ms)
    }
}

/// The column `job`: `STORE/RECORD/QUEUE/ID`.
///
/// Only that store shows whether an old receipt is still needed, and only the record finds a job
/// whose id a newer one has taken. The label is ASCII, which every database encoding supports.
pub(crate) fn receipt_label(store: &str, record: u64, job: &Job) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

    let escaped_id = utf8_percent_encode(job.id.as_str(), ESCAPED);
    format!("{store}/{record}/{}/{}", job.queue, escaped_id)
}

/// The job that a [`receipt_label`] names.
pub(crate) struct ReceiptJobRef {
    pub(crate) record: u64,
    pub(crate) queue: Name,
    pub(crate) id: JobId,
}

pub(crate) fn parse_receipt_label(label: &str) -> Option<ReceiptJobRef> {
    let mut parts = label.splitn(4, '/').skip(1);
    let record = parts.next()?;
    let queue = parts.next()?;
    let id = percent_decode_str(parts.next()?).decode_utf8().ok()?;

    Some(ReceiptJobRef {
        record: record.parse().ok()?,
        queue: Name::new(queue).ok()?,
        id: JobId::new(&id).ok()?,
    })
}

/// The outcome of an attempt that has committed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct OutcomeStoredInReceipt {
    /// When the attempt was claimed, in milliseconds since 1970 on the store's clock.
    pub(crate) taken_ms: u64,
    pub(crate) result: Bytes,
    pub(crate) children: Vec<NewJob>,
    /// In place of a result: the attempt's step.
    pub(crate) step: Option<Box<Step>>,
    /// The attempt's [`WorkflowRunHistory::last_wait`].
    pub(crate) last_wait: Option<Box<Step>>,
}

#[derive(Serialize, Deserialize)]
struct SerializedReceiptOutcome {
    format: u32,
    taken_ms: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    result: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<SerializedFollowUpJob>,
    /// The last wait, if any, and then the step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    steps: Vec<Step>,
    /// The last wait before a completion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_wait: Option<Box<Step>>,
}

/// The fields of a follow-up job that the handler chose. The rest follows from its parent.
#[derive(Serialize, Deserialize)]
struct SerializedFollowUpJob {
    kind: String,
    queue: String,
    id: String,
    priority: Priority,
    due: SerializedDueTime,
    max_attempts: Option<u32>,
    timeout_ms: Option<u64>,
    meta: Vec<(String, String)>,
    payload: String,
    /// Left out for `keep`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    on_conflict: Option<OnConflict>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SerializedDueTime {
    In(u64),
    At(u64),
}

impl SerializedFollowUpJob {
    fn from_new_job(job: &NewJob) -> Self {
        Self {
            kind: job.kind.to_string(),
            queue: job.queue.to_string(),
            id: job.id.as_ref().map(JobId::to_string).unwrap_or_default(),
            priority: job.priority,
            due: match job.due {
                DueTime::In(ms) => SerializedDueTime::In(ms),
                DueTime::At(ms) => SerializedDueTime::At(ms),
            },
            max_attempts: job.max_attempts,
            timeout_ms: job.timeout_ms,
            meta: job.meta.clone(),
            payload: STANDARD.encode(&job.payload),
            on_conflict: (job.on_conflict != OnConflict::Keep).then_some(job.on_conflict),
        }
    }

    /// `None` if a name, the id or the payload is invalid.
    fn into_new_job(self) -> Option<NewJob> {
        Some(NewJob {
            id: Some(JobId::new(&self.id).ok()?),
            queue: Name::new(&self.queue).ok()?,
            priority: self.priority,
            due: match self.due {
                SerializedDueTime::In(ms) => DueTime::In(ms),
                SerializedDueTime::At(ms) => DueTime::At(ms),
            },
            payload: STANDARD.decode(self.payload).ok()?.into(),
            max_attempts: self.max_attempts,
            timeout_ms: self.timeout_ms,
            meta: self.meta,
            on_conflict: self.on_conflict.unwrap_or(OnConflict::Keep),
            ..NewJob::new(Name::new(&self.kind).ok()?)
        })
    }
}

impl OutcomeStoredInReceipt {
    /// The column `outcome`: JSON, with result and payloads in base64.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut last_wait = self.last_wait.clone();
        let mut steps = Vec::new();
        if let Some(step) = &self.step {
            steps.extend(last_wait.take().map(|wait| *wait));
            steps.push(Step::clone(step));
        }

        let stored = SerializedReceiptOutcome {
            format: format_version(&steps),
            taken_ms: self.taken_ms,
            result: STANDARD.encode(&self.result),
            jobs: self
                .children
                .iter()
                .map(SerializedFollowUpJob::from_new_job)
                .collect(),
            steps,
            last_wait,
        };
        // Serializing strings and numbers to JSON can't fail.
        serde_json::to_vec(&stored).unwrap_or_default()
    }

    /// Parses the column `outcome`. It is untrusted: any writer of the database can change it.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut stored: SerializedReceiptOutcome = serde_json::from_slice(bytes).ok()?;
        if stored.format != format_version(&stored.steps) {
            return None;
        }

        let children = stored
            .jobs
            .into_iter()
            .map(SerializedFollowUpJob::into_new_job);
        let children = children.collect::<Option<_>>()?;
        let step = stored.steps.pop().map(Box::new);
        let wait_before_step = stored.steps.pop().map(Box::new);

        Some(Self {
            taken_ms: stored.taken_ms,
            result: STANDARD.decode(stored.result).ok()?.into(),
            children,
            step,
            last_wait: wait_before_step.or(stored.last_wait),
        })
    }

    /// Whether the job has completed after this receipt was written, which means that an operator
    /// has retried it. `completed_us` is from [`Job::completed_us`].
    pub(crate) fn predates_completion(&self, completed_us: u64) -> bool {
        self.taken_ms <= completed_us / 1_000
    }

    /// The follow-up jobs, with the metadata that gives each the same key, however often it is
    /// enqueued from this receipt.
    pub(crate) fn marked_children(&self, parent: &ReceiptKey) -> Vec<NewJob> {
        if self.children.is_empty() {
            return Vec::new();
        }

        let hash = Sha256::new()
            .chain_update(parent)
            .chain_update(self.taken_ms.to_le_bytes())
            .finalize();
        let origin = hex::encode(&hash[..12]);

        let mut children = self.children.clone();
        for child in &mut children {
            child.meta.push((META_RECEIPT.to_owned(), origin.clone()));
        }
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
        let written = OutcomeStoredInReceipt::decode(stored.as_bytes()).unwrap();
        assert_eq!(
            (&written.result[..], &written.children[0].payload[..]),
            (&[255][..], &b"{}"[..])
        );
        assert_eq!(String::from_utf8(written.encode()).unwrap(), stored);

        for other in [
            "",
            "{}",
            r#"{"format":2,"taken_ms":5}"#,
            &stored.replace("\"k\"", "\"k k\""),
        ] {
            assert_eq!(
                OutcomeStoredInReceipt::decode(other.as_bytes()),
                None,
                "{other}"
            );
        }
    }

    #[test]
    fn the_key_and_label_of_a_job_keep_their_format() {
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

        let hex = hex::encode(job_receipt_key(&name("hourhand"), &job));
        assert_eq!(
            hex,
            "6d6ebc8ab4498a5c1b0a4a1310cf0554fe06947b2807d70980994ec7c0ca87d0"
        );

        let job = Job {
            id: JobId::new("é/%41").unwrap(),
            ..job
        };
        assert_eq!(receipt_label("5f", 9, &job), "5f/9/orders/%C3%A9/%2541");
        let parsed = parse_receipt_label(&receipt_label("5f", 9, &job)).unwrap();
        assert_eq!(
            (parsed.record, parsed.queue, parsed.id),
            (9, job.queue, job.id)
        );
    }
}
