//! Reads a server's properties, checks that jobs can use it, and sets sessions up.

use hourhand_core::clock::{Monotonic, monotonic};
use mysql_async::Conn;

use super::errors::{DUPLICATE, of_receipts, of_setup};
use super::state::RowCountMode;
use super::{Mysql, PACKET_BYTES_MAX, init_connect, insert, login, strings};
use crate::driver::CONNECT_TIME_MAX;
use crate::receipts::{self, Receipt};
use crate::{Access, Error, Settings, TimeZone, Trouble};

/// The longest timeout that both servers take, in seconds.
const SECONDS_MAX: u64 = 2_000_000;
/// The code for a feature that a compatible server lacks.
const NOT_SUPPORTED: u32 = 1235;
/// The last two are the zone's offsets now and in half a year, in seconds.
const FACTS: &str = "select @@max_allowed_packet, @@version, @@time_zone, @@system_time_zone, \
    timestampdiff(second, utc_timestamp(), now()), \
    timestampdiff(second, '1970-01-01', from_unixtime(unix_timestamp() + 15724800)) - unix_timestamp() - 15724800";

/// How the statements of a session commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Commits {
    /// With the driver's `commit`.
    Together,
    /// Each by itself. The session may wait for the next one until the job's deadline.
    Each,
}

pub(super) struct Facts {
    pub(super) is_mariadb: bool,
    pub(super) packet_max: usize,
    /// The time zone of a job's session.
    zone: String,
    /// See [`init_connect::assignments`].
    initial_settings: String,
    pub(super) caveat: Option<String>,
    /// Whether the server has refused a read-only session, as TiDB does.
    pub(super) lacks_read_only: bool,
}

impl Facts {
    pub(super) async fn read(conn: &mut Conn, settings: &Settings) -> Result<Self, Error> {
        let mut facts = strings(conn, FACTS).await?.into_iter();
        let [
            packet_max,
            version,
            zone,
            system_zone,
            offset_now,
            offset_later,
        ] = [(); 6].map(|()| facts.next().unwrap_or_default());
        let is_in_utc = offset_now == "0" && offset_later == "0";

        let zone_name = if zone == "SYSTEM" {
            &system_zone
        } else {
            &zone
        };
        let caveat = format!(
            "its time zone is {}, and jobs use UTC: now() in a job is hours away from DATETIME values that the application \
             wrote with now(), so jobs can change the wrong rows. In [databases.{}], set time_zone = \"server\"; if the \
             application writes UTC, set time_zone = \"UTC\"",
            zone_name, settings.name
        );

        Ok(Self {
            is_mariadb: version.contains("MariaDB"),
            packet_max: packet_max
                .parse()
                .unwrap_or(usize::MAX)
                .min(PACKET_BYTES_MAX),
            caveat: (settings.time_zone.is_none() && !is_in_utc).then_some(caveat),
            zone: match &settings.time_zone {
                Some(TimeZone::Server) if !is_in_utc => zone.replace(['\'', '\\'], ""),
                Some(TimeZone::Offset(zone) | TimeZone::Named(zone)) => zone.clone(),
                _ => "+00:00".to_owned(),
            },
            initial_settings: init_connect::assignments(conn).await?,
            lacks_read_only: false,
        })
    }
}

