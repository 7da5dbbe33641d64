//! Heartbeats and sessions.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_store::checks::check_heartbeat;
use hourhand_store::records::schedules::away_after;
use hourhand_store::work::session::said;
use hourhand_store::{
    FleetDowntime, HeartbeatReply, LISTED_MAX, Lane, LeaseRecall, RecallAction, RegisteredSessions,
    RunnerInfo, RunnerSessionStore, SessionId, SessionSnapshot, StoreError,
};
use serde_json::value::RawValue;

use super::claim::is_paused;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;
use crate::tables::gates::forget_idle_gates;
use crate::tables::lane_heads::{earlier_of, first_start_ms};
use crate::tables::lanes::has_many_lanes;
use crate::tables::rows::LANE_PARTS;

/// How many idle batches, and how many full buckets, one heartbeat deletes.
const IDLE_GATES_MAX: u64 = 200;
/// Most recalls in one heartbeat.
const RECALLS_MAX: u64 = 5_000;

#[async_trait]
impl RunnerSessionStore for SqliteStore {
    async fn heartbeat(
        &self,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<HeartbeatReply, StoreError> {
        check_heartbeat(session, lanes)?;
        let heartbeat = HeartbeatRequest {
            info_json: said(info, report, self.database.pool.options.lease)?,
            session: session.clone(),
            runner: info.name.replace(char::is_control, "?"),
            known_beat,
            lanes: lanes.to_vec(),
        };

        let mut reply = self
            .database
            .write(NeedsFsync::No, move |tx| record_heartbeat(tx, &heartbeat))
            .await?;

        // Runners set their clock by this answer, so it is read as late as possible.
        reply.now_us = self.database.pool.clock.latest_us();
        Ok(reply)
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        let session = session.clone();
        self.database
            .write(NeedsFsync::No, move |tx| {
                tx.exec(
                    "DELETE FROM sessions WHERE ns = ?1 AND session = ?2",
                    (tx.ns, &*session.0),
                )
                .map(drop)
            })
            .await
    }

    async fn registered(&self) -> Result<RegisteredSessions, StoreError> {
        self.database.read(registered_sessions).await
    }
}

/// The values that a runner sends with a heartbeat.
struct HeartbeatRequest {
    session: SessionId,
    runner: String,
    info_json: String,
    /// The last beat that the runner has received.
    known_beat: u64,
    lanes: Vec<Lane>,
}

/// Registers or renews a session, repairs some gates, and collects the reply for the runner.
fn record_heartbeat(
    tx: &Tx<'_>,
    heartbeat: &HeartbeatRequest,
) -> Result<HeartbeatReply, StoreError> {
    let session = &*heartbeat.session.0;
    let beat_before = tx.row(
        "SELECT beat FROM sessions WHERE ns = ?1 AND session = ?2",
        (tx.ns, session),
        |row| row.get::<_, u64>(0),
    )?;
    let beat = match beat_before {
        // Starting at the current time, a session that was deleted by hand never repeats a beat.
        None => tx.now_ms,
        // The store has lost data. That must stay detectable until a reply has reported it.
        Some(beat) if beat < heartbeat.known_beat => beat,
        Some(beat) => beat + 1,
    };
    tx.exec(
        "INSERT INTO sessions (ns, session, beat, beat_ms, runner, info) VALUES (?1, ?2, ?6, ?3, ?4, ?5) \
         ON CONFLICT DO UPDATE SET beat = ?6, beat_ms = ?3, runner = ?4, info = ?5",
        (tx.ns, session, tx.now_ms, &heartbeat.runner, &heartbeat.info_json, beat),
    )?;

    let downtime = record_runner_presence(tx)?;
    forget_idle_gates(tx, IDLE_GATES_MAX)?;

    let RegisteredSessions { sessions, reports } = registered_or_leasing_sessions(tx)?;
    Ok(HeartbeatReply {
        now_us: tx.now_us,
        beat,
        beat_before,
        mark: tx.next_sequence_number()?,
        identity: tx.store_identity()?.unwrap_or_default(),
        sessions,
        reports,
        recalls: pending_recalls(tx, &heartbeat.session)?,
        next_due_ms: earliest_due_ms(tx, &heartbeat.lanes)?,
        leased: tx.exists("SELECT 1 FROM leases WHERE ns = ?1 LIMIT 1", [tx.ns])?,
        lanes: lane_list_version(tx)?,
        schedules_ms: next_schedule_wake_ms(tx)?,
        away: downtime,
        canaries: tx.number(
            "SELECT canaries_version FROM namespaces WHERE ns = ?1",
            [tx.ns],
        )?,
    })
}

fn next_schedule_wake_ms(tx: &Tx<'_>) -> Result<Option<u64>, StoreError> {
    let sql = "SELECT min(wake_ms) FROM schedules WHERE ns = ?1 AND wake_ms IS NOT NULL";
    Ok(tx.row(sql, [tx.ns], |row| row.get(0))?.flatten())
}

/// Records the time of this heartbeat for the namespace. Returns the latest gap without any runner.
fn record_runner_presence(tx: &Tx<'_>) -> Result<Option<FleetDowntime>, StoreError> {
    let sql = "SELECT lived_ms, away_from_ms, away_to_ms FROM namespaces WHERE ns = ?1";
    let stored = tx.row(sql, [tx.ns], |row| {
        let last_heartbeat_ms: Option<u64> = row.get(0)?;
        let last_gap = match (row.get(1)?, row.get(2)?) {
            (Some(from_ms), Some(to_ms)) => Some(FleetDowntime { from_ms, to_ms }),
            _ => None,
        };
        Ok((last_heartbeat_ms, last_gap))
    })?;
    let (last_heartbeat_ms, last_gap) = stored.unwrap_or_default();

    let downtime = away_after(last_gap, last_heartbeat_ms, tx.now_ms);
    tx.exec(
        "UPDATE namespaces SET lived_ms = ?2, away_from_ms = ?3, away_to_ms = ?4 WHERE ns = ?1",
        (
            tx.ns,
            tx.now_ms,
            downtime.map(|downtime| downtime.from_ms),
            downtime.map(|downtime| downtime.to_ms),
        ),
    )?;
    Ok(downtime)
}

/// A number that changes with each new lane: the number of lanes, or with many lanes a value based on the range of lane ids.
fn lane_list_version(tx: &Tx<'_>) -> Result<u64, StoreError> {
    if has_many_lanes(tx)? {
        let id_range = tx.number(
            "SELECT max(max(lane), 0) - min(min(lane), 0) FROM lanes",
            [],
        )?;
        return Ok(LISTED_MAX + id_range);
    }

    tx.number(
        "SELECT count(*) FROM queues JOIN lanes USING (queue) WHERE ns = ?1",
        [tx.ns],
    )
}

pub(crate) fn registered_sessions(tx: &Tx<'_>) -> Result<RegisteredSessions, StoreError> {
    let rows = tx.rows(
        "SELECT session, beat, beat_ms, info FROM sessions WHERE ns = ?1",
        [tx.ns],
        |row| {
            let session = SessionId(Arc::from(row.get::<_, String>(0)?));
            let info_json: String = row.get(3)?;
            let snapshot = SessionSnapshot::heard(session, row.get(1)?, row.get(2)?, &info_json);
            Ok((snapshot, info_json))
        },
    )?;

    let mut all = RegisteredSessions::default();
    for (session, info_json) in rows {
        all.add(session, &info_json);
    }
    Ok(all)
}

/// Every session that is registered or has a lease.
fn registered_or_leasing_sessions(tx: &Tx<'_>) -> Result<RegisteredSessions, StoreError> {
    let mut all = registered_sessions(tx)?;
    let holders = tx.rows(
        "SELECT DISTINCT session FROM leases WHERE ns = ?1",
        [tx.ns],
        |row| row.get::<_, String>(0),
    )?;

    for holder in holders {
        let is_registered = all
            .sessions
            .iter()
            .any(|snapshot| *snapshot.session.0 == holder);
        if !is_registered {
            let session = SessionId(Arc::from(holder));
            all.sessions.push(SessionSnapshot::heard(session, 0, 0, ""));
        }
    }
    Ok(all)
}

/// The earliest due time in lanes of queues that are not paused.
fn earliest_due_ms(tx: &Tx<'_>, lanes: &[Lane]) -> Result<Option<u64>, StoreError> {
    let mut earliest_ms = None;
    for (_, row_ids) in tx.find_lanes_including_keyed(lanes.iter())? {
        if is_paused(tx, row_ids.queue)? {
            continue;
        }
        for part in LANE_PARTS {
            earliest_ms = earlier_of(earliest_ms, first_start_ms(tx, row_ids.lane, part)?);
        }
    }
    Ok(earliest_ms)
}

fn pending_recalls(tx: &Tx<'_>, session: &SessionId) -> Result<Vec<LeaseRecall>, StoreError> {
    tx.rows(
        "SELECT record, token, recall FROM leases WHERE ns = ?1 AND session = ?2 AND recall IS NOT NULL LIMIT ?3",
        (tx.ns, &*session.0, RECALLS_MAX),
        |row| {
            let cancel = row.get::<_, String>(2)? == "c";
            let action = if cancel { RecallAction::Cancel } else { RecallAction::Release };
            Ok(LeaseRecall { record: row.get(0)?, token: row.get(1)?, action })
        },
    )
}

/// The name of a session's runner, for people.
pub(crate) fn runner_name(tx: &Tx<'_>, session: &str) -> Result<String, StoreError> {
    let name = tx.row(
        "SELECT runner FROM sessions WHERE ns = ?1 AND session = ?2",
        (tx.ns, session),
        |row| row.get(0),
    )?;
    Ok(name.unwrap_or_default())
}
