//! Webhooks that wait for their server: how a runner reports them in its heartbeat.

use hourhand_core::names::Name;
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::database_wait::DependencyDownOrBusy;

/// A server that webhooks of one runner wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KindsWaitingForWebhookServer {
    /// Its scheme, host and port.
    pub origin: String,
    /// `busy` means that the runner's limit of parallel requests is used up.
    #[schemars(with = "String", extend("enum" = DependencyDownOrBusy::ALL))]
    pub state: DependencyDownOrBusy,
    /// The kinds that wait.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: Vec<Name>,
    /// The cause.
    pub message: String,
}

impl KindsWaitingForWebhookServer {
    /// Whether no request gets through, and the server is not just busy.
    pub fn is_unavailable(&self) -> bool {
        self.state == DependencyDownOrBusy::Unavailable
    }
}
