//! Removes the marks of times outside UTC for a module that can't read them, and warns of MySQL's `DATETIME`.
//!
//! The driver writes an instant in the session's zone, and the column comes back as text without a zone. The Rust SDK refuses
//! to read that as an instant. Its earlier versions and JavaScript's `Date` take it for UTC, so those modules get a warning.

use hourhand_sql::{ResultSet, SqlValue, local_times};

use crate::JobLog;

const WARNING: &str = "this attempt has written a time with a zone, and has read a DATETIME, which is in the session's zone and not \
    in UTC. new Date(…) and Rust modules from before 0.6 take it for UTC, and are then hours off. If it holds local times, \
    select cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char) as COLUMN. If it holds UTC, set time_zone = \"UTC\" for the database";

/// What one attempt has done with times.
#[derive(Default)]
pub(crate) struct LocalTimeUse {
    has_read_local_time: bool,
    has_written_instant: bool,
}

impl LocalTimeUse {
    /// Gives local times their usual type, and warns once if the attempt also writes instants.
    pub(super) fn unmark_and_warn(
        &mut self,
        parameters: &[SqlValue],
        rows: &mut ResultSet,
        log: &JobLog,
    ) {
        let has_warned = self.is_mixed();

        for (_, type_name) in &mut rows.columns {
            if let Some(plain) = local_times::without_mark(type_name) {
                self.has_read_local_time |= plain == "datetime";
                *type_name = plain.to_owned();
            }
        }
        self.has_written_instant |= rows.changed > 0 && parameters.iter().any(SqlValue::is_instant);

        if self.is_mixed() && !has_warned {
            log.warn(WARNING);
        }
    }

    fn is_mixed(&self) -> bool {
        self.has_read_local_time && self.has_written_instant
    }
}
