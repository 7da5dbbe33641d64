//! Mocks of the receivers of alerts. Each refuses what the real one is documented to refuse, and in the same way.

use std::sync::{Arc, Mutex};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_core::clock::{Monotonic, monotonic, wall_ms};
use serde_json::{Value, json};

use hourhand_harness::inputs::signing::hmac_sha256;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply, ReceivedRequest};
use hourhand_harness::waiting::eventually;

pub(super) const SECRET: &str = "s3cret-0123456789abcdef012345678";

/// A receiver: its format, the path of its URL, its secret, the seconds that it needs between calls, and its answers.
pub(super) struct Receiver(
    pub &'static str,
    pub &'static str,
    pub Option<&'static str>,
    pub u64,
    pub fn(&ReceivedRequest, &Value) -> MockReply,
);

pub(super) const RECEIVERS: [Receiver; 9] = [
    Receiver("text", "/hooks/s3cret-token", None, 1, only_text),
    Receiver("slack", "/services/T0/B0/s3cret-token", None, 1, slack),
    Receiver(
        "teams",
        "/workflows/1/triggers/manual/paths/invoke?sig=s3cret-token",
        None,
        12,
        teams,
    ),
    Receiver(
        "google_chat",
        "/v1/spaces/A/messages?token=s3cret-token",
        None,
        1,
        only_text,
    ),
    Receiver(
        "feishu",
        "/open-apis/bot/v2/hook/s3cret-token",
        Some(SECRET),
        1,
        feishu,
    ),
    Receiver(
        "dingtalk",
        "/robot/send?access_token=s3cret-token",
        Some(SECRET),
        3,
        dingtalk,
    ),
    Receiver(
        "wecom",
        "/cgi-bin/webhook/send?key=s3cret-token",
        None,
        3,
        wecom,
    ),
    Receiver("pagerduty", "/v2/enqueue", Some(SECRET), 1, pagerduty),
    Receiver(
        "alertmanager",
        "/api/v2/alerts",
        Some("ada:s3cret-password"),
        0,
        alertmanager,
    ),
];

fn answer(status: u16, body: &Value) -> MockReply {
    MockReply::Plain(status, Vec::new(), body.to_string().into_bytes())
}

fn body(seen: &ReceivedRequest) -> Value {
    serde_json::from_slice(&seen.body).expect("JSON")
}

fn fits(text: &Value, bytes_max: usize) -> bool {
    text.as_str()
        .is_some_and(|text| (1..=bytes_max).contains(&text.len()))
}

fn has_only(object: &Value, keys: &[&str]) -> bool {
    object
        .as_object()
        .is_some_and(|object| object.keys().all(|key| keys.contains(&key.as_str())))
}

fn is_time(text: &Value) -> bool {
    text.as_str()
        .is_some_and(|text| text.parse::<jiff::Timestamp>().is_ok())
}

/// Whether this time, in units of so many milliseconds, is within an hour from now.
fn is_recent(time: &str, unit_ms: u64) -> bool {
    time.parse::<u64>()
        .is_ok_and(|time| wall_ms().abs_diff(time.saturating_mul(unit_ms)) < 3_600_000)
}

fn only_text(_: &ReceivedRequest, body: &Value) -> MockReply {
    if has_only(body, &["text"]) && fits(&body["text"], 2_000) {
        return answer(200, &json!({"name": "spaces/A/messages/B"}));
    }
    answer(
        400,
        &json!({"error": {"code": 400, "message": "Invalid JSON payload received. Unknown name"}}),
    )
}

fn slack(_: &ReceivedRequest, body: &Value) -> MockReply {
    let is_valid = |block: &Value| {
        block["type"] == "section"
            && block["text"]["type"] == "plain_text"
            && fits(&block["text"]["text"], 3_000)
    };
    match body["blocks"].as_array() {
        Some(blocks) if !blocks.iter().all(is_valid) => {
            MockReply::Plain(400, Vec::new(), "invalid_blocks".into())
        }
        None if !body["text"].is_string() => MockReply::Plain(400, Vec::new(), "no_text".into()),
        _ => MockReply::text("ok"),
    }
}

/// A workflow accepts every call, and fails later without a card. A header stands for that here.
fn teams(_: &ReceivedRequest, body: &Value) -> MockReply {
    let (attachment, card) = (&body["attachments"][0], &body["attachments"][0]["content"]);
    let is_plain = |block: &Value| {
        block["type"] == "RichTextBlock" && block["inlines"][0]["type"] == "TextRun"
    };
    let is_card = body["type"] == "message"
        && attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
        && (&card["type"], &card["version"]) == (&json!("AdaptiveCard"), &json!("1.2"))
        && card["body"]
            .as_array()
            .is_some_and(|blocks| blocks.iter().all(is_plain));
    MockReply::Plain(
        202,
        Vec::from_iter((!is_card).then(|| ("Flow", "failed".to_owned()))),
        Vec::new(),
    )
}

