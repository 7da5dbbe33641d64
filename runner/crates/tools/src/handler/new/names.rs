//! The names of a new handler's crate, function and file: like its kind, as far as the language allows.

use hourhand_core::names::Name;

/// The names of a new handler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewHandlerNames {
    pub(super) kind: String,
    /// The kind as an identifier, for the crate, the function and the module.
    pub(crate) identifier: String,
}

/// Longest identifier, as file names are limited.
const IDENTIFIER_BYTES_MAX: usize = 100;

/// Names that no function or crate may have, or that would hide something in the project.
const RESERVED_IDENTIFIERS: [&str; 84] = [
    "abstract",
    "alloc",
    "as",
    "async",
    "await",
    "become",
    "bool",
    "box",
    "break",
    "build",
    "char",
    "const",
    "continue",
    "core",
    "crate",
    "deps",
    "do",
    "dyn",
    "else",
    "enum",
    "examples",
    "extern",
    "f32",
    "f64",
    "false",
    "final",
    "fn",
    "for",
    "gen",
    "handler",
    "hourhand_sdk",
    "i128",
    "i16",
    "i32",
    "i64",
    "i8",
    "if",
    "impl",
    "in",
    "incremental",
    "isize",
    "let",
    "log",
    "loop",
    "macro",
    "main",
    "match",
    "mod",
    "move",
    "mut",
    "override",
    "priv",
    "proc_macro",
    "pub",
    "ref",
    "return",
    "self",
    "serde",
    "static",
    "std",
    "str",
    "struct",
    "super",
    "test",
    "tests",
    "trait",
    "true",
    "try",
    "type",
    "typeof",
    "u128",
    "u16",
    "u32",
    "u64",
    "u8",
    "union",
    "unsafe",
    "unsized",
    "use",
    "usize",
    "virtual",
    "where",
    "while",
    "yield",
];

impl NewHandlerNames {
    /// The names for a kind.
    ///
    /// # Errors
    /// When the name is reserved in a handlers directory, or too long.
    pub(crate) fn for_kind(kind: &Name) -> Result<Self, String> {
        let kind = kind.as_str();
        if kind.ends_with(".next") || kind == "schedules" {
            return Err(format!(
                "the name {kind:?} is reserved in a handlers directory: choose another"
            ));
        }

        let mut identifier: String = kind
            .chars()
            .map(|c| {
                if c.is_ascii_alphanumeric() {
                    c.to_ascii_lowercase()
                } else {
                    '_'
                }
            })
            .collect();

        let starts_with_digit = identifier.starts_with(|c: char| c.is_ascii_digit());
        let is_reserved = RESERVED_IDENTIFIERS.contains(&identifier.as_str());
        let is_only_underscores = identifier.bytes().all(|byte| byte == b'_');
        if starts_with_digit || is_reserved || is_only_underscores {
            identifier.insert_str(0, "on_");
        }

        if identifier.len() > IDENTIFIER_BYTES_MAX {
            return Err(format!(
                "expected a name of at most {IDENTIFIER_BYTES_MAX} characters, got {}",
                identifier.len()
            ));
        }
        Ok(Self {
            kind: kind.to_owned(),
            identifier,
        })
    }

    pub(crate) fn identifier_is_kind(&self) -> bool {
        self.kind == self.identifier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_becomes_an_identifier() {
        for (kind, identifier) in [
            ("order_close", "order_close"),
            ("order.close", "order_close"),
            ("Send-Mail", "send_mail"),
            ("7up", "on_7up"),
            ("match", "on_match"),
            ("tests", "on_tests"),
            ("_", "on__"),
        ] {
            let names =
                NewHandlerNames::for_kind(&Name::new(kind).expect("a name")).expect("names");
            assert_eq!(
                (names.identifier.as_str(), names.identifier_is_kind()),
                (identifier, kind == identifier)
            );
        }
    }

    #[test]
    fn reserved_and_overlong_kinds_are_rejected() {
        for kind in ["schedules", "a.next", &"x".repeat(101)] {
            assert!(
                NewHandlerNames::for_kind(&Name::new(kind).expect("a name")).is_err(),
                "{kind}"
            );
        }
    }

    #[test]
    fn reserved_identifiers_are_sorted() {
        assert!(RESERVED_IDENTIFIERS.is_sorted());
    }
}
