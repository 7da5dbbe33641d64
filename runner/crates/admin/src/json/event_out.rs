//! The JSON of events.

use hourhand_fleet::events::FleetEventRecord;
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

/// Something that has happened in the fleet, once or repeatedly.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "FleetEvent")]
pub struct FleetEventOut {
    id: String,
    /// `data_lost`, `release`, `reload`, `runner_lost`, `schedule_skipped`, `enqueues_refused`, `action` or `alert`. More can come.
    sort: &'static str,
    /// What it is about, such as a runner, a schedule, or the number of a release.
    name: String,
    /// The description of its latest repeat.
    text: String,
    /// The token or the user that did it.
    by: Option<String>,
    #[schemars(with = "schema::TimestampSchema")]
    first_at: String,
    #[schemars(with = "schema::TimestampSchema")]
    last_at: String,
    /// How often it happened.
    count: u64,
    acknowledged_by: Option<String>,
}

impl From<FleetEventRecord> for FleetEventOut {
    fn from(event: FleetEventRecord) -> Self {
        Self {
            id: event.id,
            sort: event.sort.as_str(),
            name: event.name,
            text: event.text,
            by: event.by,
            first_at: rfc3339(event.first_ms),
            last_at: rfc3339(event.last_ms),
            count: event.count,
            acknowledged_by: event.acknowledged_by,
        }
    }
}
