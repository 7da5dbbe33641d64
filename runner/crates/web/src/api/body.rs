//! Reads the body of a request, within the memory that all bodies share.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use hourhand_util::text::not_utf8;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::{Api, Problem};

/// Largest body, in bytes: a payload of 1 MiB fits in base64, with all other keys.
const BODY_BYTES_MAX: usize = 4 << 20;
/// How long a body may take.
const BODY_WITHIN: Duration = Duration::from_secs(10);
/// How many bytes of a refused request are still read, and for how long.
const DISCARDED_MAX: usize = 32 << 20;
const DISCARD_FOR: Duration = Duration::from_secs(1);
/// Other values of `Content-Encoding` are ignored: some clients put their charset or the content type there.
const COMPRESSIONS: [&str; 7] = [
    "gzip",
    "x-gzip",
    "deflate",
    "br",
    "zstd",
    "compress",
    "x-compress",
];

/// Reads a body of JSON in UTF-8, without a byte order mark. Many clients name another charset for plain ASCII, so the bytes decide.
///
/// # Errors
/// As for [`read`], and when the bytes show another encoding that the request names.
pub(super) async fn read_json(
    api: &Api,
    headers: &HeaderMap,
    body: &mut Body,
) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
    let (bytes, room) = read(api, headers, body, "application/json").await?;
    let kind = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let charset = kind
        .to_ascii_lowercase()
        .split_once("charset=")
        .map(|(_, name)| name.replace('"', ""));
    let got = match (&bytes[..], charset) {
        ([0xef, 0xbb, 0xbf, ..], _) => return Ok((bytes.slice(3..), room)),
        ([0x1f, 0x8b, ..], _) => not_utf8(&bytes),
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..], _) => {
            "expected UTF-8, got UTF-16: send the body in UTF-8".to_owned()
        }
        (_, Some(name)) if !name.starts_with("utf-8") && std::str::from_utf8(&bytes).is_err() => {
            format!("expected UTF-8, got the charset {name}: send the body in UTF-8")
        }
        _ => return Ok((bytes, room)),
    };
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, got))
}

/// Reads a body of this content type. Returns it with its part of the shared memory.
///
/// # Errors
/// When the type is another one, the body is compressed, the body is too large or too slow, or other bodies have all memory.
pub(crate) async fn read(
    api: &Api,
    headers: &HeaderMap,
    body: &mut Body,
    wanted: &str,
) -> Result<(Bytes, OwnedSemaphorePermit), Problem> {
    let kind = headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let kind = kind.split(';').next().unwrap_or_default().trim();
    if !kind.eq_ignore_ascii_case(wanted) {
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            format!("expected the header `Content-Type: {wanted}`, got {kind:?}"),
        ));
    }
    let encodings = headers
        .get_all(CONTENT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let is_compression = |name: &&str| {
        COMPRESSIONS
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known))
    };
    if let Some(name) = encodings
        .flat_map(|names| names.split(','))
        .map(str::trim)
        .find(is_compression)
    {
        let detail =
            format!("expected a body without Content-Encoding, got {name:?}: send it uncompressed");
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, detail));
    }
    let take = |kib: usize| {
        let room = Arc::clone(&api.bodies).try_acquire_many_owned(kib as u32);
        room.map_err(|_| Problem::unavailable("too many large requests are being worked on"))
    };
    let mut room = take(0)?;
    let bytes = collect(headers, body, BODY_BYTES_MAX, |bytes| {
        room.merge(take(bytes.div_ceil(1 << 10) - room.num_permits())?);
        Ok(())
    })
    .await?;
    Ok((bytes, room))
}

/// Reads at most `max` bytes. Each time the buffer must grow, `grow` gets its new size first, and may refuse it.
///
/// # Errors
/// When the body is too large or too slow, or `grow` fails.
pub(crate) async fn collect(
    headers: &HeaderMap,
    body: &mut Body,
    max: usize,
    mut grow: impl FnMut(usize) -> Result<(), Problem>,
) -> Result<Bytes, Problem> {
    let mut make_room = |bytes: &mut Vec<u8>, needed: usize| {
        if needed > max {
            let detail = format!(
                "expected a body of at most {max} bytes: send the jobs in several requests"
            );
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
        }
        if needed > bytes.capacity() {
            let size = needed.max(bytes.capacity() * 2).min(max);
            grow(size)?;
            bytes.reserve_exact(size - bytes.len());
        }
        Ok(())
    };
    let mut bytes = Vec::new();
    let length = headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse().ok());
    make_room(&mut bytes, length.unwrap_or(0))?;
    let all = async {
        while let Some(frame) = body.frame().await {
            let frame = frame
                .map_err(|error| Problem::wrong(format!("the body cannot be read: {error}")))?;
            // Copied at once: even a frame of one byte keeps a whole buffer of the connection in memory.
            if let Some(data) = frame.data_ref() {
                let needed = bytes.len() + data.len();
                make_room(&mut bytes, needed)?;
                bytes.extend_from_slice(data);
            }
        }
        Ok(bytes.into())
    };
    let slow = || Problem::new(StatusCode::REQUEST_TIMEOUT, "the body comes too slowly");
    timeout(BODY_WITHIN, all)
        .await
        .unwrap_or_else(|_| Err(slow()))
}

/// Reads what a refused request still sends. Its client would not see the answer otherwise.
pub(crate) async fn discard(mut body: Body) {
    let rest = async {
        let mut left = DISCARDED_MAX;
        while let Some(Ok(frame)) = body.frame().await
            && left > 0
        {
            left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
        }
    };
    let _ = timeout(DISCARD_FOR, rest).await;
}
