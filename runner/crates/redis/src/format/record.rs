//! Parses jobs as the scripts store them.
//!
//! A record is written once, at the enqueue. A claim writes token and attempt into the lease
//! (`running`), and `past` has the job's history, if there is any. So a scheduled job costs one
//! hash field and one index entry.
//!
//! Data written by another program never makes reading fail: unreadable parts are left out.

use bytes::Bytes;
use hourhand_core::job::{Job, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{Lane, served_kind};

mod history;

pub(crate) use history::{
    LeaseFields, ParsedJobHistory, parse_history, parse_lease, parse_lease_fields, parse_progress,
};
pub use history::{RawJobData, read_view};

/// Separates the parts of a record.
pub(crate) const FIELD_SEPARATOR: u8 = 0x1f;
/// Separates the options of a record, and marks a generated id.
pub(crate) const OPTION_SEPARATOR: char = '\u{1e}';
/// The fields of a record are: maximum attempts, queue, kind, id, enqueue time, delay, options and
/// payload.
const FIELD_COUNT: usize = 8;
const OPTIONS_INDEX: usize = 6;
/// The last option of a last job whose batch has ended, with its separator.
const BATCH_ENDED_OPTION: [u8; 2] = *b"\x1eb";

/// The length of [`record_id_text`], and of a position in the enqueue order.
pub(crate) const RECORD_ID_DIGITS: usize = 14;
/// The fixed overhead that is counted for a job's `past` entry: PAST_COST in
/// lua/includes/finish.lua.
pub(crate) const PAST_OVERHEAD_BYTES: usize = 128;

/// A record id in Redis, with 14 digits: the value of the sequence at the enqueue.
pub(crate) fn record_id_text(record: u64) -> String {
    format!("{record:014}")
}

/// Whether `text` is the id of this record.
pub(crate) fn is_record_id_text(text: &str, record: u64) -> bool {
    text.len() == RECORD_ID_DIGITS && text.parse() == Ok(record)
}

/// The reverse of [`record_id_text`]. `None` for any other spelling of the number.
pub(crate) fn parse_record_id(text: &str) -> Option<u64> {
    let record = text.parse().ok()?;
    (record_id_text(record) == text).then_some(record)
}

/// Parses a record. Returns the job and its first due time.
pub(crate) fn parse_record(record_id: u64, bytes: &[u8]) -> Option<(Job, u64)> {
    let name = |text: &str| Name::new(text).ok();
    let copy_payload = |offset: usize| Bytes::copy_from_slice(&bytes[offset..]);

    parse_record_with(record_id, bytes, name, copy_payload)
}

/// The lane in which the job of a record waits.
pub(crate) fn lane_of_record(record: &[u8]) -> Option<Lane> {
    let mut names = record
        .splitn(4, |b| *b == FIELD_SEPARATOR)
        .skip(1)
        .map(|name| std::str::from_utf8(name).ok());

    let queue = Name::new(names.next()??).ok()?;
    let kind = names.next()??;
    let kind = if kind.is_empty() {
        queue.clone()
    } else {
        Name::new(kind).ok()?
    };
    Some(Lane { queue, kind })
}

/// Whether the record is that of a last job whose batch has ended: its options end with `b`.
pub(crate) fn has_batch_ended_flag(record: &[u8]) -> bool {
    record
        .split(|b| *b == FIELD_SEPARATOR)
        .nth(OPTIONS_INDEX)
        .is_some_and(|options| options.ends_with(&BATCH_ENDED_OPTION))
}

/// The record with the option that [`has_batch_ended_flag`] looks for.
pub(crate) fn with_batch_ended_flag(mut record: Vec<u8>) -> Vec<u8> {
    let up_to_options = record
        .split(|b| *b == FIELD_SEPARATOR)
        .take(OPTIONS_INDEX + 1);
    let payload_start: usize = up_to_options.map(|field| field.len() + 1).sum();
    let options_end = payload_start - 1;

    record.splice(options_end..options_end, BATCH_ENDED_OPTION);
    record
}

/// Like [`parse_record`], with two callbacks: `name` looks up a queue or kind name, and `payload`
/// returns the record's bytes from an offset on.
pub(crate) fn parse_record_with(
    record_id: u64,
    bytes: &[u8],
    mut name: impl FnMut(&str) -> Option<Name>,
    payload: impl FnOnce(usize) -> Bytes,
) -> Option<(Job, u64)> {
    // A program in another language may have written invalid UTF-8.
    let mut fields = bytes.splitn(FIELD_COUNT, |b| *b == FIELD_SEPARATOR);
    let mut next_field = || fields.next().map(String::from_utf8_lossy);

    let max_attempts = next_field()?;
    let queue = name(&next_field()?)?;
    let kind = next_field()?;
    let kind = if kind.is_empty() {
        queue.clone()
    } else {
        served_kind(&name(&kind)?).into_owned()
    };

    let id = next_field()?;
    let id = match id.strip_prefix(OPTION_SEPARATOR) {
        Some(random) => JobId::new(&format!("{record_id}-{random}")).ok()?,
        // An invalid id is replaced by the record's number.
        None => JobId::new(&id)
            .or_else(|_| JobId::new(&record_id_text(record_id)))
            .ok()?,
    };

    let enqueued_ms = u64::from_str_radix(&next_field()?, 36).ok()?;
    let delay = next_field()?;
    let delay_ms = if delay.is_empty() {
        0
    } else {
        u64::from_str_radix(&delay, 36).ok()?
    };

    let options = next_field()?;
    let payload = payload(bytes.len() - fields.next()?.len());
    let mut job = Job {
        id,
        kind,
        queue,
        priority: Priority::Normal,
        enqueued_ms,
        max_attempts: max_attempts.parse().ok(),
        timeout_ms: None,
        meta: Vec::new(),
        traceparent: None,
        source: String::new(),
        payload,
    };
    for option in options.split(OPTION_SEPARATOR) {
        apply_option(&mut job, option);
    }

    Some((job, enqueued_ms.saturating_add(delay_ms)))
}

/// Replaces the job's id with `name`, the `<id>~<record>` of lua/includes/name.lua. An empty `name`
/// leaves the id as it is.
pub(crate) fn with_lasting_name(mut job: Job, name: &str) -> Job {
    if let Ok(name) = JobId::new(name) {
        job.id = name;
    }
    job
}

/// The letter of a priority in scripts.
pub(crate) fn priority_letter(priority: Priority) -> &'static str {
    match priority {
        Priority::High => "h",
        Priority::Normal => "n",
        Priority::Low => "l",
    }
}

