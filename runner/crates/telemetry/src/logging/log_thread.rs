//! A thread that writes log lines to stderr.
//!
//! A write to a full pipe blocks, and so does one to a terminal that was stopped with Ctrl-S. Only this thread may wait
//! for that, never the runner. Lines that do not fit into the queue are dropped and counted. The count is logged once
//! stderr is read again.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::panic::PanicHookInfo;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

const QUEUED_LINES_MAX: usize = 1_024;
const QUEUED_BYTES_MAX: u64 = 8 << 20;
/// How long a process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts on a non-blocking stderr that is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The queue of this process, if it has a log thread.
static QUEUE: OnceLock<LogQueue> = OnceLock::new();

enum LogThreadMessage {
    Line(Vec<u8>),
    /// Asks for a reply once everything before it is written.
    Flush(SyncSender<()>),
}

/// Lines on their way to the log thread.
#[derive(Clone)]
pub(super) struct LogQueue {
    sender: SyncSender<LogThreadMessage>,
    state: Arc<LogQueueState>,
}

#[derive(Default)]
struct LogQueueState {
    queued_bytes: AtomicU64,
    dropped: AtomicU64,
    /// The last flush timed out.
    is_stuck: AtomicBool,
}

/// Starts the thread.
///
/// # Errors
/// When the thread or its own handle of stderr cannot be made.
pub(super) fn start() -> io::Result<LogQueue> {
    // The standard library's handle is locked while it blocks, and would block all others.
    let stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    let (sender, receiver) = sync_channel(QUEUED_LINES_MAX);
    let queue = LogQueue {
        sender,
        state: Arc::default(),
    };

    let state = Arc::clone(&queue.state);
    let report_dropped = |lines| tracing::error!(lines, "log lines dropped: stderr was not read");
    std::thread::Builder::new()
        .name("log".to_owned())
        .spawn(move || write_queued_lines(stderr, &receiver, &state, report_dropped))?;

    let _ = QUEUE.set(queue.clone());
    std::panic::set_hook(Box::new(log_panic));
    Ok(queue)
}

/// Waits up to [`FLUSH_TIMEOUT`] until all lines are written. Does not wait again after a timeout.
pub fn flush() {
    let Some(queue) = QUEUE.get() else { return };
    let (reply, written) = sync_channel(1);

    let was_stuck = queue.state.is_stuck.load(Relaxed);
    let is_requested = !was_stuck
        && queue
            .sender
            .try_send(LogThreadMessage::Flush(reply))
            .is_ok();
    let is_flushed = is_requested && written.recv_timeout(FLUSH_TIMEOUT).is_ok();
    queue.state.is_stuck.store(!is_flushed, Relaxed);
}

/// Writes the last message of a command after all log lines. False without a log thread: then the caller writes it.
pub fn write_last(text: &str) -> bool {
    let Some(queue) = QUEUE.get() else {
        return false;
    };

    // Never fails: a line that does not fit is counted as dropped.
    let _ = queue.clone().write(text.as_bytes());
    flush();
    true
}

/// Logs a panic like any other line, so that the panicking thread does not block either.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let backtrace = std::backtrace::Backtrace::capture();
    let backtrace = match backtrace.status() {
        std::backtrace::BacktraceStatus::Captured => format!("\n{backtrace}"),
        _ => String::new(),
    };

    let text = format!("thread '{name}' {panic}{backtrace}");
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{text}");
    } else {
        write_last(&format!("{text}\n"));
    }
}

/// The log thread's loop. Calls `report_dropped` with the number of dropped lines once the queue is
/// empty again.
fn write_queued_lines(
    mut stderr: File,
    receiver: &Receiver<LogThreadMessage>,
    state: &LogQueueState,
    report_dropped: impl Fn(u64),
) {
    loop {
        let message = match receiver.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Empty) => {
                let dropped = state.dropped.swap(0, Relaxed);
                if dropped > 0 {
                    report_dropped(dropped);
                }
                let Ok(message) = receiver.recv() else { return };
                message
            }
            Err(TryRecvError::Disconnected) => return,
        };

        match message {
            LogThreadMessage::Line(line) => {
                write_line(&mut stderr, &line);
                state.queued_bytes.fetch_sub(line.len() as u64, Relaxed);
            }
            LogThreadMessage::Flush(reply) => _ = reply.try_send(()),
        }
    }
}

/// Writes a line. A closed stderr is no error.
fn write_line(stderr: &mut impl Write, mut line: &[u8]) {
    while !line.is_empty() {
        match stderr.write(line) {
            Ok(0) => return,
            Ok(written) => line = &line[written..],
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            Err(_) => return,
        }
    }
}

impl Write for LogQueue {
    /// `tracing` writes one line per call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let bytes = line.len() as u64;
        let queued_bytes = self.state.queued_bytes.fetch_add(bytes, Relaxed) + bytes;
        let is_queued = queued_bytes <= QUEUED_BYTES_MAX
            && self
                .sender
                .try_send(LogThreadMessage::Line(line.to_vec()))
                .is_ok();

        if !is_queued {
            self.state.queued_bytes.fetch_sub(bytes, Relaxed);
            self.state.dropped.fetch_add(1, Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted() {
        let (reader, writer) = io::pipe().expect("a pipe");
        let (sender, receiver) = sync_channel(10);
        let mut queue = LogQueue {
            sender,
            state: Arc::default(),
        };
        let state = Arc::clone(&queue.state);
        let report_queue = queue.clone();
        let report_dropped = move |dropped| {
            let line = format!("{dropped} dropped\n");
            report_queue
                .clone()
                .write_all(line.as_bytes())
                .expect("taken")
        };
        let stderr = File::from(OwnedFd::from(writer));
        std::thread::spawn(move || write_queued_lines(stderr, &receiver, &state, report_dropped));

        // More than the pipe and the queue hold.
        let line = [&[b'.'; 9_999][..], b"\n"].concat();
        for _ in 0..1_000 {
            queue.write_all(&line).expect("nobody waits");
        }

        let mut text = Vec::new();
        let mut reader = File::from(OwnedFd::from(reader));
        while !text.ends_with(b" dropped\n") {
            let mut piece = [0; 4_096];
            let read = reader.read(&mut piece).expect("a log");
            text.extend_from_slice(&piece[..read]);
        }

        let text = String::from_utf8(text).expect("text");
        let whole = text.lines().filter(|line| line.len() == 9_999).count();
        let dropped = text
            .lines()
            .last()
            .and_then(|line| line.split(' ').next()?.parse::<usize>().ok());
        assert!(whole >= 10, "{whole} lines");
        assert_eq!(dropped, Some(1_000 - whole));
    }
}
