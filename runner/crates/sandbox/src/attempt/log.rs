//! The output and log lines of a job, with a size limit.
//!
//! Writing never fails. The first half of the limit is kept as it came. The second half is a ring buffer of the newest
//! bytes. The bytes between are counted. The text is made on request: without colours, scrubbed, valid UTF-8, and with
//! control characters escaped.

use std::sync::{Arc, OnceLock};

use hourhand_core::HANDLER_LOG_TARGET;
use hourhand_core::outcome::MESSAGE_BYTES_MAX;
use hourhand_sql::{NoticeLevel, ServerNoticeLog};
use parking_lot::Mutex;
use tracing::Level;

use crate::SecretScrubber;
use crate::scrub::colours::without_colours;

mod forward;

pub use forward::AttemptLogFields;
use forward::LogForwarder;

/// The log of one attempt: stdout, stderr and log lines in their order.
#[derive(Debug)]
pub struct JobLog {
    bytes_max: usize,
    buffer: Mutex<LogBuffer>,
    scrubber: OnceLock<SecretScrubber>,
    forwarder: Option<Box<LogForwarder>>,
}

#[derive(Debug, Default)]
struct LogBuffer {
    head: Vec<u8>,
    /// The newest bytes after the head. Once full, `tail_start` is the position of the oldest.
    tail: Vec<u8>,
    tail_start: usize,
    /// Bytes that were overwritten.
    cut_bytes: u64,
    /// Whether the last byte ended a line.
    at_line_start: bool,
    /// Whether the guest has ended, so that no write completes the last line.
    has_ended: bool,
    version: u64,
    warnings: u64,
    result_drop_reason: Option<String>,
}

/// A copy of a log's first and last bytes.
struct LogHeadAndTail {
    head: Vec<u8>,
    tail: Vec<u8>,
    /// The number of bytes that are missing between them.
    cut_bytes: u64,
}

impl JobLog {
    /// An empty log that keeps about `cap` bytes.
    pub fn new(cap: usize) -> Self {
        let buffer = Mutex::new(LogBuffer {
            at_line_start: true,
            ..LogBuffer::default()
        });
        Self {
            bytes_max: cap,
            buffer,
            scrubber: OnceLock::new(),
            forwarder: None,
        }
    }

    /// Also copies the lines to the runner's log, if its settings want any. Only then is `attempt` called.
    #[must_use]
    pub fn forwarded(mut self, attempt: impl FnOnce() -> AttemptLogFields) -> Self {
        if tracing::enabled!(target: HANDLER_LOG_TARGET, Level::ERROR) {
            self.forwarder = Some(Box::new(LogForwarder::new(attempt(), self.bytes_max)));
        }
        self
    }

    /// Sets the scrubber of the attempt, before the guest starts.
    pub(crate) fn set_scrubber(&self, scrubber: SecretScrubber) {
        self.scrubber.get_or_init(|| scrubber);
    }

    /// Notes that the guest writes no more.
    pub(crate) fn mark_ended(&self) {
        self.buffer.lock().has_ended = true;
        if let Some(forwarder) = &self.forwarder {
            forwarder.flush(&self.scrubber());
        }
    }

    /// The scrubber of the attempt. Before the attempt, it changes nothing.
    pub fn scrubber(&self) -> SecretScrubber {
        self.scrubber.get().cloned().unwrap_or_default()
    }

    /// Changes with each write; 0 while nothing was written.
    pub fn version(&self) -> u64 {
        self.buffer.lock().version
    }

    /// Its size, in bytes.
    pub fn bytes(&self) -> usize {
        let buffer = self.buffer.lock();
        buffer.head.len() + buffer.tail.len()
    }

    /// The log as text of about `cap` bytes: the head, the number of bytes that were cut, the tail.
    pub fn text(&self) -> String {
        let LogHeadAndTail {
            head,
            tail,
            cut_bytes,
        } = self.scrubbed_parts();
        if cut_bytes == 0 {
            return escape_within(&[head, tail].concat(), self.bytes_max);
        }

        let tail_cap = self.bytes_max / 2;
        let incomplete = incomplete_suffix_len(&head);
        let head = &head[..head.len() - incomplete];
        let (head_text, head_rest) = escaped_head(head, self.bytes_max - tail_cap);
        let (tail_text, tail_rest) = escaped_tail(&tail, tail_cap);

        let omitted_bytes = cut_bytes + (incomplete + head_rest + tail_rest) as u64;
        join_around_cut(head_text, omitted_bytes, &tail_text)
    }