/// The record of a job with an id, as lua/enqueue.lua writes it: the reverse of [`parse_record`].
pub(crate) fn encode_record(job: &Job, due_ms: u64) -> Vec<u8> {
    let (mut text, rest) = encode_record_around_id(job, &Lane::from(job), due_ms);
    text.extend_from_slice(job.id.as_str().as_bytes());
    text.extend(rest);
    text
}

/// Like [`encode_record`], but returns the parts before and after the id.
pub(crate) fn encode_record_around_id(job: &Job, lane: &Lane, due_ms: u64) -> (Vec<u8>, Vec<u8>) {
    let header = JobRecordHeader {
        max_attempts: job.max_attempts,
        lane,
        priority: job.priority,
        timeout_ms: job.timeout_ms,
        traceparent: job.traceparent.as_deref(),
        meta: meta_text(&job.meta),
        source: &job.source,
    };
    let (before_id, before_payload) = header.encode();

    let delay = match due_ms.saturating_sub(job.enqueued_ms) {
        0 => String::new(),
        ms => base36(ms),
    };
    let unit = char::from(FIELD_SEPARATOR);
    let enqueued = base36(job.enqueued_ms);
    let mut rest = format!("{unit}{enqueued}{unit}{delay}").into_bytes();
    rest.extend(before_payload);
    rest.extend_from_slice(&job.payload);

    (before_id, rest)
}

/// Metadata as the record has it: a JSON array of pairs, which keeps order and repeated keys.
pub(crate) fn meta_text(meta: &[(String, String)]) -> Vec<u8> {
    if meta.is_empty() {
        return Vec::new();
    }
    serde_json::to_vec(meta).unwrap_or_default()
}

/// The parts of a record, without id, times and payload.
#[derive(PartialEq)]
pub(crate) struct JobRecordHeader<'a> {
    pub(crate) max_attempts: Option<u32>,
    pub(crate) lane: &'a Lane,
    pub(crate) priority: Priority,
    pub(crate) timeout_ms: Option<u64>,
    pub(crate) traceparent: Option<&'a str>,
    /// A JSON array of pairs, empty when there is none.
    pub(crate) meta: Vec<u8>,
    pub(crate) source: &'a str,
}

