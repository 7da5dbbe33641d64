//! Writes the messages of a PostgreSQL server.

use bytes::BufMut;
use hourhand_sql::DbError;
use hourhand_sql::relay::{Oid, WireColumn};

/// What drivers may ask of a server. Its version is left out, because no database has been reached when they connect.
const SERVER_PARAMETERS: [(&str, &str); 4] = [
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
];

/// The messages that have no body, by their tags.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum EmptyReply {
    ParseComplete = b'1',
    BindComplete = b'2',
    CloseComplete = b'3',
    EmptyQuery = b'I',
    NoData = b'n',
    PortalSuspended = b's',
}

/// The state of a connection's transaction, as `ReadyForQuery` has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum TransactionStatus {
    Idle = b'I',
    Open = b'T',
    Failed = b'E',
}

#[derive(Default)]
pub(super) struct Replies(pub(super) Vec<u8>);

impl Replies {
    pub(super) fn refuse_encryption(&mut self) {
        self.0.put_u8(b'N');
    }

    /// Accepts a login, and sends an empty key for cancelling.
    pub(super) fn accept_login(&mut self) {
        self.message(b'R', |body| body.put_u32(0));
        for (name, value) in SERVER_PARAMETERS {
            self.message(b'S', |body| {
                put_text(body, name);
                put_text(body, value);
            });
        }
        self.message(b'K', |body| body.put_u64(0));
    }

    pub(super) fn empty(&mut self, reply: EmptyReply) {
        self.message(reply as u8, |_| {});
    }

    pub(super) fn ready(&mut self, status: TransactionStatus) {
        self.message(b'Z', |body| body.put_u8(status as u8));
    }

    pub(super) fn parameter_types(&mut self, types: &[Oid]) {
        self.message(b't', |body| {
            body.put_u16(types.len() as u16);
            for oid in types {
                body.put_u32(*oid);
            }
        });
    }

    pub(super) fn columns(&mut self, columns: &[(String, WireColumn)]) {
        self.message(b'T', |body| {
            body.put_u16(columns.len() as u16);
            for (name, column) in columns {
                put_text(body, name);
                body.put_u32(column.table);
                body.put_u16(column.position);
                body.put_u32(column.type_oid);
                body.put_u16(column.type_size);
                body.put_u32(column.type_modifier);
                body.put_u16(column.is_binary.into());
            }
        });
    }

    pub(super) fn row(&mut self, row: &[u8]) {
        self.message(b'D', |body| body.put_slice(row));
    }

    /// Ends the answer to a statement. Only an empty one has no command tag.
    pub(super) fn complete(&mut self, command: &str) {
        if command.is_empty() {
            self.empty(EmptyReply::EmptyQuery);
        } else {
            self.message(b'C', |body| put_text(body, command));
        }
    }

    pub(super) fn error(&mut self, error: &DbError, ends_connection: bool) {
        let severity = if ends_connection { "FATAL" } else { "ERROR" };
        let mut fields = vec![
            (b'S', severity),
            (b'V', severity),
            (b'C', &error.sqlstate),
            (b'M', &error.message),
        ];
        if let Some(constraint) = &error.constraint {
            fields.push((b'n', constraint));
        }

        self.message(b'E', |body| {
            for (tag, text) in fields {
                body.put_u8(tag);
                put_text(body, text);
            }
            body.put_u8(0);
        });
    }

    fn message(&mut self, tag: u8, write_body: impl FnOnce(&mut Vec<u8>)) {
        self.0.put_u8(tag);
        let start = self.0.len();
        self.0.put_u32(0);
        write_body(&mut self.0);

        let length = ((self.0.len() - start) as u32).to_be_bytes();
        self.0[start..start + length.len()].copy_from_slice(&length);
    }
}

fn put_text(body: &mut Vec<u8>, text: &str) {
    body.put_slice(text.as_bytes());
    body.put_u8(0);
}
