//! The trace of one attempt: its W3C context, and a span for each of its requests and statements.

use std::fmt;
use std::sync::Arc;

use hourhand_core::clock::{self, Monotonic};
use hourhand_core::outcome::capped;
use parking_lot::Mutex;

use crate::SecretScrubber;

/// The most spans below one attempt. Further calls are only counted.
const CALLS_MAX: usize = 128;
/// The longest text of an attribute, in bytes.
const TEXT_BYTES_MAX: usize = 1 << 10;

// Values in a `traceparent`.
const FLAG_SAMPLED: u128 = 1;
const FLAG_RANDOM: u128 = 2;
const VERSION_INVALID: u128 = 0xff;

/// The fields of a W3C `traceparent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext {
    /// Never 0.
    pub trace_id: u128,
    /// Never 0.
    pub span_id: u64,
    /// Whether the spans are exported.
    pub is_sampled: bool,
    /// Whether the trace id is declared to be random. Samplers rely on that.
    pub is_random: bool,
}

impl TraceContext {
    /// The name of the header, and of the job's field.
    pub const NAME: &str = "traceparent";

    /// Parses a `traceparent`; `None` if it is not valid.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let version = parse_lower_hex(parts.next()?, 2)?;
        let trace_id = parse_lower_hex(parts.next()?, 32)?;
        let span_id = parse_lower_hex(parts.next()?, 16)? as u64;
        let flags = parse_lower_hex(parts.next()?, 2)?;

        // Later versions may have more parts.
        let has_excess_parts = version == 0 && parts.next().is_some();
        if version == VERSION_INVALID || has_excess_parts || trace_id == 0 || span_id == 0 {
            return None;
        }

        Some(Self {
            trace_id,
            span_id,
            is_sampled: flags & FLAG_SAMPLED != 0,
            is_random: flags & FLAG_RANDOM != 0,
        })
    }
}

/// Parses exactly `digits` lower-case hex digits.
fn parse_lower_hex(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if text.len() != digits || !text.bytes().all(is_digit) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled) | u8::from(self.is_random) << 1;
        write!(
            f,
            "00-{:032x}-{:016x}-{flags:02x}",
            self.trace_id, self.span_id
        )
    }
}

/// The value of an attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpanAttributeValue {
    /// A text.
    Text(String),
    /// A whole number.
    Number(u64),
}

impl SpanAttributeValue {
    /// A text, truncated to the length that the scrubber examines.
    pub fn text(text: impl Into<String>) -> Self {
        let mut text = capped(text.into(), 2 * TEXT_BYTES_MAX);
        text.shrink_to(2 * TEXT_BYTES_MAX);
        Self::Text(text)
    }
}

/// An attempt, or one of its calls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TraceSpan {
    /// Its id.
    pub id: u64,
    /// Its name, which has no text of the handler.
    pub name: String,
    /// When it began, in nanoseconds since 1970.
    pub start_ns: u64,
    /// When it ended; 0 until then.
    pub end_ns: u64,
    /// Its attributes, by their names in the conventions of OpenTelemetry.
    pub attributes: Vec<(&'static str, SpanAttributeValue)>,
    /// The class of its failure, never a message: that may quote a payload.
    pub error: Option<String>,
}

/// The trace of one attempt.
#[derive(Debug)]
pub struct AttemptTrace {
    /// The context of the attempt's own span.
    pub context: TraceContext,
    /// When the attempt began, in nanoseconds since 1970.
    pub start_ns: u64,
    /// The same moment. Later times count from here, so that a step of the wall clock changes no duration.
    began: Monotonic,
    calls: Mutex<HttpAndSqlSpans>,
}

/// The spans of an attempt's requests and statements.
#[derive(Debug, Default)]
pub struct HttpAndSqlSpans {
    pub spans: Vec<TraceSpan>,
    /// The number of calls beyond `CALLS_MAX`, which have no span.
    pub left_out: u64,
}