    /// The head, the tail, and the number of bytes between them. Scrubbing them here, and not each write, finds a value
    /// that came in several writes, and costs a guest nothing for output that is cut anyway.
    fn scrubbed_parts(&self) -> LogHeadAndTail {
        let buffer = self.buffer.lock();
        let LogHeadAndTail {
            mut head,
            mut tail,
            mut cut_bytes,
        } = buffer.head_and_tail();
        let has_ended = buffer.has_ended;
        drop(buffer);

        if cut_bytes == 0 {
            tail = [std::mem::take(&mut head), tail].concat();
        }
        head = without_colours(head);
        tail = without_colours(tail);

        let Some(scrubber) = self.scrubber.get().filter(|scrubber| scrubber.is_active()) else {
            return LogHeadAndTail {
                head,
                tail,
                cut_bytes,
            };
        };
        if !has_ended {
            // An unfinished line may end with the first bytes of a value.
            let last_newline = tail.iter().rposition(|byte| *byte == b'\n');
            tail.truncate(last_newline.map_or(0, |index| index + 1));
        }
        scrubber.redact_output(&mut head);
        scrubber.redact_output(&mut tail);

        if cut_bytes > 0 {
            // Either side of the cut may have a piece of a value, so the cut grows by the size of one.
            let from_head = head.len().min(scrubber.value_bytes_max());
            let from_tail = tail.len().min(scrubber.value_bytes_max());
            head.truncate(head.len() - from_head);
            tail.drain(..from_tail);
            cut_bytes += (from_head + from_tail) as u64;
        }
        LogHeadAndTail {
            head,
            tail,
            cut_bytes,
        }
    }

    /// Adds output of the guest.
    pub(crate) fn print(&self, bytes: &[u8]) {
        if let Some(forwarder) = &self.forwarder {
            forwarder.print(bytes);
        }

        if !bytes.is_empty() {
            let mut buffer = self.buffer.lock();
            buffer.push(bytes, self.bytes_max);
            buffer.version += 1;
        }
    }

    /// Adds a `WARN` line, which the job's record counts.
    pub fn warn(&self, message: &str) {
        self.add_line("WARN", message);
    }

    /// How many `WARN` lines were added.
    pub fn warning_count(&self) -> u64 {
        self.buffer.lock().warnings
    }

    /// Explains why the attempt completes without its result, here and in the job's record.
    pub(crate) fn record_dropped_result(&self, reason: String) {
        self.warn(&reason);
        self.buffer.lock().result_drop_reason = Some(
            self.scrubber()
                .redact_and_truncate(reason, MESSAGE_BYTES_MAX),
        );
    }

    /// Why the attempt has completed without its result.
    pub fn result_drop_reason(&self) -> Option<String> {
        self.buffer.lock().result_drop_reason.clone()
    }

    /// A listener that adds the warnings and notices of a database server to this log.
    pub fn sql_listener(self: &Arc<Self>) -> ServerNoticeLog {
        // An unused connection keeps its last listener.
        let log = Arc::downgrade(self);
        ServerNoticeLog::new(move |level, message| match (log.upgrade(), level) {
            (Some(log), NoticeLevel::Warning) => log.warn(message),
            (Some(log), NoticeLevel::Notice) => log.add_line("INFO", message),
            (None, _) => {}
        })
    }

    /// Adds a separate line: `LEVEL message`.
    pub fn add_line(&self, level: &str, message: &str) {
        if let Some(forwarder) = &self.forwarder {
            forwarder.send(
                level.parse().unwrap_or(Level::INFO),
                message,
                &self.scrubber(),
            );
        }

        let mut buffer = self.buffer.lock();
        buffer.warnings += u64::from(level == "WARN");
        if !buffer.at_line_start {
            buffer.push(b"\n", self.bytes_max);
        }
        buffer.push(level.as_bytes(), self.bytes_max);
        buffer.push(b" ", self.bytes_max);
        buffer.push(message.as_bytes(), self.bytes_max);
        buffer.push(b"\n", self.bytes_max);
        buffer.version += 1;
    }
}

impl LogBuffer {
    fn push(&mut self, mut bytes: &[u8], cap: usize) {
        let Some(last) = bytes.last() else { return };
        self.at_line_start = *last == b'\n';

        let head_cap = cap - cap / 2;
        let into_head = (head_cap - self.head.len()).min(bytes.len());
        self.head.extend_from_slice(&bytes[..into_head]);
        bytes = &bytes[into_head..];

        let tail_cap = cap / 2;
        if bytes.len() >= tail_cap {
            let skipped = bytes.len() - tail_cap;
            self.cut_bytes += (self.tail.len() + skipped) as u64;
            self.tail.clear();
            self.tail.extend_from_slice(&bytes[skipped..]);
            self.tail_start = 0;
            return;
        }

        let into_free = (tail_cap - self.tail.len()).min(bytes.len());
        self.tail.extend_from_slice(&bytes[..into_free]);
        bytes = &bytes[into_free..];

        // The tail is full: overwrite the oldest bytes, in at most two pieces.
        self.cut_bytes += bytes.len() as u64;
        while !bytes.is_empty() {
            let piece = (tail_cap - self.tail_start).min(bytes.len());
            self.tail[self.tail_start..self.tail_start + piece].copy_from_slice(&bytes[..piece]);
            self.tail_start = (self.tail_start + piece) % tail_cap;
            bytes = &bytes[piece..];
        }
    }

