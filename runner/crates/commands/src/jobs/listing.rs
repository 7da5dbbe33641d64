//! Lists of jobs, read from the store page by page.
//!
//! A JSON list is streamed. If the store fails midway, the list is still closed: the JSON stays valid, and its cursor
//! continues from there.

use hourhand_admin::json::job_out::{JobOut, ListPageOut};
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_admin::operate::search::JobSearchFilter;
use hourhand_core::job::JobView;
use hourhand_store::{FindJobs, JobListQuery, Page, StoreError};
use serde::Serialize;

use crate::context::CommandContext;
use crate::print::progress::ProgressReporter;
use crate::print::show::{add_job_row, job_table};

/// Maximum number of items in one page of a store.
pub(crate) const PAGE_MAX: u64 = 1_000;

/// Lists at most `limit` jobs, from the cursor of `query` on.
pub async fn print_jobs(
    context: &mut CommandContext,
    store: &dyn FindJobs,
    query: JobListQuery,
    filter: &JobSearchFilter,
    limit: u64,
) -> Result<ExitCode, ActionError> {
    if context.out.is_json() {
        stream_jobs_as_json(context, store, query, filter, limit).await
    } else {
        print_jobs_as_table(context, store, query, filter, limit).await
    }
}

/// Reads the next page, with at most `jobs_max` jobs. If few jobs match the filter, it scans more than that.
async fn read_page(
    store: &dyn FindJobs,
    query: &JobListQuery,
    filter: &JobSearchFilter,
    jobs_max: u64,
) -> Result<Page<JobView>, StoreError> {
    let jobs_max = jobs_max.min(PAGE_MAX) as usize;
    let mut query = query.clone();
    query.limit = if filter.matches_most_jobs() {
        jobs_max
    } else {
        PAGE_MAX as usize
    };

    // A page can't be cut, because its cursor would skip the rest.
    loop {
        let page = filter.list(store, &query, |_| true).await?;
        if page.items.len() <= jobs_max || query.limit == jobs_max {
            return Ok(page);
        }
        query.limit = jobs_max.max(query.limit / 2);
    }
}

async fn stream_jobs_as_json(
    context: &mut CommandContext,
    store: &dyn FindJobs,
    mut query: JobListQuery,
    filter: &JobSearchFilter,
    limit: u64,
) -> Result<ExitCode, ActionError> {
    let mut remaining = limit;
    let mut separator = "";
    let mut result = Ok(ExitCode::Done);
    let mut has_opened_list = false;

    while remaining > 0 && !context.out.is_closed() {
        let page = match read_page(store, &query, filter, remaining).await {
            Ok(page) => page,
            // Nothing was written yet that needs closing.
            Err(error) if !has_opened_list => return Err(error.into()),
            Err(error) => {
                result = Err(error.into());
                break;
            }
        };

        if !has_opened_list {
            context.out.bytes(b"{\"items\":[");
            has_opened_list = true;
        }
        for view in &page.items {
            let text = serde_json::to_string(&JobOut::from(view))
                .map_err(|e| ActionError::failed(e.to_string()))?;
            context.out.bytes(format!("{separator}\n{text}").as_bytes());
            separator = ",";
        }

        remaining = remaining.saturating_sub(page.items.len() as u64);
        query.cursor = page.cursor;
        if query.cursor.is_none() {
            break;
        }
    }

    let cursor =
        serde_json::to_string(&query.cursor).map_err(|e| ActionError::failed(e.to_string()))?;
    let newline = if separator.is_empty() { "" } else { "\n" };
    context
        .out
        .line(&format!("{newline}],\"cursor\":{cursor}}}"));
    result
}

async fn print_jobs_as_table(
    context: &mut CommandContext,
    store: &dyn FindJobs,
    mut query: JobListQuery,
    filter: &JobSearchFilter,
    limit: u64,
) -> Result<ExitCode, ActionError> {
    let mut remaining = limit;
    let mut table = job_table();
    let progress = ProgressReporter::start();
    loop {
        let page = read_page(store, &query, filter, remaining).await?;
        for view in &page.items {
            add_job_row(&mut table, view);
        }

        remaining = remaining.saturating_sub(page.items.len() as u64);
        query.cursor = page.cursor;
        if remaining == 0 || query.cursor.is_none() {
            break;
        }
        progress.report(limit - remaining, "found");
    }
    drop(progress);

    table.print_page(&mut context.out, "no jobs", query.cursor);
    Ok(ExitCode::Done)
}

/// Writes a complete list as one line of JSON.
pub fn print_json_list<T: Serialize>(context: &mut CommandContext, items: Vec<T>) {
    context.out.json_line(&ListPageOut {
        items,
        cursor: None,
    });
}
