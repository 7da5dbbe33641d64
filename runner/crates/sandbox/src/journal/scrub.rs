//! Redacts credentials and personal data from journals.

use std::collections::BTreeSet;

use hourhand_core::steps::Step;
use serde_json::Value;

use super::outputs::RecordedStateChange;
use super::recorded_bytes::visit_text;
use super::{Journal, RecordedBytes, RecordedInputs, RecordedOutputs, scrub_sql};
use crate::capabilities::http::log::RecordedRequest;
use crate::scrub::{HIDDEN_MARK, SecretScrubber};

/// Headers that are never written.
const CREDENTIAL_HEADERS: [&str; 4] = [
    "authorization",
    "cookie",
    "proxy-authorization",
    "set-cookie",
];

impl SecretScrubber {
    /// Returns the redacted journals. Removed headers and values are listed in their `left_out`.
    ///
    /// A value that one of them hides is hidden in all, so that they can be compared. A journal may be redacted already.
    pub fn redact_journals<const N: usize>(&self, mut journals: [Journal; N]) -> [Journal; N] {
        for journal in &mut journals {
            self.learn_journal(journal);
        }
        journals.map(|journal| self.redact_journal(journal))
    }

    /// Learns the hidden values in all inputs and outputs of a journal.
    fn learn_journal(&self, journal: &mut Journal) {
        visit_blobs(journal, &mut |_, blob| {
            visit_text(blob, &mut |text| self.learn_hidden_values(text.as_bytes()))
        });

        for statement in &journal.outputs.statements {
            self.learn_parameters(statement);
        }
        for step in &journal.job.steps {
            for (_, value) in &step.parts {
                self.learn_step(&value.bytes());
            }
        }
        for answer in &journal.inputs.sql {
            self.learn_rows(answer);
        }
    }

    fn redact_journal(&self, mut journal: Journal) -> Journal {
        let mut left_out: BTreeSet<String> = journal.left_out.drain(..).collect();
        for request in &mut journal.outputs.requests {
            self.remove_credential_headers(&mut request.headers, &mut left_out);
        }
        for answer in &mut journal.inputs.answers {
            self.remove_credential_headers(&mut answer.headers, &mut left_out);
        }

        // Apply the JSON pointers first, because marks can make the JSON invalid.
        self.record_removed_types(&mut journal, |journal| {
            visit_blobs(journal, &mut |label, blob| {
                self.redact_blob(label, blob, &mut left_out)
            });
            for answer in &mut journal.inputs.sql {
                self.redact_rows(answer, &mut left_out);
            }
        });

        if !journal.outputs.statements.is_empty() {
            self.redact_result_rows(&mut journal.outputs.result, &mut left_out);
        }
        for statement in &mut journal.outputs.statements {
            self.redact_statement(statement, &mut left_out);
        }

        visit_input_texts(&mut journal, &mut |text| self.redact(text));
        visit_output_texts(&mut journal, &mut |text| self.redact(text));
        if let Some(message) = &mut journal.outputs.message {
            self.redact_message(message);
        }

        journal.left_out = left_out.into_iter().collect();
        journal
    }

    /// Restores the locally known secrets in the journal's inputs. The outputs stay redacted.
    pub fn restore_secrets(&self, mut journal: Journal) -> Journal {
        visit_input_texts(&mut journal, &mut |text| self.unredact(text));
        journal
    }

    /// Redacts the URL and body of a request, so that it can be compared with recorded ones.
    pub(crate) fn redact_request(&self, mut request: RecordedRequest) -> RecordedRequest {
        visit_text(&mut request.body, &mut |text| {
            self.learn_hidden_values(text.as_bytes())
        });
        self.redact_blob("a request", &mut request.body, &mut BTreeSet::new());
        self.redact(&mut request.url);
        visit_text(&mut request.body, &mut |text| self.redact(text));
        request
    }

    fn remove_credential_headers(
        &self,
        headers: &mut Vec<(String, String)>,
        left_out: &mut BTreeSet<String>,
    ) {
        headers.retain(|(name, _)| {
            let mut injections = self.secrets().iter().flat_map(|secret| &secret.injections);
            let is_credential = CREDENTIAL_HEADERS.contains(&name.as_str())
                || injections.any(|injection| injection.header == *name);
            if is_credential {
                left_out.insert(format!("header {name}"));
            }
            !is_credential
        });
    }

