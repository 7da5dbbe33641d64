//! The model's heartbeat: the beat, the sessions, the recalls and the pending work in its reply.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use hourhand_store::{HeartbeatReply, RecallAction, SessionId};

use super::job::JobPhase;
use super::state::StoreModel;

impl StoreModel {
    pub(super) fn heartbeat(
        &mut self,
        session: &SessionId,
        heartbeat: &HeartbeatReply,
    ) -> Result<()> {
        self.advance_beat(session, heartbeat)?;
        self.check_listed_sessions(heartbeat)?;
        self.check_recalls(session, heartbeat)?;
        self.check_pending_work(heartbeat)
    }

    fn advance_beat(&mut self, session: &SessionId, heartbeat: &HeartbeatReply) -> Result<()> {
        let own = heartbeat
            .sessions
            .iter()
            .find(|observed| observed.session == *session);
        let own = own.context("the session does not see itself")?;
        let before = self.sessions.insert(session.clone(), own.beat);
        ensure!(
            before.is_none_or(|before| own.beat == before + 1),
            "from {before:?} to {}",
            own.beat
        );

        let actual = (heartbeat.beat, heartbeat.beat_before);
        let expected = (own.beat, before);
        ensure!(
            actual == expected,
            "the beat and the one before are {actual:?}, expected {expected:?}"
        );

        ensure!(
            heartbeat.mark > self.mark,
            "mark {} after {}",
            heartbeat.mark,
            self.mark
        );
        self.mark = heartbeat.mark;
        Ok(())
    }

    /// The reply lists the registered sessions, and all others that still have a lease.
    fn check_listed_sessions(&self, heartbeat: &HeartbeatReply) -> Result<()> {
        let holders = self
            .jobs
            .values()
            .filter_map(|job| Some(job.active_lease()?.lease.session.clone()));
        let expected: BTreeSet<_> = self.sessions.keys().cloned().chain(holders).collect();

        let observed: Vec<_> = heartbeat
            .sessions
            .iter()
            .map(|observed| observed.session.clone())
            .collect();
        ensure!(
            observed.len() == expected.len()
                && observed.iter().all(|session| expected.contains(session)),
            "the sessions are {observed:?}, expected {expected:?}"
        );

        let registered = heartbeat
            .sessions
            .iter()
            .filter(|observed| self.sessions.contains_key(&observed.session));
        self.check_sessions(registered)
    }

    fn check_recalls(&mut self, session: &SessionId, heartbeat: &HeartbeatReply) -> Result<()> {
        let mut recalls: Vec<_> = heartbeat
            .recalls
            .iter()
            .map(|recall| (recall.record, recall.token, recall.action))
            .collect();

        let mut expected = Vec::new();
        for job in self.jobs.values_mut() {
            let JobPhase::Leased(active) = &mut job.phase else {
                continue;
            };
            let lease = &active.lease;
            if lease.session != *session {
                continue;
            }

            let release = (lease.record, lease.token, RecallAction::Release);
            if active.maybe_recalled && recalls.contains(&release) {
                active.recall.get_or_insert(RecallAction::Release);
            }
            active.maybe_recalled = false;

            if let Some(action) = active.recall {
                expected.push((lease.record, lease.token, action));
            }
        }

        recalls.sort_unstable_by_key(|&(record, token, _)| (record, token));
        expected.sort_unstable_by_key(|&(record, token, _)| (record, token));
        ensure!(
            recalls == expected,
            "the recalls are {recalls:?}, expected {expected:?}"
        );
        Ok(())
    }

    fn check_pending_work(&self, heartbeat: &HeartbeatReply) -> Result<()> {
        let open = self
            .start_conditions()
            .into_iter()
            .filter(|(key, ..)| !self.paused.contains(&key.0));
        let next = open
            .filter_map(|(.., condition)| condition.start_ms())
            .min();
        ensure!(
            heartbeat.next_due_ms == next,
            "next_due_ms is {:?}, expected {next:?}",
            heartbeat.next_due_ms
        );

        let wake_ms = self
            .schedules
            .values()
            .filter_map(|schedule| schedule.wake_ms)
            .min();
        ensure!(
            heartbeat.schedules_ms == wake_ms,
            "schedules_ms is {:?}, expected {wake_ms:?}",
            heartbeat.schedules_ms
        );

        let leased = self.jobs.values().any(|job| job.active_lease().is_some());
        ensure!(heartbeat.leased == leased, "leased is {}", heartbeat.leased);
        ensure!(
            heartbeat.lanes == self.lanes.len() as u64,
            "{} lanes, not {:?}",
            heartbeat.lanes,
            self.lanes
        );
        Ok(())
    }
}
