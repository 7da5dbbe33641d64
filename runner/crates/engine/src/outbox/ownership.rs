//! Decides whether an outbox table belongs to this store. A second store would find that it lacks
//! the table's sent rows, and run their jobs again.

use hourhand_config::StoreSettings;
use hourhand_core::names::Name;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxOwner, OutboxTable};
use hourhand_store::Store;

use super::mark::LastSentOutboxBatchMarker;
use super::{OutboxDrainError, POLL_INTERVAL, WhenToDrainOutboxTables};

/// The error for a table that belongs to another store.
#[derive(Debug, Clone)]
pub struct ForeignOutboxTable {
    database: Name,
    /// `None` if the table has sent rows, but records no owner.
    owner_address: Option<String>,
    is_for_dev: bool,
}

impl std::fmt::Display for ForeignOutboxTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let command = if self.is_for_dev {
            "dev --take-outbox".to_owned()
        } else {
            format!("outbox take {}", self.database)
        };
        write!(
            f,
            "it belongs to another store. Give each deployment its own database, or run `hourhand {command}` if that \
             store is out of use"
        )?;

        match &self.owner_address {
            Some(address) => write!(f, ". The owner is {address}"),
            None => Ok(()),
        }
    }
}

/// How much of what the table has sent a store has, by its mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SentRowsInStore {
    /// The table has no sent row that is newer than the mark, or none at all.
    All,
    /// The store has a mark, but lacks later rows.
    Some,
    None,
}

/// One store's claim to the table of one database.
pub(super) struct OutboxOwnership {
    database: Name,
    address: String,
    policy: WhenToDrainOutboxTables,
    /// The last finding, while the table belongs to another store.
    pub(super) foreign: Option<ForeignOutboxTable>,
}

