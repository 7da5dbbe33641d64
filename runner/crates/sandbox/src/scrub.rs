//! The scrubber: replaces a handler's secrets, and the values that `record_without` names, with marks.
//!
//! Texts of an attempt leave the sandbox in five ways, and each passes a [`SecretScrubber`]: the message of a failure
//! (`attempt/classify.rs`), the log (`attempt/log.rs`), progress (`capabilities/host.rs`), spans (`trace.rs`), and the
//! journal (`journal/scrub.rs`). Records, the runner's log and shadow examples only repeat these. Results, enqueued jobs and state
//! stay as they are, because programs read them.

pub(crate) mod colours;
mod decodings;
mod secret_matcher;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use hourhand_core::outcome::capped;
use parking_lot::RwLock;
use serde_json::Value;

pub(crate) use self::secret_matcher::VALUE_BYTES_MIN;
use self::secret_matcher::{SecretMatchMode, SecretMatcher};
use crate::grants::{Grants, SecretGrant, SecretText};

/// The mark of a value that `record_without` names. It needs no escaping in JSON or in a URL.
pub(crate) const HIDDEN_MARK: &str = "(hidden)";

/// The scrubber of one attempt. Clones share the values that it has learned. The default changes nothing.
#[derive(Clone, Default)]
pub struct SecretScrubber(Option<Arc<ScrubRules>>);

struct ScrubRules {
    secrets: Vec<SecretGrant>,
    /// JSON pointers to the hidden values.
    pointers: Vec<String>,
    matcher: RwLock<SecretMatcher>,
}

impl fmt::Debug for SecretScrubber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Scrub")
    }
}

impl SecretScrubber {
    /// The scrubber for the secrets and the `record_without` of these handlers. Allocates nothing if they have neither.
    pub fn new(handlers: &[&Grants]) -> Self {
        let tokens = handlers
            .iter()
            .flat_map(|grants| &grants.webhook)
            .flat_map(|webhook| webhook.url.query_secrets("webhook.url"));
        let granted = handlers.iter().flat_map(|grants| {
            grants
                .secrets
                .iter()
                .chain(&grants.former_secrets)
                .chain(&grants.url_secrets)
        });
        let secrets: Vec<SecretGrant> = granted.cloned().chain(tokens).collect();
        let pointers: Vec<String> = handlers
            .iter()
            .flat_map(|grants| &grants.hidden_pointers)
            .cloned()
            .collect();

        if secrets.is_empty() && pointers.is_empty() {
            return Self(None);
        }

        let has_pointers = !pointers.is_empty();
        let matcher = RwLock::new(SecretMatcher::new(&secrets, has_pointers));
        Self(Some(Arc::new(ScrubRules {
            secrets,
            pointers,
            matcher,
        })))
    }

    /// `text` with a mark in place of each secret and each hidden value. Marks that it has already stay.
    pub fn redacted(&self, text: &str) -> String {
        let mut text = text.to_owned();
        self.redact(&mut text);
        text
    }

    /// Whether it can change any text.
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn secrets(&self) -> &[SecretGrant] {
        self.0.as_ref().map_or(&[], |rules| &rules.secrets)
    }

    pub(crate) fn pointers(&self) -> &[String] {
        self.0.as_ref().map_or(&[], |rules| &rules.pointers)
    }

