//! `dead`: lists, counts, retries and deletes dead letters.
//!
//! Retrying or deleting many goes page by page. After an interruption, run the same command again. Jobs that die after
//! the command has started are left alone.

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum};
use hourhand_admin::operate::aliases::stored_name_of_flag;
use hourhand_admin::operate::bulk::{BulkChangeCounts, change_all, cutoff_ms};
use hourhand_admin::operate::dead::{
    DeadLetterCountAndTimeRange, NO_ERROR_GROUP, coarse_error_group, error_group,
};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{JobChange, JobListQuery, Store};
use hourhand_util::units::rfc3339;
use serde::Serialize;

use super::action::{self, KeepOrFreeJobIds};
use super::listing::{self, PAGE_MAX};
use crate::context::CommandContext;
use crate::input::args::{PageArgs, parse_filter, parse_since};
use crate::print::output::print_note;
use crate::print::progress::ProgressReporter;
use crate::print::table::TextTable;

/// Commands of `dead`.
#[derive(Debug, Subcommand)]
pub enum DeadLetterCommand {
    /// List dead letters, or count them by day, kind, error or message
    ///
    /// `--by message` and the dashboard group dead letters by the reason and the first line of the error. If that line ends
    /// with a colon, as in a panic, the second line counts too.
    ///
    /// Ids and numbers become `#`, but codes stay, as in `HTTP 402 for order #`. A code has up to 5 characters and follows
    /// a word such as `HTTP`, `status`, `code`, `exit`, `error` or `SQLSTATE`. The numbers 400 to 599 also stay at the
    /// start, after a colon, in parentheses, or after a word such as `returned`.
    List {
        /// Count them instead, grouped by day, kind, error or message
        #[arg(long, conflicts_with_all = ["limit", "cursor"])]
        by: Option<DeadLetterGrouping>,
        #[command(flatten)]
        filter: DeadLetterFilterArgs,
        #[command(flatten)]
        page: PageArgs,
    },
    /// Run dead letters again. They keep their ids, and their attempts count from 1 again
    ///
    /// Jobs are retried in the order of the given ids, or else the oldest first. So the jobs of an ordering key keep their
    /// order. `--all` and filters leave out a job whose id a newer job has taken: name it to retry it.
    Retry(DeadLetterSelectionArgs),
    /// Delete dead letters
    Delete(DeadLetterSelectionArgs),
}

/// How dead letters are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DeadLetterGrouping {
    /// The day (UTC) of their last attempt
    Day,
    /// The kind
    Kind,
    /// The reason and the first line of the error, with ids and numbers as #. Status codes stay, except with --json
    Error,
    /// The error as the dashboard groups it: status codes and the message of a panic stay
    Message,
}

/// Which dead letters to list.
#[derive(Debug, Args)]
pub struct DeadLetterFilterArgs {
    /// Only dead letters of this kind
    #[arg(long, value_parser = parse_filter::<Name>)]
    kind: Option<Name>,
    /// Only dead letters in this queue
    #[arg(long, value_parser = parse_filter::<Name>)]
    queue: Option<Name>,
    /// Only dead letters whose reason or message contains this text, or a group of `dead list --by error`
    #[arg(long, value_name = "TEXT", value_parser = parse_filter::<String>)]
    error: Option<String>,
    /// Only dead letters since this time: a timestamp, or a duration back from now
    #[arg(long, value_name = "WHEN", value_parser = parse_filter::<String>)]
    since: Option<String>,
}

/// Which dead letters to change.
#[derive(Debug, Args)]
pub struct DeadLetterSelectionArgs {
    /// Ids of the jobs
    #[arg(conflicts_with_all = ["kind", "error", "since", "all"])]
    id: Vec<JobId>,
    #[command(flatten)]
    filter: DeadLetterFilterArgs,
    /// All dead letters, or all in the queue with --queue
    #[arg(long, conflicts_with_all = ["kind", "error", "since"])]
    all: bool,
}

/// Maximum number of groups. Further dead letters are counted as one group.
const GROUPS_MAX: usize = 10_000;

/// Runs `dead`.
pub async fn run(
    context: &mut CommandContext,
    command: &DeadLetterCommand,
) -> Result<ExitCode, ActionError> {
    match command {
        DeadLetterCommand::List { by, filter, page } => {
            list_dead_letters(context, *by, filter, page).await
        }
        DeadLetterCommand::Retry(selection) => {
            change_dead_letters(context, JobChange::RequeueDead, selection).await
        }
        DeadLetterCommand::Delete(selection) => {
            change_dead_letters(context, JobChange::DeleteDead, selection).await
        }
    }
}

