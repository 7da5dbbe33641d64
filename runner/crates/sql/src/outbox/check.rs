//! Finds flaws of an outbox table that has the right columns. An ORM's migrations often cause them.

use super::drain::ERROR_BYTES_MAX;
use super::{OutboxTableConnection, into_bytes};
use crate::database::write_internal;
use crate::{SqlDialect, SqlDriverError};

struct OutboxSchemaFlaw {
    /// An SQL expression that is true if the table has the flaw.
    condition: String,
    message: &'static str,
}

/// Other types keep the local time of the application's session, so delays would be off by hours. Without milliseconds,
/// `sent_at` is rounded past the store's mark.
const WRONG_TIME_TYPE: &str = "expected created_at and sent_at with a time zone and milliseconds: timestamptz, or timestamp(3) in MySQL";
const WRONG_ERROR_TYPE: &str = "expected the type text for the column error";
const NULLABLE_STATE: &str = "expected not null for the column state";
const MISSING_RESULT_GRANT: &str =
    "the column result needs `grant update (result) on hourhand_outbox to USER`";
const ROW_SECURITY: &str = "row security may hide rows from the runner: give its role a policy `using (true)`, and no restrictive one";
const MISSING_INDEXES: &str = "hourhand_outbox lacks the index on (state, seq) or on (sent_at), so each batch reads all rows: `hourhand database schema NAME` prints them";
const NOT_IN_WAL_MODE: &str = "it is not in WAL mode, so the application's reads can wait for the runner: run `pragma journal_mode = wal`";

/// An SQL expression for whether a column of the table meets the condition.
fn column_exists_sql(dialect: SqlDialect, condition: &str) -> String {
    match dialect {
        SqlDialect::Postgres => {
            format!(
                "exists (select from pg_attribute where attrelid = 'hourhand_outbox'::regclass and {condition})"
            )
        }
        SqlDialect::Mysql => mysql_catalog_exists_sql("columns", condition),
        SqlDialect::Sqlite => {
            format!("exists (select 1 from pragma_table_info('hourhand_outbox') where {condition})")
        }
    }
}

/// The flaws that lose rows, or let them wait unnoticed.
fn fatal_flaws(dialect: SqlDialect) -> Vec<OutboxSchemaFlaw> {
    let column_flaw = |message, condition: &str| OutboxSchemaFlaw {
        condition: column_exists_sql(dialect, condition),
        message,
    };
    // Counts for how many of select, update and delete the user has such a policy.
    let count_commands = |policy_filter: &str, operator: &str| {
        format!(
            "(select count(distinct verb) from pg_policy, unnest(array['r', 'w', 'd']) verb \
             where polrelid = 'hourhand_outbox'::regclass and {policy_filter} polcmd::text in (verb, '*') \
             and pg_get_expr(polqual, polrelid) {operator} 'true' \
             and exists (select from unnest(polroles) who where case who when 0 then true else pg_has_role(who, 'usage') end))"
        )
    };

    match dialect {
        SqlDialect::Postgres => vec![
            column_flaw(
                WRONG_TIME_TYPE,
                "attname in ('created_at', 'sent_at') and (atttypid <> 'timestamptz'::regtype or atttypmod in (0, 1, 2))",
            ),
            column_flaw(
                WRONG_ERROR_TYPE,
                &format!(
                    "attname = 'error' and atttypmod >= 0 and atttypmod - 4 < {ERROR_BYTES_MAX}"
                ),
            ),
            column_flaw(
                NULLABLE_STATE,
                "attname = 'state' and not attnotnull and (select relkind <> 'v' from pg_class where oid = attrelid)",
            ),
            OutboxSchemaFlaw {
                condition: format!(
                    "row_security_active('hourhand_outbox') and ({} < 3 or {} > 0)",
                    count_commands("polpermissive and", "="),
                    count_commands("not polpermissive and", "<>")
                ),
                message: ROW_SECURITY,
            },
        ],
        SqlDialect::Mysql => vec![
            column_flaw(
                WRONG_TIME_TYPE,
                "column_name in ('created_at', 'sent_at') and (data_type <> 'timestamp' or datetime_precision < 3)",
            ),
            column_flaw(
                WRONG_ERROR_TYPE,
                &format!("column_name = 'error' and character_maximum_length < {ERROR_BYTES_MAX}"),
            ),
            column_flaw(
                NULLABLE_STATE,
                "column_name = 'state' and is_nullable = 'YES'",
            ),
            OutboxSchemaFlaw {
                condition: mysql_catalog_exists_sql("tables", "engine <> 'InnoDB'"),
                message: "expected the engine InnoDB, which can roll back",
            },
        ],
        SqlDialect::Sqlite => vec![
            column_flaw(NULLABLE_STATE, "name = 'state' and not \"notnull\""),
            column_flaw(
                "expected integer primary key for the column seq",
                "name = 'seq' and (pk = 0 or lower(type) <> 'integer')",
            ),
        ],
    }
}

