//! The filters that `job list`, `job cancel`, `job retry` and `job delete` share.

use std::str::FromStr;

use clap::Args;
use hourhand_admin::operate::aliases::stored_name_of_flag;
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::search::{JobSearchFilter, WAITING_STATES};
use hourhand_core::names::Name;
use hourhand_store::{JobListQuery, Store};

use crate::input::args::{parse_filter, parse_meta, parse_since};

/// The filters that don't go with ids. `--queue` does, because it says where to look for them.
pub(super) const FILTERS_WITHOUT_IDS: [&str; 6] =
    ["kind", "state", "retrying", "error", "meta", "since"];

/// Which jobs a command is about.
#[derive(Debug, Args)]
pub(super) struct JobFilterArgs {
    /// Only jobs of this kind
    #[arg(long, value_parser = parse_filter::<Name>)]
    kind: Option<Name>,
    /// Only jobs in this queue
    #[arg(long, value_parser = parse_filter::<Name>)]
    pub(super) queue: Option<Name>,
    /// Only jobs in these states, such as ready,running
    #[arg(long, value_delimiter = ',', value_parser = parse_filter::<JobStateName>)]
    state: Vec<JobStateName>,
    /// Only jobs that have failed and wait for another attempt
    #[arg(long)]
    retrying: bool,
    /// Only jobs whose last error contains this text
    #[arg(long, value_name = "TEXT", value_parser = parse_filter::<String>)]
    error: Option<String>,
    /// Only jobs with this metadata. If you repeat the flag, all must match
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_meta_filter)]
    meta: Vec<(String, String)>,
    /// Only jobs that were enqueued or have finished since this time: a timestamp, or a duration back from now
    #[arg(long, value_name = "WHEN", value_parser = parse_filter::<String>)]
    since: Option<String>,
}

/// A state name as typed for `--state`, already validated.
#[derive(Debug, Clone)]
struct JobStateName(String);

impl FromStr for JobStateName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        JobListQuery::default()
            .in_states([text])
            .map(|_| Self(text.to_owned()))
    }
}

fn parse_meta_filter(text: &str) -> Result<(String, String), String> {
    let (key, value) = parse_meta(text)?;
    Ok((key, parse_filter(&value)?))
}

impl JobFilterArgs {
    pub(super) fn names_states(&self) -> bool {
        !self.state.is_empty()
    }

    pub(super) fn states_as_typed(&self) -> String {
        Vec::from_iter(self.state.iter().map(|name| &*name.0)).join(",")
    }

    /// Fails if a filter is invalid. It needs no store.
    pub(super) fn check(&self) -> Result<(), ActionError> {
        parse_since(self.since.as_deref()).map(drop)
    }

    /// The conditions that the store applies.
    pub(super) async fn query(&self, store: &dyn Store) -> Result<JobListQuery, ActionError> {
        let since = parse_since(self.since.as_deref())?;
        let query = JobListQuery {
            queue: stored_name_of_flag(store, self.queue.as_ref(), None).await?,
            kind: stored_name_of_flag(store, self.kind.as_ref(), None).await?,
            error: self.error.clone(),
            since_ms: since.resolve_ms(store).await?,
            ..JobListQuery::default()
        };

        let state_names = self.state.iter().map(|name| &*name.0);
        let mut query = query.in_states(state_names).map_err(ActionError::usage)?;
        if self.retrying && query.states.is_empty() {
            query.states = WAITING_STATES.to_vec();
        }
        Ok(query)
    }

    /// The conditions that this process applies.
    pub(super) fn search(&self) -> JobSearchFilter {
        JobSearchFilter {
            retrying: self.retrying,
            meta: self.meta.clone(),
            ..JobSearchFilter::default()
        }
    }
}