    fn head_and_tail(&self) -> LogHeadAndTail {
        let (newer, older) = self.tail.split_at(self.tail_start);
        LogHeadAndTail {
            head: self.head.clone(),
            tail: [older, newer].concat(),
            cut_bytes: self.cut_bytes,
        }
    }
}

/// All of `bytes` as text. Its middle is cut if escaping makes it longer than `cap`.
fn escape_within(bytes: &[u8], cap: usize) -> String {
    let (text, rest) = escaped_head(bytes, cap);
    if rest == 0 {
        return text;
    }

    let (head, rest) = escaped_head(bytes, cap - cap / 2);
    let after_head = &bytes[bytes.len() - rest..];
    let (tail, cut) = escaped_tail(after_head, cap / 2);
    join_around_cut(head, cut as u64, &tail)
}

fn join_around_cut(mut head: String, cut: u64, tail: &str) -> String {
    if !head.is_empty() && !head.ends_with('\n') {
        head.push('\n');
    }
    head.push_str(&format!("... {cut} bytes cut ...\n"));
    head.push_str(tail);
    head
}

/// Escapes a prefix of `bytes` into at most `budget` bytes of text. Also returns the number of input bytes left over.
fn escaped_head(bytes: &[u8], budget: usize) -> (String, usize) {
    let mut text = String::with_capacity(bytes.len().min(budget));
    let mut consumed = 0;
    for (input_len, character) in characters(bytes) {
        let previous_len = text.len();
        push_escaped(&mut text, character);
        if text.len() > budget {
            text.truncate(previous_len);
            break;
        }
        consumed += input_len;
    }
    (text, bytes.len() - consumed)
}

/// Escapes a suffix of `bytes` into at most `budget` bytes of text. Also returns the number of input bytes before that suffix.
fn escaped_tail(bytes: &[u8], budget: usize) -> (String, usize) {
    // The tail may begin inside a character: skip the rest of that one.
    let is_continuation = |byte: &&u8| (**byte & 0xC0) == 0x80;
    let skipped = bytes.iter().take(3).take_while(is_continuation).count();
    let decoded: Vec<(usize, char)> = characters(&bytes[skipped..]).collect();

    let mut text_len = 0;
    let mut first_kept = decoded.len();
    for &(_, character) in decoded.iter().rev() {
        if text_len + escaped_len(character) > budget {
            break;
        }
        text_len += escaped_len(character);
        first_kept -= 1;
    }

    let (omitted, kept) = decoded.split_at(first_kept);
    let mut text = String::with_capacity(text_len);
    for &(_, character) in kept {
        push_escaped(&mut text, character);
    }
    let omitted_bytes: usize = omitted.iter().map(|(input_len, _)| input_len).sum();
    (text, skipped + omitted_bytes)
}

/// The number of bytes at the end that begin an incomplete character.
fn incomplete_suffix_len(bytes: &[u8]) -> usize {
    let invalid_len = bytes
        .utf8_chunks()
        .last()
        .map_or(0, |chunk| chunk.invalid().len());
    // The last chunk may also end with bytes that begin no character.
    let end = &bytes[bytes.len() - invalid_len..];
    match std::str::from_utf8(end) {
        Err(error) if error.error_len().is_none() => invalid_len,
        _ => 0,
    }
}

/// The characters of `bytes`, each with its number of bytes. Invalid UTF-8 becomes U+FFFD.
fn characters(bytes: &[u8]) -> impl Iterator<Item = (usize, char)> + '_ {
    bytes.utf8_chunks().flat_map(|chunk| {
        let invalid_len = chunk.invalid().len();
        let replaced = (invalid_len > 0).then_some((invalid_len, char::REPLACEMENT_CHARACTER));
        chunk
            .valid()
            .chars()
            .map(|c| (c.len_utf8(), c))
            .chain(replaced)
    })
}

/// The number of bytes that [`push_escaped`] adds.
fn escaped_len(character: char) -> usize {
    match character {
        '\n' | '\t' => 1,
        '\r' => 2,
        c if c.is_ascii_control() => 4,
        c if c.is_control() => 6,
        c => c.len_utf8(),
    }
}

