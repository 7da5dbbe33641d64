//! The jobs that the parameters of a request select, for lists and for changes of many jobs alike.

use hourhand_admin::operate::search::{JobSearchFilter, WAITING_STATES};
use hourhand_admin::operate::since::SinceFilter;
use hourhand_core::job::{BLOCKED, JobState};
use hourhand_store::{CountJobs, JobListQuery};

use crate::api::ApiError;
use crate::api::query::QueryParams;

/// Selects jobs: the store applies the query, and this process applies the other conditions.
#[derive(Clone)]
pub(crate) struct JobFilter {
    pub(crate) query: JobListQuery,
    pub(crate) search: JobSearchFilter,
}

impl JobFilter {
    /// # Errors
    /// When a parameter is wrong, or the store fails.
    pub(crate) async fn from_params(
        params: &QueryParams,
        store: &dyn CountJobs,
    ) -> Result<Self, ApiError> {
        let state_names = params.parsed::<String>("state")?.unwrap_or_default();
        let states = JobListQuery::default()
            .in_states(state_names.split(',').filter(|word| !word.is_empty()));
        let since = SinceFilter::parse(params.text("since"))
            .map_err(|error| ApiError::in_param("since", error))?;
        let mut query = JobListQuery {
            queue: params.parsed("queue")?,
            kind: params.parsed("kind")?,
            error: params.parsed("error")?,
            since_ms: since.resolve_ms(store).await?,
            cursor: params.parsed("cursor")?,
            ..states.map_err(|error| ApiError::in_param("state", error))?
        };

        let group = params.parsed("group")?;
        let retrying = params.parsed("retrying")?.unwrap_or_default();
        if retrying && query.states.is_empty() {
            query.states = WAITING_STATES.to_vec();
        }

        let search = JobSearchFilter {
            meta: params
                .all("meta")
                .map(parse_meta)
                .collect::<Result<_, _>>()?,
            error_group: group,
            retrying,
            runner: params.parsed("runner")?,
            failed_on: params.parsed("failed_on")?,
            ..JobSearchFilter::default()
        };
        Ok(Self {
            query,
            search: search.with_text(params.text("q")),
        })
    }

    /// The filter in words, such as "scheduled jobs, kind mail". It was parsed from `params`.
    pub(crate) fn describe(&self, params: &QueryParams) -> String {
        let state_names = |state: &JobState| match (state, self.query.blocked) {
            (JobState::Ready, None) => vec![state.as_str(), BLOCKED],
            (JobState::Ready, Some(true)) => vec![BLOCKED],
            _ => vec![state.as_str()],
        };
        let states: Vec<&str> = self.query.states.iter().flat_map(state_names).collect();

        let mut text = match states.split_last() {
            Some((last, others)) if !others.is_empty() => {
                format!("{} and {last} jobs", others.join(", "))
            }
            _ => format!("{} jobs", states.concat()),
        };
        if self.search.retrying {
            text += " that wait for a retry";
        }

        for (name, label) in [
            ("kind", "kind"),
            ("queue", "queue"),
            ("since", "since"),
            ("error", "error contains"),
            ("group", "error like"),
            ("runner", "runner"),
            ("failed_on", "failed on"),
            ("meta", "metadata"),
            ("q", "text"),
        ] {
            for value in params.all(name) {
                text += &format!(", {label} “{value}”");
            }
        }
        text
    }
}

fn parse_meta(text: &str) -> Result<(String, String), ApiError> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.to_owned(), value.to_owned())),
        None => Err(ApiError::bad_request(format!(
            "meta: expected KEY=VALUE, got {text:?}"
        ))),
    }
}