impl AttemptTrace {
    /// The trace of an attempt that begins now. The ids of its spans are made from that in `context`.
    pub fn begin(mut context: TraceContext) -> Self {
        // With the highest bit, the id of no call can be 0.
        context.span_id |= 1 << 63;
        Self {
            context,
            start_ns: clock::wall_ns(),
            began: clock::monotonic(),
            calls: Mutex::default(),
        }
    }

    /// Now, in nanoseconds since 1970.
    pub fn now_ns(&self) -> u64 {
        self.start_ns + self.began.elapsed().as_nanos() as u64
    }

    /// Begins the span of a call, whose name and attributes `describe` returns. `None` if the attempt is not sampled, or has
    /// too many.
    pub fn begin_call_span(
        self: &Arc<Self>,
        describe: impl FnOnce() -> (String, Vec<(&'static str, SpanAttributeValue)>),
    ) -> Option<OpenSpanGuard> {
        if !self.context.is_sampled {
            return None;
        }

        let HttpAndSqlSpans { spans, left_out } = &mut *self.calls.lock();
        let index = spans.len();
        if index >= CALLS_MAX {
            *left_out += 1;
            return None;
        }

        let (name, attributes) = describe();
        let id = self.context.span_id ^ (index as u64 + 1);
        let error = Some("unanswered".to_owned());
        spans.push(TraceSpan {
            id,
            name,
            start_ns: self.now_ns(),
            end_ns: 0,
            attributes,
            error,
        });

        Some(OpenSpanGuard {
            trace: Arc::clone(self),
            index,
            context: TraceContext {
                span_id: id,
                ..self.context
            },
        })
    }

    /// Takes the spans of the calls, and the number of calls without one. It scrubs them only now, because the scrubber
    /// learns values until the attempt ends.
    pub fn take_call_spans(&self, scrubber: &SecretScrubber) -> HttpAndSqlSpans {
        let HttpAndSqlSpans {
            mut spans,
            left_out,
        } = std::mem::take(&mut *self.calls.lock());
        for span in &mut spans {
            if span.end_ns == 0 {
                span.end_ns = self.now_ns();
            }
            for (_, value) in &mut span.attributes {
                if let SpanAttributeValue::Text(text) = value {
                    *text = scrubber.redact_and_truncate(std::mem::take(text), TEXT_BYTES_MAX);
                }
            }
        }
        HttpAndSqlSpans { spans, left_out }
    }
}

/// The span of a call in progress. It ends when this is dropped, or with the attempt.
#[derive(Debug)]
pub struct OpenSpanGuard {
    trace: Arc<AttemptTrace>,
    index: usize,
    pub(crate) context: TraceContext,
}

impl OpenSpanGuard {
    /// Records the response: an attribute with its status, and the class of a failure.
    pub fn record_response(
        &self,
        status: Option<(&'static str, SpanAttributeValue)>,
        error: Option<String>,
    ) {
        if let Some(span) = self.trace.calls.lock().spans.get_mut(self.index) {
            span.attributes.extend(status);
            span.error = error;
        }
    }
}

impl Drop for OpenSpanGuard {
    fn drop(&mut self) {
        if let Some(span) = self.trace.calls.lock().spans.get_mut(self.index) {
            span.end_ns = self.trace.now_ns();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_a_context() {
        let good = "00-0af7651916cd43dd8448eb211c80319c-00ad6b7169203331-01";
        assert_eq!(
            TraceContext::parse(good).expect("a context").to_string(),
            good
        );
        let later = format!("cc{}9-more", &good[2..54]);
        assert_eq!(TraceContext::parse(&later), TraceContext::parse(good));
        for bad in [
            String::new(),
            good.to_uppercase(),
            format!("{good}-"),
            format!("ff{}", &good[2..]),
            good.replace("-0af", "-+af"),
            good.replace("-0af", "-af"),
            good.replace(&good[3..35], &"0".repeat(32)),
            good.replace(&good[36..52], &"0".repeat(16)),
        ] {
            assert_eq!(TraceContext::parse(&bad), None, "{bad}");
        }
    }
}