    /// Removes what a mark can't replace: values in JSON that `record_without` names, and bytes that are no text.
    pub(super) fn redact_blob(
        &self,
        label: &str,
        blob: &mut RecordedBytes,
        left_out: &mut BTreeSet<String>,
    ) {
        let RecordedBytes::Text(text) = blob else {
            if let Some(mark) = self.marks_for(&blob.bytes()).first() {
                let value = match &**mark {
                    HIDDEN_MARK => "a value of record_without".to_owned(),
                    secret => format!("the {}", secret.trim_matches(['(', ')'])),
                };
                left_out.insert(format!("{label} with {value}"));
                *blob = RecordedBytes::default();
            }
            return;
        };

        let Some(mut value) = self.parse_json(text.as_bytes()) else {
            return;
        };

        let mut changed = false;
        for pointer in self.pointers() {
            if let Some(hidden) = value.pointer_mut(pointer) {
                *hidden = Value::Null;
                left_out.insert(format!("{pointer} of {label}"));
                changed = true;
            }
        }
        if self.remove_hidden_numbers(&mut value) {
            left_out.insert(format!("a number of record_without elsewhere in {label}"));
            changed = true;
        }

        if changed {
            *text = value.to_string();
        }
    }

    /// Replaces hidden numbers with `null`: a mark would make the JSON invalid. Returns whether there were any.
    fn remove_hidden_numbers(&self, json: &mut Value) -> bool {
        let is_hidden = |number: String| {
            self.marks_for(number.as_bytes())
                .iter()
                .any(|mark| &**mark == HIDDEN_MARK)
        };

        let mut pending = vec![json];
        let mut has_any = false;
        while let Some(value) = pending.pop() {
            if value.is_number() && is_hidden(value.to_string()) {
                *value = Value::Null;
                has_any = true;
            }
            match value {
                Value::Array(items) => pending.extend(items),
                Value::Object(fields) => pending.extend(fields.values_mut()),
                _ => {}
            }
        }
        has_any
    }
}

/// Applies `change` to the strings of the run's inputs, including text blobs.
fn visit_input_texts(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    let job = &mut journal.job;
    // The backoff is public, so a mark in its place would reveal the hidden value.
    let facts = job
        .facts
        .iter_mut()
        .filter(|(name, _)| name != crate::GuestJob::BACKOFF_FACT);
    for (_, value) in job.meta.iter_mut().chain(facts) {
        change(value);
    }

    for step in job.steps.iter_mut().map(|recorded| &mut recorded.step) {
        visit_step_texts(step, change);
    }

    // Names every field, so that a new input doesn't compile until it is scrubbed here.
    let RecordedInputs {
        seed: _,
        deadline_ms: _,
        wall: _,
        monotonic: _,
        waits: _,
        answers,
        state,
        sql,
        hidden_types: _,
    } = &mut journal.inputs;
    for answer in answers {
        for (_, value) in &mut answer.headers {
            change(value);
        }
        if let Some((_, message)) = &mut answer.failure {
            change(message);
        }
    }
    for entry in state {
        change(&mut entry.key);
    }
    for answer in sql {
        scrub_sql::visit_texts(answer, change);
    }

    visit_input_blobs(journal, &mut |_, blob| visit_text(blob, change));
}

/// Applies `change` to the strings of a step, except for its value.
fn visit_step_texts(step: &mut Step, change: &mut dyn FnMut(&mut String)) {
    if let Some(error) = &mut step.error {
        change(error);
    }

    change(&mut step.name);
    for name in &mut step.other_names {
        change(name);
    }
    for marker in &mut step.markers {
        change(&mut marker.name);
    }

    if let Some(event) = &mut step.received {
        change(&mut event.name);
        if let Some(id) = &mut event.id {
            change(id);
        }
    }
}

/// Applies `change` to the strings of the run's outputs, except for its message and its statements.
fn visit_output_texts(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    // Names every field, so that a new output doesn't compile until it is scrubbed here.
    let RecordedOutputs {
        end: _,
        reason: _,
        message: _,
        after_ms: _,
        result: _,
        statements: _,
        requests,
        jobs,
        state,
        step,
    } = &mut journal.outputs;

    if let Some(step) = step {
        change(step);
    }
    for RecordedRequest { url, headers, .. } in requests {
        change(url);
        for (_, value) in headers {
            change(value);
        }
    }
    for job in jobs {
        change(&mut job.id);
        for (_, value) in &mut job.how {
            change(value);
        }
    }
    for (key, _) in state {
        change(key);
    }

    visit_output_blobs(journal, &mut |_, blob| visit_text(blob, change));
}

fn visit_blobs(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut RecordedBytes)) {
    visit_input_blobs(journal, change);
    visit_output_blobs(journal, change);
}

pub(super) fn visit_input_blobs(
    journal: &mut Journal,
    change: &mut dyn FnMut(&str, &mut RecordedBytes),
) {
    change("the payload", &mut journal.job.payload);
    for step in &mut journal.job.steps {
        for (_, value) in &mut step.parts {
            change("a step", value);
        }
    }
    for answer in &mut journal.inputs.answers {
        change("a response", &mut answer.body);
    }
    for entry in &mut journal.inputs.state {
        if let Some(value) = &mut entry.value {
            change("the state", value);
        }
    }
}