fn push_escaped(text: &mut String, character: char) {
    match character {
        '\n' | '\t' => text.push(character),
        '\r' => text.push_str("\\r"),
        c if c.is_ascii_control() => text.push_str(&format!("\\x{:02x}", c as u32)),
        c if c.is_control() => text.push_str(&format!("\\u{{{:x}}}", c as u32)),
        c => text.push(c),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_within_its_cap_is_not_cut() {
        let log = JobLog::new(100);
        assert_eq!((log.version(), log.text().as_str()), (0, ""));
        log.print(b"a b\tc\n");
        log.add_line("INFO", "paid");
        log.print(b"no end");
        log.add_line("WARN", "on its own line");
        assert_eq!(
            log.text(),
            "a b\tc\nINFO paid\nno end\nWARN on its own line\n"
        );
        assert_eq!(log.version(), 4);
    }

    #[test]
    fn split_characters_are_joined_and_invalid_utf8_is_replaced() {
        let log = JobLog::new(100);
        let euro = "\u{20AC}".as_bytes();
        log.print(&euro[..1]);
        log.print(&euro[1..]);
        log.print(b"\xFF\xFEx\r\x1b[2J\0\xC2\x85");
        assert_eq!(
            log.text(),
            "\u{20AC}\u{FFFD}\u{FFFD}x\\r\\x1b[2J\\x00\\u{85}"
        );
    }

    #[test]
    fn colours_are_removed_before_secrets_are_hidden() {
        let log = JobLog::new(200);
        log.set_scrubber(SecretScrubber::for_test(&[("k", "ABCDEFGHIJKL")], &[]));
        log.print(b"\x1b[2m12:00\x1b[0m \x1b[1;3");
        log.print(b"2mINFO\x1b[m ABCDEF\x1b[0mGHIJKL \x1b[3");
        log.mark_ended();
        assert_eq!(log.text(), "12:00 INFO (secret k) \\x1b[3");
    }

    #[test]
    fn the_middle_is_cut_whatever_the_pieces() {
        let written: Vec<u8> = (0..10_000).map(|n| b'a' + (n % 26) as u8).collect();
        for piece in [1, 7, 50, 51, 99, 100, 101, 2_500, 10_000] {
            let log = JobLog::new(100);
            written.chunks(piece).for_each(|bytes| log.print(bytes));
            let text = log.text();
            let head = &written[..50];
            let tail = &written[9_950..];
            let wanted = format!(
                "{}\n... 9900 bytes cut ...\n{}",
                std::str::from_utf8(head).unwrap(),
                std::str::from_utf8(tail).unwrap()
            );
            assert_eq!(text, wanted, "in pieces of {piece}");
        }
    }

    #[test]
    fn no_piece_of_a_secret_shows_wherever_writes_end_and_the_log_is_cut() {
        const KEY: &str = "ABCDEFGHIJ\nKLMNOPQRSTUVWXYZ";
        for (before, after) in (0..130).flat_map(|n| [(n, 0), (n, 200), (200, n)]) {
            let log = JobLog::new(200);
            log.set_scrubber(SecretScrubber::for_test(&[("k", KEY)], &[]));
            log.print(&b".\n".repeat(before)[..before]);
            for piece in KEY
                .as_bytes()
                .chunks(3)
                .chain([&b".\n".repeat(after)[..after]])
            {
                log.print(piece);
                let text = log.text();
                assert!(
                    !text.contains(char::is_uppercase),
                    "{before}, {after}: {text}"
                );
            }

            log.mark_ended();
            let text = log.text();
            assert!(
                !text.contains(char::is_uppercase),
                "{before}, {after}: {text}"
            );
            assert!(
                after > 0 || before > 150 || text.ends_with("(secret k)"),
                "{before}: {text}"
            );
        }
    }

    #[test]
    fn escaped_len_agrees_with_push_escaped() {
        for character in (0..0x300)
            .chain([0x20AC, 0x1F600])
            .filter_map(char::from_u32)
        {
            let mut text = String::new();
            push_escaped(&mut text, character);
            assert_eq!(escaped_len(character), text.len(), "{character:?}");
        }
    }

    #[test]
    fn a_cut_never_splits_a_character_and_escapes_count() {
        for cap in 0..64 {
            let log = JobLog::new(cap);
            for _ in 0..40 {
                log.print("\u{1F600}\0".as_bytes());
            }
            let text = log.text();
            assert!(!text.contains('\u{FFFD}'), "cap {cap}: {text}");
            assert!(text.len() <= cap + 40, "cap {cap}: {} bytes", text.len());
            assert!(text.contains(" bytes cut "));
        }
        // All of it is kept, and escaping makes it four times as long.
        let log = JobLog::new(1_000);
        log.print(&[0; 1_000]);
        let text = log.text();
        assert!(
            text.len() < 1_040 && text.contains("... 750 bytes cut ..."),
            "{text}"
        );
    }
}
