//! Webhooks that wait for their server: how a runner reports them in its heartbeat, and what follows for the whole fleet.

use hourhand_core::names::Name;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::database_wait::DatabaseState as State;
use super::delay::Delay;
use super::report::LiveRunner;
use crate::json::schema;

/// A server that webhooks of one runner wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct OriginWait {
    /// Its scheme, host and port.
    pub origin: String,
    /// `busy` means that the runner's limit of parallel requests is used up.
    #[schemars(with = "String", extend("enum" = State::ALL))]
    pub state: State,
    /// The kinds that wait.
    #[schemars(with = "Vec<schema::Name>")]
    pub kinds: Vec<Name>,
    /// The cause.
    pub message: String,
}

impl OriginWait {
    /// Whether no request gets through, and the server is not just busy.
    pub fn is_unavailable(&self) -> bool {
        self.state == State::Unavailable
    }
}

/// Why a kind waits for its server, with a text that follows the words "waits for". `runners` are those that take its
/// jobs. `None` if one of them can start a job.
pub(crate) fn waits_for_origin<'a>(
    kind: &Name,
    runners: &[&'a LiveRunner],
) -> Option<(Delay, String)> {
    let wait_of = |runner: &&'a LiveRunner| {
        Some((
            &runner.info.name,
            runner
                .origin_waits()
                .find(|wait| wait.kinds.contains(kind))?,
        ))
    };
    let waits: Option<Vec<_>> = runners.iter().map(wait_of).collect();
    let (runner, wait) = waits?.into_iter().max_by_key(|(_, wait)| wait.state)?;
    let delay = if wait.is_unavailable() {
        Delay::UnavailableOrigin
    } else {
        Delay::BusyOrigin
    };
    Some((
        delay,
        format!(
            "{}, which is {} on {runner}: {}",
            wait.origin,
            wait.state.as_str(),
            wait.message
        ),
    ))
}
