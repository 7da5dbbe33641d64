//! The statements on the outbox table, in each dialect. They contain numbers, but never the text of a row.

use super::{COUNT_MAX, OutboxRowState};
use crate::SqlDialect;

/// What [`OutboxSqlBuilder::select_oldest_age`] selects on a server that takes no writes, and so gets no new rows.
pub(super) const READ_ONLY: i64 = -1;
/// How much of the columns `action` and `result` is read.
const ACTION_LENGTH_MAX: usize = 40;
const RESULT_LENGTH_MAX: usize = 16;

/// The statements that create the table.
pub fn schema(dialect: SqlDialect) -> &'static str {
    match dialect {
        SqlDialect::Postgres => {
            "create table hourhand_outbox (
  seq        bigint generated always as identity primary key,
  action     varchar(16) not null default 'enqueue',
  job        text not null,
  created_at timestamptz not null default clock_timestamp(),
  state      smallint not null default 0,
  sent_at    timestamptz,
  error      text,
  result     varchar(16)
);
create index hourhand_outbox_state on hourhand_outbox (state, seq);
create index hourhand_outbox_sent_at on hourhand_outbox (sent_at);
"
        }
        SqlDialect::Mysql => {
            "create table hourhand_outbox (
  seq        bigint not null auto_increment primary key,
  action     varchar(16) not null default 'enqueue',
  job        mediumtext not null,
  created_at timestamp(3) not null default current_timestamp(3),
  state      smallint not null default 0,
  sent_at    timestamp(3) null,
  error      text,
  result     varchar(16),
  index hourhand_outbox_state (state, seq),
  index hourhand_outbox_sent_at (sent_at)
) engine = InnoDB, character set = utf8mb4;
"
        }
        SqlDialect::Sqlite => {
            "create table hourhand_outbox (
  seq        integer primary key autoincrement,
  action     text not null default 'enqueue',
  job        text not null,
  created_at text not null default (strftime('%Y-%m-%d %H:%M:%f', 'now')),
  state      integer not null default 0,
  sent_at    text,
  error      text,
  result     text
);
create index hourhand_outbox_state on hourhand_outbox (state, seq);
create index hourhand_outbox_sent_at on hourhand_outbox (sent_at);
"
        }
    }
}

/// The condition and order for the rows in a state. With `state = 0 order by seq`, PostgreSQL scans
/// all sent rows by the primary key, once its statistics have seen a backlog.
pub(super) fn in_state(state: OutboxRowState, after: Option<i64>) -> String {
    let state = state as u8;
    let after = after.map_or(String::new(), |seq| format!(" and seq > {seq}"));
    format!("state between {state} and {state}{after} order by state, seq")
}

/// The condition and order for matching rows after `seq`. `case` hides `condition` from the planner,
/// which would sort all rows for each page.
pub(super) fn after_seq(seq: i64, condition: &str) -> String {
    format!("seq > {seq} and case when {condition} then true else false end order by seq")
}

pub(super) fn select_count(state: OutboxRowState) -> String {
    format!(
        "select count(*) from ({}) counted",
        select_seqs(&in_state(state, None), COUNT_MAX)
    )
}

pub(super) fn select_seqs(condition: &str, limit: impl std::fmt::Display) -> String {
    format!("select seq from hourhand_outbox where {condition} limit {limit}")
}

#[derive(Clone, Copy)]
pub(super) struct OutboxSqlBuilder {
    pub(super) dialect: SqlDialect,
}

impl OutboxSqlBuilder {
    /// Selects whether this session has got the lock, and the time. The lock ends with the transaction.
    pub(super) fn select_lock(self) -> String {
        let lock = match self.dialect {
            // A plan for the empty table must not be used for the full one.
            SqlDialect::Postgres => {
                "set_config('enable_seqscan', 'off', true) is not null \
                 and set_config('enable_sort', 'off', true) is not null \
                 and pg_try_advisory_xact_lock(1215264114, 'hourhand_outbox'::regclass::oid::int4)"
            }
            // All databases of a server share its locks, whose names have at most 64 characters.
            SqlDialect::Mysql => "get_lock(concat('hourhand_outbox.', crc32(database())), 0)",
            SqlDialect::Sqlite => "1",
        };
        format!("select {lock}, {}", self.now_ms())
    }

    /// Selects the age of the first waiting row in milliseconds, or [`READ_ONLY`].
    pub(super) fn select_oldest_age(self) -> String {
        let now = self.now_ms();
        let created = self.to_epoch_ms("created_at");
        let (greatest, is_read_only) = match self.dialect {
            SqlDialect::Postgres => (
                "greatest",
                "pg_is_in_recovery() or current_setting('default_transaction_read_only')::bool",
            ),
            SqlDialect::Mysql => ("greatest", "@@read_only not in ('0', 'OFF')"),
            SqlDialect::Sqlite => ("max", "false"),
        };

        format!(
            "select case when {is_read_only} then {READ_ONLY} else \
             (select {greatest}(coalesce({now} - {created}, 0), 0) from hourhand_outbox where {} limit 1) end",
            in_state(OutboxRowState::Waiting, None)
        )
    }

