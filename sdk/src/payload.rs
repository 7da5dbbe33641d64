//! Decodes a job's payload into the handler's parameter.
//!
//! `Vec<u8>`, `&[u8]` and [`Raw`] take the bytes as they are. Every other type is read as JSON.
//! Method resolution chooses the decoder, so type aliases work: for the byte types,
//! [`PayloadDecoderSelector`] has an inherent method `how`, which takes precedence over that of the
//! trait [`SelectTypedPayloadDecoder`].

use std::marker::PhantomData;

use serde::Deserialize;

use crate::Failure;

/// Plain bytes, for a payload or a result that is not JSON.
///
/// ```
/// use hourhand_sdk::prelude::*;
///
/// #[handler]
/// fn reverse(mut bytes: Raw) -> Raw {
///     bytes.0.reverse();
///     bytes
/// }
///
/// assert_eq!(TestHost::new().run::<reverse>("abc").result_text(), "cba");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Raw(
    /// The bytes.
    pub Vec<u8>,
);

impl From<Vec<u8>> for Raw {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }
}

/// What a handler can take as its payload: whatever serde reads from JSON, or [`Raw`].
#[diagnostic::on_unimplemented(
    message = "a handler cannot take `{Self}` as its payload",
    note = "derive `Deserialize` for it, or take `Raw` to get the bytes as they are"
)]
pub trait FromPayload<'a>: Sized {
    /// Decodes the payload. An implementation may move the bytes out of the `Vec`.
    ///
    /// # Errors
    /// [`Failure::Decode`] when the bytes are not such a payload.
    fn from_payload(bytes: &'a mut Vec<u8>) -> Result<Self, Failure>;
}

impl<'a, T: Deserialize<'a>> FromPayload<'a> for T {
    fn from_payload(bytes: &'a mut Vec<u8>) -> Result<Self, Failure> {
        if bytes.is_empty() {
            return serde_json::from_slice(b"null").map_err(|error| {
                Failure::decode(format_args!("the payload is empty, read as null: {error}"))
            });
        }
        serde_json::from_slice(bytes).map_err(Failure::decode)
    }
}

impl FromPayload<'_> for Raw {
    fn from_payload(bytes: &mut Vec<u8>) -> Result<Self, Failure> {
        Ok(Self(std::mem::take(bytes)))
    }
}

/// Selects the decoder for a payload of type `T`. Its method `how` returns that decoder.
#[doc(hidden)]
pub struct PayloadDecoderSelector<T>(PhantomData<fn() -> T>);

/// The decoder that moves the payload into a `Vec<u8>`.
#[doc(hidden)]
pub struct OwnedBytesDecoder;
/// The decoder that lends the payload as `&[u8]`.
#[doc(hidden)]
pub struct BorrowedBytesDecoder;
/// The decoder that uses [`FromPayload`].
#[doc(hidden)]
pub struct TypedPayloadDecoder;

impl<T> PayloadDecoderSelector<T> {
    #[allow(clippy::new_without_default, reason = "only generated code makes one")]
    pub fn new() -> Self {
        Self(PhantomData)
    }
}

impl PayloadDecoderSelector<Vec<u8>> {
    pub fn how(&self) -> OwnedBytesDecoder {
        OwnedBytesDecoder
    }
}

impl PayloadDecoderSelector<&[u8]> {
    pub fn how(&self) -> BorrowedBytesDecoder {
        BorrowedBytesDecoder
    }
}

/// The fallback for payload types other than `Vec<u8>` and `&[u8]`.
#[doc(hidden)]
pub trait SelectTypedPayloadDecoder {
    fn how(&self) -> TypedPayloadDecoder {
        TypedPayloadDecoder
    }
}

impl<T> SelectTypedPayloadDecoder for PayloadDecoderSelector<T> {}

impl OwnedBytesDecoder {
    pub fn take(self, bytes: &mut Vec<u8>) -> Result<Vec<u8>, Failure> {
        Ok(std::mem::take(bytes))
    }
}

impl BorrowedBytesDecoder {
    pub fn take(self, bytes: &mut [u8]) -> Result<&[u8], Failure> {
        Ok(bytes)
    }
}

impl TypedPayloadDecoder {
    pub fn take<'a, T: FromPayload<'a>>(self, bytes: &'a mut Vec<u8>) -> Result<T, Failure> {
        T::from_payload(bytes)
    }
}
