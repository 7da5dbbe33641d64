//! A runner's session across all shards: heartbeats, leases, and restoring the jobs that a shard
//! has lost.
//!
//! A runner sees a single beat (heartbeat counter): that of shard 0, with the number of breaks in
//! its high bits. A break occurs when a shard has lost data or forgotten the session. Until the
//! runner's beat includes the current number of breaks, claims return no jobs, and each heartbeat
//! reports the break as if it had occurred in shard 0.

use std::collections::BTreeSet;

use async_trait::async_trait;
use hourhand_store::checks::{check_heartbeat, check_offer, too_many};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::work::continuity::{DataLossVerdict, StoreDataLossDetector};
use hourhand_store::{
    BATCH_MAX, ClaimRequest, ClaimedJob, HeartbeatReply, JobRestoreOutcome, Lane, ListedLease,
    LostRunner, Page, ReclaimCounts, ReclaimJobs, RegisteredSessions, RestoreJobs, Retention,
    RunnerInfo, RunnerSessionStore, SessionId, SessionSnapshot, Store, StoreError,
};
use serde_json::value::RawValue;

use super::{
    ClusterStore, HOME_SHARD, SHARDS_MAX, call_per_shard, global_record_id, group_by_shard,
    localize_leases, run_concurrently,
};

/// The amount that each break adds to the runner's beat.
const BEATS_PER_BREAK: u64 = 1 << 44;

/// The beats and breaks that one session has seen in the shards.
#[derive(Default)]
pub(super) struct SessionShardLossTracker {
    shards: [StoreDataLossDetector; SHARDS_MAX],
    breaks: u64,
    /// The value of `breaks` at the last loss of data.
    breaks_at_last_loss: u64,
    /// The shards that have lost data, until the runner claims again.
    shards_with_loss: BTreeSet<usize>,
}

impl ClusterStore {
    /// The beat to send with a claim in this shard; `None` if a heartbeat must come first.
    pub(super) fn beat_for_claim(&self, request: &ClaimRequest, shard: usize) -> Option<u64> {
        if request.beat == 0 {
            return Some(0);
        }

        let mut sessions = self.0.sessions.lock();
        let tracker = sessions.get_mut(&request.session)?;
        let has_unreported_break = tracker.breaks != request.beat / BEATS_PER_BREAK;
        if has_unreported_break {
            return None;
        }
        tracker.shards_with_loss.clear();

        let beat = if shard == HOME_SHARD {
            request.beat % BEATS_PER_BREAK
        } else {
            tracker.shards[shard].watermark().beat
        };
        (beat > 0).then_some(beat)
    }

    /// Records the beat in a shard's reply to a claim. Returns the beat to report to the runner.
    pub(super) fn record_claim_beat(&self, request: &ClaimRequest, shard: usize, beat: u64) -> u64 {
        let breaks = request.beat / BEATS_PER_BREAK;
        if let Some(tracker) = self.0.sessions.lock().get_mut(&request.session)
            && tracker.breaks == breaks
        {
            tracker.shards[shard].claimed(beat);
        }

        if shard == HOME_SHARD {
            breaks * BEATS_PER_BREAK + beat
        } else {
            request.beat
        }
    }

