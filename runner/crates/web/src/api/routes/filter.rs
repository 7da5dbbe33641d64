//! The jobs that the parameters of a request select, for lists and for changes of many jobs alike.

use hourhand_admin::operate::search::{WAITING, Wanted};
use hourhand_admin::operate::since::Since;
use hourhand_core::job::{BLOCKED, State};
use hourhand_store::{CountJobs, ListQuery};

use crate::api::Problem;
use crate::api::query::Query;

/// Which jobs a request is about.
#[derive(Clone)]
pub(crate) struct Filter {
    pub(crate) query: ListQuery,
    pub(crate) wanted: Wanted,
}

impl Filter {
    /// # Errors
    /// When a parameter is wrong, or the store fails.
    pub(crate) async fn read(given: &Query, store: &dyn CountJobs) -> Result<Self, Problem> {
        let words = given.parsed::<String>("state")?.unwrap_or_default();
        let states =
            ListQuery::default().in_states(words.split(',').filter(|word| !word.is_empty()));
        let since = Since::read(given.text("since"))
            .map_err(|error| Problem::wrong(format!("since: {error}")))?;
        let mut query = ListQuery {
            queue: given.parsed("queue")?,
            kind: given.parsed("kind")?,
            error: given.parsed("error")?,
            since_ms: since.ms(store).await?,
            cursor: given.parsed("cursor")?,
            ..states.map_err(|error| Problem::wrong(format!("state: {error}")))?
        };
        let (group, retrying) = (
            given.parsed("group")?,
            given.parsed("retrying")?.unwrap_or_default(),
        );
        if retrying && query.states.is_empty() {
            query.states = WAITING.to_vec();
        }
        let (runner, failed_on) = (given.parsed("runner")?, given.parsed("failed_on")?);
        let wanted = Wanted {
            group,
            retrying,
            runner,
            failed_on,
            ..Wanted::default()
        };
        Ok(Self {
            query,
            wanted: wanted.with_text(given.text("q")),
        })
    }

    /// The filter in words, such as "scheduled jobs, kind mail". `given` has the parameters that it was read from.
    pub(crate) fn words(&self, given: &Query) -> String {
        let words = |state: &State| match (state, self.query.blocked) {
            (State::Ready, None) => vec![state.as_str(), BLOCKED],
            (State::Ready, Some(true)) => vec![BLOCKED],
            _ => vec![state.as_str()],
        };
        let states: Vec<&str> = self.query.states.iter().flat_map(words).collect();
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
            text.extend(given.text(name).map(|value| format!(", {label} “{value}”")));
        }
        text
    }
}
