//! `spool`: lists, drains and deletes jobs that wait on this machine for the store.

use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_client::{
    Client, DrainError, Spool, SpoolCounts, SpoolDeleteOutcome, SpoolDrainSummary, SpoolEntry,
};
use hourhand_config::{SpoolSettings, StoreSettings, setup};
use hourhand_core::names::{JobId, Name};
use hourhand_store::StoreError;
use hourhand_util::units::rfc3339;
use serde::Serialize;
use serde_json::json;

use crate::context::CommandContext;
use crate::input::args::parse_filter;
use crate::print::output::{escape_line, print_note};
use crate::print::table::TextTable;

/// The pause between two attempts while another process is draining.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Commands of `spool`.
#[derive(Debug, Subcommand)]
pub enum SpoolCommand {
    /// List the jobs in the spool, in order
    List {
        /// Maximum number of jobs to list, 1 to 1000
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=1000))]
        limit: u64,
        /// Continue an earlier list: the cursor that it printed
        #[arg(long)]
        cursor: Option<String>,
    },
    /// Send the jobs in the spool to the store, in order
    ///
    /// The exit code is 1 if the spool has jobs that the store has refused.
    Drain {
        /// Also send jobs for stores with other addresses: use it if the address of the store has changed
        #[arg(long)]
        all: bool,
    },
    /// Delete jobs that the store has refused
    Delete {
        /// Ids of the jobs
        #[arg(required = true)]
        id: Vec<JobId>,
        /// Queue of the jobs
        #[arg(long, value_parser = parse_filter::<Name>)]
        queue: Option<Name>,
        /// Also delete jobs that still wait, which are then never enqueued
        #[arg(long)]
        waiting: bool,
    },
}

/// Runs `spool`.
pub async fn run(
    context: &mut CommandContext,
    command: &SpoolCommand,
) -> Result<ExitCode, ActionError> {
    let settings = SpoolSettings::resolve(&context.layers, &context.machine)?;
    let spool = setup::build_spool(&settings);
    match command {
        SpoolCommand::List { limit, cursor } => {
            list_spooled_jobs(context, &spool, *limit, cursor.as_deref())
        }
        SpoolCommand::Drain { all } => drain_spool(context, spool, *all).await,
        SpoolCommand::Delete { id, queue, waiting } => {
            delete_spooled_jobs(context, &spool, id, queue.as_ref(), *waiting)
        }
    }
}

/// A job in the spool.
#[derive(Debug, Serialize)]
struct SpooledJobOut<'a> {
    id: &'a str,
    queue: &'a str,
    kind: &'a str,
    state: &'static str,
    store: &'a str,
    accepted_at: String,
    due_at: String,
    payload_bytes: u64,
    /// Why the store refused it.
    reason: Option<&'a str>,
}

impl<'a> From<&'a SpoolEntry> for SpooledJobOut<'a> {
    fn from(entry: &'a SpoolEntry) -> Self {
        Self {
            id: &entry.id,
            queue: &entry.queue,
            kind: &entry.kind,
            state: if entry.aside.is_some() {
                "set_aside"
            } else {
                "waiting"
            },
            store: &entry.store,
            accepted_at: rfc3339(entry.accepted_ms),
            due_at: rfc3339(entry.due_ms),
            payload_bytes: entry.payload_bytes,
            reason: entry.aside.as_deref(),
        }
    }
}

fn list_spooled_jobs(
    context: &mut CommandContext,
    spool: &Spool,
    limit: u64,
    cursor: Option<&str>,
) -> Result<ExitCode, ActionError> {
    let after = match cursor {
        None => 0,
        Some(text) => parse_cursor(text).ok_or_else(|| {
            ActionError::usage(format!(
                "--cursor: expected the cursor of an earlier list, got {text:?}"
            ))
        })?,
    };

    let entries = spool.list(after, limit)?;
    let is_page_full = entries.len() as u64 == limit;
    let cursor = match entries.last() {
        Some(last) if is_page_full => Some(last.place.to_string()),
        _ => None,
    };

    let items: Vec<SpooledJobOut<'_>> = entries.iter().map(SpooledJobOut::from).collect();
    if context.out.is_json() {
        context.out.json_line(&ListPageOut { items, cursor });
        return Ok(ExitCode::Done);
    }

    let mut table = TextTable::new(&[
        "id", "queue", "kind", "state", "accepted", "due", "store", "reason",
    ]);
    for item in items {
        let reason = item.reason.unwrap_or_default();
        table.add_row([
            item.id,
            item.queue,
            item.kind,
            item.state,
            &item.accepted_at,
            &item.due_at,
            item.store,
            reason,
        ]);
    }
    table.print_page(&mut context.out, "the spool is empty", cursor);
    Ok(ExitCode::Done)
}

/// Parses a cursor into a position in the spool. The file stores positions as `i64`, so larger values are invalid.
fn parse_cursor(cursor: &str) -> Option<u64> {
    let position: u64 = cursor.parse().ok()?;
    i64::try_from(position).is_ok().then_some(position)
}

