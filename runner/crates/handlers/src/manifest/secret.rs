//! Parses `[allow] secrets`: the operator's secrets that a handler may read, or that the runner uses in its requests.

use hourhand_sandbox::grants::{Injection, Origin, Scheme, common};
use hourhand_util::document::Item;

use super::SecretAsk;

/// The longest name of a header, and the longest format of its value, in bytes.
const HEADER_BYTES_MAX: usize = 256;
/// Headers that only the HTTP client sets.
const RESERVED: [&str; 10] = [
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

pub(crate) fn read(item: Item<'_>, http: &[Origin]) -> Option<Vec<SecretAsk>> {
    if item.is_list() {
        return item.list("a list of names", |entry| {
            let name = name(&entry, entry.text("the name of a secret in quotes")?)?;
            Some(readable(name, &entry))
        });
    }
    let keys = item.keys("a list of names, or a table of names with what each is for")?;
    let asks = keys.each(|key, entry| {
        let name = name(&entry, key)?;
        ask(name, entry, http)
    });
    for (n, one) in asks.iter().enumerate() {
        for other in &asks[..n] {
            if let Some(to) =
                common(&one.certificate_to, &other.certificate_to, Origin::covers).first()
            {
                let (one, other) = (&one.name, &other.name);
                return item.wrong(&format!(
                    "expected one certificate for {to}, got {other} and {one}"
                ));
            }
        }
    }
    Some(asks)
}

pub(super) fn readable(name: String, item: &Item<'_>) -> SecretAsk {
    SecretAsk {
        name,
        readable: true,
        injections: Vec::new(),
        certificate_to: Vec::new(),
        origin: item.origin(),
    }
}

/// How the runner uses a secret in requests.
enum Use {
    Header(Injection),
    Certificate(Origin),
}

/// Validates the name of a secret. It may have the characters of a variable name, plus `-` and `.`.
pub(crate) fn name(item: &Item<'_>, text: &str) -> Option<String> {
    let good = hourhand_core::names::Name::new(text).is_ok();
    if good {
        return Some(text.to_owned());
    }
    // Not quoted: the value may be the secret itself.
    item.wrong("expected the name of a secret: 1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _")
}

fn ask(name: String, item: Item<'_>, http: &[Origin]) -> Option<SecretAsk> {
    const WHAT: &str = "\"read\", or a table such as { to = \"https://api.example.com\", header = \"authorization\", \
                        format = \"Bearer {}\" }";
    let mut ask = readable(name, &item);
    if item.is_text() {
        return match item.text(WHAT)? {
            "read" => Some(ask),
            _ => item.wrong(&format!("expected {WHAT}, got another text")),
        };
    }
    if !item.is_list() && !item.is_table() {
        item.text(WHAT)?;
    }
    let uses = if item.is_list() {
        item.list(WHAT, |entry| one_use(entry, http))?
    } else {
        vec![one_use(item, http)?]
    };
    ask.readable = false;
    for one in uses {
        match one {
            Use::Header(injection) => ask.injections.push(injection),
            Use::Certificate(to) => ask.certificate_to.push(to),
        }
    }
    Some(ask)
}

fn target(item: Item<'_>, http: &[Origin]) -> Option<Origin> {
    let to = item.parsed(
        "a target such as \"https://api.example.com\"",
        Origin::parse,
    )?;
    if to.is_any_host() {
        return item.wrong(&format!(
            "expected a named target, got {to}, which would send the secret to any server"
        ));
    }
    if http.iter().any(|allowed| allowed.covers(&to)) {
        return Some(to);
    }
    item.wrong(&format!(
        "expected a target that allow.http has, got {to}: add it there"
    ))
}

fn one_use(item: Item<'_>, http: &[Origin]) -> Option<Use> {
    let keys = item
        .keys("a table such as { to = \"https://api.example.com\", header = \"authorization\" }")?;
    let to = keys.take("to", |item| target(item, http));
    let is_certificate = keys
        .take("certificate", |item| item.boolean())
        .unwrap_or(false);
    let header = keys.take("header", |item| item.parsed("the name of a header", header));
    let format = keys.take("format", |item| {
        let text = item.text("a text with {} for the secret")?;
        let printable =
            text.bytes().all(|b| (b' '..=b'~').contains(&b)) && text.len() <= HEADER_BYTES_MAX;
        if !printable || text.matches("{}").count() != 1 || text.trim() != text {
            return item.wrong(
                "expected printable ASCII with {} once, for the secret, as in \"Bearer {}\"",
            );
        }
        Some(text.to_owned())
    });
    let said = |key| keys.item(key).is_some();
    let missing: Vec<&str> = ["to", "header"]
        .into_iter()
        .filter(|key| !said(key))
        .collect();
    let (has_to, has_header, has_format) = (said("to"), said("header"), said("format"));
    keys.end();
    if is_certificate {
        return match to {
            _ if has_header || has_format => {
                item.wrong("expected a header or certificate = true, got both")
            }
            _ if !has_to => item.wrong("expected to and certificate, got no to"),
            Some(to) if to.scheme != Scheme::Https => item.wrong(&format!(
                "expected an https target for a certificate, got {to}"
            )),
            to => to.map(Use::Certificate),
        };
    }
    if !missing.is_empty() {
        return item.wrong(&format!(
            "expected to and header, got no {}",
            missing.join(" and no ")
        ));
    }
    let format = if has_format { format? } else { "{}".to_owned() };
    Some(Use::Header(Injection {
        to: to?,
        header: header?,
        format,
    }))
}

pub(super) fn header(text: &str) -> Result<String, String> {
    let token = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    let lower = text.to_ascii_lowercase();
    if text.is_empty() || text.len() > HEADER_BYTES_MAX || !text.bytes().all(token) {
        return Err(
            "expected the name of a header, such as \"authorization\", got something else"
                .to_owned(),
        );
    }
    if RESERVED.contains(&lower.as_str()) {
        return Err(format!(
            "expected a header that a handler may set, got {lower:?}, which the client sets itself"
        ));
    }
    Ok(lower)
}
