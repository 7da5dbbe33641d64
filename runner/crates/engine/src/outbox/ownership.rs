//! Decides whether an outbox table belongs to this store. A second store would find that it lacks
//! the table's sent rows, and run their jobs again.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use hourhand_config::StoreSettings;
use hourhand_core::names::Name;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxOwner, OutboxOwnerFile, OutboxTable};
use hourhand_store::{Store, StoreError};

use super::mark::LastSentOutboxBatchMarker;
use super::{OutboxDrainError, POLL_INTERVAL, WhenToDrainOutboxTables};

/// The error for a table that belongs to another store.
#[derive(Debug, Clone)]
pub struct ForeignOutboxTable {
    database: Name,
    /// `None` if the table has sent rows, but records no owner.
    owner: Option<Box<OutboxOwner>>,
    is_for_dev: bool,
}

impl std::fmt::Display for ForeignOutboxTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let command = if self.is_for_dev {
            "`hourhand dev --take-outbox`".to_owned()
        } else {
            format!(
                "`hourhand outbox take {}` with these settings",
                self.database
            )
        };
        write!(
            f,
            "it belongs to another store. Give each deployment its own database, or run {command} if that store is out \
             of use"
        )?;

        match &self.owner {
            Some(owner) => write!(f, ". The owner is {owner}"),
            None => Ok(()),
        }
    }
}

/// Which of the table's sent rows a store has, by its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SentRowsInStore {
    /// The table has no sent row that is newer than the mark, or none at all.
    All,
    OnlyOlder,
    NoMark,
}

/// One store's claim to the table of one database.
pub(super) struct OutboxOwnership {
    database: Name,
    place: Option<EmbeddedStorePlace>,
    pub(super) policy: WhenToDrainOutboxTables,
    /// This store, as of the last turn in which it was the owner.
    last_owned_as: Option<OutboxOwner>,
    /// The last finding, while the table belongs to another store.
    pub(super) foreign: Option<ForeignOutboxTable>,
}

impl OutboxOwnership {
    pub(super) fn new(
        database: Name,
        place: Option<EmbeddedStorePlace>,
        policy: WhenToDrainOutboxTables,
    ) -> Self {
        Self {
            database,
            place,
            policy,
            last_owned_as: None,
            foreign: None,
        }
    }

    /// Returns the owner to record at the end of this turn. `may_be_emptied` means that the store
    /// may have a new identity.
    ///
    /// # Errors
    /// [`OutboxDrainError::Foreign`] if the table belongs to another store.
    pub(super) async fn verify(
        &mut self,
        store: &dyn Store,
        locked_table: &mut LockedOutboxTable,
        may_be_emptied: bool,
    ) -> Result<OutboxOwner, OutboxDrainError> {
        let recorded = locked_table.read_owner().await?;
        let is_as_before = recorded == self.last_owned_as && !may_be_emptied;
        let this = match &self.last_owned_as {
            Some(this) if is_as_before => this.clone(),
            _ => this_store(store, self.place.as_ref()).await?,
        };

        if recorded.as_ref() != Some(&this) {
            let mark_ms = read_mark_ms(store, &self.database).await?;
            let sent_rows = sent_rows_in_store(mark_ms, locked_table).await?;

            if !self.may_become_owner(&this, recorded.as_ref(), sent_rows) {
                let foreign = ForeignOutboxTable {
                    database: self.database.clone(),
                    owner: recorded.map(Box::new),
                    is_for_dev: self.policy.is_for_dev(),
                };
                self.foreign = Some(foreign.clone());
                return Err(OutboxDrainError::Foreign(foreign));
            }
        }

        self.foreign = None;
        Ok(this)
    }

    /// Call it after each committed turn.
    pub(super) fn record_turn(&mut self, owner: &OutboxOwner) {
        self.last_owned_as = Some(owner.clone());

        // A table is taken over only once, so that it can be taken back.
        if self.policy == WhenToDrainOutboxTables::TakingOver {
            self.policy = WhenToDrainOutboxTables::IfOwnerAndNotEmptied;
        }
    }

