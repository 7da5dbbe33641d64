//! Parses jobs and groups them into chunks, one for each call of the store. `splitter` divides the text.
//!
//! Lines end in LF or CRLF. Blank lines are skipped, but still count.

use std::io::Read;
use std::ops::RangeInclusive;

use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::NewJob;
use hourhand_input::job_in;
use hourhand_store::batch::StoreCallSize;
use hourhand_util::text::NOT_UTF8;
use serde::de::IgnoredAny;

use super::splitter::JobTextSplitter;

/// Consecutive jobs of one source.
#[derive(Debug, Default)]
pub(super) struct ParsedJobChunk {
    /// The jobs, in the order of their lines.
    pub(super) jobs: Vec<NewJob>,
    /// The line of the first job, counted from 1.
    pub(super) first_line: u64,
    /// The line of the last job.
    pub(super) last_line: u64,
    /// What these numbers count: each job of an array counts as a line.
    pub(super) unit: &'static str,
    size: StoreCallSize,
}

impl ParsedJobChunk {
    fn push(&mut self, job: NewJob, lines: RangeInclusive<u64>, unit: &'static str) {
        if self.jobs.is_empty() {
            self.first_line = *lines.start();
        }
        self.last_line = *lines.end();
        self.unit = unit;
        self.jobs.push(job);
    }
}

/// Parses the input of `enqueue --ndjson` into chunks of jobs.
#[derive(Debug, Clone)]
pub(super) struct NdjsonJobParser {
    /// Name of the source in messages.
    pub(super) input_name: String,
    /// The first line to read, counted from 1.
    pub(super) from_line: u64,
    /// For [`job_in::parse`], in milliseconds since 1970.
    pub(super) now_ms: u64,
    /// The `source` of the jobs: who enqueues them.
    pub(super) source: String,
    /// Whether to return a chunk early rather than wait for more input. True for a pipe.
    pub(super) flushes_before_blocking: bool,
}

impl NdjsonJobParser {
    /// Reads `input` to its end, and calls `on_chunk` with each chunk until it returns false.
    ///
    /// # Errors
    /// When the input cannot be read, or a line is not a job. The message names the line.
    /// `on_chunk` gets the jobs before that line.
    pub(super) fn for_each_chunk(
        &self,
        input: impl Read,
        mut on_chunk: impl FnMut(ParsedJobChunk) -> bool,
    ) -> Result<(), ActionError> {
        let mut splitter = JobTextSplitter::new(input);
        let mut chunk = ParsedJobChunk::default();

        let result = loop {
            let flushes_early =
                self.flushes_before_blocking && !chunk.jobs.is_empty() && splitter.may_block();
            if flushes_early && !on_chunk(std::mem::take(&mut chunk)) {
                return Ok(());
            }

            let job = match splitter.advance(self.from_line) {
                Ok(true) if self.is_skipped(&splitter) => continue,
                Ok(true) => self.parse_job(&splitter),
                Ok(false) => break Ok(()),
                Err(message) => Err(self.invalid_job_error(&splitter, 1, &message)),
            };
            let job = match job {
                Ok(job) => job,
                Err(error) => break Err(error),
            };

            let fits = chunk.size.add(1, job.payload.len());
            if !fits {
                if !on_chunk(std::mem::take(&mut chunk)) {
                    return Ok(());
                }
                chunk.size.add(1, job.payload.len());
            }
            chunk.push(job, splitter.line_range(), splitter.unit());
        };

        if !chunk.jobs.is_empty() {
            on_chunk(chunk);
        }
        result
    }

    fn is_skipped<R: Read>(&self, splitter: &JobTextSplitter<R>) -> bool {
        *splitter.line_range().start() < self.from_line || splitter.text().trim_ascii().is_empty()
    }