    /// Sends a heartbeat to one shard. Counts a break if the shard has lost data or the session.
    async fn heartbeat_in_shard(
        &self,
        shard: usize,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<HeartbeatReply, StoreError> {
        let store = self.shard(shard);
        let watermark = {
            let mut sessions = self.0.sessions.lock();
            let tracker = sessions.entry(session.clone()).or_default();
            tracker.shards[shard].watermark()
        };
        let known_beat = if shard == HOME_SHARD {
            known_beat % BEATS_PER_BREAK
        } else {
            watermark.beat
        };

        // Reports are read from shard 0 only.
        let report = if shard == HOME_SHARD { report } else { None };
        let mut reply = store
            .heartbeat(session, info, report, known_beat, lanes)
            .await?;
        if shard != HOME_SHARD && reply.identity.is_empty() {
            self.restore_pauses(shard).await?;
            reply.identity = store.identity().await?;
        }

        // Clear the cached due times, because a signal may have been lost.
        self.next_due_cache(shard).lock().clear();

        let mut sessions = self.0.sessions.lock();
        let tracker = sessions.entry(session.clone()).or_default();
        let verdict = tracker.shards[shard].check(watermark, &reply);
        tracker.shards[shard].set_identity(&reply.identity);

        if verdict != DataLossVerdict::Intact && !self.cached_map().uses_only_home() {
            tracker.breaks += 1;
            if verdict != DataLossVerdict::Forgotten {
                tracker.breaks_at_last_loss = tracker.breaks;
                tracker.shards_with_loss.insert(shard);
            }
        }
        Ok(reply)
    }

    async fn read_session_beat(
        &self,
        shard: usize,
        session: &SessionId,
    ) -> Result<u64, StoreError> {
        let sessions = self.shard(shard).sessions().await?;
        let registered = sessions
            .iter()
            .find(|snapshot| snapshot.session == *session);
        Ok(registered.map_or(0, |snapshot| snapshot.beat))
    }

    /// Offers in-flight jobs to a shard, which restores those that it has lost.
    async fn offer_to_shard(
        &self,
        shard: usize,
        jobs: Vec<ClaimedJob>,
    ) -> Result<Vec<JobRestoreOutcome>, StoreError> {
        let is_intact = match self.0.sessions.lock().get(&jobs[0].lease.session) {
            Some(tracker) => {
                !tracker.shards_with_loss.is_empty() && !tracker.shards_with_loss.contains(&shard)
            }
            None => false,
        };

        let mut answers = if is_intact {
            // Don't offer jobs to an intact shard: it would restore a job that has finished and was
            // removed, as if it had been lost.
            jobs.iter()
                .map(|job| JobRestoreOutcome::Kept {
                    record: job.lease.record,
                })
                .collect()
        } else {
            self.shard(shard).offer(&jobs).await?
        };

        for answer in &mut answers {
            if let JobRestoreOutcome::Kept { record } | JobRestoreOutcome::Restored { record } =
                answer
            {
                *record = global_record_id(shard, *record);
            }
        }
        Ok(answers)
    }
}

/// Adds the heartbeat reply of another shard to that of shard 0.
fn merge_shard_reply(reply: &mut HeartbeatReply, shard: usize, other: HeartbeatReply) {
    let known: BTreeSet<SessionId> = reply
        .sessions
        .iter()
        .map(|snapshot| snapshot.session.clone())
        .collect();
    for snapshot in other.sessions {
        if !known.contains(&snapshot.session) {
            reply
                .sessions
                .push(SessionSnapshot::heard(snapshot.session, 0, 0, ""));
        }
    }

    for mut recall in other.recalls {
        recall.record = global_record_id(shard, recall.record);
        reply.recalls.push(recall);
    }

    reply.next_due_ms = reply.next_due_ms.into_iter().chain(other.next_due_ms).min();
    reply.leased |= other.leased;
    reply.lanes += other.lanes;
}

#[async_trait]
impl RunnerSessionStore for ClusterStore {
    async fn heartbeat(
        &self,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<HeartbeatReply, StoreError> {
        check_heartbeat(session, lanes)?;
        if known_beat == 0 {
            self.0.sessions.lock().remove(session);
        }

        for shard in self.sync_map_with_all().await? {
            self.relay_in_background(shard);
        }

        let others = self.cached_map().other_used_shards();
        let beat_in =
            |shard| self.heartbeat_in_shard(shard, session, info, report, known_beat, lanes);
        let replies = run_concurrently(others.clone(), beat_in).await?;

        // Shard 0 comes last: other runners watch its beat, and must reclaim the jobs of a runner
        // that can't reach all shards.
        let mut reply = beat_in(HOME_SHARD).await?;
        self.recheck_overfull_shards(reply.now_us / 1_000);
        for (shard, other) in others.into_iter().zip(replies) {
            merge_shard_reply(&mut reply, shard, other);
        }

        let (breaks, last_loss, shards_with_loss) = match self.0.sessions.lock().get(session) {
            Some(tracker) => (
                tracker.breaks,
                tracker.breaks_at_last_loss,
                tracker.shards_with_loss.clone(),
            ),
            None => (0, 0, BTreeSet::new()),
        };
        let reported_breaks = known_beat / BEATS_PER_BREAK;
        let has_unreported_loss = reported_breaks < last_loss;
        if has_unreported_loss {
            for shard in shards_with_loss {
                self.restore_pauses(shard).await?;
            }
        }

        reply.beat += breaks * BEATS_PER_BREAK;
        reply.beat_before = if has_unreported_loss {
            // A beat that went back shows the runner a loss of data.
            Some(0)
        } else if reported_breaks < breaks {
            // A missing beat shows the runner that its session was removed.
            None
        } else {
            reply
                .beat_before
                .map(|beat| breaks * BEATS_PER_BREAK + beat)
        };
        Ok(reply)
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        let others = self.read_map().await?.other_used_shards();
        run_concurrently(others, |shard| self.shard(shard).end_session(session)).await?;

        self.home_shard().end_session(session).await
    }

    async fn registered(&self) -> Result<RegisteredSessions, StoreError> {
        self.home_shard().registered().await
    }
}

#[async_trait]
impl ReclaimJobs for ClusterStore {
    /// A cursor is `<shard>:<cursor in it>`.
    async fn leases(&self, cursor: Option<String>) -> Result<Page<ListedLease>, StoreError> {
        let used = match cursor {
            None => self.read_map().await?.used_shards(),
            Some(_) => self.cached_map().used_shards(),
        };

        let cursor = cursor.as_deref().unwrap_or("0:");
        let invalid = || invalid_cursor(cursor);
        let (shard, position) = cursor.split_once(':').ok_or_else(invalid)?;
        let shard: usize = shard.parse().map_err(|_| invalid())?;
        if !used.contains(&shard) {
            return Err(invalid());
        }

        let shard_cursor = (!position.is_empty()).then(|| position.to_owned());
        let mut page = self.shard(shard).leases(shard_cursor).await?;
        for listed in &mut page.items {
            listed.lease.record = global_record_id(shard, listed.lease.record);
        }

        page.cursor = match page.cursor {
            Some(position) => Some(format!("{shard}:{position}")),
            None => used
                .iter()
                .find(|next| **next > shard)
                .map(|next| format!("{next}:")),
        };
        Ok(page)
    }

