//! Collects the problems in a user's input, so that they are reported together.

use std::fmt;

/// Bytes that [`truncate_middle`] keeps of the start and of the end of a message.
const HEAD_BYTES: usize = 600;
const TAIL_BYTES: usize = 400;

/// A message without its middle, if it is long because it quotes an input. The start says what was expected, and the end
/// what to do.
pub fn truncate_middle(message: impl Into<String>) -> String {
    let message = message.into();
    if message.len() <= HEAD_BYTES + TAIL_BYTES {
        return message;
    }

    let cut_start = message.floor_char_boundary(HEAD_BYTES);
    let cut_end = message.ceil_char_boundary(message.len() - TAIL_BYTES);
    format!(
        "{}... ({} bytes cut) ...{}",
        &message[..cut_start],
        cut_end - cut_start,
        &message[cut_end..]
    )
}

/// All problems of a file or of settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValidationErrors(pub Vec<String>);

impl ValidationErrors {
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
    pub fn into_result<T>(self, value: T) -> Result<T, Self> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(self)
        }
    }
}

impl fmt::Display for ValidationErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("\n"))
    }
}

impl std::error::Error for ValidationErrors {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_keeps_its_start_and_its_end() {
        assert_eq!(truncate_middle("short"), "short");
        let cut = truncate_middle(format!("got a{}: write less", "é".repeat(10_000)));
        assert!(
            cut.starts_with("got aé") && cut.ends_with("é: write less") && cut.len() < 1_100,
            "{cut}"
        );
    }
}
