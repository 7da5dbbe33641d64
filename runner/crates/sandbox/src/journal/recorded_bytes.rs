//! Bytes in a journal: as text where they are text, otherwise in base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum number of characters shown in a message.
const PREVIEW_CHARS_MAX: usize = 200;

/// Bytes that are mostly text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum RecordedBytes {
    /// Text.
    Text(String),
    /// Other bytes.
    Base64 {
        /// In base64.
        base64: String,
    },
}

impl Default for RecordedBytes {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl RecordedBytes {
    pub(crate) fn from_bytes(bytes: &[u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Self::Text(text.to_owned()),
            Err(_) => Self::Base64 {
                base64: STANDARD.encode(bytes),
            },
        }
    }

    /// The bytes.
    pub fn bytes(&self) -> Bytes {
        match self {
            Self::Text(text) => Bytes::from(text.clone()),
            Self::Base64 { base64 } => STANDARD.decode(base64).unwrap_or_default().into(),
        }
    }

    /// The approximate memory use, in bytes.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Text(text) | Self::Base64 { base64: text } => text.len(),
        }
    }

    /// A shortened form for messages.
    pub fn preview(&self) -> String {
        match self {
            Self::Text(text) if text.is_empty() => "nothing".to_owned(),
            Self::Text(text) if text.chars().count() > PREVIEW_CHARS_MAX => {
                let prefix: String = text.chars().take(PREVIEW_CHARS_MAX).collect();
                format!("{prefix}... ({} bytes)", text.len())
            }
            Self::Text(text) => text.clone(),
            Self::Base64 { base64 } => format!("{} bytes that are not text", base64.len() / 4 * 3),
        }
    }
}

pub(super) fn visit_text(blob: &mut RecordedBytes, change: &mut dyn FnMut(&mut String)) {
    if let RecordedBytes::Text(text) = blob {
        change(text);
    }
}
