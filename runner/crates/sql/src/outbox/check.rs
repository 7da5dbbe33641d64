//! What can be wrong with a table that has the right columns. Migrations of an ORM often make such tables.

use super::drain::ERROR_BYTES_MAX;
use super::{Session, bytes, numbers};
use crate::database::own;
use crate::{Dialect, Error};

/// A condition in SQL, and the message if it is true.
type Flaw = (String, &'static str);

/// Other types keep the local time of the application's session, so delays would be off by hours. Without milliseconds,
/// `sent_at` is rounded past the store's mark.
const TIMES: &str = "expected created_at and sent_at with a time zone and milliseconds: timestamptz, or timestamp(3) in MySQL";
const ERROR: &str = "expected the type text for the column error";
const STATE: &str = "expected not null for the column state";
const RESULT: &str = "the column result needs `grant update (result) on hourhand_outbox to USER`";
const POLICY: &str = "row security may hide rows from the runner: give its role a policy `using (true)`, and no restrictive one";
const INDEXES: &str = "hourhand_outbox lacks the index on (state, seq) or on (sent_at), so each batch reads all rows: `hourhand database schema NAME` prints them";
const JOURNAL: &str = "it is not in WAL mode, so the application's reads can wait for the runner: run `pragma journal_mode = wal`";

/// Whether the table has such a column.
fn has_column(dialect: Dialect, which: &str) -> String {
    match dialect {
        Dialect::Postgres => {
            format!(
                "exists (select from pg_attribute where attrelid = 'hourhand_outbox'::regclass and {which})"
            )
        }
        Dialect::Mysql => of_mysql("columns", which),
        Dialect::Sqlite => {
            format!("exists (select 1 from pragma_table_info('hourhand_outbox') where {which})")
        }
    }
}

/// The flaws with which rows are lost, or wait without a trace.
fn faults(dialect: Dialect) -> Vec<Flaw> {
    let column = |which: &str| has_column(dialect, which);
    // For how many of select, update and delete the user has such a policy.
    let verbs = |sort: &str, is: &str| {
        format!(
            "(select count(distinct verb) from pg_policy, unnest(array['r', 'w', 'd']) verb \
             where polrelid = 'hourhand_outbox'::regclass and {sort} polcmd::text in (verb, '*') \
             and pg_get_expr(polqual, polrelid) {is} 'true' \
             and exists (select from unnest(polroles) who where case who when 0 then true else pg_has_role(who, 'usage') end))"
        )
    };
    match dialect {
        Dialect::Postgres => vec![
            (
                column(
                    "attname in ('created_at', 'sent_at') and (atttypid <> 'timestamptz'::regtype or atttypmod in (0, 1, 2))",
                ),
                TIMES,
            ),
            (
                column(&format!(
                    "attname = 'error' and atttypmod >= 0 and atttypmod - 4 < {ERROR_BYTES_MAX}"
                )),
                ERROR,
            ),
            (
                column(
                    "attname = 'state' and not attnotnull and (select relkind <> 'v' from pg_class where oid = attrelid)",
                ),
                STATE,
            ),
            (
                format!(
                    "row_security_active('hourhand_outbox') and ({} < 3 or {} > 0)",
                    verbs("polpermissive and", "="),
                    verbs("not polpermissive and", "<>")
                ),
                POLICY,
            ),
        ],
        Dialect::Mysql => vec![
            (
                column(
                    "column_name in ('created_at', 'sent_at') and (data_type <> 'timestamp' or datetime_precision < 3)",
                ),
                TIMES,
            ),
            (
                column(&format!(
                    "column_name = 'error' and character_maximum_length < {ERROR_BYTES_MAX}"
                )),
                ERROR,
            ),
            (
                column("column_name = 'state' and is_nullable = 'YES'"),
                STATE,
            ),
            (
                of_mysql("tables", "engine <> 'InnoDB'"),
                "expected the engine InnoDB, which can roll back",
            ),
        ],
        Dialect::Sqlite => vec![
            (column("name = 'state' and not \"notnull\""), STATE),
            (
                column("name = 'seq' and (pk = 0 or lower(type) <> 'integer')"),
                "expected integer primary key for the column seq",
            ),
        ],
    }
}

fn indexes(dialect: Dialect) -> Flaw {
    let lacks = |column: &str| match dialect {
        Dialect::Postgres => format!(
            "not exists (select from pg_index join pg_attribute on attrelid = indrelid and attnum = indkey[0] \
             where indrelid = 'hourhand_outbox'::regclass and attname = '{column}')"
        ),
        Dialect::Mysql => format!(
            "not {}",
            of_mysql(
                "statistics",
                &format!("seq_in_index = 1 and column_name = '{column}'")
            )
        ),
        Dialect::Sqlite => format!(
            "not exists (select 1 from sqlite_schema where tbl_name = 'hourhand_outbox' and type = 'index' and sql like '%(%{column}%')"
        ),
    };
    (
        format!("({}) or ({})", lacks("state"), lacks("sent_at")),
        INDEXES,
    )
}

fn of_mysql(view: &str, which: &str) -> String {
    format!(
        "exists (select 1 from information_schema.{view} where table_schema = database() and table_name = 'hourhand_outbox' \
         and {which})"
    )
}

impl Session {
    pub(super) async fn check(&mut self) -> Result<bool, Error> {
        self.rows("sent_at is null and state = 0 and false", 1)
            .await?;
        if let Some(fault) = self.first_of(faults(self.text.0)).await? {
            return Err(Error::Invalid(fault.to_owned()));
        }
        let result = match self.text.0 {
            Dialect::Postgres => {
                "attname = 'result' and atttypid in ('text'::regtype, 'varchar'::regtype) and atttypmod not between 0 and 19"
            }
            Dialect::Mysql => "column_name = 'result' and character_maximum_length >= 16",
            Dialect::Sqlite => "name = 'result'",
        };
        let has_result = numbers(
            &self
                .read(&format!("select {}", has_column(self.text.0, result)))
                .await?,
        ) == [1];
        if self.text.0 == Dialect::Sqlite {
            // A write would take the lock of the whole file.
            return Ok(has_result);
        }
        let update = self
            .text
            .update("state = 0, sent_at = null, error = null", &[0]);
        for statement in [update, self.text.delete(&[0])] {
            self.write(&format!("{statement} and false"), &[]).await?;
        }
        if has_result {
            let probe = format!("{} and false", self.text.update("result = null", &[0]));
            self.write(&probe, &[]).await.map_err(|error| match error {
                Error::Failed(_) => Error::Invalid(format!("{error}: {RESULT}")),
                other => other,
            })?;
        }
        Ok(has_result)
    }

    pub(super) async fn brakes(&mut self) -> Result<Vec<&'static str>, Error> {
        let mut found = Vec::from_iter(self.first_of(vec![indexes(self.text.0)]).await?);
        if self.text.0 == Dialect::Sqlite {
            // SQLite counts this pragma as a write, although it takes no lock.
            let mode = own(&mut self.seat, "pragma journal_mode", &[], false)
                .await?
                .values
                .pop()
                .map(bytes);
            found.extend((mode.as_deref() != Some(b"wal")).then_some(JOURNAL));
        }
        Ok(found)
    }

    async fn first_of(&mut self, flaws: Vec<Flaw>) -> Result<Option<&'static str>, Error> {
        let conditions: Vec<&str> = flaws
            .iter()
            .map(|(condition, _)| condition.as_str())
            .collect();
        let answers = numbers(
            &self
                .read(&format!("select {}", conditions.join(", ")))
                .await?,
        );
        Ok(flaws
            .iter()
            .zip(answers)
            .find_map(|((_, message), answer)| (answer == 1).then_some(*message)))
    }
}
