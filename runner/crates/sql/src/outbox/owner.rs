//! The record in an outbox table of the store that owns it.
//!
//! Runners may only update the columns `state`, `sent_at` and `error` of the application's rows, and
//! delete rows. So the record is a note at the end of one row's `error`. That row is the first one,
//! so that a scan finds it at once. When it is deleted, the note moves to the next row, and a table
//! that has no other row keeps it in the state [`OutboxRowState::OwnerOnly`].

use super::drain::{LockedOutboxTable, escape_to_ascii};
use super::statements::select_seqs;
use super::{OutboxRowState, into_bytes, to_integer};
use crate::{SqlDriverError, SqlValue};

const NOTE_START: &str = "[owner ";
const NOTE_END: &str = "]";
/// Leaves room in the column `error` for the reason why a row was ignored.
const ADDRESS_BYTES_MAX: usize = 600;
const HOST_BYTES_MAX: usize = 200;
/// Stands in the note for the file of a Redis.
const NO_FILE: &str = "-";
/// The rows that can have the note. The error of a refused row can quote any text. `+ 0` keeps the planner from the index
/// on `state`.
const NOT_REFUSED: &str = "state + 0 <> 2";

/// The store that gets the rows of a table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxOwner {
    /// The store's identity, which a restore keeps, and which an emptied store loses.
    pub store_id: String,
    /// Where the store is, with its namespace.
    pub address: String,
    /// `None` for a Redis.
    pub file: Option<OutboxOwnerFile>,
}

/// The file of an embedded store. The same path on two machines is two stores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutboxOwnerFile {
    /// The name of its machine.
    pub host: String,
    /// A volume keeps this number in a new container, and a copy has another.
    pub inode: u64,
}

impl OutboxOwnerFile {
    /// Brings the host into the form in which a table keeps it.
    pub fn new(host: &str, inode: u64) -> Self {
        Self {
            host: escape_to_ascii(host, HOST_BYTES_MAX).replace(' ', "_"),
            inode,
        }
    }
}

impl OutboxOwner {
    /// Brings the address into the form in which a table keeps it.
    pub fn new(store_id: String, address: &str, file: Option<OutboxOwnerFile>) -> Self {
        Self {
            store_id,
            address: escape_to_ascii(address, ADDRESS_BYTES_MAX),
            file,
        }
    }

    fn note(&self) -> String {
        let file = match &self.file {
            Some(OutboxOwnerFile { host, inode }) => format!("{inode}@{host}"),
            None => NO_FILE.to_owned(),
        };
        format!(
            "{NOTE_START}{} {file} {}{NOTE_END}",
            self.store_id, self.address
        )
    }

    fn from_note(fields: &str) -> Option<Self> {
        let (store_id, rest) = fields.strip_suffix(NOTE_END)?.split_once(' ')?;
        let (file, address) = rest.split_once(' ')?;
        let file = match file.split_once('@') {
            Some((inode, host)) => Some(OutboxOwnerFile {
                host: host.to_owned(),
                inode: inode.parse().ok()?,
            }),
            None => None,
        };

        Some(Self {
            store_id: store_id.to_owned(),
            address: address.to_owned(),
            file,
        })
    }
}

impl std::fmt::Display for OutboxOwner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.file {
            Some(file) => write!(f, "{} on {}", self.address, file.host),
            None => f.write_str(&self.address),
        }
    }
}

/// Splits the column `error` into the row's own text and the owner that it notes.
pub(super) fn split_note(error: &str) -> (&str, Option<OutboxOwner>) {
    match error.split_once(NOTE_START) {
        Some((own_text, fields)) => (own_text, OutboxOwner::from_note(fields)),
        None => (error, None),
    }
}

/// A row that has the note, or can get it.
pub(super) struct OwnerRow {
    pub(super) seq: i64,
    own_text: String,
    owner: Option<OutboxOwner>,
}