    /// Decides about a table whose record differs from `this`.
    fn may_become_owner(
        &self,
        this: &OutboxOwner,
        recorded: Option<&OutboxOwner>,
        sent_rows: SentRowsInStore,
    ) -> bool {
        if self.policy == WhenToDrainOutboxTables::TakingOver {
            return true;
        }
        let Some(recorded) = recorded else {
            return sent_rows != SentRowsInStore::NoMark;
        };

        // A clone from a backup has the same identity, so only the address tells it apart.
        if recorded.address != this.address {
            return false;
        }
        let has_same_identity = recorded.store_id == this.store_id;
        if let (Some(recorded_file), Some(file)) = (&recorded.file, &this.file)
            && recorded_file.host != file.host
        {
            // Each new container has another host name.
            let is_same_file = has_same_identity && recorded_file.inode == file.inode;
            return is_same_file && sent_rows == SentRowsInStore::All;
        }

        // Either this store was emptied or restored, or a second one with this address has taken the table. Two such
        // stores would resend each other's rows forever.
        let is_unchanged = self.last_owned_as.as_ref() == Some(this);
        !is_unchanged && (has_same_identity || self.policy == WhenToDrainOutboxTables::IfOwner)
    }
}

/// Where the file of an embedded store is.
#[derive(Debug)]
pub struct EmbeddedStorePlace {
    host: String,
    path: PathBuf,
}

impl EmbeddedStorePlace {
    /// `None` for a Redis. `host` is the name of this machine.
    pub fn of(settings: &StoreSettings, host: &str) -> Option<Self> {
        Some(Self {
            host: host.to_owned(),
            path: settings.url.file()?.to_owned(),
        })
    }

    fn read_file(&self) -> Result<OutboxOwnerFile, StoreError> {
        let metadata = self.path.metadata().map_err(|error| {
            StoreError::not_ready(format!("cannot find {}: {error}", self.path.display()))
        })?;
        Ok(OutboxOwnerFile::new(&self.host, metadata.ino()))
    }
}

async fn this_store(
    store: &dyn Store,
    place: Option<&EmbeddedStorePlace>,
) -> Result<OutboxOwner, OutboxDrainError> {
    let store_id = store.identity().await?;
    let file = place.map(EmbeddedStorePlace::read_file).transpose()?;
    Ok(OutboxOwner::new(store_id, &store.address(), file))
}

/// The `sent_at` of the store's last batch. 0 if it has never got one.
async fn read_mark_ms(store: &dyn Store, database: &Name) -> Result<u64, OutboxDrainError> {
    let mark = LastSentOutboxBatchMarker::read(store, database).await?;
    Ok(mark.last_sent_at().as_ms())
}

async fn sent_rows_in_store(
    mark_ms: u64,
    locked_table: &mut LockedOutboxTable,
) -> Result<SentRowsInStore, OutboxDrainError> {
    if !locked_table.has_sent_after(mark_ms).await? {
        Ok(SentRowsInStore::All)
    } else if mark_ms > 0 {
        Ok(SentRowsInStore::OnlyOlder)
    } else {
        Ok(SentRowsInStore::NoMark)
    }
}

/// What [`take_over`] has done.
#[derive(Debug)]
pub enum OutboxTakeover {
    /// Nothing, because the table has sent rows that the store lacks.
    NeedsResend,
    /// It has recorded the owner.
    Done {
        /// `None` if the table has no row that could record it.
        owner: Option<OutboxOwner>,
        /// The owner before, if the table recorded one.
        previous_owner: Option<OutboxOwner>,
        /// How many sent rows wait again.
        resent: u64,
    },
}

