//! Reads a server's properties, checks that jobs can use it, and sets sessions up.

use hourhand_core::clock::{Monotonic, monotonic};
use mysql_async::Conn;

use super::errors::{DUPLICATE_ENTRY, classify_receipt_error, classify_setup_error};
use super::state::RowCountMode;
use super::{
    MysqlConnection, PACKET_BYTES_MAX, init_connect, insert_receipt_sql, login, query_strings,
};
use crate::driver::CONNECT_TIMEOUT;
use crate::local_times::names_utc;
use crate::receipts::{self, Receipt};
use crate::{DatabaseAccess, DatabaseOutage, DatabaseSettings, SessionTimeZone, SqlDriverError};

/// The longest timeout that both servers take, in seconds.
const TIMEOUT_SECONDS_MAX: u64 = 2_000_000;
/// The code for a feature that a compatible server lacks.
const NOT_SUPPORTED: u32 = 1235;
/// The last two are the zone's offsets now and in half a year, in seconds.
const SERVER_INFO_SQL: &str = "select @@max_allowed_packet, @@version, @@time_zone, @@system_time_zone, \
    timestampdiff(second, utc_timestamp(), now()), \
    timestampdiff(second, '1970-01-01', from_unixtime(unix_timestamp() + 15724800)) - unix_timestamp() - 15724800";

/// How the statements of a session commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AutocommitMode {
    /// With the driver's `commit`.
    Explicit,
    /// Each by itself. The session may wait for the next one until the job's deadline.
    Autocommit,
}

pub(super) struct MysqlServerInfo {
    pub(super) is_mariadb: bool,
    pub(super) packet_max: usize,
    /// The time zone of a job's session.
    zone: String,
    /// See [`init_connect::assignments`].
    initial_settings: String,
    /// Whether the server has refused a read-only session, as TiDB does.
    pub(super) lacks_read_only: bool,
}

impl MysqlServerInfo {
    pub(super) async fn read(
        conn: &mut Conn,
        settings: &DatabaseSettings,
    ) -> Result<Self, SqlDriverError> {
        let mut values = query_strings(conn, SERVER_INFO_SQL).await?.into_iter();
        let [
            packet_max,
            version,
            zone,
            system_zone,
            offset_now,
            offset_later,
        ] = [(); 6].map(|()| values.next().unwrap_or_default());
        let is_in_utc = offset_now == "0" && offset_later == "0";

        if settings.time_zone.is_none() && !is_in_utc {
            let zone_name = if zone == "SYSTEM" {
                &system_zone
            } else {
                &zone
            };
            return Err(SqlDriverError::Unavailable(DatabaseOutage::total(format!(
                "its time zone is {zone_name}, so the runner can't know the zone of DATETIME values. In [databases.{}], set \
                 time_zone = \"server\" if the application writes local times or uses now(), or time_zone = \"UTC\" if it writes UTC",
                settings.name
            ))));
        }

        Ok(Self {
            is_mariadb: version.contains("MariaDB"),
            packet_max: packet_max
                .parse()
                .unwrap_or(usize::MAX)
                .min(PACKET_BYTES_MAX),
            zone: match &settings.time_zone {
                Some(SessionTimeZone::Server) if !is_in_utc => zone.replace(['\'', '\\'], ""),
                Some(SessionTimeZone::Offset(zone) | SessionTimeZone::Named(zone)) => zone.clone(),
                _ => "+00:00".to_owned(),
            },
            initial_settings: init_connect::assignments(conn).await?,
            lacks_read_only: false,
        })
    }
}