fn visit_output_blobs(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut RecordedBytes)) {
    change("the result", &mut journal.outputs.result);
    for request in &mut journal.outputs.requests {
        change("a request", &mut request.body);
    }
    for job in &mut journal.outputs.jobs {
        change("an enqueued job", &mut job.payload);
    }
    for (_, changed) in &mut journal.outputs.state {
        if let RecordedStateChange::Set(value) = changed {
            change("the state", value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const KEY: &str = "sk_live_0123456789abcdefghijklmnopqrstuv";

    /// A journal whose server has answered with `text`, and whose handler has passed that on.
    fn journal(payload: &Value, text: &str, message: &str) -> Journal {
        let stored = json!({
            "format": 1, "module": "ab", "duration_us": 1, "memory_bytes": 2, "left_out": [],
            "job": {
                "id": "1", "kind": "k", "queue": "q", "attempt": 1, "max_attempts": 5, "enqueued_ms": 1, "due_ms": 2,
                "meta": [], "facts": [], "payload": payload.to_string(), "run": [1, "s", 2]
            },
            "given": {
                "seed": "00", "deadline_ms": 3, "wall": [], "monotonic": [], "state": [],
                "answers": [{"status": 200, "headers": [], "body": text, "failure": null, "unfinished": false}]
            },
            "did": {
                "end": "failed", "reason": "error", "message": message, "after_ms": null, "result": "",
                "requests": [{"method": "GET", "url": format!("http://a.test/{text}"), "headers": [], "body": ""}],
                "jobs": [{"kind": "k", "queue": "q", "id": text, "payload": "", "how": []}], "state": []
            }
        });
        Journal::read(stored.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn values_are_left_out_although_the_payload_has_a_secret_that_is_a_number() {
        let scrub = SecretScrubber::for_test(&[("num", "471147")], &["/card/number"]);
        for begin in ["", "\u{feff}"] {
            let text = format!("{begin}{{\"order\":471147,\"card\":{{\"number\":\"4111\"}}}}");
            let asked = RecordedRequest {
                body: RecordedBytes::Text(text),
                ..RecordedRequest::default()
            };
            let cleaned = RecordedBytes::Text(
                "{\"card\":{\"number\":null},\"order\":(secret num)}".to_owned(),
            );
            assert_eq!(scrub.redact_request(asked).body, cleaned, "{begin:?}");
        }
    }

    #[test]
    fn a_hidden_value_is_nowhere_in_a_journal_and_its_json_stays_valid() {
        let payload = json!({"card": 41_114_111, "again": [41_114_111, "is 41114111"], "other": 7});
        let [cleaned] = SecretScrubber::for_test(&[], &["/card"]).redact_journals([journal(
            &payload,
            "no-41114111",
            "no 41114111",
        )]);
        let stored = String::from_utf8(cleaned.to_bytes().to_vec()).unwrap();
        assert!(!stored.contains("4111"), "{stored}");
        let payload: Value = serde_json::from_slice(&cleaned.job.payload.bytes()).unwrap();
        assert_eq!(
            payload,
            json!({"card": null, "again": [null, "is (hidden)"], "other": 7})
        );
    }

    #[test]
    fn a_number_of_under_four_bytes_is_left_out_only_at_its_pointer() {
        let payload =
            json!({"pins": [1, 999, 1000], "again": [1, 999, 1000, 21_000], "text": "1 999 1000"});
        let [cleaned] =
            SecretScrubber::for_test(&[], &["/pins"]).redact_journals([journal(&payload, "", "")]);
        let payload: Value = serde_json::from_slice(&cleaned.job.payload.bytes()).unwrap();
        assert_eq!(
            payload,
            json!({"pins": null, "again": [1, 999, null, 21_000], "text": "1 999 (hidden)"})
        );
    }

    /// Version 0.2 cut a message before it marked whole secrets, and left ids alone.
    #[test]
    fn a_journal_of_an_earlier_version_equals_its_replay() {
        use hourhand_core::outcome::{MESSAGE_BYTES_MAX, capped};
        let scrub = SecretScrubber::for_test(&[("k", KEY)], &[]);
        let long =
            (4_000..4_100).map(|before| format!("{KEY} {}{KEY} and more", "x".repeat(before)));
        for said in long.chain([format!("status 401: {}", &KEY[..30])]) {
            let old = capped(said.clone(), MESSAGE_BYTES_MAX).replace(KEY, "(secret k)");
            let new = scrub.redact_and_truncate(said, MESSAGE_BYTES_MAX);
            let [old, new] =
                scrub.redact_journals([old, new].map(|message| journal(&json!({}), KEY, &message)));
            assert_eq!(old.outputs.difference(&new.outputs), None);
        }
    }
}
