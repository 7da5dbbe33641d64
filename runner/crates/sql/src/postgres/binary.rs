//! Converts between values and PostgreSQL's binary format.
//!
//! A handler's own driver gets the server's bytes. But journals and masks must find a value by its text, and a replay must
//! turn that text into the same bytes again.

#[cfg(test)]
mod tests;

use std::fmt::Write;
use std::net::IpAddr;

use bytes::{Buf, BufMut};
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use postgres_protocol::Oid;

use super::values::{self, BOOL, BYTEA, INT4, INT8, NUMERIC, TIMESTAMPTZ};
use super::wire::PostgresMessageReader;
use crate::SqlValue;

const INT2: Oid = 21;
const TEXT: Oid = 25;
const JSON: Oid = 114;
const FLOAT4: Oid = 700;
const FLOAT8: Oid = 701;
const INET: Oid = 869;
const BPCHAR: Oid = 1042;
const VARCHAR: Oid = 1043;
const DATE: Oid = 1082;
const TIME: Oid = 1083;
const TIMESTAMP: Oid = 1114;
const UUID: Oid = 2950;
const JSONB: Oid = 3802;

/// The types of arrays, each with the type of its elements.
const ARRAYS: [(Oid, Oid); 18] = [
    (199, JSON),
    (1000, BOOL),
    (1005, INT2),
    (1007, INT4),
    (1009, TEXT),
    (1014, BPCHAR),
    (1015, VARCHAR),
    (1016, INT8),
    (1021, FLOAT4),
    (1022, FLOAT8),
    (1041, INET),
    (1115, TIMESTAMP),
    (1182, DATE),
    (1183, TIME),
    (1185, TIMESTAMPTZ),
    (1231, NUMERIC),
    (2951, UUID),
    (3807, JSONB),
];

/// Dates and times count from here.
const EPOCH: DateTime = DateTime::constant(2000, 1, 1, 0, 0, 0, 0);
const JSONB_VERSION: &[u8] = &[1];
const INET_FAMILY_V4: u8 = 2;
const INET_FAMILY_V6: u8 = 3;
const NUMERIC_NEGATIVE: u16 = 0x4000;
/// A `numeric` has groups of this many decimal digits.
const GROUP_DIGITS: usize = 4;
/// The most groups before the point, and digits after it, of a `numeric` that becomes text. A few bytes could
/// stand for far more.
const NUMERIC_SIZE_MAX: u16 = 40;

/// Like [`decode`], but the bytes stay bytes unless [`encode`] restores them exactly.
pub(crate) fn decode_reversibly(type_oid: Oid, is_binary: bool, bytes: Option<&[u8]>) -> SqlValue {
    let value = decode(type_oid, is_binary, bytes);

    match bytes {
        Some(bytes) if encode(type_oid, is_binary, &value).as_deref() != Some(bytes) => {
            SqlValue::Bytes(bytes.to_vec())
        }
        _ => value,
    }
}

/// The value of these bytes. Those of a type without a known text stay bytes.
pub(crate) fn decode(type_oid: Oid, is_binary: bool, bytes: Option<&[u8]>) -> SqlValue {
    let Some(bytes) = bytes else {
        return SqlValue::Null;
    };
    let type_oid = if is_binary { type_oid } else { TEXT };

    let value = match element_type(type_oid) {
        Some(element) => array_to_texts(element, bytes).map(SqlValue::Texts),
        None => to_text(type_oid, bytes).map(|text| values::decode(type_oid, text.as_bytes())),
    };
    value.unwrap_or_else(|| SqlValue::Bytes(bytes.to_vec()))
}

/// The bytes of a value; `None` for `NULL`, and if it doesn't fit the type.
pub(crate) fn encode(type_oid: Oid, is_binary: bool, value: &SqlValue) -> Option<Vec<u8>> {
    let type_oid = if is_binary { type_oid } else { TEXT };

    match value {
        SqlValue::Bytes(bytes) => Some(bytes.clone()),
        SqlValue::Texts(texts) => array_from_texts(element_type(type_oid)?, texts),
        _ => from_text(type_oid, str::from_utf8(&values::encode(value)?).ok()?),
    }
}

