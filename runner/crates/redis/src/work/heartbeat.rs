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

/// Most occupied places in gates that one heartbeat checks for a missing lease (lua/work/mend_gates.lua).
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
        let text = format!("{}\u{1f}{json}", info.name.replace(char::is_control, "?"));
        let numbers =
            [known_beat, layout::known(&self.keys), AWAY_MS].map(|number| number.to_string());
        let mut args = vec![&*session.0, &*text];
        args.extend(numbers.iter().map(String::as_str));
        let mut keys = self.keys.globals().to_vec();
        let beside = self.beside(lanes.iter());
        let with_keys: Vec<Lane> = beside
            .iter()
            .map(|place| lanes[*place].for_keys())
            .collect();
        for lane in lanes.iter().chain(&with_keys) {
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
        let (now_us, beat) = (items.number()?, items.number()?);
        let (beat_before, mark) = (items.text()?.parse().ok(), items.number()?);
        let identity = items.text()?;
        let Registered { sessions, reports } = read_sessions(items.list()?)?;
        let mut recalls = Vec::new();
        let mut list = items.list()?;
        while !list.is_empty() {
            let record = list.number()?;
            recalls.extend(read_recall(record, &list.text()?));
        }
        let next_due_ms = items.text()?.parse().ok();
        let leased = items.number::<u64>()? > 0;
        let lanes = items.number()?;
        let schedules_ms = items.text()?.parse().ok();
        let away = read_away(&items.text()?);
        let places = items.number::<u64>()?;
        let canaries = items.number()?;
        if places > 0 {
            let most = [PLACES_STEP];
            self.heartbeats
                .script(
                    &self.scripts.mend_gates,
                    self.keys.globals(),
                    &most,
                    Repeat::Once,
                )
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
        read_sessions(Items::of(
            self.connection.command(&cmd, Repeat::Once).await?,
        )?)
    }
}

fn read_sessions(mut list: Items) -> Result<Registered, StoreError> {
    let mut all = Registered::default();
    while !list.is_empty() {
        let session = SessionId(Arc::from(list.text()?));
        let text = list.text()?;
        let (seen, said) = read_session(session, &text);
        all.add(seen, said);
    }
    Ok(all)
}

/// Parses `beat beat_ms \31 name \31 JSON`. The text is empty for a session that has leases but no entry in `sessions`.
fn read_session(session: SessionId, text: &str) -> (SessionSeen, &str) {
    let mut parts = text.splitn(3, '\u{1f}');
    let (beat, beat_ms) = parts
        .next()
        .and_then(|beats| beats.split_once(' '))
        .unwrap_or_default();
    let (beat, beat_ms) = (beat.parse().unwrap_or(0), beat_ms.parse().unwrap_or(0));
    let said = parts.nth(1).unwrap_or_default();
    (SessionSeen::heard(session, beat, beat_ms, said), said)
}

fn read_away(text: &str) -> Option<Away> {
    let (from, to) = text.split_once(' ')?;
    Some(Away {
        from_ms: from.parse().ok()?,
        to_ms: to.parse().ok()?,
    })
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
