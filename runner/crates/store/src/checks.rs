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

/// Whether one row of an outbox table has made the jobs with this metadata. After a loss of data, the table and a runner both
/// restore that job, at any moment and with slightly different times. lua/includes/holders.lua has the same rule.
pub fn is_same_row(meta: &[(String, String)], other: &[(String, String)]) -> bool {
    value(meta, META_OUTBOX_ROW).is_some_and(|row| value(other, META_OUTBOX_ROW) == Some(row))
}

/// Checks jobs to enqueue.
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
    check_bytes(jobs.len(), jobs.iter().map(|job| job.payload.len()).sum())
}

/// Checks jobs that a runner offers.
pub fn check_offer(jobs: &[ClaimedJob]) -> Result<(), StoreError> {
    if jobs.len() > BATCH_MAX {
        return Err(too_many(jobs.len()));
    }
    let mut bytes = 0;
    for claimed in jobs {
        check_session(&claimed.lease.session)?;
        bytes += claimed.job.payload.len();
        let (attempt, token) = (claimed.attempt, claimed.lease.token);
        if attempt == 0 || token > TOKEN_MAX {
            return Err(StoreError::Invalid(format!(
                "offer of attempt {attempt} under token {token}: expected 1 or more, and at most {TOKEN_MAX}"
            )));
        }
    }
    check_bytes(jobs.len(), bytes)
}

/// Checks the payload of a batch.
fn check_bytes(jobs: usize, bytes: usize) -> Result<(), StoreError> {
    if jobs > 1 && bytes > BATCH_PAYLOAD_BYTES_MAX {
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

/// Checks logs.
pub fn check_logs(logs: &[LogWrite]) -> Result<(), StoreError> {
    if logs.len() > BATCH_MAX {
        return Err(too_many(logs.len()));
    }
    for (index, progress) in logs
        .iter()
        .enumerate()
        .filter_map(|(i, log)| Some((i, log.progress.as_ref()?)))
    {
        let (percent, bytes) = (progress.percent, progress.message.len());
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
    let plain = session.0.bytes().all(|b| b.is_ascii_graphic());
    if plain && (1..=128).contains(&session.0.len()) {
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
    check_lanes("claim of", request.lanes.len())?;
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
    check_lanes("heartbeat that looks at", lanes.len())
}

fn check_lanes(what: &str, lanes: usize) -> Result<(), StoreError> {
    if lanes > CLAIM_LANES_MAX {
        let said = format!("{what} {lanes} lanes: expected at most {CLAIM_LANES_MAX}");
        return Err(StoreError::Invalid(said));
    }
    Ok(())
}

/// Random letters and digits.
pub fn random_text(length: usize) -> Result<String, StoreError> {
    let mut bytes = vec![0u8; length];
    getrandom::fill(&mut bytes).map_err(|error| {
        StoreError::NotReady(format!("the system gives no random numbers: {error}"))
    })?;
    Ok(bytes
        .iter()
        .map(|b| char::from(ALPHABET[usize::from(*b) % ALPHABET.len()]))
        .collect())
}

/// An id that no other job has: `prefix` and 103 random bits.
pub fn unique_id(prefix: &str) -> Result<JobId, StoreError> {
    let id = format!("{prefix}{}", random_text(20)?);
    JobId::new(&id).map_err(|error| StoreError::Refused(error.to_string()))
}

/// Record numbers within a shard have 14 digits. In leases and lasting names, the shard's number precedes them.
pub const RECORDS: u64 = 100_000_000_000_000;

/// A permanent name for a job, `<id>~<record>`. It is shown once a newer job has taken over the id. The id is truncated
/// if the name would be too long. Keep in sync with lua/includes/name.lua.
pub fn lasting_name(id: &JobId, record: u64) -> JobId {
    let tail = format!("~{record}");
    let mut cut = id.as_str().len().min(ID_BYTES_MAX - tail.len());
    while !id.as_str().is_char_boundary(cut) {
        cut -= 1;
    }
    JobId::new(&format!("{}{tail}", &id.as_str()[..cut])).unwrap_or_else(|_| id.clone())
}

/// The record in a [`lasting_name`].
pub fn lasting_record(name: &JobId) -> Option<u64> {
    let (_, record) = name.as_str().rsplit_once('~')?;
    let plain = !record.starts_with('0')
        && record.len() <= 16
        && record.bytes().all(|b| b.is_ascii_digit());
    plain.then(|| record.parse().ok()).flatten()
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
    let plain = !sequence.starts_with('0')
        && sequence.len() <= 14
        && sequence.bytes().all(|b| b.is_ascii_digit());
    let made = random.len() == 5 && random.bytes().all(|b| b.is_ascii_alphanumeric());
    (plain && made).then(|| sequence.parse().ok()).flatten()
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
