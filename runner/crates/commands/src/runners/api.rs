//! `api`: sends a request to the HTTP API of this machine's runner, with the user's token.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::http::HttpAddress;
use hourhand_config::{HttpSettings, LocalApiSettings};
use hourhand_web::api::{LocalToken, LocalTokenFile, loopback_if_unspecified, pinned};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use crate::context::CommandContext;
use crate::print::output::print_note;

mod listener;
pub mod remote;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);

const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(3);

/// The answer of `POST /v1/sign-in`.
#[derive(Debug, Deserialize)]
pub(crate) struct SignInLink {
    pub path: String,
    pub store: String,
}

/// A request.
#[derive(Debug, Args)]
pub struct ApiRequestArgs {
    /// Path, such as /readyz or /v1/jobs?state=dead
    path: String,
    /// Method [default: GET, or POST with a body]
    #[arg(long, short = 'X', value_name = "METHOD")]
    method: Option<Method>,
    /// Body, as JSON
    #[arg(long, short = 'd', value_name = "JSON")]
    data: Option<String>,
}

/// Runs `api`.
pub async fn run(
    context: &mut CommandContext,
    args: &ApiRequestArgs,
) -> Result<ExitCode, ActionError> {
    let LocalApiSettings {
        http: settings,
        state_dir,
    } = hourhand_config::resolve_http(&context.layers, &context.machine)?;
    let token = choose_token(&settings, &state_dir)?;
    let request = build_request(args, token.as_deref())?;
    let (status, body) = timeout(REQUEST_TIMEOUT, send(&settings, request))
        .await
        .map_err(|_| unavailable_error("the runner does not answer"))??;

    context.out.bytes(&body);
    if !body.ends_with(b"\n") {
        context.out.bytes(b"\n");
    }
    Ok(exit_code(status))
}

fn exit_code(status: StatusCode) -> ExitCode {
    match status {
        status if status.is_success() => ExitCode::Done,
        StatusCode::NOT_FOUND => ExitCode::NotFound,
        StatusCode::CONFLICT => ExitCode::Conflict,
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => ExitCode::Unavailable,
        status if status.is_client_error() => ExitCode::Usage,
        _ => ExitCode::Failed,
    }
}

/// Asks the runner on this machine for a new sign-in link. Its response also identifies its store. `None` if there is
/// no runner, or it belongs to another user.
pub(crate) async fn request_sign_in_link(
    settings: &HttpSettings,
    state_dir: &Path,
) -> Option<SignInLink> {
    let LocalToken { token, owner } = LocalTokenFile::new(state_dir).read().ok()?;
    if let Some(HttpAddress::Tcp(address)) = &settings.address
        && listener::uid_listening_on(address.port()) != Some(owner)
    {
        return None;
    }

    let args = ApiRequestArgs {
        path: "/v1/sign-in".to_owned(),
        method: Some(Method::POST),
        data: None,
    };
    let request = build_request(&args, Some(&token)).ok()?;
    let Ok(Ok((status, body))) = timeout(SIGN_IN_TIMEOUT, send(settings, request)).await else {
        return None;
    };

    if status.is_success() {
        serde_json::from_slice(&body).ok()
    } else {
        None
    }
}

/// The token in `HOURHAND_TOKEN`.
pub fn token_from_env() -> Option<String> {
    std::env::var("HOURHAND_TOKEN")
        .ok()
        .map(|token| token.trim().to_owned())
        .filter(|token| !token.is_empty())
}

/// The token in `HOURHAND_TOKEN`, or else the local token of the runner's user.
/// The local token is not sent to a port on which another user's process listens.
fn choose_token(settings: &HttpSettings, state_dir: &Path) -> Result<Option<String>, ActionError> {
    if let Some(token) = token_from_env() {
        return Ok(Some(token));
    }

    let file = LocalTokenFile::new(state_dir);
    let LocalToken { token, owner } = match file.read() {
        Ok(read) => read,
        Err(error) => {
            print_note(&format!(
                "warning: no token: {}: {error}. Run this as the runner's user, with its state directory, or set HOURHAND_TOKEN",
                file.path().display()
            ));
            return Ok(None);
        }
    };

    if let Some(HttpAddress::Tcp(address)) = &settings.address
        && let Some(other) =
            listener::uid_listening_on(address.port()).filter(|user| *user != owner)
    {
        return Err(ActionError::failed(format!(
            "a program of user {other} has port {}, and the token belongs to user {owner}: it is not sent",
            address.port()
        )));
    }
    Ok(Some(token))
}

fn build_request(
    args: &ApiRequestArgs,
    token: Option<&str>,
) -> Result<Request<Full<Bytes>>, ActionError> {
    let default_method = if args.data.is_some() {
        Method::POST
    } else {
        Method::GET
    };
    let method = args.method.clone().unwrap_or(default_method);
    let mut request = Request::builder()
        .method(method)
        .uri(&args.path)
        .header(HOST, "localhost");
    if let Some(token) = token {
        request = request.header(AUTHORIZATION, format!("Bearer {token}").into_bytes());
    }
    if args.data.is_some() {
        request = request.header(CONTENT_TYPE, "application/json");
    }

    let path_error = |error| {
        ActionError::usage(format!(
            "expected a path such as /v1/jobs, got {:?}: {error}",
            args.path
        ))
    };
    if !args.path.starts_with('/') {
        return Err(path_error("it does not begin with /".to_owned()));
    }
    let body = Full::new(Bytes::from(args.data.clone().unwrap_or_default()));
    request
        .body(body)
        .map_err(|error| path_error(error.to_string()))
}

async fn send(
    settings: &HttpSettings,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), ActionError> {
    let Some(address) = &settings.address else {
        return Err(ActionError::usage(
            "the HTTP API is off: --http says where it is",
        ));
    };
    let connect_error = |error| {
        unavailable_error(&format!(
            "no runner serves the HTTP API at {address}: {error}. --http says where it is"
        ))
    };

    match address {
        HttpAddress::Unix(path) => {
            let stream = UnixStream::connect(path).await.map_err(connect_error)?;
            send_over(stream, request).await
        }
        HttpAddress::Tcp(socket_address) => {
            let stream = TcpStream::connect(loopback_if_unspecified(*socket_address))
                .await
                .map_err(connect_error)?;
            let Some(files) = &settings.tls else {
                return send_over(stream, request).await;
            };

            let tls = pinned::connector(files).map_err(ActionError::usage)?;
            let tls_stream = tls
                .connect(ServerName::from(socket_address.ip()), stream)
                .await
                .map_err(|error| {
                    unavailable_error(&format!(
                        "{error}: does {address} have the certificate in http_cert?"
                    ))
                })?;
            send_over(tls_stream, request).await
        }
    }
}

async fn send_over(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), ActionError> {
    let failed =
        |error: hyper::Error| unavailable_error(&format!("the HTTP API does not answer: {error}"));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    tokio::spawn(connection);

    let response = sender.send_request(request).await.map_err(failed)?;
    let status = response.status();
    let body = response.into_body().collect().await.map_err(failed)?;
    Ok((status, body.to_bytes()))
}

fn unavailable_error(message: &str) -> ActionError {
    ActionError {
        code: ExitCode::Unavailable,
        message: message.to_owned(),
    }
}