async fn dead_letter_query(
    store: &dyn Store,
    filter: &DeadLetterFilterArgs,
    since_ms: Option<u64>,
) -> Result<JobListQuery, ActionError> {
    Ok(JobListQuery {
        queue: stored_name_of_flag(store, filter.queue.as_ref(), None).await?,
        kind: stored_name_of_flag(store, filter.kind.as_ref(), None).await?,
        states: vec![JobState::Dead],
        error: filter.error.clone(),
        since_ms,
        limit: PAGE_MAX as usize,
        ..JobListQuery::default()
    })
}

async fn list_dead_letters(
    context: &mut CommandContext,
    by: Option<DeadLetterGrouping>,
    filter: &DeadLetterFilterArgs,
    page: &PageArgs,
) -> Result<ExitCode, ActionError> {
    let since = parse_since(filter.since.as_deref())?;
    let store = context.open_store()?;
    let mut query = dead_letter_query(&*store, filter, since.resolve_ms(&*store).await?).await?;
    let Some(by) = by else {
        query.cursor.clone_from(&page.cursor);
        return listing::print_jobs(
            context,
            &*store,
            query,
            &JobSearchFilter::default(),
            page.limit,
        )
        .await;
    };

    // People need the status codes. Programs rely on the groups without them.
    let grouping = if matches!(by, DeadLetterGrouping::Error) && !context.out.is_json() {
        DeadLetterGrouping::Message
    } else {
        by
    };
    let mut groups = DeadLetterGroups::default();
    loop {
        let page = JobSearchFilter::default()
            .list(&*store, &query, |_| true)
            .await?;
        for view in &page.items {
            groups.add(group_key(grouping, view), died_at_ms(view));
        }
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            break;
        }
    }

    groups.print(context, by);
    Ok(ExitCode::Done)
}

#[derive(Debug, Default)]
struct DeadLetterGroups(BTreeMap<String, DeadLetterCountAndTimeRange>);

impl DeadLetterGroups {
    fn add(&mut self, key: String, at_ms: u64) {
        let key = if self.0.len() < GROUPS_MAX || self.0.contains_key(&key) {
            key
        } else {
            NO_ERROR_GROUP.to_owned()
        };
        self.0
            .entry(key)
            .or_insert_with(|| DeadLetterCountAndTimeRange::starting_at(at_ms))
            .add(at_ms);
    }

    /// Prints the groups: days in order, others with the largest first.
    fn print(self, context: &mut CommandContext, by: DeadLetterGrouping) {
        let column = match by {
            DeadLetterGrouping::Day => "day",
            DeadLetterGrouping::Kind => "kind",
            DeadLetterGrouping::Error => "error",
            DeadLetterGrouping::Message => "message",
        };
        let mut groups: Vec<(String, DeadLetterCountAndTimeRange)> = self.0.into_iter().collect();
        if by != DeadLetterGrouping::Day {
            groups.sort_by(|(a_key, a), (b_key, b)| {
                b.count.cmp(&a.count).then_with(|| a_key.cmp(b_key))
            });
        }

        if context.out.is_json() {
            let items: Vec<DeadLetterGroupOut> = groups
                .into_iter()
                .map(|(key, group)| DeadLetterGroupOut {
                    key: BTreeMap::from([(column, key)]),
                    count: group.count,
                    first_at: rfc3339(group.first_ms),
                    last_at: rfc3339(group.last_ms),
                })
                .collect();
            listing::print_json_list(context, items);
            return;
        }

        let mut table = TextTable::new(&["count", column, "first", "last"]).without_truncation();
        for (key, group) in groups {
            table.add_row([
                group.count.to_string(),
                key,
                rfc3339(group.first_ms),
                rfc3339(group.last_ms),
            ]);
        }
        table.print(&mut context.out, "no dead letters");
    }
}

/// One group: `{"kind": ..., "count", "first_at", "last_at"}`.
#[derive(Debug, Serialize)]
struct DeadLetterGroupOut {
    #[serde(flatten)]
    key: BTreeMap<&'static str, String>,
    count: u64,
    first_at: String,
    last_at: String,
}

fn died_at_ms(view: &JobView) -> u64 {
    view.ended_us.unwrap_or_default() / 1_000
}

