//! Spans as the JSON of OTLP. It is written as text, because a tree of values would cost each job dozens of allocations.
//!
//! `opentelemetry-otlp` takes five times the CPU time for this JSON, and makes it three times as long.

use std::collections::BTreeMap;
use std::io::{self, Write};

use hourhand_sandbox::{SpanAttributeValue, TraceContext, TraceSpan};
use serde_json::{Value, json};

/// What follows the spans of a request.
pub(super) const REQUEST_TAIL: &[u8] = b"]}]}]}";
const KIND_CLIENT: u8 = 3;
const KIND_CONSUMER: u8 = 5;
const STATUS_ERROR: u8 = 2;
const SPAN_BYTES_ESTIMATE: usize = 1_024;

/// What precedes the spans of a request.
pub(super) fn request_head(resource: &BTreeMap<String, String>) -> String {
    let attribute = |(key, value)| json!({"key": key, "value": {"stringValue": value}});
    let resource = json!({"attributes": resource.iter().map(attribute).collect::<Value>()});
    let scope = json!({"name": "hourhand", "version": env!("CARGO_PKG_VERSION")});
    format!(
        r#"{{"resourceSpans":[{{"resource":{resource},"scopeSpans":[{{"scope":{scope},"spans":["#
    )
}

/// The spans of an attempt, with commas between them. The attempt links to its creator, which is also its parent if both are
/// in one trace.
pub(super) fn encode_spans(
    trace_id: u128,
    creator: Option<TraceContext>,
    attempt: &TraceSpan,
    calls: &[TraceSpan],
) -> Vec<u8> {
    let mut json = Vec::with_capacity(SPAN_BYTES_ESTIMATE * (1 + calls.len()));
    let mut write = || -> io::Result<()> {
        let parent = creator
            .filter(|creator| creator.trace_id == trace_id)
            .map(|creator| creator.span_id);
        write_unclosed_span(&mut json, trace_id, parent, KIND_CONSUMER, attempt)?;
        if let Some(TraceContext {
            trace_id, span_id, ..
        }) = creator
        {
            write!(
                json,
                r#","links":[{{"traceId":"{trace_id:032x}","spanId":"{span_id:016x}"}}]"#
            )?;
        }

        for call in calls {
            json.extend(b"},");
            write_unclosed_span(&mut json, trace_id, Some(attempt.id), KIND_CLIENT, call)?;
        }
        json.write_all(b"}")
    };

    // Writing to a `Vec` cannot fail.
    let _ = write();
    json
}

/// Writes a span without its closing brace.
fn write_unclosed_span(
    json: &mut Vec<u8>,
    trace_id: u128,
    parent: Option<u64>,
    kind: u8,
    span: &TraceSpan,
) -> io::Result<()> {
    let TraceSpan {
        id,
        name,
        start_ns,
        end_ns,
        attributes,
        error,
    } = span;

    write!(
        json,
        r#"{{"traceId":"{trace_id:032x}","spanId":"{id:016x}","kind":{kind},"#
    )?;
    if let Some(parent) = parent {
        write!(json, r#""parentSpanId":"{parent:016x}","#)?;
    }
    if error.is_some() {
        write!(json, r#""status":{{"code":{STATUS_ERROR}}},"#)?;
    }
    write!(
        json,
        r#""startTimeUnixNano":"{start_ns}","endTimeUnixNano":"{end_ns}","name":"#
    )?;
    serde_json::to_writer(&mut *json, name)?;

    json.extend(br#","attributes":["#);
    let error = error
        .as_ref()
        .map(|error| ("error.type", SpanAttributeValue::text(error)));
    for (index, (key, value)) in attributes.iter().chain(&error).enumerate() {
        if index > 0 {
            json.push(b',');
        }
        match value {
            SpanAttributeValue::Number(number) => {
                write!(json, r#"{{"key":"{key}","value":{{"intValue":"{number}""#)?
            }
            SpanAttributeValue::Text(text) => {
                write!(json, r#"{{"key":"{key}","value":{{"stringValue":"#)?;
                serde_json::to_writer(&mut *json, text)?;
            }
        }
        json.extend(b"}}");
    }
    json.write_all(b"]")
}

/// The spans that a collector rejects in an otherwise successful response.
pub(super) struct RejectedSpans {
    pub(super) count: u64,
    pub(super) reason: String,
}

pub(super) fn parse_rejected_spans(response: &[u8]) -> RejectedSpans {
    let response: Value = serde_json::from_slice(response).unwrap_or_default();
    let partial_success = &response["partialSuccess"];

    // 64-bit numbers may come as text.
    let count = match &partial_success["rejectedSpans"] {
        Value::String(digits) => digits.parse().ok(),
        number => number.as_u64(),
    };
    let reason = partial_success["errorMessage"].as_str().unwrap_or_default();

    RejectedSpans {
        count: count.unwrap_or(0),
        reason: reason.to_owned(),
    }
}
