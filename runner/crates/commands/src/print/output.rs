//! Output: the answer of a command goes to stdout, everything else to stderr.
//!
//! A closed stdout (`| head -1`) is no error: the rest is dropped, and the command keeps its exit code. Any other
//! failure to write the answer is exit code 1. Nothing here panics.
//!
//! Control characters are escaped, except in an answer that goes to a pipe or a file.

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsRawFd;

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::store::redact_url;
use hourhand_telemetry::logging;
use hourhand_util::terminal::{escaped, escaped_json};
use serde::Serialize;

/// The width of a terminal that reports none.
const COLUMNS_DEFAULT: usize = 80;
/// A narrower terminal counts as this wide.
const COLUMNS_MIN: u16 = 20;
const BUFFER_BYTES: usize = 64 << 10;

/// Prints the answer of a command to stdout, as text or as JSON.
pub struct StdoutPrinter {
    writer: Box<dyn Write + Send>,
    /// The first error in writing.
    write_error: Option<io::Error>,
    json: bool,
    /// Width of the terminal; `None` for a pipe or a file.
    columns: Option<usize>,
    /// The file descriptor to poll for a closed reader.
    polled_fd: Option<i32>,
}

impl StdoutPrinter {
    /// Writes to stdout.
    pub fn stdout(json: bool) -> Self {
        let stdout = io::stdout();
        let columns = stdout.is_terminal().then(|| terminal_columns(&stdout));
        let polled_fd = Some(stdout.as_raw_fd());

        // stdout itself would write line by line.
        let writer = Box::new(BufWriter::with_capacity(BUFFER_BYTES, stdout));
        Self {
            writer,
            write_error: None,
            json,
            columns,
            polled_fd,
        }
    }

    /// Whether the answer is JSON.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// Width of the terminal; `None` for a pipe or a file.
    pub(crate) fn terminal_width(&self) -> Option<usize> {
        self.columns
    }

    /// Writes bytes, escaped for a terminal.
    pub fn bytes(&mut self, bytes: &[u8]) {
        let is_terminal = self.columns.is_some();
        if !is_terminal {
            return self.write_raw(bytes);
        }

        let text = String::from_utf8_lossy(bytes);
        let safe_text = if self.json {
            escaped_json(&text)
        } else {
            escaped(&text)
        };
        self.write_raw(safe_text.as_bytes());
    }

    /// Writes bytes unless an earlier write has failed, and keeps the first error.
    fn write_raw(&mut self, bytes: &[u8]) {
        if self.write_error.is_none()
            && let Err(error) = self.writer.write_all(bytes)
        {
            self.write_error = Some(error);
        }
    }

    /// Writes a line.
    pub fn line(&mut self, text: &str) {
        self.bytes(text.as_bytes());
        self.bytes(b"\n");
    }

    /// Writes a line for each name and its value. The names are padded to `width`.
    pub fn fields<'a>(
        &mut self,
        width: usize,
        fields: impl IntoIterator<Item = (&'a str, String)>,
    ) {
        for (name, value) in fields {
            if value.is_empty() {
                self.line(name)
            } else {
                self.line(&format!("{name:width$} {value}"))
            }
        }
    }

    /// Writes a value as one line of JSON.
    pub fn json_line(&mut self, value: &impl Serialize) {
        match serde_json::to_string(value) {
            Ok(text) => self.line(&text),
            Err(error) => self.write_error = Some(error.into()),
        }
    }

    /// Writes an answer: `value` as one line of JSON, or else `text` as a line.
    pub fn json_or_text(&mut self, value: &impl Serialize, text: &str) {
        if self.json {
            self.json_line(value)
        } else {
            self.line(text)
        }
    }

    /// Flushes what was written so far.
    pub fn flush(&mut self) {
        if self.write_error.is_none()
            && let Err(error) = self.writer.flush()
        {
            self.write_error = Some(error);
        }
    }

    /// Whether stdout has failed or its reader has closed it, so that a long command may stop.
    pub(crate) fn is_closed(&self) -> bool {
        self.write_error.is_some() || self.polled_fd.is_some_and(has_no_reader)
    }