impl LockedOutboxTable {
    /// The owner, if the table records one.
    pub async fn read_owner(&mut self) -> Result<Option<OutboxOwner>, SqlDriverError> {
        let has_note = format!("{NOT_REFUSED} and error like '%{NOTE_START}%'");
        self.owner_row = self.first_row(&has_note).await?;
        Ok(self.noted_owner().cloned())
    }

    /// Records the owner, or does nothing in a table that has only refused rows or none. Call it
    /// after all other changes, because they can remove the note.
    pub async fn record_owner(&mut self, owner: &OutboxOwner) -> Result<(), SqlDriverError> {
        if self.owner_row.is_none() {
            self.read_owner().await?;
        }
        if self.noted_owner() == Some(owner) {
            return Ok(());
        }

        let row = match self.owner_row.take() {
            Some(row) => Some(row),
            None => self.first_row(NOT_REFUSED).await?,
        };
        let Some(OwnerRow { seq, own_text, .. }) = row else {
            return Ok(());
        };

        let set = format!("error = {}", self.session.sql.placeholder());
        let text = SqlValue::Text(own_text + &owner.note());
        self.update_rows(&set, &[seq], &[text]).await
    }

    /// Takes the row with the note out of `to_delete`, if no other row could have the note then.
    pub(super) async fn spare_last_row(
        &mut self,
        to_delete: &mut Vec<i64>,
    ) -> Result<(), SqlDriverError> {
        let owner_seq = self.owner_row.as_ref().map(|row| row.seq);
        let Some(owner_seq) = owner_seq.filter(|seq| to_delete.contains(seq)) else {
            return Ok(());
        };

        let select = select_seqs(&format!("{NOT_REFUSED} order by seq"), to_delete.len() + 1);
        if self.session.read_integers(&select).await?.len() > to_delete.len() {
            return Ok(());
        }
        to_delete.retain(|seq| *seq != owner_seq);

        // As a sent row, it would be sent again to an emptied store, however old it is.
        let state = OutboxRowState::OwnerOnly as u8;
        let select = select_seqs(&format!("seq = {owner_seq} and state <> {state}"), 1);
        let unchanged = self.session.read_integers(&select).await?;
        self.update_rows(&format!("state = {state}, sent_at = null"), &unchanged, &[])
            .await
    }

    fn noted_owner(&self) -> Option<&OutboxOwner> {
        self.owner_row.as_ref()?.owner.as_ref()
    }

    async fn first_row(&mut self, condition: &str) -> Result<Option<OwnerRow>, SqlDriverError> {
        let select = format!(
            "select seq, error from hourhand_outbox where {condition} order by seq limit 1"
        );
        let mut values = self.session.read(&select).await?.values.into_iter();
        let (Some(seq), Some(error)) = (values.next(), values.next()) else {
            return Ok(None);
        };

        let error = into_bytes(error);
        let error = String::from_utf8_lossy(&error);
        let (own_text, owner) = split_note(&error);
        Ok(Some(OwnerRow {
            seq: to_integer(&seq),
            own_text: own_text.to_owned(),
            owner,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_keeps_its_stored_format() {
        let owner = OutboxOwner::new("a1".to_owned(), "redis://[::1]:1/0 (namespace é)", None);
        let error = r"kept: taken[owner a1 - redis://[::1]:1/0 (namespace \u{e9})]";

        assert_eq!(format!("kept: taken{}", owner.note()), error);
        assert_eq!(split_note(error), ("kept: taken", Some(owner)));
        assert_eq!(split_note("kept: taken"), ("kept: taken", None));

        let file = OutboxOwnerFile::new("web 1", 7);
        let owner = OutboxOwner::new("a1".to_owned(), "sqlite:/jobs.db", Some(file));
        let error = "[owner a1 7@web_1 sqlite:/jobs.db]";
        assert_eq!(owner.note(), error);
        assert_eq!(split_note(error), ("", Some(owner)));
    }
}
