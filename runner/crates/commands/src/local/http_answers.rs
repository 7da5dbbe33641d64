//! Answers to HTTP requests from a fixture, in place of the network.

use std::collections::BTreeMap;
use std::path::Path;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_sandbox::{HostServiceError, HttpMock};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use super::{TrialInputError, content, truncate_line};

/// Maximum number of requests that are recorded.
const REQUESTS_MAX: usize = 1_000;
/// Maximum number of characters of a body in an error.
const BODY_SHOWN_MAX: usize = 200;

/// A fixture with answers.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct AnswersFile")]
struct HttpMocksFile {
    http: Vec<HttpMockSpec>,
}

/// An answer as written in the fixture.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct AnswerTable")]
pub struct HttpMockSpec {
    request: MockRequestSpec,
    response: Option<MockResponseSpec>,
    /// The request fails with this message.
    failure: Option<String>,
    /// How many requests get this answer; all if not given.
    times: Option<u32>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct RequestTable")]
struct MockRequestSpec {
    /// Any method if not given.
    method: Option<String>,
    /// A `*` at the end matches any text.
    url: String,
    /// Headers that the request must have.
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// The whole body, as JSON.
    body: Option<Value>,
    /// A part of the body.
    body_contains: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "struct ResponseTable")]
struct MockResponseSpec {
    /// 200 if not given.
    status: Option<u16>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// The body as JSON, sent as `application/json`.
    body: Option<Value>,
    body_text: Option<String>,
    body_base64: Option<String>,
}

/// A validated mock: the requests that it matches, and its reply.
#[derive(Debug, Clone)]
struct HttpMockRule {
    method: Option<Method>,
    url: String,
    /// Whether the URL ended in `*`.
    is_prefix: bool,
    headers: Vec<(HeaderName, String)>,
    body: Option<Value>,
    body_contains: Option<String>,
    reply: Result<Response<Bytes>, String>,
    remaining_uses: Option<u32>,
}

/// Answers the requests of one job.
#[derive(Debug)]
pub struct MockHttpResponder {
    rules: Mutex<Vec<HttpMockRule>>,
    requests: Mutex<Vec<String>>,
}

/// Reads a fixture with answers: JSON for `*.json`, otherwise TOML.
///
/// # Errors
/// When the file cannot be read or is wrong.
pub fn read(file: &Path) -> Result<Vec<HttpMockSpec>, TrialInputError> {
    let in_file =
        |message: String| TrialInputError(format!("{}: {}", file.display(), message.trim_end()));
    let text = content::read_text(file).map_err(|error| in_file(error.to_string()))?;

    let is_json = file
        .extension()
        .is_some_and(|extension| extension == "json");
    let specs: Result<HttpMocksFile, String> = if is_json {
        serde_json::from_str(&text).map_err(|error| error.to_string())
    } else {
        toml::from_str(&text).map_err(|error| error.to_string())
    };

    let specs = specs.map_err(in_file)?.http;
    MockHttpResponder::new(&specs).map_err(|error| in_file(error.to_string()))?;
    Ok(specs)
}

impl MockHttpResponder {
    /// Checks the answers.
    ///
    /// # Errors
    /// When an answer is wrong.
    pub fn new(specs: &[HttpMockSpec]) -> Result<Self, TrialInputError> {
        let mut rules = Vec::new();
        for (index, spec) in specs.iter().enumerate() {
            let rule = HttpMockRule::new(spec).map_err(|error| {
                TrialInputError(format!(
                    "http answer {} ({}): {error}",
                    index + 1,
                    spec.request.url
                ))
            })?;
            rules.push(rule);
        }

        Ok(Self {
            rules: Mutex::new(rules),
            requests: Mutex::default(),
        })
    }

    /// The requests so far, in order: `POST https://bank.example/charge`.
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().clone()
    }

    fn respond(&self, request: &Request<Bytes>) -> Result<Response<Bytes>, String> {
        let url = normalize_url(&request.uri().to_string());
        let line = format!("{} {url}", request.method());
        let mut requests = self.requests.lock();
        if requests.len() < REQUESTS_MAX {
            requests.push(line.clone());
        }

        let mut rules = self.rules.lock();
        let matching = rules
            .iter_mut()
            .find(|rule| rule.remaining_uses != Some(0) && rule.matches(request, &url));
        let Some(rule) = matching else {
            let body = truncate_line(&String::from_utf8_lossy(request.body()), BODY_SHOWN_MAX);
            return Err(format!("no fixture answers {line} with the body {body:?}"));
        };

        rule.remaining_uses = rule.remaining_uses.map(|left| left - 1);
        rule.reply.clone()
    }
}

