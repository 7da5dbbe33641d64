//! Reads promotions and the versions of the live runners from the store, for the commands on a
//! handlers directory.
//!
//! Those commands also work without the store, because a rollback must be possible while it is
//! unavailable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::{escape_line, print_note};
use hourhand_config::StoreSettings;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::describe_other_versions;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners::read_live;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::which_serves::ServingVersionSource;
use hourhand_store::{Store, StoreError};

pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long runners have to follow a pin. Without file events, they scan their directory every 2 s.
pub(super) const FOLLOW_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The store and its canary decisions. Both are `None` if the store is missing or unavailable.
#[derive(Default)]
pub(super) struct BestEffortFleetReader {
    pub(super) store: Option<Arc<dyn Store>>,
    pub(super) canaries: Option<Arc<CanariesRecord>>,
}

impl BestEffortFleetReader {
    /// Connects to the store, or prints a note if that fails. Never creates a store.
    pub(super) async fn connect_or_offline(context: &CommandContext) -> Self {
        Self::connect(context, STORE_TIMEOUT).await.unwrap_or_else(|reason| {
            print_note(&escape_line(&format!(
                "note: other runners and the latest promotions are unknown without the store: {reason}"
            )));
            Self::default()
        })
    }

    pub(super) async fn connect(
        context: &CommandContext,
        timeout: Duration,
    ) -> Result<Self, String> {
        let settings = StoreSettings::resolve(&context.layers);
        if settings.is_ok_and(|settings| settings.missing_file().is_some()) {
            return Ok(Self::default());
        }

        let store = context.open_store().map_err(|error| error.message)?;
        let read_canaries = async { CanariesRecord::parse(&store.canaries().await?.record) };
        let canaries = with_timeout(timeout, read_canaries).await?;

        Ok(Self {
            store: Some(store),
            canaries: Some(Arc::new(canaries)),
        })
    }

    /// The live runners. Empty if the store is unavailable.
    pub(super) async fn live_runners(&self, timeout: Duration) -> Vec<LiveRunner> {
        let Some(store) = &self.store else {
            return Vec::new();
        };
        with_timeout(timeout, read_live(&**store))
            .await
            .unwrap_or_default()
    }

    /// The versions of a kind that live runners serve because of a promotion, each with the name of a runner.
    pub(super) async fn promoted_versions(&self, kind: &Name) -> Vec<(String, String)> {
        let mut promoted = Vec::new();
        for runner in self.live_runners(STORE_TIMEOUT).await {
            if let Some(mut report) = runner.report
                && let Some(serving) = report.versions.remove(kind)
                && serving.source == ServingVersionSource::Promoted
            {
                promoted.push((serving.version, runner.info.name));
            }
        }
        promoted
    }

    /// Waits up to `timeout` for all live runners to serve `versions`. Returns lines that name the
    /// runners that still differ.
    pub(super) async fn describe_differing_runners(
        &self,
        versions: &BTreeMap<Name, String>,
        timeout: Duration,
    ) -> Vec<String> {
        let Some(store) = &self.store else {
            return Vec::new();
        };

        let deadline = monotonic() + timeout;
        loop {
            let lines = match with_timeout(STORE_TIMEOUT, read_live(&**store)).await {
                Ok(runners) => describe_other_versions(&runners, versions),
                Err(reason) => return vec![format!("the runners are unknown: {reason}")],
            };
            if lines.is_empty() || monotonic() >= deadline {
                return lines;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn with_timeout<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, String> {
    let result = tokio::time::timeout(timeout, call).await;
    let result = result.map_err(|_| format!("it gave no answer within {} s", timeout.as_secs()))?;
    result.map_err(|error| error.to_string())
}
