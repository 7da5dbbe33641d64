//! A runner's session across all shards: heartbeats, leases, and restoring the jobs that a shard has lost.
//!
//! A runner sees a single beat (heartbeat counter): that of shard 0, with the number of breaks in its high bits. A break
//! occurs when a shard has lost data or forgotten the session. Until the runner's beat includes the current number of
//! breaks, claims return no jobs, and each heartbeat reports the break as if it had occurred in shard 0.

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
        let beats = sessions
            .get_mut(&request.session)
            .filter(|beats| beats.breaks == request.beat / BREAK)?;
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
        if let Some(beats) = self
            .0
            .sessions
            .lock()
            .get_mut(&request.session)
            .filter(|it| it.breaks == breaks)
        {
            beats.shards[shard].claimed(beat);
        }
        if shard == HOME {
            breaks * BREAK + beat
        } else {
            request.beat
        }
    }

    async fn heartbeat_in(
        &self,
        shard: usize,
        session: &SessionId,
        (info, report): (&RunnerInfo, Option<&RawValue>),
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<(Pulse, Reports), StoreError> {
        let store = self.shard(shard);
        let before = self
            .0
            .sessions
            .lock()
            .entry(session.clone())
            .or_default()
            .shards[shard]
            .watermark();
        let known_beat = if shard == HOME {
            known_beat % BREAK
        } else {
            before.beat
        };
        // Reports are read from shard 0 only.
        let said = (info, report.filter(|_| shard == HOME));
        let (mut pulse, reports) = store
            .exchange_reports(session, said, known_beat, lanes)
            .await?;
        if shard != HOME && pulse.identity.is_empty() {
            self.restore_pauses(shard).await?;
            pulse.identity = store.identity().await?;
        }
        // Clear the cached due times, because a signal may have been lost.
        self.0.shards[shard].heads.lock().forget();
        let mut sessions = self.0.sessions.lock();
        let beats = sessions.entry(session.clone()).or_default();
        let continuity = beats.shards[shard].check(before, &pulse);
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
        Ok(sessions
            .iter()
            .find(|seen| seen.session == *session)
            .map_or(0, |seen| seen.beat))
    }

    async fn offer_to(
        &self,
        shard: usize,
        jobs: Vec<ClaimedJob>,
    ) -> Result<Vec<Offered>, StoreError> {
        let is_intact =
            |beats: &Beats| !beats.have_lost.is_empty() && !beats.have_lost.contains(&shard);
        let mut answers = if self
            .0
            .sessions
            .lock()
            .get(&jobs[0].lease.session)
            .is_some_and(is_intact)
        {
            // Don't offer jobs to an intact shard: it would restore a job that has finished and was removed, as if it had
            // been lost.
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

/// Adds the answer of another shard to that of shard 0.
fn merge(pulse: &mut Pulse, shard: usize, other: Pulse) {
    let known: BTreeSet<SessionId> = pulse
        .sessions
        .iter()
        .map(|seen| seen.session.clone())
        .collect();
    let unknown = other
        .sessions
        .into_iter()
        .filter(|seen| !known.contains(&seen.session));
    pulse
        .sessions
        .extend(unknown.map(|seen| SessionSeen::heard(seen.session, 0, 0, "")));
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
        self.spread_map()
            .await?
            .into_iter()
            .for_each(|shard| self.relay_soon(shard));
        let others = self.map().others();
        let beat_in = |shard| self.heartbeat_in(shard, session, (info, report), known_beat, lanes);
        let pulses = each(others.clone(), beat_in).await?;
        // Shard 0 comes last: other runners watch its beat, and must reclaim the jobs of a runner that can't reach all shards.
        let (mut pulse, reports) = beat_in(HOME).await?;
        self.note_room(pulse.now_us / 1_000);
        others
            .into_iter()
            .zip(pulses)
            .for_each(|(shard, (other, _))| merge(&mut pulse, shard, other));

        let seen = self
            .0
            .sessions
            .lock()
            .get(session)
            .map(|it| (it.breaks, it.last_loss, it.have_lost.clone()));
        let (breaks, last_loss, have_lost) = seen.unwrap_or_default();
        if known_beat / BREAK < last_loss {
            for shard in have_lost {
                self.restore_pauses(shard).await?;
            }
        }
        pulse.beat += breaks * BREAK;
        pulse.beat_before = match known_beat / BREAK {
            known if known < last_loss => Some(0),
            known if known < breaks => None,
            _ => pulse.beat_before.map(|beat| breaks * BREAK + beat),
        };
        Ok((pulse, reports))
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        each(self.read_map().await?.others(), |shard| {
            self.shard(shard).end_session(session)
        })
        .await?;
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
        let used = if cursor.is_none() {
            self.read_map().await?
        } else {
            self.map()
        }
        .used();
        let cursor = cursor.as_deref().unwrap_or("0:");
        let read = cursor
            .split_once(':')
            .and_then(|(shard, within)| Some((shard.parse().ok()?, within)));
        let (shard, within) = read
            .filter(|(shard, _)| used.contains(shard))
            .ok_or_else(|| invalid_cursor(cursor))?;
        let mut page = self
            .shard(shard)
            .leases(Some(within.to_owned()).filter(|it| !it.is_empty()))
            .await?;
        page.items
            .iter_mut()
            .for_each(|seen| seen.lease.record = with_shard(shard, seen.lease.record));
        page.cursor = match page.cursor {
            Some(within) => Some(format!("{shard}:{within}")),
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
        let mut all = Reclaimed::default();
        for (shard, some) in grouped(in_shards(leases, |seen| &mut seen.lease)) {
            let (session, mut its_beat) = (&some[0].lease.session, beat);
            if shard != HOME && beat.is_some() {
                // Read this shard's beat before that of shard 0: a runner that comes back meanwhile then changes one of the two.
                its_beat = Some(self.beat_of(shard, session).await?);
                if Some(self.beat_of(HOME, session).await?) != beat {
                    all.stale += some.len() as u64;
                    continue;
                }
            }
            let done = self
                .shard(shard)
                .reclaim_silent(&some, its_beat, dead)
                .await?;
            all.ready += done.ready;
            all.dead += done.dead;
            all.cancelled += done.cancelled;
            all.stale += done.stale;
        }
        Ok(all)
    }
}

#[async_trait]
impl RestoreJobs for ClusterStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<Offered>, StoreError> {
        check_offer(jobs)?;
        by_shard(in_shards(jobs, |job| &mut job.lease), |shard, some| {
            self.offer_to(shard, some)
        })
        .await
    }
}
