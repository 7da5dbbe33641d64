//! Passes a request to the runner, and takes its response, in a module.

use super::{HttpError, Response, Sent};
use crate::bindings::hourhand::job::http::{self, Fault, Request};

/// The longest piece of a body that the runner takes, in bytes.
const PIECE_BYTES: usize = 64 << 10;

/// Sends one request, and waits for all of its response. A redirect gets no time of its own.
pub(crate) fn exchange(sent: &Sent, is_redirect: bool) -> Result<Response, HttpError> {
    answered(sent, is_redirect).map_err(|fault| {
        let (kind, why): (fn(String) -> HttpError, _) = match fault {
            Fault::Denied(why) => (HttpError::Denied, why),
            Fault::Invalid(why) => (HttpError::Invalid, why),
            Fault::Limit(why) => (HttpError::Limit, why),
            Fault::TimedOut(why) => (HttpError::TimedOut, why),
            Fault::Connection(why) => (HttpError::Connection, why),
            Fault::Response(why) => (HttpError::Response, why),
        };
        kind(format!("{} {}: {why}", sent.method, sent.url.origin()))
    })
}

fn answered(sent: &Sent, is_redirect: bool) -> Result<Response, Fault> {
    let mut pieces = sent.body.as_deref().unwrap_or_default().chunks(PIECE_BYTES);
    let mut answer = http::send(&Request {
        method: sent.method.clone(),
        https: sent.url.https,
        authority: sent.url.authority.clone(),
        path: sent.url.path_and_query.clone(),
        headers: sent.headers.clone(),
        body_length: sent.body.as_ref().map(|body| body.len() as u64),
        body: pieces.next().unwrap_or_default().to_vec(),
        timeout_ns: sent
            .timeout
            .map(|span| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)),
        is_redirect,
    })?;
    let mut response = loop {
        match answer {
            Some(response) => break response,
            None => answer = http::write(pieces.next().unwrap_or_default())?,
        }
    };
    while response.has_more {
        let (piece, has_more) = http::read()?;
        response.body.extend_from_slice(&piece);
        response.has_more = has_more;
    }
    let fields = response
        .headers
        .split('\n')
        .filter_map(|line| line.split_once(':'));
    let headers = fields
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    Ok(Response::new(sent, response.status, headers, response.body))
}
