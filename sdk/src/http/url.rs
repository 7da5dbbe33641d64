//! Parses URLs and resolves redirects. The runner decides which hosts are allowed.

use super::HttpError;

/// An `http` or `https` URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Url {
    pub(crate) https: bool,
    /// Host and port, as written.
    pub(crate) authority: String,
    /// Begins with a slash, and is percent-encoded.
    pub(crate) path_and_query: String,
}

impl Url {
    /// Parses an absolute URL, and drops its fragment.
    ///
    /// # Errors
    /// The message never quotes any part of the URL, which may contain a password.
    pub(crate) fn parse(text: &str) -> Result<Self, HttpError> {
        let invalid = |message: &str| HttpError::Invalid(message.to_owned());

        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let https = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return Err(invalid("a URL begins with https:// or http://")),
        };

        let rest = without_fragment(rest);
        let authority_end = rest.find(['/', '?', '\\']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(authority_end);
        check_authority(authority).map_err(invalid)?;

        let slash = if path.starts_with('/') { "" } else { "/" };
        let path_and_query = format!("{slash}{}", encode_path(path));
        Ok(Self {
            https,
            authority: authority.to_owned(),
            path_and_query,
        })
    }

    /// Adds a pair to the query.
    pub(crate) fn add_query(&mut self, name: &str, value: &str) {
        let separator = if self.path_and_query.contains('?') {
            '&'
        } else {
            '?'
        };
        let name = encode_component(name);
        let value = encode_component(value);

        self.path_and_query
            .push_str(&format!("{separator}{name}={value}"));
    }

    /// Resolves the `location` of a redirect against this URL.
    pub(crate) fn join(&self, location: &str) -> Result<Self, HttpError> {
        let location = location.trim();
        if has_scheme(location) {
            return Self::parse(location);
        }
        if location.starts_with("//") {
            return Self::parse(&format!("{}:{location}", self.scheme()));
        }

        let location = without_fragment(location);
        let path = self.path_and_query.split('?').next().unwrap_or_default();
        let joined = if location.starts_with('/') {
            location.to_owned()
        } else if location.starts_with('?') {
            format!("{path}{location}")
        } else if location.is_empty() {
            self.path_and_query.clone()
        } else {
            let directory = path.rfind('/').map_or("/", |end| &path[..=end]);
            format!("{directory}{location}")
        };

        let query_start = joined.find('?').unwrap_or(joined.len());
        let (path, query) = joined.split_at(query_start);
        let path = remove_dot_segments(path);
        Ok(Self {
            path_and_query: encode_path(&format!("{path}{query}")),
            ..self.clone()
        })
    }

    /// Whether both name the same scheme, host and port.
    pub(crate) fn is_same_origin(&self, other: &Self) -> bool {
        self.https == other.https && self.authority.eq_ignore_ascii_case(&other.authority)
    }

    fn scheme(&self) -> &'static str {
        if self.https { "https" } else { "http" }
    }

    /// Scheme, host and port.
    pub(crate) fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority)
    }
}

impl std::fmt::Display for Url {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}://{}{}",
            self.scheme(),
            self.authority,
            self.path_and_query
        )
    }
}

fn without_fragment(url: &str) -> &str {
    url.split('#').next().unwrap_or_default()
}

fn has_scheme(location: &str) -> bool {
    let Some((scheme, _)) = location.split_once(':') else {
        return false;
    };

    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"+-.".contains(&b);
    scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.bytes().all(is_allowed)
}

/// Checks the host and port of a URL.
fn check_authority(authority: &str) -> Result<(), &'static str> {
    if authority.is_empty() {
        return Err("the URL names no host");
    }
    if authority.contains('@') {
        return Err("a URL has no user name and no password: put credentials into a header");
    }

    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:[]".contains(&b);
    if !authority.bytes().all(is_allowed) {
        return Err(
            "the URL's host is written in ASCII, other scripts as in xn--bcher-kva.example",
        );
    }
    if !has_valid_or_no_port(authority) {
        return Err("the URL's port is a number from 1 to 65535");
    }
    Ok(())
}

/// Anything else after the host might be a password, and errors quote host and port.
fn has_valid_or_no_port(authority: &str) -> bool {
    // An IPv6 address in brackets has colons of its own.
    let host_end = match authority.find(']') {
        Some(bracket) => bracket + 1,
        None => authority.find(':').unwrap_or(authority.len()),
    };

    match authority[host_end..].strip_prefix(':') {
        Some("") => true,
        Some(port) => {
            let is_number = port.bytes().all(|b| b.is_ascii_digit());
            is_number && port.parse::<u16>().is_ok_and(|port| port > 0)
        }
        None => !authority.contains(']') || authority.ends_with(']'),
    }
}

