//! Parses the messages of a PostgreSQL client. The guest chooses every byte of them.

use bytes::{Buf, Bytes, BytesMut};
use hourhand_sql::relay::{Oid, WireParameter};

use super::sockets::BUFFER_BYTES;

/// The longest message, in bytes. It is also the limit of a statement of `hourhand:job/sql` with its parameters.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// The longest name of a statement, a portal or a startup parameter, in bytes.
const NAME_BYTES_MAX: usize = 256;
const STARTUP_PARAMETERS_MAX: usize = 64;
const LENGTH_BYTES: usize = 4;

/// The codes with which the first message begins.
const PROTOCOL_3_0: u32 = 196_608;
const CANCEL_REQUEST: u32 = 80_877_102;
const TLS_REQUEST: u32 = 80_877_103;
const GSS_REQUEST: u32 = 80_877_104;

#[derive(Debug, PartialEq)]
pub(super) enum Message {
    EncryptionRequest,
    /// Its parameters, by name.
    Startup(Vec<(String, String)>),
    Query(String),
    Parse {
        name: String,
        text: String,
        types: Vec<Oid>,
    },
    Bind(Bind),
    Describe(Target),
    Execute {
        portal: String,
        rows_max: Option<usize>,
    },
    Close(Target),
    Flush,
    Sync,
    Terminate,
}

#[derive(Debug, PartialEq)]
pub(super) struct Bind {
    pub(super) portal: String,
    pub(super) statement: String,
    pub(super) parameters: Vec<WireParameter>,
    pub(super) binary_columns: Vec<bool>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Target {
    Statement(String),
    Portal(String),
}

/// Why bytes are no message. The connection ends with it.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum MessageError {
    #[error(
        "a statement or its parameters may have at most {MESSAGE_BYTES_MAX} bytes, and these have {0}: send them in parts"
    )]
    TooLong(usize),
    #[error(
        "expected version 3.0 of PostgreSQL's protocol, without TLS: connect to the URL of ctx.database_url()"
    )]
    UnknownVersion,
    #[error("the message {0:?} of PostgreSQL's protocol is not supported")]
    Unsupported(char),
    #[error("a message does not follow PostgreSQL's protocol")]
    Malformed,
}

impl From<bytes::TryGetError> for MessageError {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Malformed
    }
}

/// The bytes of a connection that have not been parsed.
#[derive(Default)]
pub(super) struct MessageBuffer {
    pub(super) bytes: BytesMut,
    /// The messages up to the startup have no tag.
    has_started: bool,
}

impl MessageBuffer {
    /// Whether [`Self::take`] has a message or an error.
    pub(super) fn has_message(&self) -> bool {
        self.whole_length() != Ok(None)
    }

    pub(super) fn take(&mut self) -> Result<Option<Message>, MessageError> {
        let Some(length) = self.whole_length()? else {
            return Ok(None);
        };
        let mut body = self.bytes.split_to(length).freeze();
        if length > BUFFER_BYTES {
            // Lets the large allocation go with the message.
            self.bytes = BytesMut::from(&self.bytes[..]);
        }

        let tag = self.has_started.then(|| body.get_u8());
        body.advance(LENGTH_BYTES);

        let message = match tag {
            Some(tag) => parse(tag, &mut body)?,
            None => parse_first(&mut body)?,
        };
        self.has_started |= matches!(message, Message::Startup(_));
        if body.has_remaining() {
            return Err(MessageError::Malformed);
        }
        Ok(Some(message))
    }

    /// The length of the first message with its tag, once it has arrived.
    fn whole_length(&self) -> Result<Option<usize>, MessageError> {
        let tag_bytes = usize::from(self.has_started);
        let Ok(length) = self
            .bytes
            .get(tag_bytes..)
            .unwrap_or_default()
            .try_get_u32()
        else {
            return Ok(None);
        };

        match length as usize {
            ..LENGTH_BYTES => Err(MessageError::Malformed),
            length if length > MESSAGE_BYTES_MAX && self.has_started => {
                Err(MessageError::TooLong(length))
            }
            length if length > MESSAGE_BYTES_MAX => Err(MessageError::UnknownVersion),
            length => Ok(Some(tag_bytes + length).filter(|whole| *whole <= self.bytes.len())),
        }
    }
}

