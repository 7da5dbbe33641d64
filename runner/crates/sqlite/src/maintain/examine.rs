//! Examines the store's environment: the file, its disk, the clock, and the latency of calls and claims.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::clock::{HostClock, monotonic};
use hourhand_store::maintain::examination::{
    CALLS_TIMED, ClockSeen, Facts, Measures, Spread, time_claims,
};
use hourhand_store::{Examination, ExamineStore, Finding, StoreError};
use rusqlite::Connection;

use self::judge::{FileSeen, set_up};
use crate::file::database::{Durable, Shared};
use crate::file::disk::{file_system, needed_bytes, room};
use crate::file::files::{beside, bytes_of};
use crate::file::tx::Tx;
use crate::{Durability, SqliteStore};

mod judge;

/// The latency target for a write transaction that waits for the disk, in milliseconds.
const FULL_WRITE_MS_MAX: f64 = 50.0;
/// The same target with durability `normal`.
const NORMAL_WRITE_MS_MAX: f64 = 10.0;
/// The advice when the latency target is missed.
const SLOW_DISK: &str = "put the file on a faster local disk, or choose --durability normal, which survives a crash but not a power cut";

#[async_trait]
impl ExamineStore for SqliteStore {
    async fn quick_findings(&self) -> Result<Vec<Finding>, StoreError> {
        let (file, _) = self.look_at_file().await?;
        Ok(set_up(&file))
    }

    async fn examine(&self) -> Result<Examination, StoreError> {
        let pool = &self.database.shared;
        let (file, database) = self.look_at_file().await?;

        let mut examination = Examination::default();
        let facts = &mut examination.facts;
        facts.add("store", file.place.as_str());
        facts.add("namespace", pool.namespace.as_str());
        database.tell(facts);
        facts.add("durability", pool.options.durability.as_str());
        file.tell(facts);
        examination.findings = set_up(&file);

        let write_ms_max = match pool.options.durability {
            Durability::Full => FULL_WRITE_MS_MAX,
            Durability::Normal => NORMAL_WRITE_MS_MAX,
        };
        match self.measure(database.clock).await {
            Ok(measures) => {
                measures.tell(&mut examination.facts);
                examination
                    .findings
                    .extend(measures.judge(&file.place, write_ms_max, SLOW_DISK));
            }
            Err(error) => examination.explain(error, "writes are refused", &file.place)?,
        }
        Ok(examination)
    }
}

impl SqliteStore {
    /// Collects the values that need no write.
    async fn look_at_file(&self) -> Result<(FileSeen, Inside), StoreError> {
        let clock = Arc::clone(&self.database.shared.options.clock);
        let read_stats = {
            let clock = Arc::clone(&clock);
            move |tx: &Tx<'_>| Inside::look(tx, &*clock)
        };
        let mut stats = self.database.read(read_stats).await?;

        let ahead_us = stats.now_us as f64 - clock.wall_us() as f64;
        // The store's clock was read earlier, up to this long ago.
        let elapsed_us = clock.boot_us().saturating_sub(stats.boot_us) as f64;
        stats.clock = ClockSeen {
            ahead_ms: (ahead_us + elapsed_us) / 1_000.0,
            uncertainty_ms: elapsed_us / 1_000.0,
        };

        Ok((look(&self.database.shared), stats))
    }

    /// Measures latencies. The round trip is a write transaction that changes no value.
    async fn measure(&self, clock: ClockSeen) -> Result<Measures, StoreError> {
        let mut round_trips = Vec::with_capacity(CALLS_TIMED);
        for _ in 0..CALLS_TIMED {
            let started = monotonic();
            let write = |tx: &Tx<'_>| {
                tx.exec("UPDATE sequence SET last = last WHERE one = 1", [])
                    .map(drop)
            };
            self.database.write(Durable::Yes, write).await?;
            round_trips.push(monotonic().saturating_duration_since(started));
        }

        Ok(Measures {
            clock,
            round_trip: Spread::of(round_trips),
            claim: time_claims(self).await?,
        })
    }
}

/// What SQLite reports about the file.
struct Inside {
    version: String,
    schema: u64,
    journal: String,
    page_bytes: u64,
    pages: u64,
    free_pages: u64,
    now_us: u64,
    boot_us: u64,
    clock: ClockSeen,
}

impl Inside {
    fn look(tx: &Tx<'_>, clock: &dyn HostClock) -> Result<Self, StoreError> {
        let connection = tx.connection();
        let number = |name: &str| pragma::<u64>(connection, name).map_err(|error| tx.error(&error));
        Ok(Self {
            version: rusqlite::version().to_owned(),
            schema: number("user_version")?,
            journal: pragma(connection, "journal_mode").map_err(|error| tx.error(&error))?,
            page_bytes: number("page_size")?,
            pages: number("page_count")?,
            free_pages: number("freelist_count")?,
            now_us: tx.now_us,
            boot_us: clock.boot_us(),
            clock: ClockSeen::default(),
        })
    }

    fn tell(&self, facts: &mut Facts) {
        facts.add("version", format!("SQLite {}", self.version));
        facts.add("schema", self.schema);
        facts.add("journal", self.journal.as_str());

        let used_pages = self.pages.saturating_sub(self.free_pages);
        facts.add("used_bytes", self.page_bytes * used_pages);
        facts.add("unused_bytes", self.page_bytes * self.free_pages);
    }
}

fn pragma<T: rusqlite::types::FromSql>(connection: &Connection, name: &str) -> rusqlite::Result<T> {
    connection.pragma_query_value(None, name, |row| row.get(0))
}

/// What the file system reports about the file.
fn look(pool: &Shared) -> FileSeen {
    let path = &pool.path;
    let space = room(path);
    let wal = beside(path, "-wal");

    FileSeen {
        place: path.display().to_string(),
        bytes: bytes_of(path),
        log_bytes: bytes_of(&wal),
        needed_bytes: needed_bytes(&wal, 0),
        free_bytes: space.map(|space| space.free_bytes),
        disk_bytes: space.map(|space| space.all_bytes),
        file_system: file_system(path),
        mode: std::fs::metadata(path)
            .ok()
            .map(|file| file.permissions().mode() & 0o777),
    }
}
