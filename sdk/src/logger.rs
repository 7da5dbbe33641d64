//! The logger behind the `log` crate: it writes each record to the job's log.

use ::log::kv::{self, Key, Value, VisitSource};
use ::log::{LevelFilter, Log, Metadata, Record};

use crate::Level;

/// The `tracing` crate writes a record with a target that begins like this whenever code enters, leaves or closes a span.
const SPAN_ACTIVITY: &str = "tracing::span";

/// Below the level `info`, these drivers log each statement, and tokio-postgres even its parameters.
const DRIVERS: [&str; 3] = ["sea_orm", "sqlx", "tokio_postgres"];

struct JobLogger;

/// Makes the job's log the logger of this module or test process. A test that has installed its own logger keeps it.
pub(crate) fn install() {
    if ::log::set_logger(&JobLogger).is_ok() {
        ::log::set_max_level(LevelFilter::Trace);
    }
}

impl Log for JobLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let target = metadata.target();
        let crate_name = target.split("::").next().unwrap_or_default();
        let is_driver_detail =
            metadata.level() > ::log::Level::Info && DRIVERS.contains(&crate_name);

        !target.starts_with(SPAN_ACTIVITY) && !is_driver_detail
    }

    fn log(&self, record: &Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }

        let level = match record.level() {
            ::log::Level::Error => Level::Error,
            ::log::Level::Warn => Level::Warn,
            ::log::Level::Info => Level::Info,
            ::log::Level::Debug => Level::Debug,
            ::log::Level::Trace => Level::Trace,
        };

        let mut line = LogLineBuilder(record.args().to_string());
        _ = record.key_values().visit(&mut line);
        crate::log::log(level, line.0);
    }

    fn flush(&self) {}
}

/// A message, to which each pair of its record is added as ` key=value`.
struct LogLineBuilder(String);

impl<'a> VisitSource<'a> for LogLineBuilder {
    fn visit_pair(&mut self, key: Key<'a>, value: Value<'a>) -> Result<(), kv::Error> {
        self.0.push_str(&format!(" {key}={value}"));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_lines_of_drivers_are_dropped() {
        for (target, level, expected) in [
            ("tokio_postgres::query", ::log::Level::Debug, false),
            ("sqlx::query", ::log::Level::Warn, true),
            ("sqlx_jobs", ::log::Level::Debug, true),
        ] {
            let metadata = Metadata::builder().target(target).level(level).build();
            assert_eq!(JobLogger.enabled(&metadata), expected, "{target}");
        }
    }
}