#[async_trait]
impl HttpMock for MockHttpResponder {
    async fn answer(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HostServiceError> {
        self.respond(&request).map_err(HostServiceError)
    }
}

impl HttpMockRule {
    fn new(spec: &HttpMockSpec) -> Result<Self, String> {
        let request = &spec.request;
        let method = request.method.as_ref().map(|method| {
            Method::from_bytes(method.trim().to_ascii_uppercase().as_bytes())
                .map_err(|_| format!("method: expected one such as GET, got {method:?}"))
        });

        let (url, is_prefix) = match request.url.strip_suffix('*') {
            Some(start) => (start, true),
            None => (request.url.as_str(), false),
        };
        let is_absolute = url.starts_with("http://") || url.starts_with("https://");
        if !is_absolute {
            return Err(format!(
                "url: expected one such as https://api.example.com/pay, got {:?}",
                request.url
            ));
        }

        let headers = request
            .headers
            .iter()
            .map(|(name, value)| Ok((parse_header_name(name)?, value.clone())));
        let reply = match (&spec.response, &spec.failure) {
            (Some(response), None) => Ok(build_response(response)?),
            (None, Some(failure)) => Err(failure.clone()),
            _ => return Err("expected either response or failure".to_owned()),
        };

        Ok(Self {
            method: method.transpose()?,
            url: normalize_url(url),
            is_prefix,
            headers: headers.collect::<Result<_, String>>()?,
            body: request.body.clone(),
            body_contains: request.body_contains.clone(),
            reply,
            remaining_uses: spec.times,
        })
    }

    fn matches(&self, request: &Request<Bytes>, url: &str) -> bool {
        let url_matches = if self.is_prefix {
            url.starts_with(&self.url)
        } else {
            url == self.url
        };
        let method_matches = self
            .method
            .as_ref()
            .is_none_or(|method| method == request.method());
        let has_header = |(name, expected): &(HeaderName, String)| {
            let values = request.headers().get_all(name);
            values
                .iter()
                .any(|got| got.as_bytes() == expected.as_bytes())
        };

        url_matches
            && method_matches
            && self.headers.iter().all(has_header)
            && self.matches_body(request.body())
    }

    fn matches_body(&self, body: &[u8]) -> bool {
        if let Some(part) = &self.body_contains
            && !String::from_utf8_lossy(body).contains(part)
        {
            return false;
        }

        let Some(expected) = &self.body else {
            return true;
        };
        serde_json::from_slice(body).is_ok_and(|got: Value| content::json_equals(expected, &got))
    }
}

fn parse_header_name(name: &str) -> Result<HeaderName, String> {
    name.parse()
        .map_err(|_| format!("headers: {name:?} is not a header name"))
}

fn build_response(spec: &MockResponseSpec) -> Result<Response<Bytes>, String> {
    let body = match (&spec.body, &spec.body_text, &spec.body_base64) {
        (None, None, None) => Bytes::new(),
        (Some(value), None, None) => Bytes::from(value.to_string()),
        (None, Some(text), None) => Bytes::from(text.clone()),
        (None, None, Some(text)) => {
            content::from_base64(text).map_err(|error| format!("body_base64: {error}"))?
        }
        _ => return Err("expected one of body, body_text and body_base64, got several".to_owned()),
    };

    let mut response = Response::new(body);
    let status = spec.status.unwrap_or(200);
    *response.status_mut() = StatusCode::from_u16(status)
        .map_err(|_| format!("status: expected 100 to 999, got {status}"))?;

    if spec.body.is_some() {
        let json = HeaderValue::from_static("application/json");
        response
            .headers_mut()
            .insert(http::header::CONTENT_TYPE, json);
    }
    for (name, value) in &spec.headers {
        let value = HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| format!("headers: {value:?} is not a header value"))?;
        response
            .headers_mut()
            .insert(parse_header_name(name)?, value);
    }
    Ok(response)
}

