//! Divides a text into single jobs, without parsing them.
//!
//! A job is a line (NDJSON), an object over several lines as `jq .` prints it, or an element of one array.

use std::io::{self, BufRead, BufReader, Read};
use std::ops::RangeInclusive;

use hourhand_input::fields::syntax_hint;
use hourhand_util::text::{Utf8Reader, utf8_reader};
use serde::de::IgnoredAny;

/// Longest job, in bytes. A payload of 1 MiB fits in base64, with all other keys.
const JOB_TEXT_BYTES_MAX: usize = 4 << 20;
/// The default size of a pipe.
const BUFFER_BYTES: usize = 64 << 10;

/// How the jobs are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobFileLayout {
    /// Each job begins a line.
    Lines,
    /// The jobs are the elements of an array.
    Array,
}

/// Reads the text of one job after the other.
pub(super) struct JobTextSplitter<R> {
    input: BufReader<Utf8Reader<R>>,
    /// Decided by the first character.
    layout: Option<JobFileLayout>,
    text: Vec<u8>,
    /// The line at which the current job begins, counted from 1.
    first_line: u64,
    /// Line ends that were read.
    line_ends: u64,
    /// Elements of the array so far.
    elements: u64,
}

impl<R: Read> JobTextSplitter<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, utf8_reader(input)),
            layout: None,
            text: Vec::new(),
            first_line: 1,
            line_ends: 0,
            elements: 0,
        }
    }

    /// Whether reading the next job may block, because the buffer holds no complete job.
    pub(super) fn may_block(&self) -> bool {
        let end = if self.layout == Some(JobFileLayout::Array) {
            b'}'
        } else {
            b'\n'
        };

        let mut nesting = JsonNestingTracker::default();
        for part in self.input.buffer().split_inclusive(|byte| *byte == end) {
            nesting.scan(part);
            if part.ends_with(&[end]) && nesting.is_closed(end) {
                return false;
            }
        }
        true
    }

    /// Reads the next job, or a blank line. Lines before `from_line` are skipped. False at the end.
    ///
    /// # Errors
    /// When the input cannot be read, a job is too long, or the array is malformed.
    pub(super) fn advance(&mut self, from_line: u64) -> Result<bool, String> {
        self.text.clear();
        let layout = match self.layout {
            Some(layout) => layout,
            None => self.detect_layout()?,
        };
        if layout == JobFileLayout::Array {
            return self.read_array_element();
        }

        while self.line_ends + 1 < from_line {
            if self.input.skip_until(b'\n').map_err(read_error_text)? == 0 {
                return Ok(false);
            }
            self.line_ends += 1;
        }
        self.read_object_lines()
    }

    /// The text of the job.
    pub(super) fn text(&self) -> &[u8] {
        self.text.trim_ascii_end()
    }

    /// The line numbers of the current job. Each element of an array counts as a line.
    pub(super) fn line_range(&self) -> RangeInclusive<u64> {
        if self.layout == Some(JobFileLayout::Array) {
            return self.elements..=self.elements;
        }

        let ends_mid_line = !self.text.ends_with(b"\n");
        self.first_line..=self.line_ends + u64::from(ends_mid_line)
    }

    /// The unit of [`Self::line_range`]: `line`, or `job` in an array.
    pub(super) fn unit(&self) -> &'static str {
        if self.layout == Some(JobFileLayout::Array) {
            "job"
        } else {
            "line"
        }
    }

    /// The position in the input, for messages. `line` counts from 1 within the current job.
    pub(super) fn describe_position(&self, line: u64) -> String {
        let line = self.first_line + line - 1;
        match self.layout {
            Some(JobFileLayout::Array) if self.elements > 0 => {
                format!("job {} in line {line}", self.elements)
            }
            _ => format!("line {line}"),
        }
    }

    fn detect_layout(&mut self) -> Result<JobFileLayout, String> {
        self.skip_whitespace()?;
        let bytes = self.input.fill_buf().map_err(read_error_text)?;
        // Lines of a log may begin with a bracket too.
        let is_array = match bytes.split_first() {
            Some((b'[', rest)) => {
                matches!(rest.trim_ascii_start().first(), None | Some(b'{' | b']'))
            }
            _ => false,
        };
        let layout = if is_array {
            JobFileLayout::Array
        } else {
            JobFileLayout::Lines
        };

        if layout == JobFileLayout::Array {
            self.input.consume(1);
        }
        self.layout = Some(layout);
        Ok(layout)
    }

    /// Reads a line, and more of them while an object is not finished.
    fn read_object_lines(&mut self) -> Result<bool, String> {
        self.first_line = self.line_ends + 1;
        let mut nesting = JsonNestingTracker::default();
        let mut last_char = None;

        loop {
            let previous_len = self.text.len();
            if self.append_until(b'\n')? == 0 {
                return Ok(previous_len > 0);
            }

            let line = &self.text[previous_len..];
            // A nested object can only begin after `:`, `,` or `[`. Otherwise the previous job is unterminated, which its parser reports.
            let expects_value = matches!(last_char, None | Some(b':' | b',' | b'['));
            if !expects_value && line.trim_ascii_start().starts_with(b"{") {
                self.text.truncate(previous_len);
                return Ok(true);
            }

            last_char = line.trim_ascii_end().last().copied().or(last_char);
            self.line_ends += line_ends(line);
            nesting.scan(line);
            if nesting.is_closed(b'\n') {
                return Ok(true);
            }
        }
    }

    fn read_array_element(&mut self) -> Result<bool, String> {
        let found = self.skip_to_element();
        self.first_line = self.line_ends + 1;
        if !found? {
            return Ok(false);
        }

        self.elements += 1;
        let mut nesting = JsonNestingTracker::default();
        loop {
            let previous_len = self.text.len();
            if self.append_until(b'}')? == 0 {
                return Ok(true);
            }
            let part = &self.text[previous_len..];
            self.line_ends += line_ends(part);
            nesting.scan(part);
            if nesting.is_closed(b'}') {
                return Ok(true);
            }
        }
    }

    /// Skips what is between two elements. False after the last one.
    fn skip_to_element(&mut self) -> Result<bool, String> {
        let mut has_comma = self.elements == 0;
        loop {
            match self.skip_whitespace()? {
                Some(b']') => break,
                Some(b',') if !has_comma => has_comma = true,
                Some(_) if has_comma => return Ok(true),
                Some(_) => return Err("expected , or ] after it".to_owned()),
                None => {
                    return Err(
                        "expected ] at the end of the array, got the end of the file".to_owned(),
                    );
                }
            }
            self.input.consume(1);
        }

        self.input.consume(1);
        match self.skip_whitespace()? {
            None => Ok(false),
            Some(_) => Err("expected one array, got more after its ]".to_owned()),
        }
    }

    /// Skips white space. Returns the next character, which is not read yet.
    fn skip_whitespace(&mut self) -> Result<Option<u8>, String> {
        loop {
            let bytes = self.input.fill_buf().map_err(read_error_text)?;
            let rest = bytes.trim_ascii_start();
            let next = rest.first().copied();
            let blank = bytes.len() - rest.len();

            self.line_ends += line_ends(&bytes[..blank]);
            self.input.consume(blank);
            if next.is_some() || blank == 0 {
                return Ok(next);
            }
        }
    }

    /// Appends the input to the text, up to and including `end`. Returns the number of bytes.
    fn append_until(&mut self, end: u8) -> Result<usize, String> {
        let room = JOB_TEXT_BYTES_MAX - self.text.len();
        let read = self
            .input
            .by_ref()
            .take(room as u64)
            .read_until(end, &mut self.text);
        let read = read.map_err(read_error_text)?;

        let is_too_long = read == room && (room == 0 || self.text.last() != Some(&end));
        if is_too_long {
            return Err(self.too_long_message());
        }
        Ok(read)
    }

    /// A missing quote or bracket merges many jobs into one, so a syntax error is reported first.
    fn too_long_message(&self) -> String {
        match serde_json::from_slice::<IgnoredAny>(&self.text) {
            Err(error) if !error.is_eof() => {
                format!(
                    "expected one JSON object: {error}{}",
                    syntax_hint(&self.text)
                )
            }
            _ => format!(
                "expected at most {JOB_TEXT_BYTES_MAX} bytes, got a longer {}",
                self.unit()
            ),
        }
    }
}

fn read_error_text(error: io::Error) -> String {
    format!("cannot be read: {error}")
}

fn line_ends(bytes: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', bytes).count() as u64
}

/// Tracks the depth of brackets, and whether the position is inside a string.
#[derive(Debug, Default)]
struct JsonNestingTracker {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
}

impl JsonNestingTracker {
    /// Whether a job that ends with `end` may end here. A string never continues on the next line.
    fn is_closed(&self, end: u8) -> bool {
        if end == b'\n' {
            self.depth == 0 || self.in_string
        } else {
            self.depth == 0 && !self.in_string
        }
    }

    fn scan(&mut self, mut text: &[u8]) {
        loop {
            if self.in_string && !self.is_escaped {
                let quote_or_escape = memchr::memchr2(b'"', b'\\', text);
                text = &text[quote_or_escape.unwrap_or(text.len())..];
            }
            let Some(byte) = text.split_off_first() else {
                return;
            };
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.in_string,
                b'"' => self.in_string = !self.in_string,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }
}