    /// `bytes` as JSON; `None` if they are none, or if there are no pointers to look up.
    pub(crate) fn parse_json(&self, bytes: &[u8]) -> Option<Value> {
        if self.pointers().is_empty() {
            return None;
        }
        // Some programs put a byte order mark before JSON.
        serde_json::from_slice(bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes)).ok()
    }

    /// Learns the strings and numbers at and below the pointers, if `bytes` are JSON. From now on it hides them in all texts.
    pub(crate) fn learn_hidden_values(&self, bytes: &[u8]) {
        let Some(mut json) = self.parse_json(bytes) else {
            return;
        };

        let hidden = self
            .pointers()
            .iter()
            .filter_map(|pointer| json.pointer_mut(pointer).map(Value::take))
            .collect();
        self.hide_values(hidden);
    }

    /// Learns from the value of a step, and from each of its elements: a step may return rows.
    pub(crate) fn learn_step(&self, bytes: &[u8]) {
        self.learn_hidden_values(bytes);
        let rows: Vec<&serde_json::value::RawValue> =
            serde_json::from_slice(bytes).unwrap_or_default();
        for row in rows {
            self.learn_hidden_values(row.get().as_bytes());
        }
    }

    /// Learns all strings and numbers in these values.
    pub(crate) fn hide_values(&self, mut pending: Vec<Value>) {
        let Some(rules) = &self.0 else { return };

        let mut values = Vec::new();
        while let Some(value) = pending.pop() {
            match value {
                // Marks for these would make other JSON invalid.
                Value::String(text) if matches!(&*text, "true" | "false" | "null") => {}
                Value::String(text) => values.push(text),
                Value::Number(number) => values.push(number.to_string()),
                Value::Array(items) => pending.extend(items),
                Value::Object(fields) => pending.extend(fields.into_values()),
                Value::Null | Value::Bool(_) => {}
            }
        }

        if !values.is_empty() {
            rules.matcher.write().add_hidden_values(values);
        }
    }

    /// Marks whole values only, so that [`Self::unredact`] can restore the text. For data that a replay reads.
    pub(crate) fn redact(&self, text: &mut String) {
        self.redact_text(text, SecretMatchMode::Whole);
    }

    /// Also marks the beginning of a value whose end was cut off. For texts that people read.
    pub(crate) fn redact_message(&self, text: &mut String) {
        self.redact_text(text, SecretMatchMode::AlsoTruncated);
    }

    fn redact_text(&self, text: &mut String, mode: SecretMatchMode) {
        if let Some(marked) = self.replace_values(text.as_bytes(), mode) {
            *text = String::from_utf8_lossy(&marked).into_owned();
        }
    }

    /// `bytes` with a mark in place of each value; `None` if they contain no value.
    fn replace_values(&self, bytes: &[u8], mode: SecretMatchMode) -> Option<Vec<u8>> {
        let rules = self.0.as_ref()?;
        rules.matcher.read().replace_all(bytes, mode)
    }

    /// A message with its marks, cut to `bytes_max`. The marks come first, so that the cut splits no value.
    pub fn redact_and_truncate(&self, text: String, bytes_max: usize) -> String {
        // The first cut bounds the work.
        let plain = colours::without_colours(capped(text, 2 * bytes_max).into_bytes());
        let mut text = String::from_utf8_lossy(&plain).into_owned();
        self.redact_message(&mut text);
        capped(text, bytes_max)
    }

    /// Like [`Self::redact_message`], for output that may be no UTF-8.
    pub(crate) fn redact_output(&self, bytes: &mut Vec<u8>) {
        if let Some(marked) = self.replace_values(bytes, SecretMatchMode::AlsoTruncated) {
            *bytes = marked;
        }
    }

    /// The marks that these bytes would get.
    pub(crate) fn marks_for(&self, bytes: &[u8]) -> Vec<Arc<str>> {
        match &self.0 {
            Some(rules) => rules.matcher.read().marks_for(bytes),
            None => Vec::new(),
        }
    }

    /// The most bytes that one value can take up in a text.
    pub(crate) fn value_bytes_max(&self) -> usize {
        self.0
            .as_ref()
            .map_or(0, |rules| rules.matcher.read().value_bytes_max())
    }

    /// Replaces the mark of each secret with the secret.
    pub(crate) fn unredact(&self, text: &mut String) {
        for secret in self.secrets() {
            let SecretText(value) = &secret.value;
            let SecretText(mark) = SecretText::placeholder(&secret.name);
            if value.len() < VALUE_BYTES_MIN || !text.contains(&mark) {
                continue;
            }

            // Inside JSON, the secret needs the escapes of a string.
            let quoted = Value::from(value.as_str()).to_string();
            let escaped = &quoted[1..quoted.len() - 1];
            let as_json = text.replace(&mark, escaped);
            let is_json = serde_json::from_str::<serde::de::IgnoredAny>(&as_json).is_ok();

            *text = if is_json {
                as_json
            } else {
                text.replace(&mark, value)
            };
        }
    }
}

#[cfg(test)]
impl SecretScrubber {
    /// A scrubber for these names and values of secrets, and these pointers.
    pub(crate) fn for_test(secrets: &[(&str, &str)], pointers: &[&str]) -> Self {
        let grant = |(name, value): &(&str, &str)| SecretGrant {
            name: (*name).to_owned(),
            value: SecretText((*value).to_owned()),
            readable: true,
            injections: Vec::new(),
        };
        let hidden_pointers = pointers
            .iter()
            .map(|pointer| (*pointer).to_owned())
            .collect();
        Self::new(&[&Grants {
            secrets: secrets.iter().map(grant).collect(),
            hidden_pointers,
            ..Grants::default()
        }])
    }
}