    fn parse_job<R: Read>(&self, splitter: &JobTextSplitter<R>) -> Result<NewJob, ActionError> {
        let text = splitter.text();
        job_in::parse(text, self.now_ms, &self.source).map_err(|error| {
            let message = error.to_string();
            let Ok(text) = std::str::from_utf8(text) else {
                return self.invalid_job_error(splitter, 1, NOT_UTF8);
            };
            // The message has the column of a syntax error, but not its line: parse again to find the line.
            match serde_json::from_str::<IgnoredAny>(text) {
                Ok(_) => self.invalid_job_error(splitter, 1, &message),
                Err(error) => self.invalid_job_error(splitter, error.line() as u64, &message),
            }
        })
    }

    /// The error for an invalid job. `line` counts from 1 within the job's text.
    fn invalid_job_error<R: Read>(
        &self,
        splitter: &JobTextSplitter<R>,
        line: u64,
        message: &str,
    ) -> ActionError {
        ActionError::usage(format!(
            "{}, {}: {message}",
            self.input_name,
            splitter.describe_position(line)
        ))
    }
}

/// Counts the jobs of a text, as `enqueue --ndjson` reads them from a pipe. For the fuzzer.
///
/// # Errors
/// The message about the first invalid job.
pub fn count_jobs(text: &[u8], now_ms: u64) -> Result<usize, ActionError> {
    let parser = NdjsonJobParser {
        input_name: "stdin".to_owned(),
        from_line: 1,
        now_ms,
        source: String::new(),
        flushes_before_blocking: true,
    };

    let mut jobs = 0;
    let result = parser.for_each_chunk(text, |chunk| {
        jobs += chunk.jobs.len();
        true
    });
    result.map(|()| jobs)
}

#[cfg(test)]
mod tests {
    use std::io;

    use hourhand_store::BATCH_MAX;

    use super::*;

    fn test_parser(eager: bool) -> NdjsonJobParser {
        NdjsonJobParser {
            input_name: "f".to_owned(),
            from_line: 1,
            now_ms: 0,
            source: String::new(),
            flushes_before_blocking: eager,
        }
    }

    /// Returns the job ids of each chunk, and the result of reading.
    fn read(
        parser: &NdjsonJobParser,
        input: impl Read,
    ) -> (Vec<Vec<String>>, Result<(), ActionError>) {
        let mut chunks = Vec::new();
        let ended = parser.for_each_chunk(input, |chunk| {
            let ids = chunk
                .jobs
                .iter()
                .map(|j| j.id.as_ref().map_or("-".to_owned(), |id| id.to_string()));
            chunks.push(ids.collect());
            assert!(chunk.first_line <= chunk.last_line);
            true
        });
        (chunks, ended)
    }

    fn line(id: usize, payload_bytes: usize) -> String {
        let payload = "x".repeat(payload_bytes.saturating_sub(2));
        format!("{{\"kind\":\"k\",\"id\":\"{id}\",\"payload\":\"{payload}\"}}\n")
    }

    #[test]
    fn a_bom_blank_lines_and_crlf_are_accepted() {
        let input = "\u{feff}{\"kind\":\"k\",\"id\":\"1\"}\r\n\r\n  \n{\"kind\":\"k\",\"id\":\"2\"}\n\n{\"kind\":\"k\",\"id\":\"3\"}";
        let (chunks, ended) = read(&test_parser(false), input.as_bytes());
        assert_eq!(ended, Ok(()));
        assert_eq!(chunks, [["1", "2", "3"]]);
        assert_eq!(read(&test_parser(false), &b""[..]), (Vec::new(), Ok(())));
    }

