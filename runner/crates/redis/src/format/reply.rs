//! Parses replies of scripts. An unexpected reply is an error, never a panic: another program may
//! have written to our keys.

use bytes::Bytes;
use hourhand_store::StoreError;
use redis::Value;

/// The items of an array reply, taken from the front.
#[derive(Debug)]
pub(crate) struct ArrayReplyReader(std::vec::IntoIter<Value>);

/// The error for a reply that the script never returns.
pub(crate) fn unexpected_data(what: &str) -> StoreError {
    StoreError::refused(format!("unexpected data in the store: {what}"))
}

impl ArrayReplyReader {
    pub(crate) fn new(value: Value) -> Result<Self, StoreError> {
        match value {
            Value::Array(items) | Value::Set(items) => Ok(Self(items.into_iter())),
            Value::Nil => Ok(Self(Vec::new().into_iter())),
            _ => Err(unexpected_data("not a list")),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_slice().is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn next_value(&mut self) -> Result<Value, StoreError> {
        self.0
            .next()
            .ok_or_else(|| unexpected_data("a list that ends early"))
    }

    pub(crate) fn next_bytes(&mut self) -> Result<Bytes, StoreError> {
        into_bytes(self.next_value()?)
    }

    pub(crate) fn next_text(&mut self) -> Result<String, StoreError> {
        into_text(self.next_value()?)
    }

    pub(crate) fn next_number<N: TryFrom<u64>>(&mut self) -> Result<N, StoreError> {
        into_number(self.next_value()?)
    }

    /// The next item as a number; `None` if it is any other text, such as an empty one.
    pub(crate) fn next_optional_number(&mut self) -> Result<Option<u64>, StoreError> {
        Ok(self.next_text()?.parse().ok())
    }

    /// The next item as a text; `None` if it is empty.
    pub(crate) fn next_optional_text(&mut self) -> Result<Option<String>, StoreError> {
        let text = self.next_text()?;
        Ok((!text.is_empty()).then_some(text))
    }

    /// The next item as a score of a sorted set, rounded down; `None` if it is no number.
    pub(crate) fn next_score(&mut self) -> Result<Option<u64>, StoreError> {
        let score = self.next_text()?.parse::<f64>().ok();
        Ok(score.map(|score| score as u64))
    }

    pub(crate) fn next_list(&mut self) -> Result<Self, StoreError> {
        Self::new(self.next_value()?)
    }
}

pub(crate) fn into_bytes(value: Value) -> Result<Bytes, StoreError> {
    match value {
        Value::BulkString(bytes) => Ok(bytes.into()),
        Value::SimpleString(text) => Ok(text.into()),
        Value::Int(number) => Ok(number.to_string().into()),
        Value::Nil => Ok(Bytes::new()),
        _ => Err(unexpected_data("not a string")),
    }
}

pub(crate) fn into_text(value: Value) -> Result<String, StoreError> {
    Ok(String::from_utf8_lossy(&into_bytes(value)?).into_owned())
}

pub(crate) fn into_number<N: TryFrom<u64>>(value: Value) -> Result<N, StoreError> {
    let bytes = into_bytes(value)?;
    std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.parse::<u64>().ok())
        .and_then(|number| N::try_from(number).ok())
        .ok_or_else(|| unexpected_data("not a whole number"))
}