fn missing_index_flaw(dialect: SqlDialect) -> OutboxSchemaFlaw {
    let lacks = |column: &str| match dialect {
        SqlDialect::Postgres => format!(
            "not exists (select from pg_index join pg_attribute on attrelid = indrelid and attnum = indkey[0] \
             where indrelid = 'hourhand_outbox'::regclass and attname = '{column}')"
        ),
        SqlDialect::Mysql => format!(
            "not {}",
            mysql_catalog_exists_sql(
                "statistics",
                &format!("seq_in_index = 1 and column_name = '{column}'")
            )
        ),
        SqlDialect::Sqlite => format!(
            "not exists (select 1 from sqlite_schema where tbl_name = 'hourhand_outbox' and type = 'index' and sql like '%(%{column}%')"
        ),
    };

    OutboxSchemaFlaw {
        condition: format!("({}) or ({})", lacks("state"), lacks("sent_at")),
        message: MISSING_INDEXES,
    }
}

fn mysql_catalog_exists_sql(view: &str, condition: &str) -> String {
    format!(
        "exists (select 1 from information_schema.{view} where table_schema = database() and table_name = 'hourhand_outbox' \
         and {condition})"
    )
}

impl OutboxTableConnection {
    /// Checks the table and the user's rights. Returns whether the table has the column `result`.
    pub(super) async fn check(&mut self) -> Result<bool, SqlDriverError> {
        self.select_rows("sent_at is null and state = 0 and false", 1)
            .await?;
        if let Some(flaw) = self
            .first_present_flaw(&fatal_flaws(self.sql.dialect))
            .await?
        {
            return Err(SqlDriverError::Invalid(flaw.to_owned()));
        }

        let has_result = self.detect_result_column().await?;
        // In SQLite, a write would lock the whole file.
        if self.sql.dialect != SqlDialect::Sqlite {
            self.check_write_rights(has_result).await?;
        }
        Ok(has_result)
    }

    async fn detect_result_column(&mut self) -> Result<bool, SqlDriverError> {
        let condition = match self.sql.dialect {
            SqlDialect::Postgres => {
                "attname = 'result' and atttypid in ('text'::regtype, 'varchar'::regtype) and atttypmod not between 0 and 19"
            }
            SqlDialect::Mysql => "column_name = 'result' and character_maximum_length >= 16",
            SqlDialect::Sqlite => "name = 'result'",
        };

        let select = format!("select {}", column_exists_sql(self.sql.dialect, condition));
        Ok(self.read_integers(&select).await? == [1])
    }

    /// Runs updates and a delete that match no row.
    async fn check_write_rights(&mut self, has_result: bool) -> Result<(), SqlDriverError> {
        let update = self
            .sql
            .update("state = 0, sent_at = null, error = null", &[0]);
        for statement in [update, self.sql.delete(&[0])] {
            self.write(&format!("{statement} and false"), &[]).await?;
        }

        if has_result {
            let probe = format!("{} and false", self.sql.update("result = null", &[0]));
            self.write(&probe, &[]).await.map_err(|error| match error {
                SqlDriverError::Failed(_) => {
                    SqlDriverError::Invalid(format!("{error}: {MISSING_RESULT_GRANT}"))
                }
                other => other,
            })?;
        }
        Ok(())
    }

    pub(super) async fn performance_warnings(
        &mut self,
    ) -> Result<Vec<&'static str>, SqlDriverError> {
        let mut warnings = Vec::new();
        warnings.extend(
            self.first_present_flaw(&[missing_index_flaw(self.sql.dialect)])
                .await?,
        );

        if self.sql.dialect == SqlDialect::Sqlite {
            // SQLite counts this pragma as a write, although it takes no lock.
            let mut answer = write_internal(&mut self.slot, "pragma journal_mode", &[]).await?;
            let journal_mode = answer.values.pop().map(into_bytes);
            if journal_mode.as_deref() != Some(b"wal") {
                warnings.push(NOT_IN_WAL_MODE);
            }
        }
        Ok(warnings)
    }

    /// The message of the first of these flaws that the table has.
    async fn first_present_flaw(
        &mut self,
        flaws: &[OutboxSchemaFlaw],
    ) -> Result<Option<&'static str>, SqlDriverError> {
        let conditions: Vec<&str> = flaws.iter().map(|flaw| flaw.condition.as_str()).collect();
        let select = format!("select {}", conditions.join(", "));
        let answers = self.read_integers(&select).await?;

        let present = flaws.iter().zip(answers).find(|(_, answer)| *answer == 1);
        Ok(present.map(|(flaw, _)| flaw.message))
    }
}
