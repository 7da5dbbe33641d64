//! Logging: `tracing` to stderr, as text or JSON.
//!
//! stdout belongs to a command's answer, and nothing here writes to it. Logging never blocks a runner: `log_thread`
//! writes its lines.

use std::fmt;
use std::io::{IsTerminal, Write};

use hourhand_config::log::{LogFormat, LogSettings, filter_directives};
use hourhand_core::{HANDLER_LOG_TARGET, clock};
use hourhand_util::terminal::{escaped, escaped_json};
use hourhand_util::units;
use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

mod journal;
mod log_thread;

pub use log_thread::{flush, write_last};

/// `text` as it goes to stderr: for the journal, each line gets the priority of an error.
pub fn with_error_priority(text: &str) -> String {
    if journal::is_stderr() {
        journal::with_priority(text, tracing::Level::ERROR)
    } else {
        text.to_owned()
    }
}

/// Starts logging for this process. A second call changes nothing.
pub fn start(settings: &LogSettings) {
    start_with(settings, BoxMakeWriter::new(std::io::stderr));
}

/// Starts logging for a runner, which logging must not block. Call [`flush`] before the process
/// ends.
pub fn start_nonblocking(settings: &LogSettings) {
    match log_thread::start() {
        Ok(queue) => start_with(settings, BoxMakeWriter::new(queue)),
        Err(_) => start(settings),
    }
}

fn start_with(settings: &LogSettings, writer: BoxMakeWriter) {
    let is_json_on_terminal = settings.format == LogFormat::Json && std::io::stderr().is_terminal();
    let writer = if is_json_on_terminal {
        BoxMakeWriter::new(TerminalSafeJsonWriter(writer))
    } else if journal::is_stderr() {
        BoxMakeWriter::new(journal::JournalWriter(writer))
    } else {
        writer
    };
    let directives = format!(
        "{},{HANDLER_LOG_TARGET}={}",
        filter_directives(&settings.filter),
        settings.handler_level
    );
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(directives))
        .with_writer(writer)
        .with_timer(LogTimestampFormatter);

    // An error means that there is a subscriber already, as in tests.
    let _ = match settings.format {
        LogFormat::Json => subscriber.json().flatten_event(true).try_init(),
        LogFormat::Text => {
            let fields = debug_fn(write_escaped_field).delimited(" ");
            let use_colours = std::io::stderr().is_terminal() && colours_wanted();
            subscriber
                .with_ansi(use_colours)
                .fmt_fields(fields)
                .try_init()
        }
    };
}

/// Escapes control characters in lines of JSON, so that a terminal does not interpret them.
struct TerminalSafeJsonWriter<W>(W);

impl<'a> MakeWriter<'a> for TerminalSafeJsonWriter<BoxMakeWriter> {
    type Writer = TerminalSafeJsonWriter<Box<dyn Write + 'a>>;

    fn make_writer(&'a self) -> Self::Writer {
        TerminalSafeJsonWriter(self.0.make_writer())
    }
}

impl Write for TerminalSafeJsonWriter<Box<dyn Write + '_>> {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        self.0.write_all(escaped_json(&text).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

/// Writes a field as `tracing` does, but escapes its value: a file name or an error may hold escape sequences.
fn write_escaped_field(
    writer: &mut Writer<'_>,
    field: &Field,
    value: &dyn fmt::Debug,
) -> fmt::Result {
    let value = format!("{value:?}");
    let value = escaped(&value).replace('\n', "\\n");

    match field.name() {
        "message" => write!(writer, "{value}"),
        // The name in italics and a dimmed `=`, as in the default format of `tracing`.
        name if writer.has_ansi_escapes() => {
            write!(writer, "\x1b[3m{name}\x1b[0m\x1b[2m=\x1b[0m{value}")
        }
        name => write!(writer, "{name}={value}"),
    }
}

fn colours_wanted() -> bool {
    std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// RFC 3339 in UTC with milliseconds, as everywhere.
struct LogTimestampFormatter;

impl FormatTime for LogTimestampFormatter {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        w.write_str(&units::rfc3339(clock::wall_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_in_log_lines_are_escaped() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let log = tracing_subscriber::fmt()
            .with_writer(move || writer.try_clone().unwrap())
            .with_ansi(false)
            .with_target(false)
            .without_time()
            .fmt_fields(debug_fn(write_escaped_field).delimited(" "))
            .finish();

        tracing::subscriber::with_default(log, || {
            tracing::warn!(file = %"a\n\u{1b}[2J", error = "b\u{7}", n = 1, "not read:\r{}", "\u{9b}x");
        });

        let line = std::io::read_to_string(&mut reader).unwrap();
        assert_eq!(
            line,
            " WARN not read:\\r\\u{9b}x file=a\\n\\u{1b}[2J error=\"b\\u{7}\" n=1\n"
        );
    }
}
