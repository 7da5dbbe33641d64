//! Collects the problems in a user's input, so that they are reported together.

use std::fmt;

/// All problems of a file or of settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Problems(pub Vec<String>);

impl Problems {
    /// A single problem.
    pub fn one(message: String) -> Self {
        Self(vec![message])
    }

    /// Adds a problem.
    pub fn push(&mut self, message: String) {
        self.0.push(message);
    }

    /// Returns `value` if there are no problems.
    ///
    /// # Errors
    /// The problems, if there are any.
    pub fn or<T>(self, value: T) -> Result<T, Self> {
        if self.0.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

impl std::error::Error for Problems {}