impl Mysql {
    /// Sets the session up. `suffix` is appended to that `SET` statement, and may add statements.
    ///
    /// The driver ends a statement at its deadline. The server's own limits come a second later, for a runner that has
    /// died: at its limit, MySQL ends some selects without an error.
    pub(super) async fn set_up(
        &mut self,
        deadline: Monotonic,
        commits: Commits,
        suffix: &str,
    ) -> Result<(), Error> {
        self.apply_row_count_mode().await?;

        let seconds_left =
            (deadline.saturating_duration_since(monotonic()).as_secs() + 2).min(SECONDS_MAX);
        let idle_seconds = u64::try_from(self.idle_timeout.as_millis().div_ceil(1000))
            .unwrap_or(0)
            .clamp(1, SECONDS_MAX);
        let wait_seconds = if commits == Commits::Each {
            seconds_left
        } else {
            idle_seconds
        };

        // Where the server has no read-only session, only the missing commit protects the data.
        let must_not_commit = self.session.is_read_only && self.facts.lacks_read_only;
        let autocommit = u8::from(commits == Commits::Each && !must_not_commit);

        let is_mariadb = self.facts.is_mariadb;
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
        let asks_read_only = self.session.is_read_only && !self.facts.lacks_read_only;
        let read_only = if asks_read_only {
            format!(", {prefix}_read_only = 1")
        } else {
            String::new()
        };

        let zone = &self.facts.zone;
        self.session.is_in_utc = zone == "+00:00";
        let initial = &self.facts.initial_settings;
        // This is a single statement, because ProxySQL tracks the settings of no further one.
        let text = format!(
            "set names utf8mb4, {initial}autocommit = {autocommit}, time_zone = '{zone}', wait_timeout = {wait_seconds}, \
             net_write_timeout = {idle_seconds}, innodb_lock_wait_timeout = {seconds_left}, lock_wait_timeout = {seconds_left}, {time_limit}, \
             {prefix}_isolation = 'READ-COMMITTED'{read_only}{suffix}"
        );

        match self.send(&text).await {
            Err(Error::Failed(error)) if error.code == NOT_SUPPORTED && asks_read_only => {
                self.facts.lacks_read_only = true;
                Box::pin(self.set_up(deadline, commits, suffix)).await
            }
            result if suffix.is_empty() => result.map_err(of_setup),
            result => result,
        }
    }

    /// Logs in again if the caller needs rows counted differently, which only a login can choose.
    async fn apply_row_count_mode(&mut self) -> Result<(), Error> {
        let wanted = if self.caller.counts_as_client {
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
            .map_err(Error::Unavailable)?;
        let id = conn.id();
        self.mark = super::mark(&mut conn, id).await;
        self.conn = Some(conn);
        self.row_count_mode = wanted;
        Ok(())
    }

    /// See [`Connection::check`](crate::driver::Connection::check).
    pub(super) async fn probe(&mut self, receipts: bool) -> Result<(), Error> {
        self.set_up(monotonic() + CONNECT_TIME_MAX, Commits::Together, "")
            .await?;

        let flags = strings(self.conn()?, "select @@read_only, @@innodb_read_only")
            .await
            .map_err(of_setup)?;
        if flags.iter().any(|flag| flag != "0" && flag != "OFF") {
            let message = "the server is read-only: name a server that takes writes".into();
            return Err(Error::Unavailable(Trouble {
                from: Access::Autocommit,
                message,
            }));
        }

        if receipts {
            self.check_receipts_table().await?;
        }
        Ok(())
    }

    /// Checks the user's rights, the table's engine and its primary key. The caller rolls back.
    async fn check_receipts_table(&mut self) -> Result<(), Error> {
        let rights = "select job_key, job, outcome, written_at from hourhand_receipts where false; \
                      update hourhand_receipts set outcome = null where false; delete from hourhand_receipts where false";
        self.send(rights).await.map_err(of_receipts)?;

        let text = "select engine from information_schema.tables \
                    where table_schema = database() and table_name = 'hourhand_receipts'";
        let engine = strings(self.conn()?, text)
            .await
            .map_err(of_receipts)?
            .pop()
            .unwrap_or_default();
        if !engine.eq_ignore_ascii_case("InnoDB") {
            let reason =
                format!("expected the engine InnoDB, which has transactions, and got {engine:?}");
            return Err(Error::Unavailable(receipts::unusable(reason)));
        }

        // A second insert of the same key must fail.
        let insert = insert(Receipt {
            key: &receipts::key_of_a_check(),
            job: "",
        });
        self.send(&insert).await.map_err(of_receipts)?;
        match self.send(&insert).await {
            Err(Error::Failed(error)) if error.code == DUPLICATE => Ok(()),
            Err(error) => Err(of_receipts(error)),
            Ok(()) => Err(Error::Unavailable(receipts::unusable(
                "job_key is not its primary key",
            ))),
        }
    }
}
