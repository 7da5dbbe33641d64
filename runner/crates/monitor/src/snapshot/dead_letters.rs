//! Reads the errors of the newest dead letters.

use std::collections::BTreeMap;

use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use hourhand_store::{BacklogsByLane, FindJobs, JobListQuery, Lane, StoreError};

use super::JobErrorSample;

/// The lanes whose dead letters are read, and the dead letters of each.
const LANES_MAX: usize = 10;
const JOBS_PER_LANE_MAX: usize = 20;

/// Keeps the errors of each lane until the number of its new dead letters changes.
#[derive(Default)]
pub(crate) struct DeadLetterErrorReader(BTreeMap<Lane, LaneErrors>);

struct LaneErrors {
    new_dead: u64,
    errors: Vec<JobErrorSample>,
}

impl DeadLetterErrorReader {
    /// The errors by kind.
    pub(crate) async fn read(
        &mut self,
        store: &dyn FindJobs,
        backlogs: &BacklogsByLane,
    ) -> Result<BTreeMap<Name, Vec<JobErrorSample>>, StoreError> {
        let mut known = std::mem::take(&mut self.0);
        let mut by_kind: BTreeMap<Name, Vec<JobErrorSample>> = BTreeMap::new();
        let with_new_dead = backlogs.0.iter().filter(|(_, it)| it.new_dead.jobs > 0);

        for (lane, backlog) in with_new_dead.take(LANES_MAX) {
            let new_dead = backlog.new_dead.jobs;
            let errors = match known.remove(lane) {
                Some(known) if known.new_dead == new_dead => known.errors,
                _ => read_errors(store, lane, new_dead).await?,
            };

            by_kind
                .entry(lane.kind.clone())
                .or_default()
                .extend(errors.clone());
            self.0.insert(lane.clone(), LaneErrors { new_dead, errors });
        }
        Ok(by_kind)
    }
}

async fn read_errors(
    store: &dyn FindJobs,
    lane: &Lane,
    new_dead: u64,
) -> Result<Vec<JobErrorSample>, StoreError> {
    let query = JobListQuery {
        queue: Some(lane.queue.clone()),
        kind: Some(lane.kind.clone()),
        states: vec![JobState::Dead],
        limit: JOBS_PER_LANE_MAX.min(new_dead as usize),
        ..JobListQuery::default()
    };

    let newest = store.list(&query).await?.items;
    Ok(newest.iter().map(JobErrorSample::new).collect())
}