impl JobRecordHeader<'_> {
    /// Two parts of the record: the bytes before the id, and the bytes between the timestamps and
    /// the payload.
    pub(crate) fn encode(&self) -> (Vec<u8>, Vec<u8>) {
        let unit = char::from(FIELD_SEPARATOR);
        let max_attempts = self
            .max_attempts
            .map(|max_attempts| max_attempts.to_string())
            .unwrap_or_default();
        let Lane { queue, kind } = self.lane;
        let kind = if kind == queue { "" } else { kind.as_str() };
        let before_id = format!("{max_attempts}{unit}{queue}{unit}{kind}{unit}");

        let mut options: Vec<Vec<u8>> = Vec::new();
        match self.priority {
            Priority::High => options.push(b"ph".to_vec()),
            Priority::Low => options.push(b"pl".to_vec()),
            Priority::Normal => {}
        }
        options.extend(self.timeout_ms.map(|ms| format!("t{ms}").into_bytes()));
        options.extend(self.traceparent.map(|text| format!("w{text}").into_bytes()));
        if !self.meta.is_empty() {
            options.push([b"m", &self.meta[..]].concat());
        }
        if !self.source.is_empty() {
            options.push(format!("s{}", self.source).into_bytes());
        }

        let mut before_payload = vec![FIELD_SEPARATOR];
        before_payload.extend(options.join(OPTION_SEPARATOR.to_string().as_bytes()));
        before_payload.push(FIELD_SEPARATOR);
        (before_id.into_bytes(), before_payload)
    }
}

fn base36(mut number: u64) -> String {
    let mut digits = Vec::new();
    loop {
        digits.push(b"0123456789abcdefghijklmnopqrstuvwxyz"[(number % 36) as usize]);
        number /= 36;
        if number == 0 {
            break;
        }
    }

    digits
        .iter()
        .rev()
        .map(|digit| char::from(*digit))
        .collect()
}

fn apply_option(job: &mut Job, option: &str) {
    let mut letters = option.chars();
    let letter = letters.next();
    let value = letters.as_str();

    match letter {
        Some('p') if value == "h" => job.priority = Priority::High,
        Some('p') => job.priority = Priority::Low,
        Some('t') => job.timeout_ms = value.parse().ok(),
        Some('w') => job.traceparent = Some(value.to_owned()),
        Some('m') => job.meta = serde_json::from_str(value).unwrap_or_default(),
        Some('s') => job.source = value.to_owned(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_with_invalid_utf_8_or_id_is_still_parsed() {
        let record = b"\x1fq\x1f\x1f7\xfc\x1fa\x1f\x1fsM\xfcller\x1e\x1f\xff\x1f";
        let (job, _) = parse_record(9, record).expect("a job");
        assert_eq!(
            (job.id.as_str(), &*job.source, &job.payload[..]),
            ("7\u{fffd}", "M\u{fffd}ller", &b"\xff\x1f"[..])
        );
        let (job, _) = parse_record(9, b"\x1fq\x1f\x1f \x1fa\x1f\x1f\x1f").expect("a job");
        assert_eq!(
            job.id.as_str(),
            "00000000000009",
            "no id can be of white space"
        );
    }

    #[test]
    fn a_record_reads_back_as_what_was_written() {
        let name = |text: &str| Name::new(text).expect("a name");
        let plain = Job {
            id: JobId::new("7-abcde").expect("an id"),
            kind: name("k"),
            queue: name("k"),
            priority: Priority::Normal,
            enqueued_ms: 0,
            max_attempts: None,
            timeout_ms: None,
            meta: Vec::new(),
            traceparent: None,
            source: String::new(),
            payload: Bytes::new(),
        };
        let full = Job {
            queue: name("q"),
            priority: Priority::Low,
            enqueued_ms: 1_796_000_000_123,
            max_attempts: Some(7),
            timeout_ms: Some(1),
            meta: vec![
                ("a".to_owned(), "\u{1e}".to_owned()),
                ("a".to_owned(), "b".to_owned()),
            ],
            traceparent: Some("00-x".to_owned()),
            source: "somebody".to_owned(),
            payload: Bytes::from_static(b"\x1f\x00 as it is"),
            ..plain.clone()
        };
        for (job, due_ms) in [(plain, 35), (full, 1_796_000_000_123)] {
            assert_eq!(
                parse_record(9, &encode_record(&job, due_ms)),
                Some((job, due_ms))
            );
        }
    }
}
