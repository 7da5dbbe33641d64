//! Redacts credentials and personal data from journals.

use std::collections::BTreeSet;

use serde_json::Value;

use super::outputs::Changed;
use super::secret_marks::SecretMarks;
use super::{Blob, Inputs, Journal, Outputs};
use crate::capabilities::http::log::RecordedRequest;
use crate::grants::SecretGrant;

/// Headers that are never written.
const HEADERS: [&str; 4] = ["authorization", "cookie", "proxy-authorization", "set-cookie"];

/// The redaction rules for a journal.
#[derive(Debug, Clone, Default)]
pub struct Scrub {
    /// Replaces each secret with a placeholder.
    marks: SecretMarks,
    /// Headers in which the runner sends secrets.
    headers: BTreeSet<String>,
    /// JSON pointers to values, in payloads, bodies, results and state.
    without: Vec<String>,
}

impl Scrub {
    /// Redacts the secrets of these handlers, and the values at the JSON pointers in `without`.
    pub fn new(secrets: &[&[SecretGrant]], without: &[&[String]]) -> Self {
        let injections = secrets.iter().copied().flatten().flat_map(|secret| &secret.injections);
        Self {
            headers: injections.map(|injection| injection.header.clone()).collect(),
            marks: SecretMarks::new(secrets.iter().copied().flatten()),
            without: without.concat(),
        }
    }

    /// Returns the redacted journal. Removed headers and values are listed in its `left_out`.
    pub fn clean(&self, mut journal: Journal) -> Journal {
        let mut left_out: BTreeSet<String> = journal.left_out.drain(..).collect();
        for asked in &mut journal.outputs.requests {
            self.headers(&mut asked.headers, &mut left_out);
        }
        for answer in &mut journal.inputs.answers {
            self.headers(&mut answer.headers, &mut left_out);
        }
        // Apply the JSON pointers first, because placeholders can make the JSON invalid.
        each_blob(&mut journal, &mut |what, blob| self.blob(what, blob, &mut left_out));
        each_input_text(&mut journal, &mut |text| self.marks.put(text));
        each_output_text(&mut journal, &mut |text| self.marks.put(text));
        journal.left_out = left_out.into_iter().collect();
        journal
    }

    /// Restores the locally known secrets in the journal's inputs. The outputs stay redacted.
    pub fn restore(&self, mut journal: Journal) -> Journal {
        each_input_text(&mut journal, &mut |text| self.marks.put_back(text));
        journal
    }

    /// Redacts the URL and body of a request, so that it can be compared with recorded ones.
    pub(crate) fn request(&self, mut asked: RecordedRequest) -> RecordedRequest {
        self.blob("a request", &mut asked.body, &mut BTreeSet::new());
        self.marks.put(&mut asked.url);
        if let Blob::Text(text) = &mut asked.body {
            self.marks.put(text);
        }
        asked
    }

    fn headers(&self, headers: &mut Vec<(String, String)>, left_out: &mut BTreeSet<String>) {
        headers.retain(|(name, _)| {
            let stays = !HEADERS.contains(&&**name) && !self.headers.contains(name);
            if !stays {
                left_out.insert(format!("header {name}"));
            }
            stays
        });
    }

    fn blob(&self, what: &str, blob: &mut Blob, left_out: &mut BTreeSet<String>) {
        if let Blob::Base64 { .. } = blob {
            if let Some(name) = self.marks.within(&blob.bytes()) {
                left_out.insert(format!("{what} with the secret {name}"));
                *blob = Blob::default();
            }
            return;
        }
        let Blob::Text(text) = blob else { return };
        if self.without.is_empty() {
            return;
        }
        // Some programs put a byte order mark before JSON.
        let json = text.strip_prefix('\u{feff}').unwrap_or(text);
        let Ok(mut value) = serde_json::from_str::<Value>(json) else { return };
        let mut changed = false;
        for pointer in &self.without {
            if let Some(place) = value.pointer_mut(pointer) {
                *place = Value::Null;
                left_out.insert(format!("{pointer} of {what}"));
                changed = true;
            }
        }
        if changed {
            *text = value.to_string();
        }
    }
}

/// Applies `change` to the strings of the run's inputs, including text blobs.
fn each_input_text(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    let job = &mut journal.job;
    for (_, value) in job.meta.iter_mut().chain(&mut job.facts) {
        change(value);
    }
    // Names every field, so that a new input doesn't compile until it is scrubbed here.
    let Inputs { seed: _, deadline_ms: _, wall: _, monotonic: _, answers, state } = &mut journal.inputs;
    for answer in answers {
        answer.headers.iter_mut().for_each(|(_, value)| change(value));
        answer.failure.iter_mut().for_each(|(_, why)| change(why));
    }
    state.iter_mut().for_each(|entry| change(&mut entry.key));
    each_input_blob(journal, &mut |_, blob| in_text(blob, change));
}

/// Applies `change` to the strings of the run's outputs.
fn each_output_text(journal: &mut Journal, change: &mut dyn FnMut(&mut String)) {
    // Names every field, so that a new output doesn't compile until it is scrubbed here.
    let Outputs { end: _, reason: _, message, after_ms: _, result: _, requests, jobs, state } =
        &mut journal.outputs;
    message.iter_mut().for_each(&mut *change);
    for RecordedRequest { url, headers, .. } in requests {
        change(url);
        headers.iter_mut().for_each(|(_, value)| change(value));
    }
    for job in jobs {
        job.how.iter_mut().for_each(|(_, value)| change(value));
    }
    state.iter_mut().for_each(|(key, _)| change(key));
    each_output_blob(journal, &mut |_, blob| in_text(blob, change));
}

fn in_text(blob: &mut Blob, change: &mut dyn FnMut(&mut String)) {
    if let Blob::Text(text) = blob {
        change(text);
    }
}

fn each_blob(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut Blob)) {
    each_input_blob(journal, change);
    each_output_blob(journal, change);
}

fn each_input_blob(journal: &mut Journal, change: &mut dyn FnMut(&str, &mut Blob)) {
    change("the payload", &mut journal.job.payload);
    for answer in &mut journal.inputs.answers {
        change("a response", &mut answer.body);
    }
    for value in journal.inputs.state.iter_mut().filter_map(|given| given.value.as_mut()) {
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
    use super::*;
    use crate::grants::SecretText;

    #[test]
    fn values_are_left_out_although_the_payload_has_a_secret_that_is_a_number() {
        let secret = SecretGrant {
            name: "num".to_owned(),
            value: SecretText("471147".to_owned()),
            readable: true,
            injections: Vec::new(),
        };
        let secrets = [secret];
        let scrub = Scrub::new(&[&secrets], &[&["/card/number".to_owned()]]);
        for begin in ["", "\u{feff}"] {
            let text = format!("{begin}{{\"order\":471147,\"card\":{{\"number\":\"4111\"}}}}");
            let asked = RecordedRequest { body: Blob::Text(text), ..RecordedRequest::default() };
            let cleaned = Blob::Text("{\"card\":{\"number\":null},\"order\":(secret num)}".to_owned());
            assert_eq!(scrub.request(asked).body, cleaned, "{begin:?}");
        }
    }
}
