//! `outbox`: lists, retries and deletes rows of an outbox table. That needs the application's database, and no store.

mod take;

use std::sync::Arc;

use clap::{Args, Subcommand, ValueEnum};
use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::actions;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_core::names::Name;
use hourhand_sql::SqlDriverError;
use hourhand_sql::outbox::{self, OutboxRow, OutboxRowState};
use hourhand_util::phrases::{abbreviated_list, human_duration};
use hourhand_util::units::rfc3339;
use serde::Serialize;
use serde_json::json;

use super::listing::PAGE_MAX;
use crate::context::CommandContext;
use crate::print::output::print_note;
use crate::print::table::TextTable;

/// How many characters of a job the table shows.
const JOB_CHARS_SHOWN: usize = 200;

/// Commands of `outbox`.
#[derive(Debug, Subcommand)]
pub enum OutboxCommand {
    /// List refused or ignored rows with their reasons, or waiting rows
    List {
        /// A database of the settings file; needed if several have an outbox
        database: Option<String>,
        /// Which rows to list
        #[arg(long, default_value = "refused")]
        state: OutboxRowStateFilter,
        /// Maximum number of rows to list, 1 to 1000
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=PAGE_MAX))]
        limit: u64,
        /// Continue an earlier list: the cursor that it printed
        #[arg(long)]
        cursor: Option<i64>,
    },
    /// Retry refused rows
    ///
    /// First correct the row or the setting, or a runner refuses the row again. If one of the rows is not a refused row,
    /// the command changes nothing, and exits with 3.
    #[command(override_usage = "hourhand outbox retry [OPTIONS] [DATABASE] <ROW...|--all>")]
    Retry(OutboxRowSelectionArgs),
    /// Delete refused rows
    ///
    /// If one of the rows is not a refused row, the command changes nothing, and exits with 3.
    #[command(override_usage = "hourhand outbox delete [OPTIONS] [DATABASE] <ROW...|--all>")]
    Delete(OutboxRowSelectionArgs),
    /// Make this store the owner of an outbox table
    ///
    /// Only the owner's runners read a table. Use this command after you have moved to another store or namespace, and
    /// stop the old runners first. If the table has sent rows that this store doesn't have, the command changes nothing,
    /// and exits with 4.
    Take {
        /// A database of the settings file; needed if several have an outbox
        database: Option<String>,
        /// Enqueue those rows again, even if their jobs have run in the other store
        #[arg(long)]
        resend: bool,
    },
}

/// The states that can be listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutboxRowStateFilter {
    /// Rows that a runner has refused
    Refused,
    /// Rows that no runner has taken yet
    Waiting,
    /// Sent rows that had no effect: the id was taken, or the job was not found or had started
    Ignored,
}

/// Which refused rows to change.
#[derive(Debug, Args)]
pub struct OutboxRowSelectionArgs {
    /// Row numbers, from the column `seq`. If several databases have an outbox, name the database first
    #[arg(value_name = "ROW")]
    words: Vec<String>,
    /// All refused rows, without asking for confirmation
    #[arg(long)]
    all: bool,
}

impl OutboxRowSelectionArgs {
    /// The name of the database, if the first word is one, and the numbers of the rows.
    fn database_and_rows(&self, context: &CommandContext) -> (Option<&str>, &[String]) {
        let databases = &context.layers.operator().databases;
        let is_known = |word| databases.keys().any(|name| name.as_str() == word);

        match &self.words[..] {
            [first, rows @ ..] if first.parse::<i64>().is_err() || is_known(first) => {
                (Some(first), rows)
            }
            rows => (None, rows),
        }
    }
}

/// A row in the JSON of `list`.
#[derive(Debug, Serialize)]
struct OutboxRowOut<'a> {
    seq: i64,
    action: &'a str,
    created_at: Option<String>,
    age_ms: u64,
    error: Option<&'a str>,
    job: String,
    is_cut: bool,
}

impl<'a> From<&'a OutboxRow> for OutboxRowOut<'a> {
    fn from(row: &'a OutboxRow) -> Self {
        Self {
            seq: row.seq,
            action: &row.action,
            created_at: (row.created_ms > 0).then(|| rfc3339(row.created_ms)),
            age_ms: row.age().as_millis() as u64,
            error: row.error.as_deref(),
            job: String::from_utf8_lossy(&row.job).into_owned(),
            is_cut: row.is_truncated,
        }
    }
}

