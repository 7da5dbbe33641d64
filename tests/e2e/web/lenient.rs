//! What programs in other languages send, and what people write into files: accepted if it has one meaning, and otherwise
//! refused with its cause.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::calendar::{yearly, yearly_at};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::StoreKind;

/// Durations with their milliseconds.
pub(super) const DURATIONS: [(&str, i64); 17] = [
    ("0", 0),
    ("1h30m", 5_400_000),
    ("1h0m0s", 3_600_000),
    ("29m59.999873542s", 1_800_000),
    ("1500.5µs", 2),
    ("800ns", 1),
    ("0.0012345678901234567s", 2),
    ("PT30M", 1_800_000),
    ("PT1H0.0000001S", 3_600_001),
    ("P1DT2H", 93_600_000),
    ("P2W", 1_209_600_000),
    ("P0Y0M1DT0H0M0S", 86_400_000),
    ("0:30:00", 1_800_000),
    ("1 day, 2:00:00.500000", 93_600_500),
    ("3 days, 0:00:00", 259_200_000),
    ("00:00:01.0000001", 1_001),
    ("1.02:00:00", 93_600_000),
];

/// Keys beside the kind, and a part of the refusal.
const REFUSED: [(&str, &str); 21] = [
    (r#""delay":1800"#, "as in 1800s or 1800ms"),
    (r#""delay":1.5"#, "as in 1.5s"),
    (r#""delay":"P1M""#, "months and years"),
    (r#""delay":"PT-5S""#, "negative"),
    (r#""delay":"PT5MS""#, "ISO 8601"),
    (r#""delay":"P1T1H""#, "ISO 8601"),
    (r#""delay":"P""#, "ISO 8601"),
    (r#""delay":"30:00""#, "hours:minutes:seconds"),
    (r#""delay":"0:61:00""#, "hours:minutes:seconds"),
    (r#""delay":"-1 day, 23:59:59""#, "negative"),
    (r#""at":1900000000"#, "expected an instant such as"),
    (
        r#""at":"2090-12-01T10:00[Europe/Berlin]""#,
        "needs an offset",
    ),
    (r#""at":"2090-12-01 10:00:00 CET""#, "expected an instant"),
    (r#""id":1.5"#, "a whole number"),
    (r#""id":true"#, "id: expected a text"),
    (r#""max_attempts":2.5"#, "a whole number"),
    (r#""meta":[1]"#, "an object of texts"),
    (r#""meta":{"a":{}}"#, "for \"a\""),
    (r#""payload":{"\"//\\":NaN}"#, "no NaN"),
    (r#""payload":[-Infinity]"#, "no NaN or Infinity"),
    (r#""queue":None"#, "null, true and false"),
];

/// Enqueues a job with these keys, and returns it as the API shows it.
#[track_caller]
fn stored(api: &ApiClient, keys: &str) -> Value {
    let answer = api.post("/v1/jobs?wait=0", &format!(r#"{{"kind":"a",{keys}}}"#));
    assert_eq!(answer.status, 202, "{keys}: {answer:?}");
    answer.json()
}

/// Sends a body after the `100 Continue`.
fn send_bytes(api: &ApiClient, headers: &str, body: &[u8]) -> ApiResponse {
    let mut stream = TcpStream::connect(&api.address).expect("the API is open");
    let (token, length) = (api.token.as_deref().expect("a token"), body.len());
    let head = format!(
        "POST /v1/jobs HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\
         Expect: 100-continue\r\nContent-Type: application/json{headers}\r\n\r\n"
    );
    let mut go_on = [0; 25];
    stream
        .write_all(head.as_bytes())
        .and_then(|()| stream.read_exact(&mut go_on))
        .expect("a first answer");
    assert_eq!(&go_on, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(body).expect("send the body");
    ApiResponse::read(&mut stream)
}

#[test]
fn values_with_one_meaning_are_accepted_and_others_are_refused_with_their_cause() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let ms = |time: &Value| {
        time.as_str()
            .expect("a time")
            .parse::<jiff::Timestamp>()
            .expect("a time")
            .as_millisecond()
    };
    for (text, expected) in DURATIONS {
        let job = stored(&api, &format!(r#""delay":"{text}""#));
        assert_eq!(
            ms(&job["due_at"]) - ms(&job["enqueued_at"]),
            expected,
            "{text}"
        );
    }
    let due = "2090-12-01T09:00:00.000Z";
    for text in [
        "2090-12-01T10:00+01:00[Europe/Berlin]",
        "2090-12-01T09:00:00Z[UTC]",
        "2090-12-01T10:00:00.0000000+01:00",
        "2090-12-01T10:00:00+0100",
        "2090-12-01 10:00:00+01:00",
        "2090-12-01 10:00:00 +0100",
        "2090-12-01 09:00:00 UTC",
        "2090-12-01 03:59:59.9999 -0500 EST m=+0.000012",
    ] {
        assert_eq!(
            stored(&api, &format!(r#""at":"{text}""#))["due_at"],
            due,
            "{text}"
        );
    }
    for (keys, pointer, expected) in [
        (r#""id":7,"delay":"1h""#, "/id", json!("7")),
        (r#""id":7.0"#, "/state", json!("scheduled")),
        (
            r#""id":-123456789012345678901234567890"#,
            "/id",
            json!("-123456789012345678901234567890"),
        ),
        (r#""queue":12,"delay":0"#, "/queue", json!("12")),
        (
            r#""ordering_key":7,"batch":8"#,
            "/meta",
            json!({"hourhand.ordering_key": "7", "hourhand.batch": "8"}),
        ),
        (
            r#""limit_key":7,"delay":0.0"#,
            "/meta/hourhand.limit_key",
            json!("7"),
        ),
        (
            r#""id":"u","id_until":"Ended""#,
            "/meta/hourhand.id_until",
            json!("ended"),
        ),
        (
            r#""expires_in":"59.9999s""#,
            "/meta/hourhand.expires_in",
            json!("60000"),
        ),
        (r#""meta":[ ]"#, "/meta", json!({})),
        (
            r#""meta":{"a":1.50,"b":null,"c":true}"#,
            "/meta",
            json!({"a": "1.50", "c": "true"}),
        ),
        (r#""max_attempts":3.0"#, "/max_attempts", json!(3)),
        (r#""max_attempts":"3""#, "/max_attempts", json!(3)),
        (
            r#""payload_base64":"YWJj\nZA==\n""#,
            "/payload",
            json!("abcd"),
        ),
    ] {
        assert_eq!(
            stored(&api, keys).pointer(pointer),
            Some(&expected),
            "{keys}"
        );
    }
    assert_eq!(
        api.post("/v1/jobs/7/reschedule?at=2090-12-01T10:00:00+01:00", "")
            .json()["due_at"],
        due
    );
    for (keys, cause) in REFUSED {
        for body in [
            format!(r#"{{"kind":"a",{keys}}}"#),
            format!(r#"[{{"kind":"a",{keys}}}]"#),
        ] {
            let answer = api.post("/v1/jobs", &body);
            let names_it = answer.json()["detail"]
                .as_str()
                .is_some_and(|text| text.contains(cause));
            assert!(answer.status == 400 && names_it, "{body}: {answer:?}");
        }
    }
    assert!(api.post("/v1/jobs", "").text.contains("got nothing"));
    assert!(api.get("/v1/jobs?state=stuck").text.contains("blocked"));

    let utf16: Vec<u8> = "\u{feff}{}"
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    for (headers, body, status, part) in [
        ("", &b"\xef\xbb\xbf[{\"kind\":\"a\"}]"[..], 200, "created"),
        (
            "; charset=ISO-8859-1\r\nContent-Encoding: UTF-8",
            b"{\"kind\":\"a\"}",
            201,
            "created",
        ),
        (
            ";charset=\"ISO-8859-1\"",
            b"{\"kind\":\"a\",\"id\":\"\xe9\"}",
            415,
            "expected UTF-8",
        ),
        (
            "\r\nContent-Encoding: ISO-8859-1",
            b"{\"kind\":\"a\"}",
            201,
            "created",
        ),
        (
            "\r\nContent-Encoding: application/json",
            b"{\"kind\":\"a\"}",
            201,
            "created",
        ),
        ("\r\nContent-Encoding: identity, Zstd", b"(", 415, "Zstd"),
        ("\r\nContent-Encoding: br", b"\x0b\x05", 415, "br"),
        ("", b"\x1f\x8b\x08", 415, "uncompressed"),
        ("; charset=utf-16", &utf16, 415, "expected UTF-8"),
    ] {
        let answer = send_bytes(&api, headers, body);
        assert!(
            answer.status == status && answer.text.contains(part),
            "{headers}: {answer:?}"
        );
    }
    a_schedule_that_is_posted_back_keeps_its_payload(&api);
}

fn a_schedule_that_is_posted_back_keeps_its_payload(api: &ApiClient) {
    let set = |name: &str, cron: &str, key: &str, payload: &Value| {
        let answer = api.post(
            "/v1/schedules",
            &json!({"name": name, "cron": cron, key: payload}).to_string(),
        );
        assert_eq!(answer.status, 200, "{answer:?}");
        (
            answer.json(),
            api.get(&format!("/v1/schedules/{name}")).json()["payload"].clone(),
        )
    };
    for (key, payload) in [
        ("payload", json!({"a": 1})),
        ("payload", json!("text")),
        ("payload_text", Value::Null),
    ] {
        let (_, shown) = set("n", yearly(), key, &payload);
        assert_eq!(
            set("n", yearly(), "payload", &shown).0["result"],
            "unchanged",
            "{payload}"
        );
        assert_eq!(set("n", &yearly_at(1), "payload", &shown).1, shown);
        assert_eq!(set("copy", yearly(), "payload_text", &shown).1, shown);
    }
    let (answer, shown) = set("copy", yearly(), "payload", &json!("[1]"));
    assert!(
        shown == "\"[1]\"" && answer["warnings"].to_string().contains("payload_text"),
        "{answer} {shown}"
    );
}

#[test]
fn files_may_have_ordinary_values_and_a_refusal_names_its_cause() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &["echo"]);
    let write =
        |name: &str, text: &str| std::fs::write(here.dir.path().join(name), text).expect("a file");
    for (text, cause) in [
        ("{\"kind\":\"a\"}\r{\"kind\":\"a\"}\r", "end in CR alone"),
        ("# jobs\n{\"kind\":\"a\"}\n", "no comments"),
        ("{\"kind\":\"a\"} // first\n", "no comments"),
        ("{\"kind\":\"a\",\"payload\":NaN}\n", "no NaN"),
        ("{'kind':'a'}\n", "double quotes"),
    ] {
        write("jobs", text);
        let output = here.run(&["enqueue", "--ndjson", "jobs"]);
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(cause),
            "{text:?}: {output:?}"
        );
    }
    write("hourhand.toml", "concurrency = 4.0\n");
    here.manifest(
        "echo",
        "timeout = \"PT5S\"\nconcurrency = \"3\"\nweight = 3.0\n[fleet]\non_dead = \"HOLD\"\n",
    );
    let handler = here.json(&["handler", "list"])["items"][0].clone();
    let limits = &handler["limits"];
    assert_eq!(
        [
            &handler["status"],
            &limits["timeout_ms"],
            &limits["concurrency"],
            &limits["weight"]
        ],
        [&json!("active"), &json!(5_000), &json!(3), &json!(3)],
        "{handler:#}"
    );
}
