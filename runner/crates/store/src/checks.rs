//! The input checks of every store, with one wording, and the ids that stores generate.

use hourhand_core::effects::{PROGRESS_BYTES_MAX, check_keys, check_value};
use hourhand_core::job::NewJob;
use hourhand_core::job::facts::{META_OUTBOX_ROW, value};
use hourhand_core::names::{ID_BYTES_MAX, JobId};

use super::{
    BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, CLAIM_LANES_MAX, ClaimRequest, ClaimedJob, Lane, LogWrite,
    SessionId, Settlement, StoreError,
};

/// Largest lease token. An `f64` represents it exactly, even after adding a batch of tokens.
const TOKEN_MAX: u64 = (1 << 53) - 1_000;
/// Letters and digits of the random part of a generated id.
const ALPHABET: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// Longest session id, in bytes.
const SESSION_BYTES_MAX: usize = 128;
/// Most digits of a record number within a shard.
const RECORD_DIGITS_MAX: usize = 14;
/// Most digits of a record number that begins with its shard's number.
const SHARDED_RECORD_DIGITS_MAX: usize = 16;
/// The length of the random part of an id that a store generates.
const GENERATED_ID_RANDOM_CHARS: usize = 5;
/// The length of a random text that never repeats: 103 bits.
pub(crate) const UNIQUE_TEXT_CHARS: usize = 20;

/// Whether two jobs come from the same outbox row. After a loss of data, the table and a runner
/// both restore that job, at any moment and with slightly different timestamps. Keep in sync with
/// lua/includes/holders.lua.
pub fn is_same_row(meta: &[(String, String)], other: &[(String, String)]) -> bool {
    value(meta, META_OUTBOX_ROW).is_some_and(|row| value(other, META_OUTBOX_ROW) == Some(row))
}

/// Checks the jobs of one enqueue call: their number, each job's limits, and their total size.
pub fn check_batch(jobs: &[NewJob]) -> Result<(), StoreError> {
    if jobs.len() > BATCH_MAX {
        return Err(StoreError::Invalid(format!(
            "batch of {} jobs: expected at most {BATCH_MAX}",
            jobs.len()
        )));
    }

    for (index, job) in jobs.iter().enumerate() {
        job.validate()
            .map_err(|text| StoreError::Invalid(format!("job {index}: {text}")))?;
    }

    let payload_bytes = jobs.iter().map(|job| job.payload.len()).sum();
    check_payload_bytes(jobs.len(), payload_bytes)
}

/// Checks the in-flight jobs that a runner offers to restore after a loss of data.
pub fn check_offer(jobs: &[ClaimedJob]) -> Result<(), StoreError> {
    if jobs.len() > BATCH_MAX {
        return Err(too_many(jobs.len()));
    }

    let mut bytes = 0;
    for claimed in jobs {
        check_session(&claimed.lease.session)?;
        bytes += claimed.job.payload.len();

        let attempt = claimed.attempt;
        let token = claimed.lease.token;
        if attempt == 0 || token > TOKEN_MAX {
            return Err(StoreError::Invalid(format!(
                "offer of attempt {attempt} under token {token}: expected 1 or more, and at most {TOKEN_MAX}"
            )));
        }
    }

    check_payload_bytes(jobs.len(), bytes)
}

fn check_payload_bytes(job_count: usize, bytes: usize) -> Result<(), StoreError> {
    if job_count > 1 && bytes > BATCH_PAYLOAD_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "batch with {bytes} bytes of payload: expected at most {BATCH_PAYLOAD_BYTES_MAX}, or a single job"
        )));
    }
    Ok(())
}

/// Checks settlements. Effects that will be dropped are not checked.
pub fn check_settlements(settlements: &[Settlement]) -> Result<(), StoreError> {
    if settlements.len() > BATCH_MAX {
        return Err(too_many(settlements.len()));
    }

    for (index, settlement) in settlements.iter().enumerate() {
        if let Some(effects) = settlement.commits() {
            effects.validate().map_err(|text| {
                StoreError::Invalid(format!("effects of settlement {index}: {text}"))
            })?;
        }
    }
    Ok(())
}

/// Checks the number of log writes in a call, and the progress in each.
pub fn check_logs(logs: &[LogWrite]) -> Result<(), StoreError> {
    if logs.len() > BATCH_MAX {
        return Err(too_many(logs.len()));
    }

    for (index, log) in logs.iter().enumerate() {
        let Some(progress) = &log.progress else {
            continue;
        };

        let percent = progress.percent;
        let bytes = progress.message.len();
        if percent > 100 || bytes > PROGRESS_BYTES_MAX {
            return Err(StoreError::Invalid(format!(
                "progress {index} of {percent} % and {bytes} bytes: expected at most 100, and {PROGRESS_BYTES_MAX} bytes"
            )));
        }
    }
    Ok(())
}

/// Checks keys of state.
pub fn check_state_keys(keys: &[impl AsRef<str>]) -> Result<(), StoreError> {
    check_keys(keys).map_err(StoreError::Invalid)
}

/// Checks an entry of state.
pub fn check_state_entry(key: &str, value: &[u8]) -> Result<(), StoreError> {
    check_keys(&[key])
        .and_then(|()| check_value(key, value))
        .map_err(StoreError::Invalid)
}

/// The error for more than [`BATCH_MAX`] items.
pub fn too_many(got: usize) -> StoreError {
    StoreError::Invalid(format!("batch of {got}: expected at most {BATCH_MAX}"))
}

