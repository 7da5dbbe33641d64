//! The jobs that the parameters of a request select, for lists and for changes of many jobs alike.

use hourhand_admin::operate::search::{WAITING, Wanted};
use hourhand_admin::operate::since::Since;
use hourhand_core::job::{BLOCKED, State};
use hourhand_store::{CountJobs, ListQuery};

use crate::api::Problem;
use crate::api::query::Query;

/// Selects jobs: the store applies the query, and this process applies the other conditions.
#[derive(Clone)]
pub(crate) struct Filter {
    pub(crate) query: ListQuery,
    pub(crate) wanted: Wanted,
}

impl Filter {
    /// # Errors
    /// When a parameter is wrong, or the store fails.
    pub(crate) async fn read(params: &Query, store: &dyn CountJobs) -> Result<Self, Problem> {
        let state_names = params.parsed::<String>("state")?.unwrap_or_default();
        let states =
            ListQuery::default().in_states(state_names.split(',').filter(|word| !word.is_empty()));
        let since = Since::read(params.text("since"))
            .map_err(|error| Problem::wrong(format!("since: {error}")))?;
        let mut query = ListQuery {
            queue: params.parsed("queue")?,
            kind: params.parsed("kind")?,
            error: params.parsed("error")?,
            since_ms: since.ms(store).await?,
            cursor: params.parsed("cursor")?,
            ..states.map_err(|error| Problem::wrong(format!("state: {error}")))?
        };

        let group = params.parsed("group")?;
        let retrying = params.parsed("retrying")?.unwrap_or_default();
        if retrying && query.states.is_empty() {
            query.states = WAITING.to_vec();
        }

        let wanted = Wanted {
            group,
            retrying,
            runner: params.parsed("runner")?,
            failed_on: params.parsed("failed_on")?,
            ..Wanted::default()
        };
        Ok(Self {
            query,
            wanted: wanted.with_text(params.text("q")),
        })
    }

    /// The filter in words, such as "scheduled jobs, kind mail". It was parsed from `params`.
    pub(crate) fn words(&self, params: &Query) -> String {
        let state_names = |state: &State| match (state, self.query.blocked) {
            (State::Ready, None) => vec![state.as_str(), BLOCKED],
            (State::Ready, Some(true)) => vec![BLOCKED],
            _ => vec![state.as_str()],
        };
        let states: Vec<&str> = self.query.states.iter().flat_map(state_names).collect();

        let mut text = match states.split_last() {
            Some((last, others)) if !others.is_empty() => {
                format!("{} and {last} jobs", others.join(", "))
            }
            _ => format!("{} jobs", states.concat()),
        };
        if self.wanted.retrying {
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
            ("q", "text"),
        ] {
            if let Some(value) = params.text(name) {
                text += &format!(", {label} “{value}”");
            }
        }
        text
    }
}