    #[test]
    fn chunks_keep_the_bounds_and_the_order() {
        let input: String = (0..1_203).map(|id| line(id, 2)).collect();
        let (chunks, ended) = read(&test_parser(false), input.as_bytes());
        assert_eq!(ended, Ok(()));
        assert_eq!(
            chunks.iter().map(Vec::len).collect::<Vec<_>>(),
            [BATCH_MAX, BATCH_MAX, BATCH_MAX, BATCH_MAX, 203]
        );
        let ids: Vec<usize> = chunks
            .iter()
            .flatten()
            .map(|id| id.parse().expect("a number"))
            .collect();
        assert!(ids.iter().copied().eq(0..1_203));

        let sizes = [
            100_000, 100_000, 62_144, 1, 300_000, 1, 1_048_576, 1_048_576,
        ];
        let input: String = sizes
            .iter()
            .enumerate()
            .map(|(id, bytes)| line(id, *bytes))
            .collect();
        let (chunks, _) = read(&test_parser(false), input.as_bytes());
        assert_eq!(
            chunks,
            [
                vec!["0", "1", "2"],
                vec!["3"],
                vec!["4"],
                vec!["5"],
                vec!["6"],
                vec!["7"]
            ]
        );
    }

    #[test]
    fn a_malformed_line_is_named_and_earlier_jobs_are_delivered() {
        let mut input: String = (1..517).map(|id| line(id, 2)).collect();
        input += "{\"kind\":\"k\",}\n";
        input += &line(518, 2);
        let (chunks, ended) = read(&test_parser(false), input.as_bytes());
        let error = ended.expect_err("line 517");
        assert!(
            error
                .message
                .starts_with("f, line 517: expected one JSON object: "),
            "{error}"
        );
        assert_eq!(chunks.iter().map(Vec::len).sum::<usize>(), 516);
    }

    #[test]
    fn an_array_and_objects_over_several_lines_are_jobs_too() {
        let pretty = |id: usize| {
            format!(
                "{{\n  \"kind\": \"k\",\n  \"id\": \"{id}\",\n\n  \"payload\": {{\"}}]\\\"\": [\n    {{}}]}}\n}}"
            )
        };
        let one = pretty(1);
        let two = pretty(2);
        let three = pretty(3);
        let compact = [line(1, 2), line(2, 2), line(3, 2)].map(|line| line.trim_end().to_owned());
        for text in [
            format!("{one}\n{two}\r\n{three}"),
            format!("{one}\n{}{three}\n", line(2, 2)),
            format!("[{one},{two},{three}]"),
            format!("\r\n\r\n [\n{one}\n,\n{two}, {three}\n]\n\n"),
            format!("[{}]", compact.join(",")),
            // A trailing comma, as left by deleting the last job.
            format!("[{},]", compact.join(",\n")),
        ] {
            let utf16: Vec<u8> = format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect();
            for input in [text.as_bytes(), &utf16] {
                for eager in [false, true] {
                    let (chunks, ended) = read(&test_parser(eager), input);
                    assert_eq!(
                        (chunks.concat(), ended),
                        (vec!["1".to_owned(), "2".to_owned(), "3".to_owned()], Ok(())),
                        "{text}"
                    );
                }
            }
        }
        assert_eq!(read(&test_parser(false), &b"[ ]"[..]), (Vec::new(), Ok(())));
        let last = |text: &str, from_line| {
            let mut last = (0, "");
            let parser = NdjsonJobParser {
                from_line,
                ..test_parser(false)
            };
            let ended = parser.for_each_chunk(text.as_bytes(), |chunk| {
                last = (chunk.last_line, chunk.unit);
                true
            });
            ended.map(|()| last)
        };
        assert_eq!(last(&format!("{one}\n{two}"), 1), Ok((14, "line")));
        assert_eq!(last(&format!("{one}\n{two}"), 8), Ok((14, "line")));
        assert_eq!(
            last(&format!("[{one},\n{two}]"), 2),
            Ok((2, "job")),
            "a job counts as a line"
        );
    }

