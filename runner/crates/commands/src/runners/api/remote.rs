//! Calls the HTTP API at a URL, with the token in `HOURHAND_TOKEN`. The token `local` never goes there.

use bytes::Bytes;
use hourhand_admin::operate::exit::{ActionError, ExitCode, flag_error};
use hourhand_config::store::redact_url;
use hourhand_sandbox::RunnerHttpClient;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use url::{Host, Url};

use super::{REQUEST_TIMEOUT, exit_code, token_from_env, unavailable_error};
use crate::context::CommandContext;
use crate::print::output::print_note;

/// The largest answer, in bytes.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The API of a runner on any machine.
pub struct RemoteApiClient {
    client: RunnerHttpClient,
    /// Without a slash at its end.
    url: String,
    bearer: HeaderValue,
}

impl RemoteApiClient {
    /// The API at the value of `--url`. Doesn't connect.
    ///
    /// # Errors
    /// When the URL is wrong, a flag names a store too, or there is no token.
    pub fn new(context: &CommandContext, text: &str) -> Result<Self, ActionError> {
        let mut store_settings = ["store", "namespace"]
            .into_iter()
            .filter_map(|key| context.layers.find(key));
        if let Some(setting) = store_settings.find(|setting| setting.origin.starts_with("--")) {
            return Err(flag_error(
                &setting.origin,
                "the runner at --url uses its own: leave out one of the two",
            ));
        }

        let url = Url::parse(text).ok().filter(is_base_url).ok_or_else(|| {
            let expected =
                "expected a URL such as https://jobs.example.com:7676, without a password or a query";
            flag_error("--url", format!("{expected}, got {:?}", redact_url(text)))
        })?;

        let bearer = token_from_env()
            .and_then(|token| HeaderValue::try_from(format!("Bearer {}", token.trim())).ok());
        let bearer = bearer.ok_or_else(|| {
            flag_error(
                "--url",
                "expected a token in HOURHAND_TOKEN: `hourhand token add NAME --role deploy` makes one",
            )
        })?;
        if url.scheme() == "http" && !is_loopback(&url) {
            print_note("warning: without https, anyone on the way can read the token");
        }

        let client = RunnerHttpClient::new(hourhand_config::proxy::resolve(&context.layers)?)
            .with_body_limit(ANSWER_BYTES_MAX);
        Ok(Self {
            client,
            url: url.as_str().trim_end_matches('/').to_owned(),
            bearer,
        })
    }

    /// Sends a request without a body.
    ///
    /// # Errors
    /// The API's error. Its code is `Unavailable` if a repeat may succeed.
    pub async fn request<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
    ) -> Result<T, ActionError> {
        self.send(method, path, Bytes::new()).await
    }

    /// Posts JSON.
    ///
    /// # Errors
    /// The API's error. Its code is `Unavailable` if a repeat may succeed.
    pub async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, ActionError> {
        let body =
            serde_json::to_vec(body).map_err(|error| ActionError::failed(error.to_string()))?;
        self.send(Method::POST, path, body.into()).await
    }

    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<T, ActionError> {
        let url = &self.url;
        let request = Request::builder()
            .method(method)
            .uri(format!("{url}{path}"));
        let request = request
            .header(AUTHORIZATION, &self.bearer)
            .header(CONTENT_TYPE, "application/json");
        let request = request
            .body(body)
            .map_err(|error| flag_error("--url", error.to_string()))?;

        let response = self.client.send(request, REQUEST_TIMEOUT).await;
        let response = response
            .map_err(|reason| unavailable_error(&format!("{url} does not answer: {reason}")))?;
        if !response.status().is_success() {
            return Err(error_from_response(url, &response));
        }

        serde_json::from_slice(response.body()).map_err(|error| {
            if error.is_eof() {
                unavailable_error(&format!("the answer of {url} was cut off"))
            } else {
                ActionError::failed(format!(
                    "expected an answer of Hourhand's API from {url}: {error}"
                ))
            }
        })
    }
}

fn is_base_url(url: &Url) -> bool {
    let has_extra_parts =
        url.password().or(url.query()).or(url.fragment()).is_some() || !url.username().is_empty();
    matches!(url.scheme(), "http" | "https") && !has_extra_parts
}

fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}

/// The error for an answer of the API, or of a proxy before it.
fn error_from_response(url: &str, response: &Response<Bytes>) -> ActionError {
    let status = response.status();
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let code = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => {
            ExitCode::Unavailable
        }
        other => exit_code(other),
    };

    let message = match problem["detail"].as_str() {
        _ if status == StatusCode::NOT_FOUND && problem["result"].is_null() => {
            format!(
                "{url} has no such route: check the URL, and that the runner has the same version as this command"
            )
        }
        Some(detail) if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            format!("{url} answered {status}: {detail}")
        }
        Some(detail) => detail.to_owned(),
        None if status.is_redirection() => {
            format!("{url} answered {status}, and redirects are not followed: give the new URL")
        }
        None => format!("{url} answered {status}"),
    };
    ActionError { code, message }
}
