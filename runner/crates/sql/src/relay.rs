//! Statements of a handler's own PostgreSQL driver, such as sqlx. Their values pass through as they are on the wire.

use bytes::{BufMut, Bytes};
pub use postgres_protocol::Oid;
use serde::{Deserialize, Serialize};

use crate::postgres::{PostgresMessageReader, binary};
use crate::{IsolationLevel, SqlValue};

/// Why a connection can't write while another has a transaction.
pub const ONLY_READS_BESIDE_TRANSACTION: &str = "while a job has an open transaction, its other connections can only read: write in that transaction, or after its end";

/// Further parameters of a statement stay bytes, because their texts can be far larger.
const DECODED_BYTES_MAX: usize = 1 << 20;

/// What a handler's driver asks for with a statement.
#[derive(Debug)]
pub struct RelayedCall<'a> {
    /// What to do.
    pub action: RelayedAction<'a>,
    /// How it relates to a transaction of that driver.
    pub position: RelayedPosition,
    /// The settings of the driver's connection.
    pub settings: &'a RelayedSettings,
}

/// What to do with a relayed statement.
#[derive(Debug, Clone, Copy)]
pub enum RelayedAction<'a> {
    /// Finds the types of its parameters and columns. The driver has declared these types.
    Describe(&'a [Oid]),
    /// Runs it.
    Execute(&'a WireBinding),
    /// Commits the driver's transaction.
    Commit,
    /// Rolls it back.
    Rollback,
}

/// All connections of a handler's driver share one of the server, so at most one of them has a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayedPosition {
    /// No connection has one.
    Alone,
    /// This connection has one, which begins on the server with its first statement.
    Inside(TransactionModes),
    /// Another connection has one. The statement may only read, because a rollback would undo its writes.
    Beside,
}

/// What `BEGIN` and `SET TRANSACTION` have chosen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransactionModes {
    /// The isolation level.
    pub isolation: IsolationLevel,
    /// Whether the transaction only reads.
    pub is_read_only: bool,
}

/// The settings of one connection of a handler's driver. Each of its transactions and lone statements begins with them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RelayedSettings {
    /// Whether it has chosen UTC, as sqlx and diesel do when they connect.
    pub is_utc: bool,
    /// Its `SET` and `RESET` statements, in order. The server has accepted each.
    pub statements: Vec<String>,
}

/// A relayed statement, as the attempt has decided to run it.
#[derive(Debug)]
pub struct RelayedQuery<'a> {
    pub(crate) call: &'a RelayedCall<'a>,
    /// The parameters, to be masked in notices.
    pub(crate) values: &'a [SqlValue],
    pub(crate) frame: RelayFrame,
}

/// What is sent around a relayed statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelayFrame {
    /// It has a transaction of its own.
    OwnTransaction,
    /// It has a savepoint of its own, so that its failure spoils nothing.
    OwnSavepoint,
    /// It has a savepoint of its own, in which it can't write.
    ReadOnlySavepoint,
    /// It begins the transaction of the handler's driver, as one of the server.
    BeginsTransaction(TransactionModes),
    /// It begins that transaction as a savepoint in the attempt's.
    BeginsSavepoint(TransactionModes),
    /// It is a further statement of that transaction.
    Continues,
    /// It releases that savepoint.
    EndsSavepoint,
}

/// The parameters of a statement, and the formats of its columns.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WireBinding {
    /// The types of the parameters, as far as they are known.
    pub types: Vec<Oid>,
    /// The parameters.
    pub parameters: Vec<WireParameter>,
    /// Whether each column is binary. One entry counts for all, and none means text.
    pub binary_columns: Vec<bool>,
}

/// A parameter as it is on the wire.
#[derive(Debug, Clone, PartialEq)]
pub struct WireParameter {
    /// Whether it is in the binary format.
    pub is_binary: bool,
    /// `None` for `NULL`.
    pub bytes: Option<Bytes>,
}

impl WireBinding {
    /// The parameters, as journals and masks need them.
    pub fn values(&self) -> Vec<SqlValue> {
        let mut values = Vec::new();
        let mut total_bytes = 0;

        for (index, parameter) in self.parameters.iter().enumerate() {
            let type_oid = self.types.get(index).copied().unwrap_or_default();
            values.push(match parameter.bytes.as_deref() {
                Some(bytes) if total_bytes + bytes.len() > DECODED_BYTES_MAX => {
                    SqlValue::Bytes(bytes.to_vec())
                }
                bytes => {
                    total_bytes += bytes.map_or(0, <[u8]>::len);
                    binary::decode(type_oid, parameter.is_binary, bytes)
                }
            });
        }
        values
    }
}

/// The answer to a relayed statement, without the names of its columns.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RelayedAnswer {
    /// All but the rows.
    pub head: RelayedAnswerHead,
    /// The body of each `DataRow`.
    pub rows: Vec<Bytes>,
}

/// The part of an answer that has no values. Journals store it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RelayedAnswerHead {
    /// The types of the parameters, for [`RelayedAction::Describe`].
    pub parameter_types: Vec<Oid>,
    /// The columns.
    pub columns: Vec<WireColumn>,
    /// The number of rows, which may have no columns.
    pub row_count: usize,
    /// The command tag, such as `UPDATE 3`.
    pub command: String,
}

/// A column as `RowDescription` has it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields of the protocol")]
pub struct WireColumn {
    pub table: Oid,
    pub position: u16,
    pub type_oid: Oid,
    pub type_size: u16,
    pub type_modifier: u32,
    pub is_binary: bool,
}

impl WireColumn {
    /// Whether a value that has no text here may be made of others, as a range or a composite is.
    pub fn may_contain_other_values(&self) -> bool {
        const BYTEA: Oid = 17;
        const INTERVAL: Oid = 1186;
        ![BYTEA, INTERVAL].contains(&self.type_oid)
    }
}

impl RelayedAnswer {
    /// The values, row after row.
    pub fn values(&self) -> Vec<SqlValue> {
        let mut values = Vec::new();
        for row in &self.rows {
            // A row begins with the number of its values.
            let mut fields = PostgresMessageReader(row.get(2..).unwrap_or_default());
            for column in &self.head.columns {
                let bytes = fields.read_value().unwrap_or_default();
                values.push(binary::decode_reversibly(
                    column.type_oid,
                    column.is_binary,
                    bytes,
                ));
            }
        }
        values
    }

    /// The reverse of [`Self::values`]. A value that redaction has made unfit for its type becomes `NULL`.
    pub fn from_values(head: RelayedAnswerHead, values: &[SqlValue]) -> Self {
        let mut values = values.iter();
        let mut rows = Vec::new();

        for _ in 0..head.row_count.min(crate::ROWS_MAX) {
            let mut row = Vec::new();
            row.put_u16(head.columns.len() as u16);
            for (column, value) in head.columns.iter().zip(&mut values) {
                let bytes = binary::encode(column.type_oid, column.is_binary, value);
                binary::put_value(&mut row, bytes.as_deref());
            }
            rows.push(row.into());
        }
        Self { head, rows }
    }
}