impl MysqlConnection {
    /// Sets the session up. `suffix` is appended to that `SET` statement, and may add statements.
    ///
    /// The driver ends a statement at its deadline. The server's own limits come a second later, for a runner that has
    /// died: at its limit, MySQL ends some selects without an error.
    pub(super) async fn set_up_session(
        &mut self,
        deadline: Monotonic,
        commit_mode: AutocommitMode,
        suffix: &str,
    ) -> Result<(), SqlDriverError> {
        self.apply_row_count_mode().await?;

        let seconds_left = (deadline.saturating_duration_since(monotonic()).as_secs() + 2)
            .min(TIMEOUT_SECONDS_MAX);
        let idle_seconds = u64::try_from(self.idle_timeout.as_millis().div_ceil(1000))
            .unwrap_or(0)
            .clamp(1, TIMEOUT_SECONDS_MAX);
        let wait_seconds = if commit_mode == AutocommitMode::Autocommit {
            seconds_left
        } else {
            idle_seconds
        };

        // Where the server has no read-only session, only the missing commit protects the data.
        let must_not_commit = self.session.is_read_only && self.server_info.lacks_read_only;
        let autocommit = u8::from(commit_mode == AutocommitMode::Autocommit && !must_not_commit);

        let is_mariadb = self.server_info.is_mariadb;
        let time_limit = if is_mariadb {
            format!("max_statement_time = {seconds_left}")
        } else {
            format!("max_execution_time = {seconds_left}000")
        };
        let prefix = if is_mariadb && self.conn()?.server_version() < (11, 1, 0) {
            "tx"
        } else {
            "transaction"
        };
        let asks_read_only = self.session.is_read_only && !self.server_info.lacks_read_only;
        let read_only = if asks_read_only {
            format!(", {prefix}_read_only = 1")
        } else {
            String::new()
        };

        let isolation = if self.options.keeps_server_isolation {
            String::new()
        } else {
            format!(", {prefix}_isolation = 'READ-COMMITTED'")
        };

        // Otherwise a mere note, as of a rounded decimal, would have to be read, and that resets ROW_COUNT().
        let notes = if self.options.counts_only_changed_rows {
            ", sql_notes = 0"
        } else {
            ""
        };

        let zone = &self.server_info.zone;
        self.session.is_in_utc = zone == "+00:00";
        self.session.is_outside_utc = !names_utc(zone);
        let initial = &self.server_info.initial_settings;
        // This is a single statement, because ProxySQL tracks the settings of no further one.
        let text = format!(
            "set names utf8mb4, {initial}autocommit = {autocommit}, time_zone = '{zone}', wait_timeout = {wait_seconds}, \
             net_write_timeout = {idle_seconds}, innodb_lock_wait_timeout = {seconds_left}, lock_wait_timeout = {seconds_left}, {time_limit}\
             {isolation}{notes}{read_only}{suffix}"
        );

        match self.send(&text).await {
            Err(SqlDriverError::Failed(error)) if error.code == NOT_SUPPORTED && asks_read_only => {
                self.server_info.lacks_read_only = true;
                Box::pin(self.set_up_session(deadline, commit_mode, suffix)).await
            }
            result if suffix.is_empty() => result.map_err(classify_setup_error),
            result => result,
        }
    }

    /// Logs in again if the caller needs rows counted differently, which only a login can choose.
    async fn apply_row_count_mode(&mut self) -> Result<(), SqlDriverError> {
        let wanted = if self.options.counts_only_changed_rows {
            RowCountMode::Changed
        } else {
            RowCountMode::Matched
        };
        if self.row_count_mode == wanted {
            return Ok(());
        }

        self.disconnect().await;
        let mut conn = login::login(&self.server, wanted)
            .await
            .map_err(SqlDriverError::Unavailable)?;
        let id = conn.id();
        self.fingerprint = super::session_fingerprint(&mut conn, id).await;
        self.conn = Some(conn);
        self.row_count_mode = wanted;
        Ok(())
    }

    /// See [`DriverConnection::check`](crate::driver::DriverConnection::check).
    pub(super) async fn check_server(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        self.set_up_session(monotonic() + CONNECT_TIMEOUT, AutocommitMode::Explicit, "")
            .await?;

        let flags = query_strings(self.conn()?, "select @@read_only, @@innodb_read_only")
            .await
            .map_err(classify_setup_error)?;
        if flags.iter().any(|flag| flag != "0" && flag != "OFF") {
            let message = "the server is read-only: name a server that takes writes".into();
            return Err(SqlDriverError::Unavailable(DatabaseOutage {
                min_access: DatabaseAccess::Autocommit,
                message,
            }));
        }

        if receipts {
            self.check_receipts_table().await?;
        }
        Ok(())
    }

    /// Checks the user's rights, the table's engine and its primary key. The caller rolls back.
    async fn check_receipts_table(&mut self) -> Result<(), SqlDriverError> {
        let rights = "select job_key, job, outcome, written_at from hourhand_receipts where false; \
                      update hourhand_receipts set outcome = null where false; delete from hourhand_receipts where false";
        self.send(rights).await.map_err(classify_receipt_error)?;

        let text = "select engine from information_schema.tables \
                    where table_schema = database() and table_name = 'hourhand_receipts'";
        let engine = query_strings(self.conn()?, text)
            .await
            .map_err(classify_receipt_error)?
            .pop()
            .unwrap_or_default();
        if !engine.eq_ignore_ascii_case("InnoDB") {
            let reason =
                format!("expected the engine InnoDB, which has transactions, and got {engine:?}");
            return Err(SqlDriverError::Unavailable(receipts::unusable_table(
                reason,
            )));
        }

        // A second insert of the same key must fail.
        let insert = insert_receipt_sql(Receipt {
            key: &receipts::random_key(),
            job: "",
        });
        self.send(&insert).await.map_err(classify_receipt_error)?;
        match self.send(&insert).await {
            Err(SqlDriverError::Failed(error)) if error.code == DUPLICATE_ENTRY => Ok(()),
            Err(error) => Err(classify_receipt_error(error)),
            Ok(()) => Err(SqlDriverError::Unavailable(receipts::unusable_table(
                "job_key is not its primary key",
            ))),
        }
    }
}