    /// Flushes the rest.
    ///
    /// # Errors
    /// When the answer could not be written. A broken pipe is no error.
    pub fn finish(&mut self) -> Result<(), ActionError> {
        self.flush();
        match self.write_error.take() {
            Some(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(ActionError::failed(
                format!("cannot write the answer: {error}"),
            )),
            _ => Ok(()),
        }
    }
}

fn terminal_columns(stdout: &io::Stdout) -> usize {
    match terminal_size::terminal_size_of(stdout) {
        Some((terminal_size::Width(width), _)) => usize::from(width.max(COLUMNS_MIN)),
        None => COLUMNS_DEFAULT,
    }
}

/// Whether the other end of a pipe, socket or terminal is closed. Never blocks.
fn has_no_reader(fd: i32) -> bool {
    let mut poll_fd = libc::pollfd {
        fd,
        events: 0,
        revents: 0,
    };
    // SAFETY: poll() gets one valid pollfd that outlives the call, and its count.
    #[allow(unsafe_code, reason = "the standard library does not poll")]
    let ready_count = unsafe { libc::poll(&raw mut poll_fd, 1, 0) };
    ready_count == 1 && poll_fd.revents & (libc::POLLERR | libc::POLLHUP) != 0
}

/// Writes a line to stderr. A closed stderr is no error.
pub fn print_note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{}", escaped(text));
}

/// Prints help, or what is wrong with `args`. A closed output is no error.
pub fn print_clap_message(message: &clap::Error, args: &[OsString]) {
    let is_unsafe = |arg: &OsString| matches!(escaped(&arg.to_string_lossy()), Cow::Owned(_));
    let urls: Vec<&str> = args
        .iter()
        .filter_map(|arg| arg.to_str())
        .filter(|arg| arg.contains("://"))
        .collect();

    let needs_sanitizing = message.use_stderr() && (args.iter().any(is_unsafe) || !urls.is_empty());
    if !needs_sanitizing {
        let _ = message.print();
        return;
    }

    // The message quotes the arguments, so it is redacted and escaped. Colours are escape sequences
    // too, and are left out.
    let mut text = message.render().to_string();
    for url in urls {
        text = text.replace(url, &redact_url(url));
    }
    let _ = io::stderr().lock().write_all(escaped(&text).as_bytes());
}

/// Prints an error to stderr, with `error:` before each line.
pub fn print_error(error: &ActionError) {
    let text: String = error
        .message
        .lines()
        .map(|line| format!("error: {line}\n"))
        .collect();
    let text = logging::with_error_priority(&escaped(&text));
    if !logging::write_last(&text) {
        let _ = io::stderr().lock().write_all(text.as_bytes());
    }
}

/// `text` with all control characters escaped, so that it stays on one line.
pub fn escape_line(text: &str) -> String {
    escaped(text).replace('\n', "\\n").replace('\t', "\\t")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;

    /// An answer that a test can read.
    #[derive(Clone, Default)]
    pub(crate) struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl CapturedOutput {
        pub(crate) fn text(&self) -> String {
            String::from_utf8(self.bytes()).expect("UTF-8")
        }

        fn bytes(&self) -> Vec<u8> {
            self.0.lock().expect("not poisoned").clone()
        }
    }

    impl Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0
                .lock()
                .expect("not poisoned")
                .extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    pub(crate) fn captured(json: bool, columns: Option<usize>) -> (StdoutPrinter, CapturedOutput) {
        let captured = CapturedOutput::default();
        (
            StdoutPrinter {
                writer: Box::new(captured.clone()),
                write_error: None,
                json,
                columns,
                polled_fd: None,
            },
            captured,
        )
    }

    struct FailingWriter(io::ErrorKind, usize);

    impl Write for FailingWriter {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            self.1 += 1;
            assert!(self.1 == 1, "written to after it broke");
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_broken_pipe_is_no_error_but_a_full_disk_is() {
        for (kind, fine) in [
            (io::ErrorKind::BrokenPipe, true),
            (io::ErrorKind::StorageFull, false),
        ] {
            let mut out = StdoutPrinter {
                writer: Box::new(FailingWriter(kind, 0)),
                write_error: None,
                json: false,
                columns: None,
                polled_fd: None,
            };
            out.line("a");
            assert!(out.is_closed());
            out.line("b");
            assert_eq!(out.finish().is_ok(), fine);
        }
    }

    #[test]
    fn a_terminal_gets_no_control_characters_and_a_pipe_gets_every_byte() {
        let bytes = b"\x1b[2J\xff\r\n";
        let (mut pipe, seen) = captured(false, None);
        pipe.bytes(bytes);
        assert_eq!(seen.bytes(), bytes);
        let (mut terminal, seen) = captured(false, Some(80));
        terminal.bytes(bytes);
        assert_eq!(seen.text(), "\\u{1b}[2J\u{fffd}\\r\n");
        let (mut terminal, seen) = captured(true, Some(80));
        terminal.json_line(&"\u{9b}2J\u{1b}");
        assert_eq!(seen.text(), "\"\\u009b2J\\u001b\"\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            escape_line("a\u{1b}[2Jé\n\t\u{9b}"),
            "a\\u{1b}[2Jé\\n\\t\\u{9b}"
        );
    }
}
