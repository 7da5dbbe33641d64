//! `batch`: lists, shows and deletes batches.

use clap::Subcommand;
use hourhand_admin::json::batch_out::{BatchDeletedOut, BatchOut};
use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::batches::{ScopedBatchStore, sort_and_dedup};
use hourhand_admin::operate::exit::{ActionError, ExitCode};

use super::listing::PAGE_MAX;
use crate::context::CommandContext;
use crate::print::output::escape_line;
use crate::print::table::TextTable;

/// Commands of `batch`.
#[derive(Debug, Subcommand)]
pub enum BatchCommand {
    /// List batches with their job counts
    List {
        /// Stop after about N batches
        #[arg(long, value_name = "N", default_value_t = PAGE_MAX, value_parser = clap::value_parser!(u64).range(1..))]
        limit: u64,
        /// Continue an earlier list: the cursor that it printed
        #[arg(long)]
        cursor: Option<String>,
    },
    /// Show the job counts of a batch, and the last jobs that wait for its end
    Show {
        /// Name of the batch
        name: String,
    },
    /// Delete the job counts of a batch, so that its name starts again at 0. The jobs stay
    ///
    /// The exit code is 4 while a job of the batch hasn't ended, or a last job waits for the batch.
    Delete {
        /// Name of the batch
        name: String,
    },
}

/// Runs `batch`.
pub async fn run(
    context: &mut CommandContext,
    command: &BatchCommand,
) -> Result<ExitCode, ActionError> {
    let store = context.open_store()?;
    let batches = ScopedBatchStore::new(&*store, None);

    match command {
        BatchCommand::List { limit, cursor } => {
            list_batches(context, &batches, *limit, cursor.clone()).await?
        }
        BatchCommand::Show { name } => show_batch(context, &batches, name).await?,
        BatchCommand::Delete { name } => {
            batches.delete(name).await?;
            context
                .out
                .json_or_text(&BatchDeletedOut::new(name), &format!("{name} deleted"));
        }
    }
    Ok(ExitCode::Done)
}

async fn list_batches(
    context: &mut CommandContext,
    batches: &ScopedBatchStore<'_>,
    limit: u64,
    mut cursor: Option<String>,
) -> Result<(), ActionError> {
    let mut all = Vec::new();
    loop {
        let remaining = limit - all.len() as u64;
        let page = batches
            .page(remaining.min(PAGE_MAX) as usize, cursor)
            .await?;
        all.extend(page.items);
        cursor = page.cursor;
        if cursor.is_none() || all.len() as u64 >= limit {
            break;
        }
    }
    sort_and_dedup(&mut all);

    if context.out.is_json() {
        context.out.json_line(&ListPageOut {
            items: all.iter().map(BatchOut::from).collect(),
            cursor,
        });
        return Ok(());
    }

    let mut table = TextTable::new(&[
        "name",
        "state",
        "jobs",
        "open",
        "completed",
        "dead",
        "cancelled",
        "changed",
    ]);
    for batch in &all {
        let out = BatchOut::from(batch);
        table.add_row([
            batch.name.clone(),
            batch.state.as_str().to_owned(),
            out.jobs.to_string(),
            batch.open.to_string(),
            batch.completed.to_string(),
            batch.dead.to_string(),
            batch.cancelled.to_string(),
            out.changed_at.unwrap_or_default(),
        ]);
    }
    table.print_page(&mut context.out, "no batches", cursor);
    Ok(())
}

async fn show_batch(
    context: &mut CommandContext,
    batches: &ScopedBatchStore<'_>,
    name: &str,
) -> Result<(), ActionError> {
    let batch = batches.find(name).await?;
    let out = BatchOut::from(&batch);
    if context.out.is_json() {
        context.out.json_line(&out);
        return Ok(());
    }

    let mut fields = vec![
        ("name", escape_line(&batch.name)),
        ("state", batch.state.as_str().to_owned()),
        ("jobs", out.jobs.to_string()),
        ("open", batch.open.to_string()),
        ("completed", batch.completed.to_string()),
        ("dead", batch.dead.to_string()),
        ("cancelled", batch.cancelled.to_string()),
    ];
    if let Some(changed_at) = out.changed_at {
        fields.push(("changed", changed_at));
    }
    for job in &batch.last_jobs {
        fields.push(("last job", format!("{} in queue {}", job.id, job.queue)));
    }

    context.out.fields(11, fields);
    Ok(())
}