/// Makes a store the owner of a table. Waits while a runner has its turn.
///
/// # Errors
/// When the database or the store fails.
pub async fn take_over(
    table: &OutboxTable,
    store: &dyn Store,
    place: Option<&EmbeddedStorePlace>,
    may_resend: bool,
) -> Result<OutboxTakeover, OutboxDrainError> {
    let this = this_store(store, place).await?;
    let mut locked_table = loop {
        match table.try_begin_drain().await? {
            Some(locked_table) => break locked_table,
            None => tokio::time::sleep(POLL_INTERVAL / 10).await,
        }
    };

    let mark_ms = read_mark_ms(store, &table.settings().name).await?;
    if !may_resend && locked_table.has_sent_after(mark_ms).await? {
        locked_table.roll_back().await;
        return Ok(OutboxTakeover::NeedsResend);
    }

    let previous_owner = locked_table.read_owner().await?;
    let resent = locked_table.rewind(mark_ms).await?;
    locked_table.record_owner(&this).await?;
    let owner = locked_table.read_owner().await?;
    locked_table.commit().await?;

    Ok(OutboxTakeover::Done {
        owner,
        previous_owner,
        resent,
    })
}

#[cfg(test)]
mod tests {
    use SentRowsInStore::{All, NoMark, OnlyOlder};
    use WhenToDrainOutboxTables::{IfOwner, IfOwnerAndNotEmptied, TakingOver};

    use super::*;

    fn owner(store_id: &str, address: &str, host: &str) -> OutboxOwner {
        OutboxOwner::new(
            store_id.to_owned(),
            address,
            Some(OutboxOwnerFile::new(host, 1)),
        )
    }

    fn copy_on(host: &str) -> OutboxOwner {
        OutboxOwner::new("id".to_owned(), "here", Some(OutboxOwnerFile::new(host, 2)))
    }

    fn ownership(policy: WhenToDrainOutboxTables) -> OutboxOwnership {
        OutboxOwnership::new(Name::new("shop").expect("a name"), None, policy)
    }

    #[test]
    #[rustfmt::skip]
    fn a_table_belongs_to_one_store() {
        let this = owner("id", "here", "a");

        for (case, recorded, sent_rows, policy, expected) in [
            ("a new table", None, All, IfOwner, true),
            ("no record, and this store has a mark", None, OnlyOlder, IfOwner, true),
            ("no record, and another store has the mark", None, NoMark, IfOwner, false),
            ("an emptied store", Some(owner("old", "here", "a")), NoMark, IfOwner, true),
            ("an emptied store of dev", Some(owner("old", "here", "a")), NoMark, IfOwnerAndNotEmptied, false),
            ("a clone from a backup", Some(owner("id", "there", "a")), All, IfOwner, false),
            ("a new container", Some(owner("id", "here", "b")), All, IfOwner, true),
            ("a copy on another machine", Some(copy_on("b")), All, IfOwner, false),
            ("a file of dev that was restored in its place", Some(copy_on("a")), OnlyOlder, IfOwnerAndNotEmptied, true),
            ("an older file on another machine", Some(owner("id", "here", "b")), OnlyOlder, IfOwner, false),
            ("the same path on another machine", Some(owner("other", "here", "b")), All, IfOwner, false),
            ("another deployment", Some(owner("other", "there", "a")), NoMark, IfOwner, false),
            ("dev --take-outbox", Some(owner("other", "there", "a")), NoMark, TakingOver, true),
        ] {
            let may = ownership(policy).may_become_owner(&this, recorded.as_ref(), sent_rows);
            assert_eq!(may, expected, "{case}");
        }
    }

    #[test]
    fn a_store_does_not_take_its_table_back_from_a_second_server_with_its_address() {
        let this = owner("id", "here", "a");
        let twin = owner("twin", "here", "a");
        let mut ownership = ownership(IfOwner);

        ownership.record_turn(&this);
        assert!(!ownership.may_become_owner(&this, Some(&twin), OnlyOlder));
        assert!(!ownership.may_become_owner(&this, Some(&copy_on("a")), OnlyOlder));

        let emptied = owner("new", "here", "a");
        assert!(ownership.may_become_owner(&emptied, Some(&this), NoMark));
    }
}