/// Runs `outbox`.
pub async fn run(
    context: &mut CommandContext,
    command: &OutboxCommand,
) -> Result<ExitCode, ActionError> {
    hourhand_config::all_problems(&context.layers, &context.machine).into_result(())?;

    let (database, words) = match command {
        OutboxCommand::List { database, .. } | OutboxCommand::Take { database, .. } => {
            (database.as_deref(), &[][..])
        }
        OutboxCommand::Retry(selection) | OutboxCommand::Delete(selection) => {
            selection.database_and_rows(context)
        }
    };
    let table = select_table(context, database)?;

    let result = match *command {
        OutboxCommand::List {
            state,
            limit,
            cursor,
            ..
        } => list_rows(context, &table, state, limit as usize, cursor).await,
        OutboxCommand::Retry(OutboxRowSelectionArgs { all, .. }) => {
            change_rows(
                context,
                &table,
                words,
                all,
                "retried",
                outbox::OutboxTable::retry,
            )
            .await
        }
        OutboxCommand::Delete(OutboxRowSelectionArgs { all, .. }) => {
            change_rows(
                context,
                &table,
                words,
                all,
                "deleted",
                outbox::OutboxTable::delete,
            )
            .await
        }
        OutboxCommand::Take { resend, .. } => take::run(context, &table, resend).await,
    };
    table.close().await;
    result.map(|()| ExitCode::Done)
}

/// The table of the database with this name, or else the only one.
fn select_table(
    context: &CommandContext,
    name: Option<&str>,
) -> Result<outbox::OutboxTable, ActionError> {
    let databases = &context.layers.operator().databases;
    let with_outbox = || {
        databases
            .values()
            .filter(|settings| settings.outbox.is_some())
    };

    let matching: Vec<_> = with_outbox()
        .filter(|settings| name.is_none_or(|name| name == settings.name.as_str()))
        .collect();
    if let [settings] = matching[..] {
        return Ok(outbox::OutboxTable::new(Arc::clone(settings)));
    }

    if with_outbox().next().is_none() {
        return Err(ActionError::usage(
            "expected a database with the setting `outbox`, and the settings have none: name the runners' settings file \
             with --config",
        ));
    }

    // An invalid name is not quoted: it may be a URL with its password.
    let got = match name {
        None => "no name",
        Some(name) if Name::new(name).is_ok() => name,
        Some(_) => "another text",
    };
    let known = abbreviated_list(with_outbox().map(|settings| &settings.name));
    Err(ActionError::usage(format!(
        "expected the name of a database with an outbox ({known}), got {got}"
    )))
}

/// Maps a database error to the command's error. The table's check has the better message for a
/// missing table, column or privilege.
async fn explain_error<T>(
    table: &outbox::OutboxTable,
    result: Result<T, SqlDriverError>,
) -> Result<T, ActionError> {
    let (code, error) = match result {
        Ok(value) => return Ok(value),
        Err(
            error @ (SqlDriverError::Unavailable(_)
            | SqlDriverError::ConnectionLost(_)
            | SqlDriverError::Conflict(_)),
        ) => (ExitCode::Unavailable, error),
        Err(error) => (ExitCode::Failed, table.check().await.err().unwrap_or(error)),
    };
    Err(ActionError {
        code,
        message: format!("database {}: {error}", table.settings().name),
    })
}

