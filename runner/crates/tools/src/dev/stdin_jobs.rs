//! Enqueues a job for each line `KIND PAYLOAD` on stdin.

use std::io::{BufRead, BufReader, Read};
use std::sync::mpsc::Sender;

use bytes::Bytes;
use hourhand_core::job::{NewJob, PAYLOAD_BYTES_MAX};
use hourhand_core::names::Name;
use hourhand_engine::RunnerServices;
use hourhand_handlers::patterns::covers;

use super::screen::DevSessionEvent;

/// Longest line, in bytes: a payload and a kind.
const LINE_BYTES_MAX: u64 = PAYLOAD_BYTES_MAX as u64 + 1_024;

/// Reads stdin to its end. Reports invalid lines and continues.
pub(super) fn enqueue_from_stdin(
    services: &RunnerServices,
    source: &str,
    events: &Sender<DevSessionEvent>,
) {
    let mut stdin = BufReader::new(std::io::stdin());
    loop {
        let mut line = Vec::new();
        let read = (&mut stdin)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line);
        if matches!(read, Ok(0) | Err(_)) {
            return;
        }
        if line.trim_ascii().is_empty() {
            continue;
        }

        let event = match parse_job(&line, source) {
            Err(message) => DevSessionEvent::Note(message),
            Ok(job) => enqueue(services, job),
        };
        if events.send(event).is_err() {
            return;
        }
    }
}

/// Enqueues a job, and returns the event that reports the result.
fn enqueue(services: &RunnerServices, mut job: NewJob) -> DevSessionEvent {
    let handlers = services.registry.snapshot();
    handlers.aliases.apply_to_job(&mut job);

    let call = services.store.enqueue(std::slice::from_ref(&job));
    let replies = match services.io.block_on(call) {
        Ok(replies) => replies,
        Err(error) => return DevSessionEvent::Note(format!("not enqueued: {error}")),
    };
    let Some(reply) = replies.first() else {
        return DevSessionEvent::Note("the store returned no answer for the job".to_owned());
    };

    let served = handlers
        .kinds
        .keys()
        .any(|pattern| covers(pattern, job.kind.as_str()));
    DevSessionEvent::Enqueued {
        id: reply.id.to_string(),
        kind: job.kind.to_string(),
        served,
    }
}

/// Parses a line. The payload is the rest of the line, unchanged.
fn parse_job(line: &[u8], source: &str) -> Result<NewJob, String> {
    let line = line.trim_ascii();
    let (kind, payload) = match line.iter().position(u8::is_ascii_whitespace) {
        Some(index) => (&line[..index], line[index..].trim_ascii_start()),
        None => (line, &b""[..]),
    };
    let kind = Name::new(&String::from_utf8_lossy(kind))
        .map_err(|error| format!("expected KIND PAYLOAD: {error}"))?;

    let job = NewJob {
        payload: Bytes::copy_from_slice(payload),
        source: source.to_owned(),
        ..NewJob::new(kind)
    };
    job.validate()?;
    Ok(job)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_a_kind_and_a_payload() {
        let read = |line: &[u8]| {
            parse_job(line, "me").map(|job| (job.kind.to_string(), job.payload.to_vec()))
        };
        assert_eq!(
            read(b"greet  {\"a\": 1} \r\n"),
            Ok(("greet".to_owned(), b"{\"a\": 1}".to_vec()))
        );
        assert_eq!(read(b" greet\n"), Ok(("greet".to_owned(), Vec::new())));
        assert!(
            read(b"{\"a\":1}\n")
                .expect_err("no kind")
                .contains("expected KIND PAYLOAD")
        );
    }
}