fn parse_first(body: &mut Bytes) -> Result<Message, MessageError> {
    match body.try_get_u32()? {
        TLS_REQUEST | GSS_REQUEST => Ok(Message::EncryptionRequest),
        // No statement runs while the guest does, so there is none to cancel.
        CANCEL_REQUEST => {
            body.clear();
            Ok(Message::Terminate)
        }
        PROTOCOL_3_0 => {
            let mut parameters = Vec::new();
            while parameters.len() < STARTUP_PARAMETERS_MAX {
                let parameter = read_name(body)?;
                if parameter.is_empty() {
                    return Ok(Message::Startup(parameters));
                }
                parameters.push((parameter, read_text(body)?));
            }
            Err(MessageError::Malformed)
        }
        _ => Err(MessageError::UnknownVersion),
    }
}

fn parse(tag: u8, body: &mut Bytes) -> Result<Message, MessageError> {
    Ok(match tag {
        b'Q' => Message::Query(read_text(body)?),
        b'P' => Message::Parse {
            name: read_name(body)?,
            text: read_text(body)?,
            types: read_list(body, |body| Ok(body.try_get_u32()?))?,
        },
        b'B' => Message::Bind(read_bind(body)?),
        b'D' => Message::Describe(read_target(body)?),
        b'E' => Message::Execute {
            portal: read_name(body)?,
            rows_max: usize::try_from(body.try_get_i32()?)
                .ok()
                .filter(|rows| *rows > 0),
        },
        b'C' => Message::Close(read_target(body)?),
        b'H' => Message::Flush,
        b'S' => Message::Sync,
        b'X' => Message::Terminate,
        _ => return Err(MessageError::Unsupported(tag.into())),
    })
}

fn read_bind(body: &mut Bytes) -> Result<Bind, MessageError> {
    let portal = read_name(body)?;
    let statement = read_name(body)?;
    let binary_parameters = read_list(body, read_is_binary)?;
    let values = read_list(body, read_value)?;
    let binary_columns = read_list(body, read_is_binary)?;

    if binary_parameters.len() > 1 && binary_parameters.len() != values.len() {
        return Err(MessageError::Malformed);
    }
    let to_parameter = |(index, bytes)| WireParameter {
        is_binary: is_binary_at(&binary_parameters, index),
        bytes,
    };

    Ok(Bind {
        portal,
        statement,
        parameters: values.into_iter().enumerate().map(to_parameter).collect(),
        binary_columns,
    })
}

/// In a list of formats, one entry counts for all values, and none means text.
pub(super) fn is_binary_at(formats: &[bool], index: usize) -> bool {
    formats.get(index).or(formats.first()) == Some(&true)
}

fn read_is_binary(body: &mut Bytes) -> Result<bool, MessageError> {
    match body.try_get_u16()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(MessageError::Malformed),
    }
}

/// The value is copied, so that it doesn't keep its whole message in memory.
fn read_value(body: &mut Bytes) -> Result<Option<Bytes>, MessageError> {
    let length = match body.try_get_u32()? {
        u32::MAX => return Ok(None),
        length => length as usize,
    };

    let value = Bytes::copy_from_slice(body.get(..length).ok_or(MessageError::Malformed)?);
    body.advance(length);
    Ok(Some(value))
}

fn read_target(body: &mut Bytes) -> Result<Target, MessageError> {
    match body.try_get_u8()? {
        b'S' => Ok(Target::Statement(read_name(body)?)),
        b'P' => Ok(Target::Portal(read_name(body)?)),
        _ => Err(MessageError::Malformed),
    }
}

fn read_list<T>(
    body: &mut Bytes,
    read_item: fn(&mut Bytes) -> Result<T, MessageError>,
) -> Result<Vec<T>, MessageError> {
    (0..body.try_get_u16()?).map(|_| read_item(body)).collect()
}

fn read_name(body: &mut Bytes) -> Result<String, MessageError> {
    let name = read_text(body)?;
    if name.len() > NAME_BYTES_MAX {
        return Err(MessageError::Malformed);
    }
    Ok(name)
}

fn read_text(body: &mut Bytes) -> Result<String, MessageError> {
    let terminated =
        std::ffi::CStr::from_bytes_until_nul(body).map_err(|_| MessageError::Malformed)?;
    let text = terminated
        .to_str()
        .map_err(|_| MessageError::Malformed)?
        .to_owned();
    body.advance(text.len() + 1);
    Ok(text)
}
