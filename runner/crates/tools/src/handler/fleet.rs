//! What the commands on a handlers directory learn from the store: promotions, and the versions of the live runners.
//!
//! They work without it, because a rollback must be possible while the store is unavailable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_commands::context::Context;
use hourhand_commands::print::output::{note, plain};
use hourhand_config::StoreSettings;
use hourhand_core::clock::monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::elsewhere;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::runners::live;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::which_serves::Source;
use hourhand_store::{Store, StoreError};

/// How long the store has for an answer.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// How long runners have to follow a pin. Without file events, they scan their directory every 2 s.
pub(super) const FOLLOW_WITHIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The store, if there is one that answers.
#[derive(Default)]
pub(super) struct Fleet {
    pub(super) store: Option<Arc<dyn Store>>,
    pub(super) canaries: Option<Arc<Canaries>>,
}

impl Fleet {
    /// Asks the store. Creates none.
    pub(super) async fn ask(context: &Context) -> Self {
        Self::try_ask(context, ANSWER_WITHIN).await.unwrap_or_else(|why| {
            note(&plain(&format!(
                "note: other runners and the latest promotions are unknown without the store: {why}"
            )));
            Self::default()
        })
    }

    pub(super) async fn try_ask(context: &Context, within: Duration) -> Result<Self, String> {
        if StoreSettings::resolve(&context.layers)
            .is_ok_and(|settings| settings.missing_file().is_some())
        {
            return Ok(Self::default());
        }
        let store = context.store().map_err(|error| error.message)?;
        let canaries = in_time(within, async {
            Canaries::read(&store.canaries().await?.record)
        })
        .await?;
        Ok(Self {
            store: Some(store),
            canaries: Some(Arc::new(canaries)),
        })
    }

    /// The live runners, as far as they are known.
    pub(super) async fn runners(&self, within: Duration) -> Vec<LiveRunner> {
        let Some(store) = &self.store else {
            return Vec::new();
        };
        in_time(within, live(&**store)).await.unwrap_or_default()
    }

    /// The versions of a kind that live runners serve because of a promotion, each with the name of a runner.
    pub(super) async fn promoted(&self, kind: &Name) -> Vec<(String, String)> {
        let promoted = |runner: LiveRunner| {
            let serving = runner
                .report?
                .versions
                .remove(kind)
                .filter(|it| it.source == Source::Promoted)?;
            Some((serving.version, runner.info.name))
        };
        self.runners(ANSWER_WITHIN)
            .await
            .into_iter()
            .filter_map(promoted)
            .collect()
    }

    /// Lines that name the live runners with other versions than these, once they have had `within` to follow.
    pub(super) async fn differing(
        &self,
        versions: &BTreeMap<Name, String>,
        within: Duration,
    ) -> Vec<String> {
        let Some(store) = &self.store else {
            return Vec::new();
        };
        let until = monotonic() + within;
        loop {
            let lines = match in_time(ANSWER_WITHIN, live(&**store)).await {
                Ok(runners) => elsewhere(&runners, versions),
                Err(why) => return vec![format!("the runners are unknown: {why}")],
            };
            if lines.is_empty() || monotonic() >= until {
                return lines;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

async fn in_time<T>(
    within: Duration,
    call: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, String> {
    let answer = tokio::time::timeout(within, call).await;
    let answer = answer.map_err(|_| format!("it gave no answer within {} s", within.as_secs()))?;
    answer.map_err(|error| error.to_string())
}
