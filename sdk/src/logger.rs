//! The logger behind the crate `log`: it writes each record to the job's log.

use std::fmt::Display;

use ::log::{LevelFilter, Log, Metadata, Record};

use crate::Level;

/// With its feature `log`, the crate `tracing` writes a record with this target whenever code enters or leaves a span.
const SPAN_ACTIVITY: &str = "tracing::span::active";

struct JobLogger;

/// Makes the job's log the logger of this module or test process. A test that has installed its own logger keeps it.
pub(crate) fn install() {
    if ::log::set_logger(&JobLogger).is_ok() {
        ::log::set_max_level(LevelFilter::Trace);
    }
}

impl Log for JobLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() != SPAN_ACTIVITY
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
        crate::log::log(level, line(record));
    }

    fn flush(&self) {}
}

/// The message, followed by ` key=value` for each pair of the record.
#[cfg(target_family = "wasm")]
fn line(record: &Record<'_>) -> impl Display {
    use ::log::kv::{Error, Key, Value, VisitSource};

    struct Line(String);

    impl<'a> VisitSource<'a> for Line {
        fn visit_pair(&mut self, key: Key<'a>, value: Value<'a>) -> Result<(), Error> {
            self.0.push_str(&format!(" {key}={value}"));
            Ok(())
        }
    }

    let mut line = Line(record.args().to_string());
    _ = record.key_values().visit(&mut line);
    line.0
}

/// Only the message. Pairs need a feature of `log`, which would make a workspace compile all users of `log` again.
#[cfg(not(target_family = "wasm"))]
fn line(record: &Record<'_>) -> impl Display {
    record.args().to_string()
}
