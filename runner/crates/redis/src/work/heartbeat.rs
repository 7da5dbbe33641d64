//! Heartbeats and sessions: the Rust side of lua/work/heartbeat.lua.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_store::checks::check_heartbeat;
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::work::session::said;
use hourhand_store::{
    FleetDowntime, HeartbeatReply, Lane, LeaseRecall, RecallAction, RegisteredSessions, RunnerInfo,
    RunnerSessionStore, SessionId, SessionSnapshot, StoreError,
};
use serde_json::value::RawValue;

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::ArrayReplyReader;

#[async_trait]
impl RunnerSessionStore for RedisStore {
    async fn heartbeat(
        &self,
        session: &SessionId,
        info: &RunnerInfo,
        report: Option<&RawValue>,
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<HeartbeatReply, StoreError> {
        check_heartbeat(session, lanes)?;

        let json = said(info, report, self.lease_duration)?;
        let runner_text = format!("{}\u{1f}{json}", info.name.replace(char::is_control, "?"));
        let numbers = [known_beat, AWAY_MS].map(|number| number.to_string());
        let mut args = vec![&*session.0, &*runner_text];
        args.extend(numbers.iter().map(String::as_str));

        let mut keys = self.keys.globals().to_vec();
        let with_keyed_lane = self.indexes_with_keyed_lane(lanes.iter());
        let keyed_lanes: Vec<Lane> = with_keyed_lane
            .iter()
            .map(|index| lanes[*index].for_keys())
            .collect();
        for lane in lanes.iter().chain(&keyed_lanes) {
            keys.extend(self.keys.due_indexes(lane));
            args.push(lane.queue.as_str());
        }

        let reply = self
            .heartbeat_connection
            .run_script(&self.scripts.heartbeat, &keys, &args, ResendPolicy::Once)
            .await;
        self.connection
            .disconnect_along_with(&self.heartbeat_connection, reply.is_err());
        let mut items = ArrayReplyReader::new(reply?)?;
        self.heartbeat_connection.store_database_number().await;

        let now_us = items.next_number()?;
        let beat = items.next_number()?;
        let beat_before = items.next_optional_number()?;
        let mark = items.next_number()?;
        let identity = items.next_text()?;
        let RegisteredSessions { sessions, reports } = read_sessions(items.next_list()?)?;
        let recalls = read_recalls(items.next_list()?)?;
        let next_due_ms = items.next_optional_number()?;
        let leased = items.next_number::<u64>()? > 0;
        let lanes = items.next_number()?;
        let schedules_ms = items.next_optional_number()?;
        let away = parse_downtime(&items.next_text()?);
        let canaries = items.next_number()?;

        Ok(HeartbeatReply {
            now_us,
            beat,
            beat_before,
            mark,
            identity,
            sessions,
            reports,
            recalls,
            next_due_ms,
            leased,
            lanes,
            schedules_ms,
            away,
            canaries,
        })
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        let mut cmd = redis::cmd("HDEL");
        cmd.arg(self.keys.global("sessions"))
            .arg(session.0.as_bytes());
        self.connection
            .run_command(&cmd, ResendPolicy::Once)
            .await
            .map(drop)
    }

    async fn registered(&self) -> Result<RegisteredSessions, StoreError> {
        let mut cmd = redis::cmd("HGETALL");
        cmd.arg(self.keys.global("sessions"));
        read_sessions(self.query_items(&cmd).await?)
    }
}

fn read_sessions(mut list: ArrayReplyReader) -> Result<RegisteredSessions, StoreError> {
    let mut registered = RegisteredSessions::default();
    while !list.is_empty() {
        let session = SessionId(Arc::from(list.next_text()?));
        let text = list.next_text()?;
        let (snapshot, json) = parse_session(session, &text);
        registered.add(snapshot, json);
    }
    Ok(registered)
}

/// Parses `beat beat_ms \31 name \31 JSON`. The text is empty for a session that has leases but no
/// entry in `sessions`.
fn parse_session(session: SessionId, text: &str) -> (SessionSnapshot, &str) {
    let mut parts = text.splitn(3, '\u{1f}');
    let (beat, beat_ms) = parts
        .next()
        .and_then(|beats| beats.split_once(' '))
        .unwrap_or_default();
    let beat = beat.parse().unwrap_or(0);
    let beat_ms = beat_ms.parse().unwrap_or(0);

    let json = parts.nth(1).unwrap_or_default();
    (SessionSnapshot::heard(session, beat, beat_ms, json), json)
}

/// Parses the last period without any runner: `from_ms to_ms`.
fn parse_downtime(text: &str) -> Option<FleetDowntime> {
    let (from, to) = text.split_once(' ')?;
    Some(FleetDowntime {
        from_ms: from.parse().ok()?,
        to_ms: to.parse().ok()?,
    })
}

/// Reads the requests to cancel or release jobs of this session.
fn read_recalls(mut list: ArrayReplyReader) -> Result<Vec<LeaseRecall>, StoreError> {
    let mut recalls = Vec::new();
    while !list.is_empty() {
        let record = list.next_number()?;
        recalls.extend(parse_recall(record, &list.next_text()?));
    }
    Ok(recalls)
}

fn parse_recall(record: u64, text: &str) -> Option<LeaseRecall> {
    let (token, action) = text.split_once(' ')?;
    let action = match action {
        "c" => RecallAction::Cancel,
        "r" => RecallAction::Release,
        _ => return None,
    };
    Some(LeaseRecall {
        record,
        token: token.parse().ok()?,
        action,
    })
}
