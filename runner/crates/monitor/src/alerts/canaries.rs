//! Finds new decisions about canaries.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::report::RunnerReport;
use hourhand_handlers::canary::{CanariesRecord, CanaryEvent, CanaryEventType};
use hourhand_store::StoreError;
use hourhand_store::store_view::StoreStatsSnapshot;

/// The first poll also finds decisions up to this old, in milliseconds. The previous reporter may
/// have stopped before it saw them.
const OVERLAP_MS: u64 = 60_000;

#[derive(Default)]
pub(super) struct CanaryEventPoller {
    /// Earlier decisions are not reported. By the store's clock.
    since_ms: Option<u64>,
    /// The version of the canaries record at the last read.
    record_version: u64,
    /// The last event of each kind.
    last_events: BTreeMap<Name, CanaryEvent>,
}

impl CanaryEventPoller {
    /// Returns the decisions since the last poll. It reads the store only after a runner has reported
    /// another version of the record.
    pub(super) async fn poll(
        &mut self,
        store: &dyn hourhand_store::CanaryStore,
        reading: &StoreStatsSnapshot,
    ) -> Result<Vec<(Name, CanaryEvent)>, StoreError> {
        let since_ms = *self
            .since_ms
            .get_or_insert(reading.counts.now_ms.saturating_sub(OVERLAP_MS));

        let mut reports = reading
            .sessions
            .iter()
            .filter_map(|session| RunnerReport::from_heartbeat(session, &reading.reports));
        if reports.all(|report| report.follows == self.record_version) {
            return Ok(Vec::new());
        }

        let stored = store.canaries().await?;
        if stored.version == self.record_version {
            return Ok(Vec::new());
        }
        self.record_version = stored.version;

        let mut new_events = Vec::new();
        for (kind, canary) in CanariesRecord::parse(&stored.record)?.kinds {
            let last_reported = self.last_events.get(&kind);
            let first_unreported = canary
                .events
                .iter()
                .rposition(|event| Some(event) == last_reported)
                .map_or(0, |index| index + 1);

            for event in &canary.events[first_unreported..] {
                if event.at_ms >= since_ms {
                    new_events.push((kind.clone(), event.clone()));
                }
            }
            if let Some(last) = canary.events.last() {
                self.last_events.insert(kind, last.clone());
            }
        }
        Ok(new_events)
    }
}

pub(super) fn describe_event(kind: &Name, event: &CanaryEvent) -> String {
    let candidate = event.candidate_name();
    let percent = event.percent;
    let decision = match event.what {
        CanaryEventType::Started | CanaryEventType::Raised => {
            format!("{candidate} runs {percent} % of the jobs")
        }
        CanaryEventType::Waiting => format!("{candidate} stays at {percent} %"),
        CanaryEventType::Shadowed => format!("{candidate} runs finished jobs again as a shadow"),
        CanaryEventType::Aborted => {
            format!("{candidate} was aborted, the stable version runs all jobs")
        }
        CanaryEventType::Ended => format!("the trial of {candidate} has ended without a verdict"),
        CanaryEventType::Promoted => format!("{candidate} runs all jobs"),
    };
    format!("canary of {kind}: {decision} ({})", event.why)
}