impl OutboxOwnership {
    pub(super) fn new(database: Name, address: String, policy: WhenToDrainOutboxTables) -> Self {
        Self {
            database,
            address,
            policy,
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
        let is_settled = !may_be_emptied && self.foreign.is_none();
        if let Some(recorded) = &recorded
            && is_settled
            && *recorded == OutboxOwner::new(recorded.store_id.clone(), &self.address)
        {
            return Ok(recorded.clone());
        }

        let this = OutboxOwner::new(store.identity().await?, &self.address);
        let sent_rows = sent_rows_in_store(store, &self.database, locked_table).await?;
        if is_owner(&this, recorded.as_ref(), sent_rows, self.policy) {
            self.foreign = None;
            return Ok(this);
        }

        let foreign = ForeignOutboxTable {
            database: self.database.clone(),
            owner_address: recorded.map(|owner| owner.address),
            is_for_dev: self.policy != WhenToDrainOutboxTables::IfOwner,
        };
        self.foreign = Some(foreign.clone());
        Err(OutboxDrainError::Foreign(foreign))
    }

    /// Call it after each committed turn. A table is taken over only once, so that it can be taken back.
    pub(super) fn record_turn(&mut self) {
        if self.policy == WhenToDrainOutboxTables::TakingOver {
            self.policy = WhenToDrainOutboxTables::IfSameIdentity;
        }
    }

    /// Whether jobs wait for a table of another store, which may have their cancels. In `dev`, they don't.
    pub(super) fn holds_jobs_if_foreign(&self) -> bool {
        self.policy == WhenToDrainOutboxTables::IfOwner
    }
}

fn is_owner(
    this: &OutboxOwner,
    recorded: Option<&OutboxOwner>,
    sent_rows: SentRowsInStore,
    policy: WhenToDrainOutboxTables,
) -> bool {
    if policy == WhenToDrainOutboxTables::TakingOver {
        return true;
    }
    let Some(recorded) = recorded else {
        return sent_rows != SentRowsInStore::None;
    };

    let has_same_id = recorded.store_id == this.store_id;
    if recorded.address == this.address {
        // With another identity, the store was emptied.
        has_same_id || policy == WhenToDrainOutboxTables::IfOwner
    } else {
        // Runners can reach one store by several addresses. A clone from a backup lacks later rows.
        has_same_id && sent_rows == SentRowsInStore::All
    }
}

async fn sent_rows_in_store(
    store: &dyn Store,
    database: &Name,
    locked_table: &mut LockedOutboxTable,
) -> Result<SentRowsInStore, OutboxDrainError> {
    let mark = LastSentOutboxBatchMarker::read(store, database).await?;
    let last_sent_ms = mark.last_sent_at().map(|sent_at| sent_at.as_ms());

    if !locked_table
        .has_sent_after(last_sent_ms.unwrap_or(0))
        .await?
    {
        Ok(SentRowsInStore::All)
    } else if last_sent_ms.is_some() {
        Ok(SentRowsInStore::Some)
    } else {
        Ok(SentRowsInStore::None)
    }
}

/// The address by which a table knows a store. The same path on two machines is two stores.
pub fn owner_address(store: &dyn Store, settings: &StoreSettings, host: &str) -> String {
    match settings.url.file() {
        Some(_) => format!("{} on {host}", store.address()),
        None => store.address(),
    }
}

/// What [`take_over`] has found.
#[derive(Debug)]
pub struct OutboxTakeover {
    /// The address of the owner before, if the table recorded one.
    pub previous_owner: Option<String>,
    /// Whether the table has sent rows that the store lacks. The runners send those again.
    pub resends_rows: bool,
}

/// Makes the store at `address` the owner of a table. Waits while a runner has its turn.
///
/// # Errors
/// When the database or the store fails.
pub async fn take_over(
    table: &OutboxTable,
    store: &dyn Store,
    address: &str,
) -> Result<OutboxTakeover, OutboxDrainError> {
    let this = OutboxOwner::new(store.identity().await?, address);
    let mut locked_table = loop {
        match table.try_begin_drain().await? {
            Some(locked_table) => break locked_table,
            None => tokio::time::sleep(POLL_INTERVAL / 10).await,
        }
    };

    let previous = locked_table.read_owner().await?;
    let sent_rows = sent_rows_in_store(store, &table.settings().name, &mut locked_table).await?;
    locked_table.record_owner(&this).await?;
    locked_table.commit().await?;

    Ok(OutboxTakeover {
        previous_owner: previous.map(|owner| owner.address),
        resends_rows: sent_rows != SentRowsInStore::All,
    })
}

#[cfg(test)]
mod tests {
    use SentRowsInStore as Sent;
    use WhenToDrainOutboxTables::{IfOwner, IfSameIdentity, TakingOver};

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn a_table_belongs_to_one_store() {
        let owner = |store_id: &str, address| OutboxOwner::new(store_id.to_owned(), address);
        let this = owner("id", "here");

        for (case, recorded, sent_rows, policy, expected) in [
            ("a new table", None, Sent::All, IfOwner, true),
            ("no record, and this store has a mark", None, Sent::Some, IfOwner, true),
            ("no record, and another store has the mark", None, Sent::None, IfOwner, false),
            ("a restored store", Some(owner("id", "here")), Sent::Some, IfOwner, true),
            ("an emptied store", Some(owner("old", "here")), Sent::None, IfOwner, true),
            ("an emptied store of dev", Some(owner("old", "here")), Sent::None, IfSameIdentity, false),
            ("a second address", Some(owner("id", "there")), Sent::All, IfOwner, true),
            ("a clone from a backup", Some(owner("id", "there")), Sent::Some, IfOwner, false),
            ("a copy, or the last owner", Some(owner("other", "there")), Sent::All, IfOwner, false),
            ("another deployment", Some(owner("other", "there")), Sent::None, IfOwner, false),
            ("dev --take-outbox", Some(owner("other", "there")), Sent::None, TakingOver, true),
        ] {
            assert_eq!(is_owner(&this, recorded.as_ref(), sent_rows, policy), expected, "{case}");
        }
    }
}
