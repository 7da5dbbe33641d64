//! Where the operator keeps a secret, such as a key or the URL of a database: `{ env = "NAME" }` or `{ file = "/path" }`.
//!
//! No message quotes a value, which may be the secret itself.

use std::io;
use std::path::{Component, Path, PathBuf};

use crate::document::LocatedTomlValue;
use crate::{file, text};

const EXPECTED_PATH: &str =
    "expected an absolute path without . and .. in it, such as /run/secrets/key";
/// The longest name of a variable, in bytes.
const NAME_BYTES_MAX: usize = 128;
/// The largest secret, in bytes.
const SECRET_BYTES_MAX: usize = 64 << 10;
/// The largest file with a secret, in bytes: in UTF-16, with a byte order mark and a line end.
const FILE_BYTES_MAX: u64 = 2 * SECRET_BYTES_MAX as u64 + 6;

/// Why a secret cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretReadError {
    #[error("the variable {0} is not set, or not UTF-8")]
    VariableNotSet(String),
    #[error("cannot read {}: {reason}", .path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error("{}: {error}", .path.display())]
    Encoding {
        path: PathBuf,
        error: text::TextEncodingError,
    },
    #[error("it is empty")]
    Empty,
    #[error("it has {bytes} bytes, expected at most {SECRET_BYTES_MAX}")]
    TooLarge { bytes: usize },
    #[error("it is too large, expected at most {SECRET_BYTES_MAX} bytes")]
    FileTooLarge,
}

/// The source of a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SecretSource {
    /// This variable of the runner's environment.
    Variable(String),
    /// This file. A final line break is not part of the secret.
    File(PathBuf),
}

impl SecretSource {
    /// Parses a table with `env` or `file`.
    pub fn parse(item: LocatedTomlValue<'_>) -> Option<Self> {
        const EXPECTED: &str = "{ env = \"VARIABLE\" } or { file = \"/path\" }";

        let keys = item.table_reader(EXPECTED)?;
        let env = keys.take("env", |item| {
            parse_variable_name(&item, item.text("the name of a variable in quotes")?)
        });
        let file = keys.take("file", |item| {
            item.parsed("an absolute path", |text| {
                parse_absolute_path(text).map_err(|_| EXPECTED_PATH)
            })
        });
        let source_count = ["env", "file"]
            .into_iter()
            .filter(|key| keys.contains(key))
            .count();
        keys.report_unknown_keys();

        if source_count != 1 {
            let got = if source_count == 0 { "neither" } else { "both" };
            return item.report_error(&format!("expected {EXPECTED}, got {got}"));
        }
        env.map(Self::Variable).or(file.map(Self::File))
    }

    /// Reads the secret from this process's environment, or from its file. Blocking.
    ///
    /// # Errors
    /// When it is missing, empty or too large.
    pub fn read(&self) -> Result<String, SecretReadError> {
        self.read_with(|name| std::env::var(name).ok(), read_file)
    }

    /// Like `read`. `variable` looks up an environment variable, and `read` reads a file.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn read_with(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        read: impl Fn(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<String, SecretReadError> {
        let text = match self {
            Self::Variable(name) => {
                variable(name).ok_or_else(|| SecretReadError::VariableNotSet(name.clone()))?
            }
            Self::File(path) => {
                let bytes = read(path).map_err(|error| classify_read_error(path, &error))?;
                let text =
                    text::decode_text(&bytes).map_err(|error| SecretReadError::Encoding {
                        path: path.clone(),
                        error,
                    })?;
                without_line_end(text)
            }
        };

        match text.len() {
            0 => Err(SecretReadError::Empty),
            len if len > SECRET_BYTES_MAX => Err(SecretReadError::TooLarge { bytes: len }),
            _ => Ok(text),
        }
    }
}

/// Reads the file of a secret.
///
/// # Errors
/// As [`file::read`].
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    file::read(path, FILE_BYTES_MAX)
}

fn classify_read_error(path: &Path, error: &io::Error) -> SecretReadError {
    if error.kind() == io::ErrorKind::FileTooLarge {
        SecretReadError::FileTooLarge
    } else {
        SecretReadError::Unreadable {
            path: path.to_owned(),
            reason: error.to_string(),
        }
    }
}

/// Strips one trailing line break (LF, CRLF or CR).
fn without_line_end(mut text: String) -> String {
    let rest = text.strip_suffix('\n').unwrap_or(&text);
    let bytes = rest.strip_suffix('\r').unwrap_or(rest).len();
    text.truncate(bytes);
    text
}

/// Validates the name of an environment variable.
pub fn parse_variable_name(item: &LocatedTomlValue<'_>, text: &str) -> Option<String> {
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_valid = !text.is_empty()
        && text.len() <= NAME_BYTES_MAX
        && text.bytes().all(is_name_byte)
        && !text.starts_with(|c: char| c.is_ascii_digit());
    if is_valid {
        return Some(text.to_owned());
    }

    item.report_error("expected the name of a variable: at most 128 characters of A-Z a-z 0-9 _, the first no digit")
}

/// A path is relative, or has `.` or `..` in it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("expected an absolute path without .. and ., got {0:?}")]
pub struct InvalidPathError(String);

/// An absolute path without `..`, `.` and double slashes.
///
/// # Errors
/// What was expected. Unlike the other messages, this one quotes the text.
pub fn parse_absolute_path(text: &str) -> Result<PathBuf, InvalidPathError> {
    let path = Path::new(text);
    let has_normal_components = path
        .components()
        .all(|part| matches!(part, Component::RootDir | Component::Normal(_)));
    let has_dot_segment = text.split('/').any(|part| part == ".." || part == ".");
    if !path.is_absolute() || !has_normal_components || has_dot_segment || text.contains('\0') {
        return Err(InvalidPathError(text.to_owned()));
    }

    Ok(path.components().collect())
}