fn feishu(_: &ReceivedRequest, body: &Value) -> MockReply {
    let time = body["timestamp"].as_str().unwrap_or_default();
    let sign = BASE64_STANDARD.encode(hmac_sha256(format!("{time}\n{SECRET}").as_bytes(), b""));
    let (code, text) = if body["msg_type"] != "text" || !fits(&body["content"]["text"], 20_000) {
        (19002, "params error, msg_type need")
    } else if body["sign"] != sign || !is_recent(time, 1_000) {
        (
            19021,
            "sign match fail or timestamp is not within one hour from current time",
        )
    } else {
        (0, "success")
    };
    answer(200, &json!({"code": code, "msg": text, "data": {}}))
}

fn dingtalk(seen: &ReceivedRequest, body: &Value) -> MockReply {
    let query = seen.target.split_once('?').unwrap_or_default().1;
    let value = |name| {
        url::form_urlencoded::parse(query.as_bytes())
            .find(|(key, _)| key == name)
            .unwrap_or_default()
            .1
    };
    let time = value("timestamp");
    let sign = BASE64_STANDARD.encode(hmac_sha256(
        SECRET.as_bytes(),
        format!("{time}\n{SECRET}").as_bytes(),
    ));
    if value("access_token") != "s3cret-token" || value("sign") != sign || !is_recent(&time, 1) {
        return answer(
            200,
            &json!({"errcode": 310_000, "errmsg": "sign not match"}),
        );
    }
    wecom(seen, body)
}

fn wecom(_: &ReceivedRequest, body: &Value) -> MockReply {
    if body["msgtype"] == "text" && fits(&body["text"]["content"], 2_048) {
        return answer(200, &json!({"errcode": 0, "errmsg": "ok"}));
    }
    answer(
        200,
        &json!({"errcode": 40_008, "errmsg": "invalid message type"}),
    )
}

pub(super) fn pagerduty(_: &ReceivedRequest, body: &Value) -> MockReply {
    let payload = &body["payload"];
    let is_trigger = body["event_action"] == "trigger"
        && fits(&payload["summary"], 1_024)
        && fits(&payload["source"], 255)
        && is_time(&payload["timestamp"])
        && ["critical", "error", "warning", "info"]
            .iter()
            .any(|severity| payload["severity"] == *severity);
    if body["routing_key"] == SECRET
        && fits(&body["dedup_key"], 255)
        && (is_trigger || body["event_action"] == "resolve")
    {
        return answer(
            202,
            &json!({"status": "success", "dedup_key": body["dedup_key"]}),
        );
    }
    answer(
        400,
        &json!({"status": "invalid event", "message": "Event object is invalid"}),
    )
}

fn alertmanager(seen: &ReceivedRequest, body: &Value) -> MockReply {
    // printf 'ada:s3cret-password' | base64
    if !matches!(
        seen.header("authorization"),
        Some("Basic YWRhOnMzY3JldC1wYXNzd29yZA==" | "Bearer s3cret-bearer")
    ) {
        return MockReply::Plain(401, Vec::new(), "Unauthorized".into());
    }
    let is_name = |name: &str| {
        name.bytes()
            .all(|byte| byte.is_ascii_alphabetic() || byte == b'_')
    };
    let is_set = |set: &Value| {
        set.as_object().is_some_and(|set| {
            set.iter()
                .all(|(name, text)| is_name(name) && text.is_string())
        })
    };
    let is_valid = |alert: &Value| {
        has_only(alert, &["labels", "annotations", "startsAt", "endsAt"])
            && is_set(&alert["labels"])
            && is_set(&alert["annotations"])
            && [&alert["startsAt"], &alert["endsAt"]]
                .into_iter()
                .all(|time| time.is_null() || is_time(time))
    };
    if body
        .as_array()
        .is_some_and(|alerts| alerts.iter().all(is_valid))
    {
        return MockReply::status(200);
    }
    answer(
        400,
        &json!({"code": 400, "message": "cannot unmarshal into Go value of type models.PostableAlerts"}),
    )
}

/// A running receiver, with the bodies that it has accepted, and when.
pub(super) struct Mock {
    pub(super) web: MockHttpServer,
    accepted: Arc<Mutex<Vec<(Monotonic, Value)>>>,
}

impl Mock {
    pub(super) fn start(answers: fn(&ReceivedRequest, &Value) -> MockReply) -> Self {
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let kept = Arc::clone(&accepted);
        let web = MockHttpServer::start(move |seen| {
            assert_eq!(
                (seen.method.as_str(), seen.header("content-type")),
                ("POST", Some("application/json"))
            );
            let reply = answers(seen, &body(seen));
            if let MockReply::Plain(200..300, headers, text) = &reply {
                let text: Value = serde_json::from_slice(text).unwrap_or_default();
                if headers.is_empty()
                    && [&text["code"], &text["errcode"]]
                        .iter()
                        .all(|code| code.is_null() || **code == 0)
                {
                    kept.lock()
                        .expect("no panic")
                        .push((monotonic(), body(seen)));
                }
            }
            reply
        });
        Self { web, accepted }
    }

    pub(super) fn accepted(&self) -> Vec<(Monotonic, Value)> {
        self.accepted.lock().expect("no panic").clone()
    }

    /// Waits for the first accepted body with all these texts.
    #[track_caller]
    pub(super) fn body_with(&self, texts: &[&str]) -> (Monotonic, Value) {
        eventually(&texts.join(" and "), || {
            self.accepted()
                .into_iter()
                .find(|(_, body)| texts.iter().all(|text| body.to_string().contains(text)))
        })
    }
}
