//! Parses `[allow] secrets`: the operator's secrets that a handler may read, or that the runner uses in its requests.

use hourhand_sandbox::grants::{HttpScheme, OriginPattern, intersect_grants};
use hourhand_util::document::LocatedTomlValue;

use super::{RequestedHeader, RequestedSecret, RequestedTarget, is_printable_ascii, missing_keys};

/// The longest name of a header, and the longest format of its value, in bytes.
const HEADER_BYTES_MAX: usize = 256;
/// Headers that only the HTTP client sets.
const RESERVED_HEADERS: [&str; 10] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(crate) fn read(
    item: LocatedTomlValue<'_>,
    allowed_targets: &[RequestedTarget],
) -> Option<Vec<RequestedSecret>> {
    if item.is_list() {
        return item.list("a list of names", |entry| {
            let name = read_name(entry)?;
            Some(readable_secret(name, &entry))
        });
    }

    let keys = item.table_reader("a list of names, or a table of names with what each is for")?;
    let secrets = keys.read_entries(|key, entry| {
        let name = validate_name(&entry, key)?;
        read_requested_secret(name, entry, allowed_targets)
    });

    for (index, secret) in secrets.iter().enumerate() {
        for earlier in &secrets[..index] {
            let shared_targets = intersect_grants(
                &secret.certificate_targets,
                &earlier.certificate_targets,
                OriginPattern::covers,
            );
            if let Some(to) = shared_targets.first() {
                return item.report_error(&format!(
                    "expected one certificate for {to}, got {} and {}",
                    earlier.name, secret.name
                ));
            }
        }
    }

    Some(secrets)
}

pub(super) fn readable_secret(name: String, item: &LocatedTomlValue<'_>) -> RequestedSecret {
    RequestedSecret {
        name,
        readable: true,
        injections: Vec::new(),
        certificate_targets: Vec::new(),
        location: item.origin(),
    }
}

/// How the runner uses a secret in requests.
enum SecretUseInRequests {
    Header(RequestedHeader),
    Certificate(OriginPattern),
}

pub(super) fn read_name(item: LocatedTomlValue<'_>) -> Option<String> {
    let text = item.text("the name of a secret in quotes")?;
    validate_name(&item, text)
}

/// Validates the name of a secret. It may have the characters of a variable name, plus `-` and `.`.
pub(crate) fn validate_name(item: &LocatedTomlValue<'_>, text: &str) -> Option<String> {
    if hourhand_core::names::Name::new(text).is_ok() {
        return Some(text.to_owned());
    }

    // Not quoted: the value may be the secret itself.
    item.report_error("expected the name of a secret: 1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _")
}

fn read_requested_secret(
    name: String,
    item: LocatedTomlValue<'_>,
    allowed_targets: &[RequestedTarget],
) -> Option<RequestedSecret> {
    const EXPECTED: &str = "\"read\", or a table such as { to = \"https://api.example.com\", header = \"authorization\", \
                        format = \"Bearer {}\" }";

    let mut secret = readable_secret(name, &item);
    let usages = if item.is_list() {
        item.list(EXPECTED, |entry| read_usage(entry, allowed_targets))?
    } else if item.is_table() {
        vec![read_usage(item, allowed_targets)?]
    } else {
        return match item.text(EXPECTED)? {
            "read" => Some(secret),
            _ => item.report_error(&format!("expected {EXPECTED}, got another text")),
        };
    };

    secret.readable = false;
    for usage in usages {
        match usage {
            SecretUseInRequests::Header(injection) => secret.injections.push(injection),
            SecretUseInRequests::Certificate(to) => secret.certificate_targets.push(to),
        }
    }

    Some(secret)
}

fn read_target(
    item: LocatedTomlValue<'_>,
    allowed_targets: &[RequestedTarget],
) -> Option<RequestedTarget> {
    let to = RequestedTarget::read(item)?;
    let is_allowed = allowed_targets.iter().any(|allowed| allowed.covers(&to));

    match &to {
        RequestedTarget::Origin(origin) if origin.is_any_host() => item.report_error(&format!(
            "expected a named target, got {origin}, which would send the secret to any server"
        )),
        _ if is_allowed => Some(to),
        RequestedTarget::Origin(origin) => item.report_error(&format!(
            "expected a target that allow.http has, got {origin}: add it there"
        )),
        RequestedTarget::Variable(name) => item.report_error(&format!(
            "expected a target that allow.http has, got {{ env = \"{name}\" }}: add it there"
        )),
    }
}

fn read_usage(
    item: LocatedTomlValue<'_>,
    allowed_targets: &[RequestedTarget],
) -> Option<SecretUseInRequests> {
    let keys = item.table_reader(
        "a table such as { to = \"https://api.example.com\", header = \"authorization\" }",
    )?;
    let to = keys.take("to", |item| read_target(item, allowed_targets));
    let is_certificate = keys
        .take("certificate", |item| item.boolean())
        .unwrap_or(false);
    let header = keys.take("header", |item| {
        item.parsed("the name of a header", parse_header_name)
    });
    let format = keys.take("format", read_header_format);

    let missing = missing_keys(&keys, &["to", "header"]);
    let has_to = keys.contains("to");
    let has_header = keys.contains("header");
    let has_format = keys.contains("format");
    keys.report_unknown_keys();

    if is_certificate {
        if has_header || has_format {
            return item.report_error("expected a header or certificate = true, got both");
        }
        if !has_to {
            return item.report_error("expected to and certificate, got no to");
        }

        let RequestedTarget::Origin(to) = to? else {
            return item.report_error(
                "expected the address of a certificate's server in quotes, got a variable",
            );
        };
        if to.scheme != HttpScheme::Https {
            return item.report_error(&format!(
                "expected an https target for a certificate, got {to}"
            ));
        }
        return Some(SecretUseInRequests::Certificate(to));
    }

    if !missing.is_empty() {
        return item.report_error(&format!(
            "expected to and header, got no {}",
            missing.join(" and no ")
        ));
    }

    let format = if has_format { format? } else { "{}".to_owned() };
    Some(SecretUseInRequests::Header(RequestedHeader {
        to: to?,
        header: header?,
        format,
    }))
}

fn read_header_format(item: LocatedTomlValue<'_>) -> Option<String> {
    let text = item.text("a text with {} for the secret")?;

    let fits_header = text.bytes().all(is_printable_ascii)
        && text.len() <= HEADER_BYTES_MAX
        && text.trim() == text;
    let has_one_placeholder = text.matches("{}").count() == 1;
    if !fits_header || !has_one_placeholder {
        return item.report_error(
            "expected printable ASCII with {} once, for the secret, as in \"Bearer {}\"",
        );
    }

    Some(text.to_owned())
}

pub(super) fn parse_header_name(text: &str) -> Result<String, String> {
    let is_token_byte = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    let lowercase = text.to_ascii_lowercase();
    if text.is_empty() || text.len() > HEADER_BYTES_MAX || !text.bytes().all(is_token_byte) {
        return Err(
            "expected the name of a header, such as \"authorization\", got something else"
                .to_owned(),
        );
    }

    if RESERVED_HEADERS.contains(&lowercase.as_str()) {
        return Err(format!(
            "expected a header that a handler may set, got {lowercase:?}, which the client sets itself"
        ));
    }

    Ok(lowercase)
}
