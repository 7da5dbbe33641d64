//! Redacts credentials and personal data from journals.

use std::collections::BTreeSet;

use serde_json::Value;

use super::outputs::Changed;
use super::{Blob, Inputs, Journal, Outputs, scrub_sql};
use crate::capabilities::http::log::RecordedRequest;
use crate::scrub::{HIDDEN, Scrub};

/// Headers that are never written.
const HEADERS: [&str; 4] = [
    "authorization",
    "cookie",
    "proxy-authorization",
    "set-cookie",
];

impl Scrub {
    /// Returns the redacted journals. Removed headers and values are listed in their `left_out`.
    ///
    /// A value that one of them hides is hidden in all, so that they can be compared. A journal may be redacted already.
    pub fn clean<const N: usize>(&self, mut journals: [Journal; N]) -> [Journal; N] {
        for journal in &mut journals {
            each_blob(journal, &mut |_, blob| {
                in_text(blob, &mut |text| self.learn(text.as_bytes()))
            });
            journal
                .outputs
                .statements
                .iter()
                .for_each(|statement| self.learn_parameters(statement));
            journal
                .job
                .steps
                .iter()
                .flat_map(|step| &step.parts)
                .for_each(|(_, it)| self.learn_step(&it.bytes()));
            journal
                .inputs
                .sql
                .iter()
                .for_each(|answer| self.learn_rows(answer));
        }
        journals.map(|journal| self.clean_one(journal))
    }

    fn clean_one(&self, mut journal: Journal) -> Journal {
        let mut left_out: BTreeSet<String> = journal.left_out.drain(..).collect();
        for asked in &mut journal.outputs.requests {
            self.headers(&mut asked.headers, &mut left_out);
        }
        for answer in &mut journal.inputs.answers {
            self.headers(&mut answer.headers, &mut left_out);
        }
        // Apply the JSON pointers first, because marks can make the JSON invalid.
        self.noting_types(&mut journal, |journal| {
            each_blob(journal, &mut |what, blob| {
                self.blob(what, blob, &mut left_out)
            });
            journal
                .inputs
                .sql
                .iter_mut()
                .for_each(|answer| self.clean_rows(answer, &mut left_out));
        });
        if !journal.outputs.statements.is_empty() {
            self.clean_result(&mut journal.outputs.result, &mut left_out);
        }
        journal
            .outputs
            .statements
            .iter_mut()
            .for_each(|it| self.clean_statement(it, &mut left_out));
        each_input_text(&mut journal, &mut |text| self.mark(text));
        each_output_text(&mut journal, &mut |text| self.mark(text));
        journal
            .outputs
            .message
            .iter_mut()
            .for_each(|message| self.mark_message(message));
        journal.left_out = left_out.into_iter().collect();
        journal
    }

    /// Restores the locally known secrets in the journal's inputs. The outputs stay redacted.
    pub fn restore(&self, mut journal: Journal) -> Journal {
        each_input_text(&mut journal, &mut |text| self.unmark(text));
        journal
    }

    /// Redacts the URL and body of a request, so that it can be compared with recorded ones.
    pub(crate) fn request(&self, mut asked: RecordedRequest) -> RecordedRequest {
        in_text(&mut asked.body, &mut |text| self.learn(text.as_bytes()));
        self.blob("a request", &mut asked.body, &mut BTreeSet::new());
        self.mark(&mut asked.url);
        in_text(&mut asked.body, &mut |text| self.mark(text));
        asked
    }

    fn headers(&self, headers: &mut Vec<(String, String)>, left_out: &mut BTreeSet<String>) {
        headers.retain(|(name, _)| {
            let mut injections = self.secrets().iter().flat_map(|secret| &secret.injections);
            let stays = !HEADERS.contains(&&**name) && !injections.any(|it| it.header == *name);
            if !stays {
                left_out.insert(format!("header {name}"));
            }
            stays
        });
    }

    /// Removes what a mark can't replace: values in JSON that `record_without` names, and bytes that are no text.
    pub(super) fn blob(&self, what: &str, blob: &mut Blob, left_out: &mut BTreeSet<String>) {
        let Blob::Text(text) = blob else {
            if let Some(mark) = self.marks_for(&blob.bytes()).first() {
                let value = match &**mark {
                    HIDDEN => "a value of record_without".to_owned(),
                    secret => format!("the {}", secret.trim_matches(['(', ')'])),
                };
                left_out.insert(format!("{what} with {value}"));
                *blob = Blob::default();
            }
            return;
        };
        let Some(mut value) = self.json(text.as_bytes()) else {
            return;
        };
        let mut changed = false;
        for pointer in self.pointers() {
            if let Some(place) = value.pointer_mut(pointer) {
                *place = Value::Null;
                left_out.insert(format!("{pointer} of {what}"));
                changed = true;
            }
        }
        if self.remove_hidden_numbers(&mut value) {
            left_out.insert(format!("a number of record_without elsewhere in {what}"));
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
                .any(|it| &**it == HIDDEN)
        };
        let (mut open, mut has_any) = (vec![json], false);
        while let Some(value) = open.pop() {
            if value.is_number() && is_hidden(value.to_string()) {
                (*value, has_any) = (Value::Null, true);
            }
            match value {
                Value::Array(items) => open.extend(items),
                Value::Object(fields) => open.extend(fields.values_mut()),
                _ => {}
            }
        }
        has_any
    }
}