    pub(super) fn select_rows(
        self,
        condition: &str,
        job_length: usize,
        has_result: bool,
        limit: usize,
    ) -> String {
        let action = self.column_prefix("action", ACTION_LENGTH_MAX);
        let job = self.column_prefix("job", job_length);
        let created = self.to_epoch_ms("created_at");
        let now = self.now_ms();
        let result = if has_result {
            self.column_prefix("result", RESULT_LENGTH_MAX)
        } else {
            "''".to_owned()
        };

        format!(
            "select seq, {action}, {job}, {created}, {now}, error, state = 0, sent_at is not null or state = 3, {result} \
             from hourhand_outbox where {condition} limit {limit}"
        )
    }

    pub(super) fn select_job(self, seq: i64, length: usize) -> String {
        format!(
            "select {} from hourhand_outbox where seq = {seq}",
            self.column_prefix("job", length)
        )
    }

    /// The condition for rows sent before a time. `+ 0` keeps the planner from the index on `state`.
    pub(super) fn sent_before(self, ms: u64) -> String {
        format!(
            "sent_at < {} and state + 0 = 1 order by sent_at",
            self.timestamp_literal(ms)
        )
    }

    pub(super) fn update(self, set: &str, rows: &[i64]) -> String {
        format!(
            "update {} set {set} where {}",
            self.table_with_hint(),
            self.seq_in(rows)
        )
    }

    pub(super) fn delete(self, rows: &[i64]) -> String {
        // Only this form of MySQL's statement takes a hint.
        let target = if self.dialect == SqlDialect::Mysql {
            "hourhand_outbox "
        } else {
            ""
        };
        format!(
            "delete {target}from {} where {}",
            self.table_with_hint(),
            self.seq_in(rows)
        )
    }

    pub(super) fn placeholder(self) -> &'static str {
        if self.dialect == SqlDialect::Postgres {
            "$1"
        } else {
            "?"
        }
    }

    pub(super) fn timestamp_literal(self, ms: u64) -> String {
        let seconds = format!("{}.{:03}", ms / 1_000, ms % 1_000);
        match self.dialect {
            SqlDialect::Postgres => format!("to_timestamp({seconds})"),
            SqlDialect::Mysql => format!("from_unixtime({seconds})"),
            SqlDialect::Sqlite => format!("strftime('%Y-%m-%d %H:%M:%f', {seconds}, 'unixepoch')"),
        }
    }

    /// MySQL would scan a small table, and wait there for the rows of open transactions.
    fn table_with_hint(self) -> &'static str {
        if self.dialect == SqlDialect::Mysql {
            "hourhand_outbox force index (primary)"
        } else {
            "hourhand_outbox"
        }
    }

    pub(super) fn seq_in(self, rows: &[i64]) -> String {
        let list = rows
            .iter()
            .map(i64::to_string)
            .collect::<Vec<_>>()
            .join(",");
        match self.dialect {
            SqlDialect::Postgres => format!("seq = any('{{{list}}}')"),
            SqlDialect::Mysql | SqlDialect::Sqlite => format!("seq in ({list})"),
        }
    }

    /// The first `length` bytes of a column, which need not be UTF-8. In MySQL, the first `length` characters.
    fn column_prefix(self, column: &str, length: usize) -> String {
        match self.dialect {
            SqlDialect::Postgres => format!(
                "substr(convert_to({column}::text, case current_setting('server_encoding') when 'SQL_ASCII' then 'SQL_ASCII' \
                 else 'UTF8' end), 1, {length})"
            ),
            SqlDialect::Mysql => format!("substr({column}, 1, {length})"),
            // SQLite loads a whole value for its start. Dots stand for one that is far too long for any job.
            SqlDialect::Sqlite => format!(
                "iif(octet_length({column}) > 16 << 20, printf('%.*c', {length}, '.'), substr(cast({column} as blob), 1, {length}))"
            ),
        }
    }

    fn now_ms(self) -> String {
        self.to_epoch_ms(match self.dialect {
            SqlDialect::Postgres => "clock_timestamp()",
            SqlDialect::Mysql => "now(3)",
            SqlDialect::Sqlite => "'now'",
        })
    }

    /// Converts an SQL expression for a timestamp to milliseconds since 1970.
    fn to_epoch_ms(self, time: &str) -> String {
        match self.dialect {
            SqlDialect::Postgres => {
                format!(
                    "case when isfinite({time}) then floor(extract(epoch from {time}) * 1000)::int8 end"
                )
            }
            SqlDialect::Mysql => format!("cast(floor(unix_timestamp({time}) * 1000) as signed)"),
            SqlDialect::Sqlite => format!(
                // Prisma writes milliseconds.
                "coalesce(cast(round((julianday({time}) - 2440587.5) * 86400000) as integer), \
                 iif(cast({time} as integer) > 1e12, cast({time} as integer), null))"
            ),
        }
    }
}
