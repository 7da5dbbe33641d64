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
use hourhand_store::work::continuity::{Continuity, RollbackDetector};
use hourhand_store::{
    BATCH_MAX, ClaimRequest, ClaimedJob, Lane, LeaseSeen, Offered, Page, Pulse, ReclaimJobs,
    Reclaimed, Registered, Reports, RestoreJobs, Retention, RunnerInfo, RunnerSessions, SessionId,
    SessionSeen, StoreError,
};
use serde_json::value::RawValue;

use super::{ClusterStore, HOME, SHARDS_MAX, by_shard, each, grouped, in_shards, with_shard};

/// The amount that each break adds to the runner's beat.
const BREAK: u64 = 1 << 44;

/// The beats and breaks that one session has seen in the shards.
#[derive(Default)]
pub(super) struct Beats {
    shards: [RollbackDetector; SHARDS_MAX],
    breaks: u64,
    /// The value of `breaks` at the last loss of data.
    last_loss: u64,
    /// The shards that have lost data, until the runner claims again.
    have_lost: BTreeSet<usize>,
}

impl ClusterStore {
    /// The beat to send with a claim in this shard; `None` if a heartbeat must come first.
    pub(super) fn beat_in(&self, request: &ClaimRequest, shard: usize) -> Option<u64> {
        if request.beat == 0 {
            return Some(0);
        }

        let mut sessions = self.0.sessions.lock();
        let beats = sessions.get_mut(&request.session)?;
        let has_unreported_break = beats.breaks != request.beat / BREAK;
        if has_unreported_break {
            return None;
        }
        beats.have_lost.clear();

        let beat = if shard == HOME {
            request.beat % BREAK
        } else {
            beats.shards[shard].watermark().beat
        };
        (beat > 0).then_some(beat)
    }

    /// Records the beat in a shard's reply to a claim. Returns the beat to report to the runner.
    pub(super) fn note_beat(&self, request: &ClaimRequest, shard: usize, beat: u64) -> u64 {
        let breaks = request.beat / BREAK;
        if let Some(beats) = self.0.sessions.lock().get_mut(&request.session)
            && beats.breaks == breaks
        {
            beats.shards[shard].claimed(beat);
        }

        if shard == HOME {
            breaks * BREAK + beat
        } else {
            request.beat
        }
    }