/// Applies `change` to the strings of the run's inputs, including text blobs.
fn each_input_text(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    let job = &mut journal.job;
    // A mark in place of the backoff, which everybody knows, would show the hidden value.
    let facts = job
        .facts
        .iter_mut()
        .filter(|(name, _)| name != crate::GuestJob::BACKOFF_FACT);
    for (_, value) in job.meta.iter_mut().chain(facts) {
        change(value);
    }
    for step in job.steps.iter_mut().map(|recorded| &mut recorded.step) {
        step.error
            .iter_mut()
            .chain([&mut step.name])
            .chain(&mut step.other_names)
            .chain(step.markers.iter_mut().map(|marker| &mut marker.name))
            .for_each(&mut *change);
        if let Some(event) = &mut step.received {
            change(&mut event.name);
            event.id.iter_mut().for_each(&mut *change);
        }
    }
    // Names every field, so that a new input doesn't compile until it is scrubbed here.
    let Inputs {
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
        answer
            .headers
            .iter_mut()
            .for_each(|(_, value)| change(value));
        answer.failure.iter_mut().for_each(|(_, why)| change(why));
    }
    state.iter_mut().for_each(|entry| change(&mut entry.key));
    sql.iter_mut()
        .for_each(|answer| scrub_sql::each_text(answer, change));
    each_input_blob(journal, &mut |_, blob| in_text(blob, change));
}

/// Applies `change` to the strings of the run's outputs, except for its message and its statements.
fn each_output_text(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    // Names every field, so that a new output doesn't compile until it is scrubbed here.
    let Outputs {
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
    step.iter_mut().for_each(&mut *change);
    for RecordedRequest { url, headers, .. } in requests {
        change(url);
        headers.iter_mut().for_each(|(_, value)| change(value));
    }
    for job in jobs {
        change(&mut job.id);
        job.how.iter_mut().for_each(|(_, value)| change(value));
    }
    state.iter_mut().for_each(|(key, _)| change(key));
    each_output_blob(journal, &mut |_, blob| in_text(blob, change));
}

pub(super) fn in_text(blob: &mut Blob, change: &mut dyn FnMut(&mut String)) {
    if let Blob::Text(text) = blob {
        change(text);
    }
}

fn each_blob(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut Blob)) {
    each_input_blob(journal, change);
    each_output_blob(journal, change);
}

pub(super) fn each_input_blob(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut Blob)) {
    change("the payload", &mut journal.job.payload);
    journal
        .job
        .steps
        .iter_mut()
        .flat_map(|step| &mut step.parts)
        .for_each(|(_, it)| change("a step", it));
    for answer in &mut journal.inputs.answers {
        change("a response", &mut answer.body);
    }
    for value in journal
        .inputs
        .state
        .iter_mut()
        .filter_map(|given| given.value.as_mut())
    {
        change("the state", value);
    }
}

fn each_output_blob(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut Blob)) {
    change("the result", &mut journal.outputs.result);
    for asked in &mut journal.outputs.requests {
        change("a request", &mut asked.body);
    }
    for job in &mut journal.outputs.jobs {
        change("an enqueued job", &mut job.payload);
    }
    for (_, changed) in &mut journal.outputs.state {
        if let Changed::Set(value) = changed {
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
        let scrub = Scrub::of(&[("num", "471147")], &["/card/number"]);
        for begin in ["", "\u{feff}"] {
            let text = format!("{begin}{{\"order\":471147,\"card\":{{\"number\":\"4111\"}}}}");
            let asked = RecordedRequest {
                body: Blob::Text(text),
                ..RecordedRequest::default()
            };
            let cleaned =
                Blob::Text("{\"card\":{\"number\":null},\"order\":(secret num)}".to_owned());
            assert_eq!(scrub.request(asked).body, cleaned, "{begin:?}");
        }
    }

    #[test]
    fn a_hidden_value_is_nowhere_in_a_journal_and_its_json_stays_valid() {
        let payload = json!({"card": 41_114_111, "again": [41_114_111, "is 41114111"], "other": 7});
        let [cleaned] =
            Scrub::of(&[], &["/card"]).clean([journal(&payload, "no-41114111", "no 41114111")]);
        let stored = String::from_utf8(cleaned.bytes().to_vec()).unwrap();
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
        let [cleaned] = Scrub::of(&[], &["/pins"]).clean([journal(&payload, "", "")]);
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
        let scrub = Scrub::of(&[("k", KEY)], &[]);
        let long =
            (4_000..4_100).map(|before| format!("{KEY} {}{KEY} and more", "x".repeat(before)));
        for said in long.chain([format!("status 401: {}", &KEY[..30])]) {
            let old = capped(said.clone(), MESSAGE_BYTES_MAX).replace(KEY, "(secret k)");
            let new = scrub.message(said, MESSAGE_BYTES_MAX);
            let [old, new] =
                scrub.clean([old, new].map(|message| journal(&json!({}), KEY, &message)));
            assert_eq!(old.outputs.difference(&new.outputs), None);
        }
    }
}