/// Percent-encodes the bytes that a path or query may not contain. Existing escapes stay.
fn encode_path(path: &str) -> String {
    percent_encode(path, |b| {
        b.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&b)
    })
}

/// Percent-encodes a name or a value of a query.
fn encode_component(text: &str) -> String {
    percent_encode(text, |b| b.is_ascii_alphanumeric() || b"-._~".contains(&b))
}

fn percent_encode(text: &str, keep: impl Fn(u8) -> bool) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if keep(byte) {
            encoded.push(char::from(byte))
        } else {
            encoded.push_str(&format!("%{byte:02X}"))
        }
    }
    encoded
}

/// Turns `/a/./b/../c` into `/a/c`.
fn remove_dot_segments(path: &str) -> String {
    let segments: Vec<&str> = path.split('/').skip(1).collect();

    let mut kept: Vec<&str> = Vec::new();
    for &segment in &segments {
        match segment {
            "." => {}
            ".." => _ = kept.pop(),
            _ => kept.push(segment),
        }
    }

    // A final `.` or `..` names a directory, so the path ends in a slash.
    if matches!(segments.last(), Some(&("." | ".."))) {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(text: &str) -> Url {
        Url::parse(text).unwrap()
    }

    #[test]
    fn parse_normalizes_and_percent_encodes_a_url() {
        for (text, read) in [
            ("https://a.example", "https://a.example/"),
            ("HTTP://A.example:80?x", "http://A.example:80/?x"),
            (
                "https://a.example/b c?d=\u{fc}&e=%20#part",
                "https://a.example/b%20c?d=%C3%BC&e=%20",
            ),
            ("https://[::1]:8080/x", "https://[::1]:8080/x"),
            (
                "https://a.example\\@evil.example/",
                "https://a.example/%5C@evil.example/",
            ),
        ] {
            assert_eq!(url(text).to_string(), read);
        }
    }

    #[test]
    fn add_query_percent_encodes_name_and_value() {
        let mut with_query = url("https://a.example/x?y=1");
        with_query.add_query("a&b", "c d=\u{20ac}");
        assert_eq!(
            with_query.to_string(),
            "https://a.example/x?y=1&a%26b=c%20d%3D%E2%82%AC"
        );
    }

    #[test]
    fn an_invalid_url_is_rejected_with_the_expected_form() {
        for (text, words) in [
            ("a.example/x", "begins with https://"),
            ("ftp://a.example/", "begins with https://"),
            ("https:///x", "names no host"),
            ("https://b\u{fc}cher.example/", "xn--bcher-kva"),
            ("https://a b.example/", "ASCII"),
            ("https://a.example:0/", "from 1 to 65535"),
            ("https://[::1]:65536/", "from 1 to 65535"),
            ("https://a.example:+80/", "from 1 to 65535"),
        ] {
            let error = Url::parse(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
        assert_eq!(
            url("https://a.example:/").to_string(),
            "https://a.example:/",
            "an empty port is the usual one"
        );
    }

    #[test]
    fn no_error_quotes_credentials() {
        let from = url("https://a.example/");
        for text in [
            "user:hunter2@a.example/x",
            "https://user:hunter2@a.example/",
            "https:///user:hunter2@a.example/",
            "ftp://user:hunter2@a.example/",
            "https:/user:hunter2@a.example/",
            "https://\u{fc}ser:hunter2@a.example/",
            "https://user:hunter2",
            "https://user:hunter2%40a.example/",
            "https://hunter2%40a.example/",
        ] {
            for error in [Url::parse(text).unwrap_err(), from.join(text).unwrap_err()] {
                assert!(!error.to_string().contains("hunter2"), "{text}: {error}");
            }
        }
    }

    #[test]
    fn join_resolves_absolute_and_relative_locations() {
        let from = url("https://a.example/b/c?d");
        for (location, to) in [
            ("https://x.example/y", "https://x.example/y"),
            ("//x.example/y", "https://x.example/y"),
            ("/y?z#f", "https://a.example/y?z"),
            ("y", "https://a.example/b/y"),
            ("../y/./z/..", "https://a.example/y/"),
            ("/../../y", "https://a.example/y"),
            ("?e", "https://a.example/b/c?e"),
            ("", "https://a.example/b/c?d"),
            ("y:z", "error"),
            ("./y:z", "https://a.example/b/y:z"),
        ] {
            let joined = from
                .join(location)
                .map_or_else(|_| "error".to_owned(), |url| url.to_string());
            assert_eq!(joined, to, "{location}");
        }
        assert!(from.join("javascript:alert(1)").is_err());
    }
}