fn group_key(by: DeadLetterGrouping, view: &JobView) -> String {
    match by {
        DeadLetterGrouping::Day => rfc3339(died_at_ms(view))[.."YYYY-MM-DD".len()].to_owned(),
        DeadLetterGrouping::Kind => view.job.kind.to_string(),
        DeadLetterGrouping::Error => coarse_error_group(view),
        DeadLetterGrouping::Message => error_group(view),
    }
}

/// The answer: counts of dead letters.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
struct DeadLettersChangedOut {
    #[serde(skip_serializing_if = "Option::is_none")]
    requeued: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<u64>,
    /// Dead letters that another command has changed, or that are newer than this command.
    skipped: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Retries or deletes the selected dead letters. `change_until` builds the change from a cutoff
/// time: jobs that died later are skipped.
async fn change_dead_letters(
    context: &mut CommandContext,
    change_until: fn(u64) -> JobChange,
    selection: &DeadLetterSelectionArgs,
) -> Result<ExitCode, ActionError> {
    let filter = &selection.filter;
    if !selection.id.is_empty() {
        let change = change_until(u64::MAX);
        let queue = filter.queue.as_ref();
        return action::change_jobs(
            context,
            change,
            &selection.id,
            queue,
            KeepOrFreeJobIds::Keep,
        )
        .await;
    }

    let has_filter = filter.kind.is_some() || filter.error.is_some() || filter.since.is_some();
    if !selection.all && !has_filter {
        return Err(ActionError::usage(
            "expected ids, --kind, --error, --since or --all: nothing selects the dead letters",
        ));
    }

    let since = parse_since(filter.since.as_deref())?;
    let store = context.open_store()?;
    let query = dead_letter_query(&*store, filter, since.resolve_ms(&*store).await?).await?;
    // Jobs that die later, maybe because of this retry, are not selected.
    let change = change_until(cutoff_ms(&*store).await?);

    let progress = ProgressReporter::start();
    let report_progress = |counts: BulkChangeCounts| {
        progress.report(counts.done, change.done());
        true
    };
    let (counts, result) = change_all(
        &*store,
        change,
        &context.machine.job_source(),
        query,
        &JobSearchFilter::default(),
        |_| true,
        report_progress,
    )
    .await;
    drop(progress);

    print_change_counts(context, change, counts);
    if result.is_err() {
        print_note("run the same command again for the rest");
    }
    result.map(|()| ExitCode::Done)
}

fn print_change_counts(context: &mut CommandContext, change: JobChange, counts: BulkChangeCounts) {
    let BulkChangeCounts {
        done,
        changed_meanwhile,
        died_later,
        ..
    } = counts;
    let answer = DeadLettersChangedOut {
        requeued: matches!(change, JobChange::RequeueDead(_)).then_some(done),
        deleted: matches!(change, JobChange::DeleteDead(_)).then_some(done),
        skipped: changed_meanwhile + died_later,
        warning: counts.warning(),
    };
    let verb = if answer.requeued.is_some() {
        "requeued"
    } else {
        "deleted"
    };
    context.out.json_or_text(&answer, &format!("{done} {verb}"));

    if let Some(warning) = answer.warning {
        print_note(&format!("warning: {warning}"));
    }
    if changed_meanwhile > 0 {
        print_note(&format!(
            "{changed_meanwhile} skipped: another command has retried or deleted them"
        ));
    }
    if died_later > 0 {
        print_note(&format!(
            "{died_later} skipped: they died after this command started, or while the store's clock was ahead. Name their ids to include them"
        ));
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::dead_job;

    use super::*;

    #[test]
    fn dead_letters_are_counted_by_day_kind_and_error() {
        let view = dead_job();
        assert_eq!(group_key(DeadLetterGrouping::Day, &view), "2026-12-01");
        assert_eq!(group_key(DeadLetterGrouping::Kind, &view), "order_close");
        assert_eq!(
            group_key(DeadLetterGrouping::Error, &view),
            "panic: bad id #"
        );
    }

    #[test]
    fn groups_are_bounded() {
        let mut groups = DeadLetterGroups::default();
        for n in 0..GROUPS_MAX as u64 + 5 {
            groups.add(n.to_string(), n);
        }
        groups.add("3".to_owned(), 50_000);
        assert_eq!(groups.0.len(), GROUPS_MAX + 1);
        assert_eq!(groups.0[NO_ERROR_GROUP].count, 5);
        assert_eq!(
            (
                groups.0["3"].count,
                groups.0["3"].first_ms,
                groups.0["3"].last_ms
            ),
            (2, 3, 50_000)
        );
    }
}
