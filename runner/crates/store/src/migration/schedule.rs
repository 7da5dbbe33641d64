//! Converts the record of a schedule. Version 0.3 stored only the slot of the job that holds it.

use jiff::Timestamp;
use serde_json::{Value, json};

/// The record with its holder. `None` if it needs no change, or is damaged.
pub fn convert_schedule(name: &str, record: &str) -> Option<String> {
    let mut record: Value = serde_json::from_str(record).ok()?;
    let unwrapped = match record.get("with_job_settings") {
        Some(_) => &mut record["with_job_settings"],
        None => &mut record,
    };
    let fields = unwrapped.as_object_mut()?;
    if fields.contains_key("holder") {
        return None;
    }

    let slot_ms = fields.get("started_ms")?.as_i64()?;
    let slot = Timestamp::from_millisecond(slot_ms).ok()?;
    let holder = json!({
        "queue": fields.get("queue")?,
        "id": format!("{name}@{slot}"),
        "since_ms": slot_ms,
    });

    fields.insert("holder".to_owned(), holder);
    Some(record.to_string())
}