/// Checks a session's name. It is stored in leases, whose parts are separated by spaces.
pub(crate) fn check_session(session: &SessionId) -> Result<(), StoreError> {
    let is_printable = session.0.bytes().all(|byte| byte.is_ascii_graphic());
    if is_printable && (1..=SESSION_BYTES_MAX).contains(&session.0.len()) {
        return Ok(());
    }
    Err(StoreError::Invalid(format!(
        "invalid session {:?}: expected 1 to 128 visible ASCII characters",
        session.0
    )))
}

/// Checks a claim.
pub fn check_claim(request: &ClaimRequest) -> Result<(), StoreError> {
    check_session(&request.session)?;
    check_lane_count("claim of", request.lanes.len())?;

    let jobs = request.due_max.max(request.ahead_max);
    if jobs > BATCH_MAX {
        return Err(too_many(jobs));
    }
    if request.first_token > TOKEN_MAX {
        return Err(StoreError::Invalid(format!(
            "token {}: expected at most {TOKEN_MAX}",
            request.first_token
        )));
    }
    Ok(())
}

/// Checks a heartbeat.
pub fn check_heartbeat(session: &SessionId, lanes: &[Lane]) -> Result<(), StoreError> {
    check_session(session)?;
    check_lane_count("heartbeat that looks at", lanes.len())
}

fn check_lane_count(call: &str, lanes: usize) -> Result<(), StoreError> {
    if lanes > CLAIM_LANES_MAX {
        let message = format!("{call} {lanes} lanes: expected at most {CLAIM_LANES_MAX}");
        return Err(StoreError::Invalid(message));
    }
    Ok(())
}

/// Random letters and digits.
pub fn random_text(length: usize) -> Result<String, StoreError> {
    let mut bytes = vec![0u8; length];
    getrandom::fill(&mut bytes).map_err(|error| {
        StoreError::not_ready(format!("the system gives no random numbers: {error}"))
    })?;

    Ok(bytes
        .iter()
        .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]))
        .collect())
}

/// An id that no other job has: `prefix` and 103 random bits.
pub fn unique_id(prefix: &str) -> Result<JobId, StoreError> {
    let id = format!("{prefix}{}", random_text(UNIQUE_TEXT_CHARS)?);
    JobId::new(&id).map_err(|error| StoreError::refused(error.to_string()))
}

/// How many record numbers a shard has: 14 digits. In leases and lasting names, the shard's number
/// precedes those digits.
pub const RECORDS: u64 = 100_000_000_000_000;

/// A permanent name for a job, `<id>~<record>`. It is shown once a newer job has taken over the id.
/// The id is truncated if the name would be too long. Keep in sync with lua/includes/name.lua.
pub fn lasting_name(id: &JobId, record: u64) -> JobId {
    let suffix = format!("~{record}");
    let mut id_end = id.as_str().len().min(ID_BYTES_MAX - suffix.len());
    while !id.as_str().is_char_boundary(id_end) {
        id_end -= 1;
    }
    JobId::new(&format!("{}{suffix}", &id.as_str()[..id_end])).unwrap_or_else(|_| id.clone())
}

/// The record in a [`lasting_name`].
pub fn lasting_record(name: &JobId) -> Option<u64> {
    let (_, record) = name.as_str().rsplit_once('~')?;
    parse_record_number(record, SHARDED_RECORD_DIGITS_MAX)
}

/// Whether `name` is the lasting name of a job with this id.
pub fn is_lasting_name_of(name: &JobId, id: &JobId) -> bool {
    lasting_record(name).is_some_and(|record| lasting_name(id, record) == *name)
}

/// The record in a generated id or in a [`lasting_name`], without its shard.
pub fn named_record(name: &JobId) -> Option<u64> {
    generated_record(name).or_else(|| Some(lasting_record(name)? % RECORDS))
}

/// The record id in a generated id: `<sequence without leading zeros>-<5 characters>`.
pub fn generated_record(id: &JobId) -> Option<u64> {
    let (sequence, random) = id.as_str().split_once('-')?;
    let has_random_part = random.len() == GENERATED_ID_RANDOM_CHARS
        && random.bytes().all(|byte| byte.is_ascii_alphanumeric());
    if !has_random_part {
        return None;
    }

    parse_record_number(sequence, RECORD_DIGITS_MAX)
}

/// Parses a decimal number without a sign or leading zeros.
fn parse_record_number(text: &str, max_digits: usize) -> Option<u64> {
    let is_canonical = !text.starts_with('0')
        && text.len() <= max_digits
        && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_canonical {
        return None;
    }

    text.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_name_has_the_record_and_is_an_id() {
        let id = |text: &str| JobId::new(text).expect("an id");
        assert_eq!(lasting_name(&id("nightly"), 17), id("nightly~17"));

        let long = lasting_name(&id(&format!("a{}", "é".repeat(99))), 12_345);
        assert_eq!(long, id(&format!("a{}~12345", "é".repeat(96))));
        assert_eq!(
            (named_record(&long), named_record(&id("42-abcde"))),
            (Some(12_345), Some(42))
        );
        assert_eq!(
            named_record(&id("2026-12~10")),
            Some(10),
            "an id with a number in front is none that was made"
        );

        for (name, of) in [("a~1", "a"), ("a~1~2", "a~1")] {
            assert!(is_lasting_name_of(&id(name), &id(of)));
        }
        for (name, of) in [
            ("a", "a"),
            ("a~1", "b"),
            ("a~01", "a"),
            ("a~x", "a"),
            ("a~", "a"),
            ("a~1", "a~1"),
        ] {
            assert!(!is_lasting_name_of(&id(name), &id(of)), "{name} of {of}");
        }
    }
}