/// Writes a value of a row or an array, after its length.
pub(crate) fn put_value(output: &mut Vec<u8>, bytes: Option<&[u8]>) {
    output.put_i32(bytes.map_or(-1, |bytes| bytes.len() as i32));
    output.put_slice(bytes.unwrap_or_default());
}

fn element_type(array: Oid) -> Option<Oid> {
    let (_, element) = ARRAYS.into_iter().find(|(oid, _)| *oid == array)?;
    Some(element)
}

fn to_text(type_oid: Oid, mut bytes: &[u8]) -> Option<String> {
    let after_epoch = |microseconds| EPOCH.checked_add(SignedDuration::from_micros(microseconds));

    Some(match type_oid {
        BOOL => if bytes == [1] { "t" } else { "f" }.to_owned(),
        INT2 => bytes.try_get_i16().ok()?.to_string(),
        INT4 => bytes.try_get_i32().ok()?.to_string(),
        INT8 => bytes.try_get_i64().ok()?.to_string(),
        FLOAT4 => bytes.try_get_f32().ok()?.to_string(),
        FLOAT8 => bytes.try_get_f64().ok()?.to_string(),
        NUMERIC => numeric_to_text(bytes)?,
        DATE => {
            let since_epoch = SignedDuration::from_hours(24 * i64::from(bytes.try_get_i32().ok()?));
            EPOCH.checked_add(since_epoch).ok()?.date().to_string()
        }
        TIME => after_epoch(bytes.try_get_i64().ok()?)
            .ok()?
            .time()
            .to_string(),
        TIMESTAMP => after_epoch(bytes.try_get_i64().ok()?).ok()?.to_string(),
        TIMESTAMPTZ => to_text(TIMESTAMP, bytes)? + "Z",
        UUID => {
            let groups = [0..4, 4..6, 6..8, 8..10, 10..16]
                .map(|range| bytes.get(range).map(const_hex::encode));
            groups.into_iter().collect::<Option<Vec<_>>>()?.join("-")
        }
        INET => match bytes.get(4..)? {
            address @ [_, _, _, _] => IpAddr::from(<[u8; 4]>::try_from(address).ok()?).to_string(),
            address => IpAddr::from(<[u8; 16]>::try_from(address).ok()?).to_string(),
        },
        JSONB => to_text(JSON, bytes.strip_prefix(JSONB_VERSION)?)?,
        // Text types, JSON and enums are their text. Most other types have a zero byte.
        _ if type_oid == BYTEA || bytes.contains(&0) => return None,
        _ => str::from_utf8(bytes).ok()?.to_owned(),
    })
}

fn from_text(type_oid: Oid, text: &str) -> Option<Vec<u8>> {
    let microseconds =
        |duration: SignedDuration| (duration.as_micros() as i64).to_be_bytes().to_vec();

    Some(match type_oid {
        BOOL => vec![u8::from(text.starts_with('t'))],
        INT2 => text.parse::<i16>().ok()?.to_be_bytes().to_vec(),
        INT4 => text.parse::<i32>().ok()?.to_be_bytes().to_vec(),
        INT8 => text.parse::<i64>().ok()?.to_be_bytes().to_vec(),
        FLOAT4 => text.parse::<f32>().ok()?.to_be_bytes().to_vec(),
        FLOAT8 => text.parse::<f64>().ok()?.to_be_bytes().to_vec(),
        NUMERIC => numeric_from_text(text)?,
        DATE => {
            let hours = text
                .parse::<Date>()
                .ok()?
                .duration_since(EPOCH.date())
                .as_hours();
            ((hours / 24) as i32).to_be_bytes().to_vec()
        }
        TIME => microseconds(text.parse::<Time>().ok()?.duration_since(EPOCH.time())),
        TIMESTAMP => microseconds(text.parse::<DateTime>().ok()?.duration_since(EPOCH)),
        TIMESTAMPTZ => from_text(TIMESTAMP, text.strip_suffix('Z')?)?,
        UUID => const_hex::decode(text.replace('-', "")).ok()?,
        // The family, the bits of the mask, a flag for `cidr` and the length come before the address.
        INET => match text.parse().ok()? {
            IpAddr::V4(address) => [&[INET_FAMILY_V4, 32, 0, 4], &address.octets()[..]].concat(),
            IpAddr::V6(address) => [&[INET_FAMILY_V6, 128, 0, 16], &address.octets()[..]].concat(),
        },
        JSONB => [JSONB_VERSION, text.as_bytes()].concat(),
        _ => text.as_bytes().to_vec(),
    })
}