    async fn reclaim(
        &self,
        leases: &[ListedLease],
        beat: Option<u64>,
        dead_retention: Retention,
        lost: &LostRunner,
    ) -> Result<ReclaimCounts, StoreError> {
        if leases.len() > BATCH_MAX {
            return Err(too_many(leases.len()));
        }

        let mut total = ReclaimCounts::default();
        for (shard, group) in group_by_shard(localize_leases(leases, |listed| &mut listed.lease)) {
            let session = &group[0].lease.session;
            let mut shard_beat = beat;
            if shard != HOME_SHARD && beat.is_some() {
                // Read this shard's beat before that of shard 0: a runner that comes back meanwhile
                // then changes one of the two.
                shard_beat = Some(self.read_session_beat(shard, session).await?);
                if Some(self.read_session_beat(HOME_SHARD, session).await?) != beat {
                    total.stale += group.len() as u64;
                    continue;
                }
            }

            let reclaimed = self
                .shard(shard)
                .reclaim(&group, shard_beat, dead_retention, lost)
                .await?;
            total.ready += reclaimed.ready;
            total.dead += reclaimed.dead;
            total.cancelled += reclaimed.cancelled;
            total.stale += reclaimed.stale;
            for (kind, attempts) in reclaimed.lost_attempts {
                *total.lost_attempts.entry(kind).or_default() += attempts;
            }
        }
        Ok(total)
    }
}

#[async_trait]
impl RestoreJobs for ClusterStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<JobRestoreOutcome>, StoreError> {
        check_offer(jobs)?;

        let jobs = localize_leases(jobs, |job| &mut job.lease);
        call_per_shard(jobs, |shard, group| self.offer_to_shard(shard, group)).await
    }
}