    /// Sends a heartbeat to one shard. Counts a break if the shard has lost data or the session.
    async fn heartbeat_in(
        &self,
        shard: usize,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<(Pulse, Reports), StoreError> {
        let store = self.shard(shard);
        let watermark = {
            let mut sessions = self.0.sessions.lock();
            let beats = sessions.entry(session.clone()).or_default();
            beats.shards[shard].watermark()
        };
        let known_beat = if shard == HOME {
            known_beat % BREAK
        } else {
            watermark.beat
        };

        // Reports are read from shard 0 only.
        let report = if shard == HOME { report } else { None };
        let (mut pulse, reports) = store
            .exchange_reports(session, (info, report), known_beat, lanes)
            .await?;
        if shard != HOME && pulse.identity.is_empty() {
            self.restore_pauses(shard).await?;
            pulse.identity = store.identity().await?;
        }

        // Clear the cached due times, because a signal may have been lost.
        self.head_cache(shard).lock().forget();

        let mut sessions = self.0.sessions.lock();
        let beats = sessions.entry(session.clone()).or_default();
        let continuity = beats.shards[shard].check(watermark, &pulse);
        beats.shards[shard].set_identity(&pulse.identity);

        if continuity != Continuity::Intact && !self.map().is_single() {
            beats.breaks += 1;
            if continuity != Continuity::Forgotten {
                beats.last_loss = beats.breaks;
                beats.have_lost.insert(shard);
            }
        }
        Ok((pulse, reports))
    }

    async fn beat_of(&self, shard: usize, session: &SessionId) -> Result<u64, StoreError> {
        let sessions = self.shard(shard).sessions().await?;
        let registered = sessions.iter().find(|seen| seen.session == *session);
        Ok(registered.map_or(0, |seen| seen.beat))
    }

    /// Offers in-flight jobs to a shard, which restores those that it has lost.
    async fn offer_to(
        &self,
        shard: usize,
        jobs: Vec<ClaimedJob>,
    ) -> Result<Vec<Offered>, StoreError> {
        let is_intact = match self.0.sessions.lock().get(&jobs[0].lease.session) {
            Some(beats) => !beats.have_lost.is_empty() && !beats.have_lost.contains(&shard),
            None => false,
        };

        let mut answers = if is_intact {
            // Don't offer jobs to an intact shard: it would restore a job that has finished and was
            // removed, as if it had been lost.
            jobs.iter()
                .map(|job| Offered::Kept {
                    record: job.lease.record,
                })
                .collect()
        } else {
            self.shard(shard).offer(&jobs).await?
        };

        for answer in &mut answers {
            if let Offered::Kept { record } | Offered::Restored { record } = answer {
                *record = with_shard(shard, *record);
            }
        }
        Ok(answers)
    }
}

/// Adds the heartbeat reply of another shard to that of shard 0.
fn merge(pulse: &mut Pulse, shard: usize, other: Pulse) {
    let known: BTreeSet<SessionId> = pulse
        .sessions
        .iter()
        .map(|seen| seen.session.clone())
        .collect();
    for seen in other.sessions {
        if !known.contains(&seen.session) {
            pulse
                .sessions
                .push(SessionSeen::heard(seen.session, 0, 0, ""));
        }
    }

    for mut recall in other.recalls {
        recall.record = with_shard(shard, recall.record);
        pulse.recalls.push(recall);
    }

    pulse.next_due_ms = pulse.next_due_ms.into_iter().chain(other.next_due_ms).min();
    pulse.leased |= other.leased;
    pulse.lanes += other.lanes;
}

#[async_trait]
impl RunnerSessions for ClusterStore {
    async fn exchange_reports(
        &self,
        session: &SessionId,
        (info, report): (&RunnerInfo, Option<&RawValue>),
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<(Pulse, Reports), StoreError> {
        check_heartbeat(session, lanes)?;
        if known_beat == 0 {
            self.0.sessions.lock().remove(session);
        }

        for shard in self.spread_map().await? {
            self.relay_soon(shard);
        }

        let others = self.map().others();
        let beat_in = |shard| self.heartbeat_in(shard, session, info, report, known_beat, lanes);
        let pulses = each(others.clone(), beat_in).await?;

        // Shard 0 comes last: other runners watch its beat, and must reclaim the jobs of a runner
        // that can't reach all shards.
        let (mut pulse, reports) = beat_in(HOME).await?;
        self.note_room(pulse.now_us / 1_000);
        for (shard, (other, _)) in others.into_iter().zip(pulses) {
            merge(&mut pulse, shard, other);
        }

        let (breaks, last_loss, have_lost) = match self.0.sessions.lock().get(session) {
            Some(beats) => (beats.breaks, beats.last_loss, beats.have_lost.clone()),
            None => (0, 0, BTreeSet::new()),
        };
        let reported_breaks = known_beat / BREAK;
        let has_unreported_loss = reported_breaks < last_loss;
        if has_unreported_loss {
            for shard in have_lost {
                self.restore_pauses(shard).await?;
            }
        }

        pulse.beat += breaks * BREAK;
        pulse.beat_before = if has_unreported_loss {
            // A beat that went back shows the runner a loss of data.
            Some(0)
        } else if reported_breaks < breaks {
            // A missing beat shows the runner that its session was removed.
            None
        } else {
            pulse.beat_before.map(|beat| breaks * BREAK + beat)
        };
        Ok((pulse, reports))
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        let others = self.read_map().await?.others();
        each(others, |shard| self.shard(shard).end_session(session)).await?;

        self.home().end_session(session).await
    }

    async fn sessions(&self) -> Result<Vec<SessionSeen>, StoreError> {
        self.home().sessions().await
    }

    async fn registered(&self) -> Result<Registered, StoreError> {
        self.home().registered().await
    }
}

#[async_trait]
impl ReclaimJobs for ClusterStore {
    /// A cursor is `<shard>:<cursor in it>`.
    async fn leases(&self, cursor: Option<String>) -> Result<Page<LeaseSeen>, StoreError> {
        let used = match cursor {
            None => self.read_map().await?.used(),
            Some(_) => self.map().used(),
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
        for seen in &mut page.items {
            seen.lease.record = with_shard(shard, seen.lease.record);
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

    async fn reclaim_silent(
        &self,
        leases: &[LeaseSeen],
        beat: Option<u64>,
        dead: Retention,
    ) -> Result<Reclaimed, StoreError> {
        if leases.len() > BATCH_MAX {
            return Err(too_many(leases.len()));
        }

        let mut total = Reclaimed::default();
        for (shard, group) in grouped(in_shards(leases, |seen| &mut seen.lease)) {
            let session = &group[0].lease.session;
            let mut shard_beat = beat;
            if shard != HOME && beat.is_some() {
                // Read this shard's beat before that of shard 0: a runner that comes back meanwhile
                // then changes one of the two.
                shard_beat = Some(self.beat_of(shard, session).await?);
                if Some(self.beat_of(HOME, session).await?) != beat {
                    total.stale += group.len() as u64;
                    continue;
                }
            }

            let reclaimed = self
                .shard(shard)
                .reclaim_silent(&group, shard_beat, dead)
                .await?;
            total.ready += reclaimed.ready;
            total.dead += reclaimed.dead;
            total.cancelled += reclaimed.cancelled;
            total.stale += reclaimed.stale;
        }
        Ok(total)
    }
}

#[async_trait]
impl RestoreJobs for ClusterStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<Offered>, StoreError> {
        check_offer(jobs)?;

        let jobs = in_shards(jobs, |job| &mut job.lease);
        by_shard(jobs, |shard, group| self.offer_to(shard, group)).await
    }
}
