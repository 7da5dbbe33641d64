//! Reads the body of a request, within the memory that all bodies share.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::{ApiError, ApiState};
use crate::api::header_text;

/// Largest body, in bytes: a payload of 1 MiB fits in base64, with all other keys.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Longest body that can count as empty, with its white space.
const EMPTY_BODY_BYTES_MAX: usize = 64;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many bytes of a refused request are still read, and for how long.
const DISCARD_BYTES_MAX: usize = 32 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Other values of `Content-Encoding` are ignored: some clients put their charset or the content
/// type there.
const COMPRESSIONS: [&str; 7] = [
    "gzip",
    "x-gzip",
    "deflate",
    "br",
    "zstd",
    "compress",
    "x-compress",
];

/// Reads a body of JSON in UTF-8, without a byte order mark. Many clients name another charset for
/// plain ASCII, so the bytes decide.
///
/// # Errors
/// As for [`read_body`], and when the bytes are not UTF-8.
pub(super) async fn read_json(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<(Bytes, OwnedSemaphorePermit), ApiError> {
    let (bytes, memory) = read_body(api, headers, body, "application/json").await?;
    let Ok(text) = str::from_utf8(&bytes) else {
        let detail = "expected UTF-8, got other bytes: send the body in UTF-8, uncompressed";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    };

    let json = text.trim_start_matches('\u{feff}');
    Ok((bytes.slice_ref(json.as_bytes()), memory))
}

/// Checks that a request to a route without a body has none. It could hold a filter, without which
/// the request would change more than its sender means to.
///
/// # Errors
/// When the body has more than the `{}` or `null` that some clients always send.
pub(super) async fn expect_no_body(headers: &HeaderMap, body: &mut Body) -> Result<(), ApiError> {
    let is_empty = |bytes: &[u8]| {
        let content = bytes.iter().filter(|byte| !byte.is_ascii_whitespace());
        matches!(&Vec::from_iter(content.copied())[..], b"" | b"{}" | b"null")
    };

    match collect_body(headers, body, EMPTY_BODY_BYTES_MAX, |_| Ok(())).await {
        Ok(bytes) if is_empty(&bytes) => Ok(()),
        Err(error) if error.status != StatusCode::PAYLOAD_TOO_LARGE => Err(error),
        _ => Err(ApiError::bad_request(
            "expected no body, got one: this route takes its parameters in the URL, such as ?queue=mail. Nothing was done",
        )),
    }
}

/// Reads a body of this content type. Returns it with the permit for its memory.
///
/// # Errors
/// When the type is another one, the body is compressed, the body is too large or too slow, or
/// other bodies have all memory.
pub(crate) async fn read_body(
    api: &ApiState,
    headers: &HeaderMap,
    body: &mut Body,
    expected_type: &str,
) -> Result<(Bytes, OwnedSemaphorePermit), ApiError> {
    check_content_type(headers, expected_type)?;
    check_uncompressed(headers)?;

    let reserve_kib = |kib: usize| {
        Arc::clone(&api.request_memory)
            .try_acquire_many_owned(kib as u32)
            .map_err(|_| ApiError::unavailable("too many large requests are being worked on"))
    };
    let mut memory = reserve_kib(0)?;
    let grow_to = |bytes: usize| {
        let missing_kib = bytes.div_ceil(1 << 10) - memory.num_permits();
        memory.merge(reserve_kib(missing_kib)?);
        Ok(())
    };

    let bytes = collect_body(headers, body, BODY_BYTES_MAX, grow_to).await?;
    Ok((bytes, memory))
}

fn check_content_type(headers: &HeaderMap, expected: &str) -> Result<(), ApiError> {
    let without_parameters = header_text(headers, CONTENT_TYPE).split(';').next();
    let actual = without_parameters.unwrap_or_default().trim();
    if actual.eq_ignore_ascii_case(expected) {
        return Ok(());
    }

    let detail = format!("expected the header `Content-Type: {expected}`, got {actual:?}");
    Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail))
}

fn check_uncompressed(headers: &HeaderMap) -> Result<(), ApiError> {
    let mut encodings = headers
        .get_all(CONTENT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|names| names.split(','))
        .map(str::trim);
    let is_compression = |name: &&str| {
        COMPRESSIONS
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known))
    };

    if let Some(name) = encodings.find(is_compression) {
        let detail =
            format!("expected a body without Content-Encoding, got {name:?}: send it uncompressed");
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    Ok(())
}

/// Reads at most `max` bytes. Each time the buffer must grow, `grow` gets its new size first, and
/// may refuse it.
///
/// # Errors
/// When the body is too large or too slow, or `grow` fails.
pub(crate) async fn collect_body(
    headers: &HeaderMap,
    body: &mut Body,
    max: usize,
    mut grow: impl FnMut(usize) -> Result<(), ApiError>,
) -> Result<Bytes, ApiError> {
    let mut reserve = |bytes: &mut Vec<u8>, needed: usize| {
        if needed > max {
            let detail = format!(
                "expected a body of at most {max} bytes: send the jobs in several requests"
            );
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
        }
        if needed > bytes.capacity() {
            let size = needed.max(bytes.capacity() * 2).min(max);
            grow(size)?;
            bytes.reserve_exact(size - bytes.len());
        }
        Ok(())
    };

    let mut bytes = Vec::new();
    let length = header_text(headers, CONTENT_LENGTH).parse();
    reserve(&mut bytes, length.unwrap_or(0))?;

    let read_all = async {
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| {
                ApiError::bad_request(format!("the body cannot be read: {error}"))
            })?;
            // Copied at once: even a frame of one byte keeps a whole buffer of the connection in
            // memory.
            if let Some(data) = frame.data_ref() {
                let needed = bytes.len() + data.len();
                reserve(&mut bytes, needed)?;
                bytes.extend_from_slice(data);
            }
        }
        Ok(bytes.into())
    };

    let too_slow = || ApiError::new(StatusCode::REQUEST_TIMEOUT, "the body comes too slowly");
    timeout(BODY_TIMEOUT, read_all)
        .await
        .unwrap_or_else(|_| Err(too_slow()))
}

/// Reads what a refused request still sends. Its client would not see the answer otherwise.
pub(crate) async fn discard_body(mut body: Body) {
    let drain = async {
        let mut bytes_left = DISCARD_BYTES_MAX;
        while let Some(Ok(frame)) = body.frame().await
            && bytes_left > 0
        {
            bytes_left = bytes_left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
        }
    };
    let _ = timeout(DISCARD_TIMEOUT, drain).await;
}
