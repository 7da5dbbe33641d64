//! Examines the store's environment: the file, its disk, the clock, and the latency of calls and claims.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use async_trait::async_trait;
use hourhand_core::clock::{HostClock, monotonic};
use hourhand_store::maintain::examination::{
    CALLS_TIMED, ClockSkew, DiagnosticValues, LatencySummary, StoreLatencyAndClockSkew, time_claims,
};
use hourhand_store::{DoctorFinding, ExamineStore, StoreDiagnostics, StoreError};
use rusqlite::Connection;

use self::findings::{FileAndDiskStats, file_findings};
use crate::file::database::{ConnectionPool, NeedsFsync};
use crate::file::disk::{disk_space, file_system, needed_bytes};
use crate::file::files::{companion_path, file_size};
use crate::file::tx::Tx;
use crate::{Durability, SqliteStore};

mod findings;

/// The latency target for a write transaction that waits for the disk, in milliseconds.
const FULL_WRITE_MS_MAX: f64 = 50.0;
/// The same target with durability `normal`.
const NORMAL_WRITE_MS_MAX: f64 = 10.0;
/// The advice when the latency target is missed.
const SLOW_DISK_ADVICE: &str = "put the file on a faster local disk, or choose --durability normal, which survives a crash but not a power cut";

#[async_trait]
impl ExamineStore for SqliteStore {
    async fn quick_findings(&self) -> Result<Vec<DoctorFinding>, StoreError> {
        let (file, _) = self.inspect_file().await?;
        Ok(file_findings(&file))
    }

    async fn examine(&self) -> Result<StoreDiagnostics, StoreError> {
        let pool = &self.database.pool;
        let (file, database) = self.inspect_file().await?;

        let mut diagnostics = StoreDiagnostics::default();
        let values = &mut diagnostics.facts;
        values.add("store", file.path.as_str());
        values.add("namespace", pool.namespace.as_str());
        database.add_diagnostics(values);
        values.add("durability", pool.options.durability.as_str());
        file.add_diagnostics(values);
        diagnostics.findings = file_findings(&file);

        let write_ms_max = match pool.options.durability {
            Durability::Full => FULL_WRITE_MS_MAX,
            Durability::Normal => NORMAL_WRITE_MS_MAX,
        };
        match self.measure_latencies(database.clock_skew).await {
            Ok(measurements) => {
                measurements.tell(&mut diagnostics.facts);
                diagnostics.findings.extend(measurements.judge(
                    &file.path,
                    write_ms_max,
                    SLOW_DISK_ADVICE,
                ));
            }
            Err(error) => diagnostics.explain(error, "writes are refused", &file.path)?,
        }
        Ok(diagnostics)
    }
}

impl SqliteStore {
    /// Collects the values that need no write.
    async fn inspect_file(&self) -> Result<(FileAndDiskStats, DatabaseStats), StoreError> {
        let clock = Arc::clone(&self.database.pool.options.clock);
        let read_stats = {
            let clock = Arc::clone(&clock);
            move |tx: &Tx<'_>| DatabaseStats::read(tx, &*clock)
        };
        let mut stats = self.database.read(read_stats).await?;

        let ahead_us = stats.store_now_us as f64 - clock.wall_us() as f64;
        // The store's clock was read earlier, up to this long ago.
        let elapsed_us = clock.boot_us().saturating_sub(stats.since_boot_us) as f64;
        stats.clock_skew = ClockSkew {
            ahead_ms: (ahead_us + elapsed_us) / 1_000.0,
            uncertainty_ms: elapsed_us / 1_000.0,
        };

        Ok((read_file_stats(&self.database.pool), stats))
    }

    /// Measures latencies. The round trip is a write transaction that changes no value.
    async fn measure_latencies(
        &self,
        clock: ClockSkew,
    ) -> Result<StoreLatencyAndClockSkew, StoreError> {
        let mut round_trips = Vec::with_capacity(CALLS_TIMED);
        for _ in 0..CALLS_TIMED {
            let started = monotonic();
            let write = |tx: &Tx<'_>| {
                tx.exec("UPDATE sequence SET last = last WHERE one = 1", [])
                    .map(drop)
            };
            self.database.write(NeedsFsync::Yes, write).await?;
            round_trips.push(monotonic().saturating_duration_since(started));
        }

        Ok(StoreLatencyAndClockSkew {
            clock,
            round_trip: LatencySummary::of(round_trips),
            claim: time_claims(self).await?,
        })
    }
}

/// What SQLite reports about the file.
struct DatabaseStats {
    sqlite_version: String,
    schema_version: u64,
    journal_mode: String,
    page_bytes: u64,
    pages: u64,
    free_pages: u64,
    store_now_us: u64,
    since_boot_us: u64,
    clock_skew: ClockSkew,
}

impl DatabaseStats {
    fn read(tx: &Tx<'_>, clock: &dyn HostClock) -> Result<Self, StoreError> {
        let connection = tx.connection();
        let number =
            |name: &str| pragma::<u64>(connection, name).map_err(|error| tx.convert_error(&error));
        Ok(Self {
            sqlite_version: rusqlite::version().to_owned(),
            schema_version: number("user_version")?,
            journal_mode: pragma(connection, "journal_mode")
                .map_err(|error| tx.convert_error(&error))?,
            page_bytes: number("page_size")?,
            pages: number("page_count")?,
            free_pages: number("freelist_count")?,
            store_now_us: tx.now_us,
            since_boot_us: clock.boot_us(),
            clock_skew: ClockSkew::default(),
        })
    }

    fn add_diagnostics(&self, values: &mut DiagnosticValues) {
        values.add("version", format!("SQLite {}", self.sqlite_version));
        values.add("schema", self.schema_version);
        values.add("journal", self.journal_mode.as_str());

        let used_pages = self.pages.saturating_sub(self.free_pages);
        values.add("used_bytes", self.page_bytes * used_pages);
        values.add("unused_bytes", self.page_bytes * self.free_pages);
    }
}

fn pragma<T: rusqlite::types::FromSql>(connection: &Connection, name: &str) -> rusqlite::Result<T> {
    connection.pragma_query_value(None, name, |row| row.get(0))
}

/// What the file system reports about the file.
fn read_file_stats(pool: &ConnectionPool) -> FileAndDiskStats {
    let path = &pool.path;
    let space = disk_space(path);
    let wal = companion_path(path, "-wal");

    FileAndDiskStats {
        path: path.display().to_string(),
        bytes: file_size(path),
        wal_bytes: file_size(&wal),
        needed_bytes: needed_bytes(&wal, 0),
        free_bytes: space.map(|space| space.free_bytes),
        disk_bytes: space.map(|space| space.total_bytes),
        file_system: file_system(path),
        mode: std::fs::metadata(path)
            .ok()
            .map(|file| file.permissions().mode() & 0o777),
    }
}
