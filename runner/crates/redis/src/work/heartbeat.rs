//! Heartbeats and sessions: the Rust side of lua/work/heartbeat.lua.

use std::sync::Arc;

use async_trait::async_trait;
use hourhand_store::checks::check_heartbeat;
use hourhand_store::records::schedules::AWAY_MS;
use hourhand_store::work::session::said;
use hourhand_store::{
    Away, Lane, Pulse, Recall, RecallAction, Registered, Reports, RunnerInfo, RunnerSessions,
    SessionId, SessionSeen, StoreError,
};
use serde_json::value::RawValue;

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::layout;
use crate::format::reply::Items;

/// Most occupied places in gates that one heartbeat checks for a missing lease
/// (lua/work/mend_gates.lua).
const PLACES_STEP: &str = "1000";

#[async_trait]
impl RunnerSessions for RedisStore {
    async fn exchange_reports(
        &self,
        session: &SessionId,
        (info, report): (&RunnerInfo, Option<&RawValue>),
        known_beat: u64,
        lanes: &[Lane],
    ) -> Result<(Pulse, Reports), StoreError> {
        check_heartbeat(session, lanes)?;

        let json = said(info, report, self.lease)?;
        let runner_text = format!("{}\u{1f}{json}", info.name.replace(char::is_control, "?"));
        let numbers =
            [known_beat, layout::known(&self.keys), AWAY_MS].map(|number| number.to_string());
        let mut args = vec![&*session.0, &*runner_text];
        args.extend(numbers.iter().map(String::as_str));

        let mut keys = self.keys.globals().to_vec();
        let with_keyed_lane = self.beside(lanes.iter());
        let keyed_lanes: Vec<Lane> = with_keyed_lane
            .iter()
            .map(|index| lanes[*index].for_keys())
            .collect();
        for lane in lanes.iter().chain(&keyed_lanes) {
            keys.extend(self.keys.due(lane));
            args.push(lane.queue.as_str());
        }

        let reply = self
            .heartbeats
            .script(&self.scripts.heartbeat, &keys, &args, Repeat::Once)
            .await;
        self.connection.follow(&self.heartbeats, reply.is_err());
        let mut items = Items::of(reply?)?;
        self.heartbeats.store_database().await;

        let now_us = items.number()?;
        let beat = items.number()?;
        let beat_before = items.next_optional_number()?;
        let mark = items.number()?;
        let identity = items.text()?;
        let Registered { sessions, reports } = read_sessions(items.list()?)?;
        let recalls = read_recalls(items.list()?)?;
        let next_due_ms = items.next_optional_number()?;
        let leased = items.number::<u64>()? > 0;
        let lanes = items.number()?;
        let schedules_ms = items.next_optional_number()?;
        let away = read_away(&items.text()?);
        let gates_need_check = items.number::<u64>()? > 0;
        let canaries = items.number()?;

        if gates_need_check {
            let script = &self.scripts.mend_gates;
            self.heartbeats
                .script(script, self.keys.globals(), &[PLACES_STEP], Repeat::Once)
                .await?;
        }

        let pulse = Pulse {
            now_us,
            beat,
            beat_before,
            mark,
            identity,
            sessions,
            recalls,
            next_due_ms,
            leased,
            lanes,
            schedules_ms,
            away,
            canaries,
        };
        Ok((pulse, reports))
    }

    async fn end_session(&self, session: &SessionId) -> Result<(), StoreError> {
        let mut cmd = redis::cmd("HDEL");
        cmd.arg(self.keys.global("sessions"))
            .arg(session.0.as_bytes());
        self.connection.command(&cmd, Repeat::Once).await.map(drop)
    }

    async fn sessions(&self) -> Result<Vec<SessionSeen>, StoreError> {
        Ok(self.registered().await?.sessions)
    }

    async fn registered(&self) -> Result<Registered, StoreError> {
        let mut cmd = redis::cmd("HGETALL");
        cmd.arg(self.keys.global("sessions"));
        read_sessions(self.query_items(&cmd).await?)
    }
}

fn read_sessions(mut list: Items) -> Result<Registered, StoreError> {
    let mut registered = Registered::default();
    while !list.is_empty() {
        let session = SessionId(Arc::from(list.text()?));
        let text = list.text()?;
        let (status, json) = read_session(session, &text);
        registered.add(status, json);
    }
    Ok(registered)
}

/// Parses `beat beat_ms \31 name \31 JSON`. The text is empty for a session that has leases but no
/// entry in `sessions`.
fn read_session(session: SessionId, text: &str) -> (SessionSeen, &str) {
    let mut parts = text.splitn(3, '\u{1f}');
    let (beat, beat_ms) = parts
        .next()
        .and_then(|beats| beats.split_once(' '))
        .unwrap_or_default();
    let beat = beat.parse().unwrap_or(0);
    let beat_ms = beat_ms.parse().unwrap_or(0);

    let json = parts.nth(1).unwrap_or_default();
    (SessionSeen::heard(session, beat, beat_ms, json), json)
}

/// Parses the last period without any runner: `from_ms to_ms`.
fn read_away(text: &str) -> Option<Away> {
    let (from, to) = text.split_once(' ')?;
    Some(Away {
        from_ms: from.parse().ok()?,
        to_ms: to.parse().ok()?,
    })
}

/// Reads the requests to cancel or release jobs of this session.
fn read_recalls(mut list: Items) -> Result<Vec<Recall>, StoreError> {
    let mut recalls = Vec::new();
    while !list.is_empty() {
        let record = list.number()?;
        recalls.extend(read_recall(record, &list.text()?));
    }
    Ok(recalls)
}

fn read_recall(record: u64, text: &str) -> Option<Recall> {
    let (token, action) = text.split_once(' ')?;
    let action = match action {
        "c" => RecallAction::Cancel,
        "r" => RecallAction::Release,
        _ => return None,
    };
    Some(Recall {
        record,
        token: token.parse().ok()?,
        action,
    })
}