async fn list_rows(
    context: &mut CommandContext,
    table: &outbox::OutboxTable,
    filter: OutboxRowStateFilter,
    limit: usize,
    after: Option<i64>,
) -> Result<(), ActionError> {
    // One extra row shows whether there is another page.
    let (rows, empty_text) = match filter {
        OutboxRowStateFilter::Refused => (
            table.list(OutboxRowState::Refused, after, limit + 1).await,
            "no refused rows",
        ),
        OutboxRowStateFilter::Waiting => (
            table.list(OutboxRowState::Waiting, after, limit + 1).await,
            "no waiting rows",
        ),
        OutboxRowStateFilter::Ignored => (
            table.list_ignored(after, limit + 1).await,
            "no ignored rows",
        ),
    };
    let mut rows = explain_error(table, rows).await?;
    let cursor = (rows.len() > limit).then(|| rows[limit - 1].seq.to_string());
    rows.truncate(limit);

    if context.out.is_json() {
        context.out.json_line(&ListPageOut {
            items: rows.iter().map(OutboxRowOut::from).collect(),
            cursor,
        });
        return Ok(());
    }

    let mut text_table = TextTable::new(&["row", "age", "action", "error", "job"]);
    for row in &rows {
        let mut job = String::from_utf8_lossy(&row.job).into_owned();
        if let Some((end, _)) = job.char_indices().nth(JOB_CHARS_SHOWN) {
            job.replace_range(end.., "..");
        }
        let error = row.error.clone().unwrap_or_default();
        text_table.add_row([
            row.seq.to_string(),
            human_duration(row.age()),
            row.action.clone(),
            error,
            job,
        ]);
    }
    text_table.print_page(&mut context.out, empty_text, cursor);
    Ok(())
}

/// Retries or deletes rows, page by page and in the order of their numbers.
async fn change_rows(
    context: &mut CommandContext,
    table: &outbox::OutboxTable,
    row_numbers: &[String],
    all: bool,
    past_verb: &str,
    apply: impl AsyncFn(&outbox::OutboxTable, &[i64]) -> Result<u64, SqlDriverError>,
) -> Result<(), ActionError> {
    let rows = match (row_numbers, all) {
        ([], false) => {
            return Err(ActionError::usage(
                "expected numbers of rows or --all: nothing selects the rows",
            ));
        }
        ([_, ..], true) => {
            return Err(ActionError::usage(
                "expected numbers of rows or --all, got both",
            ));
        }
        ([], true) => explain_error(table, all_refused_rows(table).await).await?,
        (words, false) => parse_refused_rows(table, words, past_verb).await?,
    };

    let mut changed = 0;
    for page in rows.chunks(PAGE_MAX as usize) {
        let with_progress = |error: ActionError| {
            error.with_appended_line(&format!(
                "at least {changed} of {} rows were {past_verb}: `hourhand outbox list` shows the rest",
                rows.len()
            ))
        };
        let count = explain_error(table, apply(table, page).await)
            .await
            .map_err(with_progress)?;
        actions::report_many(
            count,
            format!(
                "outbox rows of database {} {past_verb}",
                table.settings().name
            ),
        );
        changed += count;
    }

    let skipped = (rows.len() as u64).saturating_sub(changed);
    let answer = json!({"database": table.settings().name, past_verb: changed, "skipped": skipped});
    context
        .out
        .json_or_text(&answer, &format!("{changed} {past_verb}"));
    if skipped > 0 {
        print_note(&format!(
            "{skipped} skipped: another command has retried or deleted them"
        ));
    }
    Ok(())
}

/// The rows that are refused now. They are read before any change, so a row that is refused again counts once.
async fn all_refused_rows(table: &outbox::OutboxTable) -> Result<Vec<i64>, SqlDriverError> {
    let mut all = Vec::new();
    loop {
        let page = table
            .list(
                OutboxRowState::Refused,
                all.last().copied(),
                PAGE_MAX as usize,
            )
            .await?;
        all.extend(page.iter().map(|row| row.seq));
        if page.len() < PAGE_MAX as usize {
            return Ok(all);
        }
    }
}

/// Parses and sorts row numbers. Fails unless each is the number of a refused row.
async fn parse_refused_rows(
    table: &outbox::OutboxTable,
    words: &[String],
    past_verb: &str,
) -> Result<Vec<i64>, ActionError> {
    let mut rows = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let Ok(seq) = word.parse::<i64>() else {
            return Err(ActionError::usage(format!(
                "expected numbers of rows, got another text in place {}",
                index + 1
            )));
        };
        rows.push(seq);
    }
    rows.sort_unstable();
    rows.dedup();

    for &seq in &rows {
        let result = table
            .list(OutboxRowState::Refused, seq.checked_sub(1), 1)
            .await;
        let found = explain_error(table, result).await?;
        if found.first().is_none_or(|row| row.seq != seq) {
            return Err(ActionError::not_found(format!(
                "database {} has no refused row {seq}, so nothing was {past_verb}: `hourhand outbox list` has the numbers",
                table.settings().name
            )));
        }
    }
    Ok(rows)
}