/// Normalises a URL: lower-case scheme and host, no default port, and a path.
fn normalize_url(url: &str) -> String {
    let Ok(uri) = url.parse::<Uri>() else {
        return url.to_owned();
    };
    let (Some(scheme), Some(host)) = (uri.scheme_str(), uri.host()) else {
        return url.to_owned();
    };

    let default_port = if scheme == "https" { 443 } else { 80 };
    let port = match uri.port_u16() {
        Some(port) if port != default_port => format!(":{port}"),
        _ => String::new(),
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    format!(
        "{}://{}{port}{path}",
        scheme.to_lowercase(),
        host.to_lowercase()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const BANK: &str = r#"
        [[http]]
        request = { method = "post", url = "https://Bank.example:443/charge", headers = { key = "1" }, body = { cents = 7 } }
        response = { status = 503, body = { error = "closed" } }
        times = 1

        [[http]]
        request = { url = "https://bank.example/*", body_contains = "cents" }
        response = { headers = { retry-after = "3" }, body_text = "ok" }

        [[http]]
        request = { url = "https://bank.example/down" }
        failure = "connection refused"
    "#;

    fn parse_mocks(text: &str) -> Result<Vec<HttpMockSpec>, String> {
        toml::from_str::<HttpMocksFile>(text)
            .map(|file| file.http)
            .map_err(|error| error.to_string())
    }

    fn send_request(
        responder: &MockHttpResponder,
        method: &str,
        url: &str,
        body: &'static str,
    ) -> Result<Response<Bytes>, String> {
        let request = Request::builder()
            .method(method)
            .uri(url)
            .header("key", "1");
        responder.respond(&request.body(Bytes::from(body)).expect("a request"))
    }

    #[test]
    fn the_first_matching_mock_with_uses_left_answers() {
        let responder =
            MockHttpResponder::new(&parse_mocks(BANK).expect("answers")).expect("sound");
        let charge = || {
            send_request(
                &responder,
                "POST",
                "https://bank.example/charge",
                "{ \"cents\": 7.0 }",
            )
        };
        let first = charge().expect("answered");
        assert_eq!(
            (first.status().as_u16(), &first.body()[..]),
            (503, &b"{\"error\":\"closed\"}"[..])
        );
        assert_eq!(first.headers()["content-type"], "application/json");
        let second = charge().expect("answered");
        assert_eq!(
            (second.status().as_u16(), &second.body()[..]),
            (200, &b"ok"[..])
        );
        assert_eq!(second.headers()["retry-after"], "3");
        assert_eq!(
            send_request(&responder, "GET", "https://bank.example/down", "").expect_err("fails"),
            "connection refused"
        );
        let none = send_request(&responder, "GET", "https://bank.example/else?a=1", "x")
            .expect_err("no answer");
        assert_eq!(
            none,
            "no fixture answers GET https://bank.example/else?a=1 with the body \"x\""
        );
        assert_eq!(responder.requests().len(), 4);
        assert_eq!(responder.requests()[0], "POST https://bank.example/charge");
    }

    #[test]
    fn invalid_mocks_are_rejected() {
        for (answer, part) in [
            (
                "request = { url = '/pay' }\nresponse = {}",
                "expected one such as https://",
            ),
            (
                "request = { url = 'http://a', method = 'G T' }\nresponse = {}",
                "method: expected",
            ),
            (
                "request = { url = 'http://a' }",
                "either response or failure",
            ),
            (
                "request = { url = 'http://a' }\nresponse = {}\nfailure = 'x'",
                "either response or failure",
            ),
            (
                "request = { url = 'http://a' }\nresponse = { status = 7 }",
                "status: expected",
            ),
            (
                "request = { url = 'http://a' }\nresponse = { body = 1, body_text = '' }",
                "got several",
            ),
            (
                "request = { url = 'http://a' }\nresponse = { headers = { 'a b' = '' } }",
                "not a header name",
            ),
            (
                "request = { url = 'http://a' }\nresponse = { body_base64 = '%' }",
                "body_base64",
            ),
            (
                "request = { url = 'http://a', path = '/' }\nresponse = {}",
                "unknown field",
            ),
        ] {
            let text = format!("[[http]]\n{answer}");
            let message = match parse_mocks(&text) {
                Ok(specs) => MockHttpResponder::new(&specs)
                    .expect_err(answer)
                    .to_string(),
                Err(message) => message,
            };
            assert!(message.contains(part), "{answer}: {message}");
        }
    }
}
