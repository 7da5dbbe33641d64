//! Decisions about canaries that are new.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::report::Report;
use hourhand_handlers::canary::{Canaries, Event, What};
use hourhand_store::StoreError;
use hourhand_store::store_view::Seen;

/// The first look also finds decisions up to this old, in milliseconds. The previous reporter may have stopped before it saw them.
const OVERLAP_MS: u64 = 60_000;

/// What was seen of canaries.
#[derive(Default)]
pub(super) struct CanaryEvents {
    /// Earlier decisions are not reported. By the store's clock.
    since_ms: Option<u64>,
    /// The version of their record.
    version: u64,
    /// The last event of each kind.
    last: BTreeMap<Name, Event>,
}

impl CanaryEvents {
    /// What has been decided since the last look. There is a call only after a runner has read another version of the record.
    pub(super) async fn look(
        &mut self,
        store: &dyn hourhand_store::Canaries,
        seen: &Seen,
    ) -> Result<Vec<(Name, Event)>, StoreError> {
        let since_ms = *self
            .since_ms
            .get_or_insert(seen.counts.now_ms.saturating_sub(OVERLAP_MS));
        let mut reports = seen
            .sessions
            .iter()
            .filter_map(|session| Report::read(session, &seen.reports));
        if reports.all(|report| report.follows == self.version) {
            return Ok(Vec::new());
        }
        let stored = store.canaries().await?;
        if std::mem::replace(&mut self.version, stored.version) == stored.version {
            return Ok(Vec::new());
        }
        let mut new = Vec::new();
        for (kind, canary) in Canaries::read(&stored.record)?.kinds {
            let known = self.last.get(&kind);
            let place = canary
                .events
                .iter()
                .rposition(|event| Some(event) == known)
                .map_or(0, |place| place + 1);
            let later = canary.events[place..]
                .iter()
                .filter(|event| event.at_ms >= since_ms);
            new.extend(later.map(|event| (kind.clone(), event.clone())));
            self.last
                .extend(canary.events.last().map(|last| (kind, last.clone())));
        }
        Ok(new)
    }
}

/// What an event says, for people.
pub(super) fn text(kind: &Name, event: &Event) -> String {
    let (
        Event {
            what, percent, why, ..
        },
        candidate,
    ) = (event, event.candidate_name());
    match what {
        What::Started | What::Raised => {
            format!("canary of {kind}: {candidate} runs {percent} % of the jobs ({why})")
        }
        What::Waiting => format!("canary of {kind}: {candidate} stays at {percent} % ({why})"),
        What::Shadowed => {
            format!("canary of {kind}: {candidate} runs finished jobs again as a shadow ({why})")
        }
        What::Aborted => {
            format!(
                "canary of {kind}: {candidate} was aborted, the stable version runs all jobs ({why})"
            )
        }
        What::Ended => {
            format!(
                "canary of {kind}: the trial of {candidate} has ended without a verdict ({why})"
            )
        }
        What::Promoted => format!("canary of {kind}: {candidate} runs all jobs ({why})"),
    }
}