    #[test]
    fn an_error_names_its_place_in_every_layout() {
        let good = "{\n \"kind\": \"k\"\n}";
        for (text, expected) in [
            (
                format!("{good}\n{{\n \"kind\": }}\n"),
                "f, line 5: expected one JSON object: expected value",
            ),
            (
                format!("{{\"kind\":\"k\"\n{good}"),
                "f, line 1: expected one JSON object: EOF",
            ),
            (
                format!("{good}\n{{\n \"kind\": \"a b\"}}"),
                "f, line 4: kind: invalid name",
            ),
            (
                format!("[{good},\n{{\n \"kind\": }}]"),
                "f, job 2 in line 5: expected one JSON object",
            ),
            (
                format!("[{good},{{\"kind\":\"k\",\"priority\":\"now\"}}]"),
                "f, job 2 in line 3: priority: ",
            ),
            (
                format!("[{good} {good}]"),
                "f, job 1 in line 3: expected , or ] after it",
            ),
            (
                format!("[{good},\n"),
                "f, job 1 in line 4: expected ] at the end",
            ),
            (
                format!("[{good}]\n{good}"),
                "expected one array, got more after its ]",
            ),
            ("```json\n".to_owned(), "at column 1"),
            ("[1, 2]".to_owned(), "f, line 1: expected one JSON object"),
            (
                format!("[{{\"kind\":\"k,\"id\":\"0\"}}{}]", ",{}".repeat(2 << 20)),
                "f, job 1 in line 1: expected one JSON object: ",
            ),
        ] {
            let error = read(&test_parser(false), text.as_bytes())
                .1
                .expect_err(&text);
            assert!(error.message.contains(expected), "{text}: {error}");
        }
        let latin = b"{\"kind\":\"k\"}\n{\"kind\":\"k\",\"payload\":\"Zo\xeb\"}\n";
        let error = read(&test_parser(false), &latin[..])
            .1
            .expect_err("Latin-1");
        assert!(
            error
                .message
                .starts_with("f, line 2: expected UTF-8, got other bytes"),
            "{error}"
        );
    }

    #[test]
    fn lines_before_from_line_are_skipped_unparsed() {
        let input = format!("rubbish\n\n{}{}", line(3, 2), line(4, 2));
        let from = |from_line| {
            read(
                &NdjsonJobParser {
                    from_line,
                    ..test_parser(false)
                },
                input.as_bytes(),
            )
        };
        assert_eq!(
            from(3),
            (vec![vec!["3".to_owned(), "4".to_owned()]], Ok(()))
        );
        assert_eq!(from(4).0, [["4"]]);
        assert_eq!(from(99), (Vec::new(), Ok(())));
        let log = format!("[info] two jobs\n{}", line(2, 2));
        assert_eq!(
            read(
                &NdjsonJobParser {
                    from_line: 2,
                    ..test_parser(false)
                },
                log.as_bytes()
            )
            .0,
            [["2"]]
        );
        assert!(from(1).1.is_err());
    }

    #[test]
    fn a_line_without_end_is_not_kept_in_memory() {
        let endless = b"{".chain(io::repeat(b' ').take(64 << 20));
        let error = read(&test_parser(false), endless).1.expect_err("too long");
        assert!(
            error
                .message
                .contains("line 1: expected at most 4194304 bytes"),
            "{error}"
        );
    }

    #[test]
    fn an_eager_parser_flushes_its_chunk_before_it_blocks() {
        let all = line(1, 2) + &line(2, 2) + &line(3, 2);
        let (start, end) = all.as_bytes().split_at(all.len() - 10);
        // No read returns bytes of both, as from a pipe with a slow writer.
        let pieces = || start.chain(end);
        assert_eq!(
            read(&test_parser(true), pieces()).0,
            [vec!["1", "2"], vec!["3"]]
        );
        assert_eq!(read(&test_parser(false), pieces()).0, [["1", "2", "3"]]);
    }

    #[test]
    fn parsing_stops_when_the_callback_returns_false() {
        let input = line(1, 2).repeat(2_000);
        let mut taken = 0;
        let ended = test_parser(false).for_each_chunk(input.as_bytes(), |_| {
            taken += 1;
            false
        });
        assert_eq!((ended, taken), (Ok(()), 1));
    }
}