/// A `numeric` has the number of its groups, the weight of the first, its sign, its digits after the point, and the groups.
fn numeric_to_text(mut bytes: &[u8]) -> Option<String> {
    let _group_count = bytes.try_get_u16().ok()?;
    let weight = i32::from(bytes.try_get_i16().ok()?);
    let sign = bytes.try_get_u16().ok()?;
    let scale = bytes.try_get_u16().ok()?;
    if weight > NUMERIC_SIZE_MAX.into() || scale > NUMERIC_SIZE_MAX {
        return None;
    }

    let (groups, _) = bytes.as_chunks();
    let group_with_weight = |wanted: i32| {
        let group = groups.get(usize::try_from(weight - wanted).ok()?)?;
        Some(u16::from_be_bytes(*group))
    };

    let mut text = if sign == NUMERIC_NEGATIVE { "-" } else { "" }.to_owned();
    write!(text, "{}", group_with_weight(weight.max(0)).unwrap_or(0)).ok()?;
    for wanted in (0..weight).rev() {
        write!(text, "{:04}", group_with_weight(wanted).unwrap_or(0)).ok()?;
    }

    if scale > 0 {
        text.push('.');
        let end = text.len() + usize::from(scale);
        for place in 1..=scale.div_ceil(GROUP_DIGITS as u16) {
            write!(
                text,
                "{:04}",
                group_with_weight(-i32::from(place)).unwrap_or(0)
            )
            .ok()?;
        }
        text.truncate(end);
    }
    Some(text)
}

fn numeric_from_text(text: &str) -> Option<Vec<u8>> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (NUMERIC_NEGATIVE, digits),
        None => (0, text),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let whole_width = whole.len().next_multiple_of(GROUP_DIGITS);
    let fraction_width = fraction.len().next_multiple_of(GROUP_DIGITS);
    let padded = format!("{whole:0>whole_width$}{fraction:0<fraction_width$}");

    let parse_group = |digits| str::from_utf8(digits).ok()?.parse().ok();
    let groups: Vec<u16> = padded
        .as_bytes()
        .chunks(GROUP_DIGITS)
        .map(parse_group)
        .collect::<Option<_>>()?;

    // Zero groups at both ends are left out, and zero itself has the weight 0.
    let start = groups.iter().position(|group| *group != 0);
    let end = groups.iter().rposition(|group| *group != 0);
    let (kept, weight) = match start.zip(end) {
        Some((start, end)) => (
            &groups[start..=end],
            (whole_width / GROUP_DIGITS) as i32 - 1 - start as i32,
        ),
        None => (&[][..], 0),
    };

    let mut bytes = Vec::new();
    bytes.put_u16(kept.len() as u16);
    bytes.put_i16(weight as i16);
    bytes.put_u16(sign);
    bytes.put_u16(fraction.len() as u16);
    for group in kept {
        bytes.put_u16(*group);
    }
    Some(bytes)
}

/// An array has its number of dimensions, a flag for nulls, the type of its elements, the length and the first index of
/// each dimension, and the elements.
fn array_to_texts(element: Oid, bytes: &[u8]) -> Option<Vec<Option<String>>> {
    let mut fields = PostgresMessageReader(bytes);
    let dimensions = fields.read_u32().ok()? as usize;
    fields.read_bytes(8 + 8 * dimensions).ok()?;

    let mut texts = Vec::new();
    while !fields.0.is_empty() {
        texts.push(match fields.read_value().ok()? {
            Some(bytes) => Some(to_text(element, bytes)?),
            None => None,
        });
    }
    Some(texts)
}

fn array_from_texts(element: Oid, texts: &[Option<String>]) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    bytes.put_u32(u32::from(!texts.is_empty()));
    bytes.put_u32(u32::from(texts.contains(&None)));
    bytes.put_u32(element);
    if !texts.is_empty() {
        bytes.put_u32(texts.len() as u32);
        bytes.put_u32(1);
    }

    for text in texts {
        let value = text.as_ref().and_then(|text| from_text(element, text));
        put_value(&mut bytes, value.as_deref());
    }
    Some(bytes)
}
