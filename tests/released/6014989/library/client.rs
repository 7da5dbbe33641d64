//! The module `client`.

use super::*;

structs! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Spooled { id: JobId, position: u64, due_ms: u64, why: Arc<str> }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct Drained { sent: u64, set_aside: u64, left: bool }
    #[derive(Clone)]
    struct SpoolOptions { jobs: u64, bytes: u64, clock: Arc<dyn HostClock> }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct SpoolEntry {
        place: u64, store: String, id: String, queue: String, kind: String, accepted_ms: u64, due_ms: u64,
        payload_bytes: u64, aside: Option<String>,
    }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct SpoolRest { waiting: u64, aside: u64, others: Vec<(String, u64)> }
}

enums! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum Accepted { Stored(Enqueued), Spooled(Spooled) }
    #[derive(Debug, Clone, PartialEq, Eq, Error)]
    enum EnqueueError {
        Store(StoreError), Spool(SpoolError), Neither { why: Arc<str>, spool: SpoolError, unsure: bool },
    }
    #[derive(Debug, Clone, PartialEq, Eq, Error)]
    enum DrainError { Busy, Store(StoreError), Spool(SpoolError) }
    #[derive(Debug, Clone, PartialEq, Eq, Error)]
    enum SpoolError { Full(String), Busy(String), Unusable(String) }
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum SpoolDeleted { Deleted(u64), NotFound, Waiting, Ambiguous(Vec<String>) }
}

functions! {
    EnqueueError::is_unsure(&EnqueueError) -> bool;
    Client::new(Arc<dyn Store>) -> Client;
    Client::set_spool(&Client, Option<Spool>) -> ();
    Client::enqueue(&Client, &[NewJob]).await -> Result<Vec<Accepted>, EnqueueError>;
    Client::drain(&Client, Option<Monotonic>, bool).await -> Result<Drained, DrainError>;
    Spool::new(&Path, SpoolOptions) -> Spool;
    Spool::path(&Spool) -> PathBuf;
    Spool::exists(&Spool) -> bool;
    Spool::list(&Spool, u64, u64) -> Result<Vec<SpoolEntry>, SpoolError>;
    Spool::rest(&Spool, &str) -> Result<SpoolRest, SpoolError>;
    Spool::delete(&Spool, Option<&str>, &str, bool) -> Result<SpoolDeleted, SpoolError>;
}

const _: &[Duration] = &[ANSWER_WITHIN];

implement!(Send, Sync: Client, Spool);
implement!(Clone: Spool);
implement!(Default: SpoolOptions);
implement!(From<StoreError>, From<SpoolError>: EnqueueError, DrainError);