/// The error for a drain that a store error has interrupted, with the counts so far.
fn interrupted_drain_error(error: StoreError, sent: u64, waiting: u64) -> ActionError {
    let mut error = ActionError::from(error);
    error.message = format!(
        "{}\n{sent} drained; {waiting} still wait in the spool, and none is lost",
        escape_line(&error.message)
    );
    error
}

/// The JSON answer of `spool drain`.
#[derive(Serialize)]
struct SpoolDrainedOut {
    drained: u64,
    set_aside: u64,
    left: u64,
    for_other_stores: u64,
}

fn jobs_for_other_stores(counts: &SpoolCounts) -> u64 {
    counts.others.iter().map(|(_, jobs)| jobs).sum()
}

async fn drain_spool(
    context: &mut CommandContext,
    spool: Spool,
    all: bool,
) -> Result<ExitCode, ActionError> {
    let settings = StoreSettings::resolve(&context.layers)?;
    let mut store = setup::open_store(&settings)?;
    let before = spool.rest(&store.address())?;
    let has_jobs_to_send = before.waiting > 0 || (all && !before.others.is_empty());
    if has_jobs_to_send && settings.missing_file().is_some() {
        store = context.open_or_create_store()?;
    }

    let client = Client::new(Arc::clone(&store));
    client.set_spool(Some(spool.clone()));
    let result = loop {
        match client.drain_with_refusal(None, all).await {
            Err(DrainError::Busy) => tokio::time::sleep(BUSY_RETRY_INTERVAL).await,
            result => break result,
        }
    };

    let after = spool.rest(&store.address())?;
    let unsent = |counts: &SpoolCounts| {
        let others = if all {
            jobs_for_other_stores(counts)
        } else {
            0
        };
        counts.waiting + others
    };
    let drained = match result {
        Ok((drained, None)) => drained,
        Ok((drained, Some(refusal))) => {
            return Err(interrupted_drain_error(
                refusal,
                drained.sent,
                unsent(&after),
            ));
        }
        Err(DrainError::Spool(error)) => return Err(error.into()),
        Err(DrainError::Busy) => SpoolDrainSummary::default(),
        Err(DrainError::Store(error)) => {
            let no_longer_waiting = unsent(&before).saturating_sub(unsent(&after));
            let refused = after.aside.saturating_sub(before.aside);
            let sent = no_longer_waiting.saturating_sub(refused);
            return Err(interrupted_drain_error(error, sent, unsent(&after)));
        }
    };

    let answer = SpoolDrainedOut {
        drained: drained.sent,
        set_aside: drained.set_aside,
        left: after.waiting,
        for_other_stores: jobs_for_other_stores(&after),
    };
    context
        .out
        .json_or_text(&answer, &format!("{} drained", drained.sent));

    for (other, jobs) in &after.others {
        print_note(&format!(
            "{jobs} wait for {}: name that store with --store, or use --all if it is this store at an old address",
            escape_line(other)
        ));
    }
    if after.aside > 0 {
        print_note(&format!(
            "the store refused {}: hourhand spool list shows why",
            after.aside
        ));
        return Ok(ExitCode::Failed);
    }
    Ok(ExitCode::Done)
}

fn delete_spooled_jobs(
    context: &mut CommandContext,
    spool: &Spool,
    ids: &[JobId],
    queue: Option<&Name>,
    include_waiting: bool,
) -> Result<ExitCode, ActionError> {
    let mut answers = Vec::with_capacity(ids.len());
    let mut highest_code = ExitCode::Done;
    for id in ids {
        let outcome = spool.delete(queue.map(Name::as_str), id.as_str(), include_waiting)?;
        let (result, code, message) = match outcome {
            SpoolDeleteOutcome::Deleted(_) => ("deleted", ExitCode::Done, format!("{id} deleted")),
            SpoolDeleteOutcome::NotFound => (
                "not_found",
                ExitCode::NotFound,
                format!("there is no job {id} in the spool"),
            ),
            SpoolDeleteOutcome::Waiting => (
                "conflict",
                ExitCode::Conflict,
                format!("{id} still waits for the store: --waiting deletes it too"),
            ),
            SpoolDeleteOutcome::Ambiguous(queues) => (
                "ambiguous",
                ExitCode::Conflict,
                format!(
                    "{id} is in several queues: name the queue, one of {}",
                    queues.join(", ")
                ),
            ),
        };

        highest_code = highest_code.max(code);
        answers.push(json!({ "id": id.as_str(), "result": result }));
        if code != ExitCode::Done {
            print_note(&format!("error: {message}"));
        } else if !context.out.is_json() {
            context.out.line(&message);
        }
    }

    if context.out.is_json() {
        context.out.json_line(&answers);
    }
    Ok(highest_code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_out_of_range_is_refused() {
        assert_eq!(parse_cursor("0"), Some(0));
        assert_eq!(parse_cursor("9223372036854775807"), Some(u64::MAX / 2));
        for text in [
            "9223372036854775808",
            "18446744073709551615",
            "18446744073709551616",
            "-1",
            "x",
            "",
        ] {
            assert_eq!(parse_cursor(text), None, "{text}");
        }
    }
}
