//! The formats of a handler's file: a WebAssembly module, SQL statements, or a manifest with `[webhook]`.

use std::path::Path;

use hourhand_util::document::TomlDocument;
use hourhand_util::text;

/// What a handler's file contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandlerFileFormat {
    /// A WebAssembly module.
    Wasm,
    /// SQL statements, which the runner sends itself.
    Sql,
    /// A manifest with the table `[webhook]`. It is both the module and the manifest of its handler.
    Webhook,
}

impl HandlerFileFormat {
    /// The extension of its files, without the dot.
    pub fn extension(self) -> &'static str {
        match self {
            Self::Wasm => "wasm",
            Self::Sql => "sql",
            Self::Webhook => "toml",
        }
    }

    /// The name of its file for the handler `stem`.
    pub fn file_name(self, stem: &str) -> String {
        format!("{stem}.{}", self.extension())
    }

    /// The format of a file, by its name; `None` for a file that runners ignore. Whether a manifest really is a
    /// webhook depends on its contents.
    pub fn from_path(path: &Path) -> Option<Self> {
        let is_hidden = path.file_name()?.as_encoded_bytes().starts_with(b".");
        if is_hidden {
            return None;
        }

        let extension = path.extension()?;
        [Self::Wasm, Self::Sql, Self::Webhook]
            .into_iter()
            .find(|format| extension == format.extension())
    }

    /// The format of a version that is stored by its hash, without the name of its file.
    pub fn from_contents(bytes: &[u8]) -> Self {
        if bytes.starts_with(super::file_type::MAGIC) {
            Self::Wasm
        } else if has_webhook_table(bytes) {
            Self::Webhook
        } else {
            Self::Sql
        }
    }
}

/// Whether this is a manifest with the table `[webhook]`. In invalid TOML the table's header counts, so that the error is
/// reported.
fn has_webhook_table(bytes: &[u8]) -> bool {
    let text =
        text::decode_text(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
    if !text.contains("webhook") {
        return false;
    }

    let is_header = |line: &str| line.split('#').next().unwrap_or(line).trim() == "[webhook]";
    match TomlDocument::parse_table(&text, "") {
        Ok(table) => table
            .iter()
            .any(|(key, value)| key.get_ref() == "webhook" && value.get_ref().is_table()),
        Err(_) => text.lines().any(is_header),
    }
}
