//! The value of a secret, which debug output hides.

use std::fmt;

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub String);

impl SecretText {
    /// For a header or a signing key, where a final line break can only be a mistake.
    #[must_use]
    pub fn without_line_end(self) -> Self {
        Self(self.0.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// The placeholder that replaces the named secret in messages, logs and journals.
    pub fn placeholder(name: &str) -> Self {
        Self(format!("(secret {name})"))
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}
