//! Statements between the sandbox and its peer, and in journals.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::grants::{Grants, SecretGrant, SecretText};
use hourhand_sandbox::{
    AttemptGrantsAndServices, HandlerModule, JobLimits, JobLog, Journal, JournalError,
    JournalRecorder, SecretScrubber, StopSignal,
};
use hourhand_sql::{
    DatabaseAccess, DatabaseGrant, DbError, ResultSet, SqlCallError, SqlExecutor, SqlValue,
    Statement, StatementLimits,
};
use serde_json::{Value as Json, json};
use wasm_encoder::{Encode, ExportKind, RawSection, SectionId};

use hourhand_harness::guests::guest as guest_module;
use hourhand_test_guests::*;

const SECRET: &str = "sk-live-0123456789";
const CARD: &str = "4111 1111 1111 1111";

/// Answers by the text of the statement.
struct Database;

#[async_trait]
impl SqlExecutor for Database {
    async fn run(
        &self,
        _: &DatabaseGrant,
        statement: Statement<'_>,
        bounds: StatementLimits,
    ) -> Result<ResultSet, SqlCallError> {
        let text = |text: &str| SqlValue::Text(text.to_owned());
        let row: Vec<(&str, SqlValue)> = match (statement.text, statement.parameters) {
            ("bounds", _) => vec![("bytes", SqlValue::Integer(bounds.bytes_max as i64))],
            ("large", [SqlValue::Integer(bytes)]) => {
                vec![("text", text(&"x".repeat(*bytes as usize)))]
            }
            ("customer", _) => vec![
                ("CARD", text(CARD)),
                ("pin", SqlValue::Integer(908_172_635)),
                (
                    "profile",
                    SqlValue::Json(
                        json!({"mail": "ada@example.test", "town": "Leeds"}).to_string(),
                    ),
                ),
                ("document", text(&json!({"card": "5500 0000"}).to_string())),
                ("remark", text(&format!("pays by {CARD}"))),
                ("key", text(SECRET)),
                (
                    "blob",
                    SqlValue::Bytes([b"\xff", SECRET.as_bytes()].concat()),
                ),
            ],
            ("fails", _) => {
                let (sqlstate, constraint) = ("23505".to_owned(), Some("one".to_owned()));
                let message = format!("no {SECRET}");
                return Err(SqlCallError::Failed(DbError {
                    sqlstate,
                    code: 1062,
                    message,
                    constraint,
                }));
            }
            ("limit", _) => return Err(SqlCallError::Limit("too many".to_owned())),
            ("invalid", _) => return Err(SqlCallError::Invalid("not so".to_owned())),
            ("ends", _) => return Err(SqlCallError::AttemptEnded),
            ("hangs", _) => std::future::pending().await,
            (_, parameters) => parameters
                .iter()
                .map(|value| ("echo", value.clone()))
                .collect(),
        };
        let (columns, values) = row
            .into_iter()
            .map(|(name, value)| ((name.into(), "t".into()), value))
            .unzip();
        Ok(ResultSet {
            columns,
            values,
            changed: 3,
            last_id: Some(u64::MAX),
            ..ResultSet::default()
        })
    }
}

/// `sql_steps` as it is, which is wrapped, and with the export that lets it run directly.
fn both_ways() -> [HandlerModule; 2] {
    let wrapped = std::fs::read(guest_module("sql_steps")).expect("read the module");
    let mut direct = wasm_encoder::Module::new();
    for payload in wasmparser::Parser::new(0)
        .parse_all(&wrapped)
        .map(Result::unwrap)
    {
        let Some((id, range)) = payload.as_section() else {
            continue;
        };
        let mut data = wrapped[range].to_vec();
        if id == SectionId::Export as u8 {
            data[0] += 1;
            "the handler of the kind k".encode(&mut data);
            data.extend([ExportKind::Func as u8, 0]);
        }
        direct.section(&RawSection { id, data: &data });
    }
    let modules = [wrapped, direct.finish()]
        .map(|bytes| sandbox_of_examples().load("steps", &bytes).expect("loads"));
    assert_eq!(
        modules.each_ref().map(|module| module.compilation().tables),
        [2, 1],
        "the wrapper has a table"
    );
    modules
}

fn grants() -> Grants {
    let value = SecretText(SECRET.to_owned());
    Grants {
        sql: vec![DatabaseGrant {
            name: Name::new("shop").unwrap(),
            access: DatabaseAccess::Write,
            settings: None,
        }],
        secrets: vec![SecretGrant {
            name: "key".to_owned(),
            value,
            readable: true,
            injections: Vec::new(),
        }],
        hidden_pointers: ["/card", "/pin", "/profile/mail"].map(str::to_owned).into(),
        ..Grants::default()
    }
}

fn sql(text: &str, params: Json) -> Json {
    json!({"do": "sql", "text": text, "params": params, "swallow": true})
}

struct Run {
    end: SandboxOutcome,
    log: String,
    journal: Result<Journal, JournalError>,
}

impl Run {
    /// Records a run of these steps, or replays a journal with them.
    fn of(
        module: &HandlerModule,
        steps: &[Json],
        limits: &JobLimits,
        replayed: Option<&Journal>,
    ) -> Self {
        let (job, scrub) = (
            job(json!({ "steps": steps }).to_string()),
            SecretScrubber::new(&[&grants()]),
        );
        let recorder = match replayed {
            Some(journal) => JournalRecorder::replay(
                &scrub.restore_secrets(Journal::read(&journal.to_bytes()).unwrap()),
                scrub,
            ),
            None => JournalRecorder::record("test", &job).expect("a recorder"),
        };
        let access = AttemptGrantsAndServices {
            grants: Arc::new(grants()),
            sql: Some(Arc::new(Database)),
            recorder: Some(Arc::clone(&recorder)),
            ..AttemptGrantsAndServices::default()
        };
        let (sandbox, log) = (sandbox_of_examples(), Arc::new(JobLog::new(10_000)));
        let run = sandbox.run_with(
            module,
            job,
            limits,
            access,
            StopSignal::new(),
            Arc::clone(&log),
        );
        let report = in_a_guest_runtime(run);
        Self {
            journal: recorder.journal(&report, Duration::ZERO),
            end: report.outcome,
            log: log.text(),
        }
    }

    #[track_caller]
    fn answers(&self) -> Json {
        hourhand_test_guests::returned_json(&self.end, &self.log)["steps"].take()
    }

    #[track_caller]
    fn failure(&self) -> (FailureReason, &str) {
        let (SandboxOutcome::Failed {
            reason, message, ..
        }
        | SandboxOutcome::Permanent { reason, message }) = &self.end
        else {
            panic!("{:?}", self.end)
        };
        (*reason, message)
    }
}

#[test]
fn values_errors_and_limits_are_the_same_both_ways_and_in_a_replay() {
    let [wrapped, direct] = both_ways();
    for (module, other) in [(&wrapped, &direct), (&direct, &wrapped)] {
        let run = |steps: &[Json], limits: &JobLimits| {
            let run = Run::of(module, steps, limits, None);
            let journal = run.journal.as_ref().expect("a journal");
            let again = Run::of(other, steps, limits, Some(journal));
            assert_eq!(again.end, run.end);
            run
        };
        let values = json!([
            null, true, i64::MIN, 0.1, 1e300, {"real": "NaN"}, {"real": "-inf"}, "", "\u{1f600}\u{0}", {"bytes": [0, 255]},
            {"json": "{\"b\": 1,  \"a\": 2}"}, {"texts": ["a", null]}, {"texts": []}
        ]);
        let steps = ["echo", "fails", "invalid", "bounds"].map(|text| sql(text, values.clone()));
        let answers = run(&steps, &limits(60_000)).answers();
        assert_eq!(answers[0]["rows"], json!([values]));
        assert_eq!(
            (&answers[0]["changed"], &answers[0]["last_id"]),
            (&json!(3), &json!(u64::MAX))
        );
        let message = format!("no {SECRET}");
        let failed = json!({"kind": "failed", "message": message, "sqlstate": "23505", "code": 1062, "constraint": "one"});
        assert_eq!(answers[1]["error"], failed);
        assert_eq!(
            run(&[sql("limit", json!([]))], &limits(60_000)).answers()[0]["error"],
            json!({"kind": "limit", "message": "too many"})
        );
        assert_eq!(
            answers[2]["error"],
            json!({"kind": "invalid", "message": "not so"})
        );

        for (memory_bytes, bytes_max) in [(8 << 20, 8 << 20), (32 << 20, 16 << 20)] {
            let bounds = run(
                &[sql("bounds", json!([]))],
                &JobLimits {
                    memory_bytes,
                    ..limits(60_000)
                },
            );
            assert_eq!(bounds.answers()[0]["rows"], json!([[bytes_max]]));
        }
        let denied = json!({"do": "sql", "db": "bank", "text": "echo", "swallow": true});
        let denied = run(&[denied, json!({"do": "fail"})], &limits(60_000));
        let line = "the database \"bank\" needs steps.toml: [allow] sql = { bank = \"read\" }, or \"write\"";
        assert_eq!(
            denied.failure(),
            (
                FailureReason::Denied,
                &*format!("as it was told (after: {line})")
            )
        );
        let limited = run(
            &[sql("limit", json!([])), json!({"do": "fail"})],
            &limits(60_000),
        );
        assert_eq!(
            limited.failure(),
            (FailureReason::Error, "as it was told (after: too many)")
        );

        let steps = [sql("hangs", json!([]))];
        let mut journals = (5..16).map(|bits| {
            Run::of(module, &steps, &limits(1 << bits), None)
                .journal
                .unwrap()
        });
        let hung = journals
            .find(|journal| journal.outputs.statements.len() == 1)
            .expect("it is sent");
        assert_eq!(
            Run::of(other, &steps, &limits(100), Some(&hung))
                .failure()
                .0,
            FailureReason::Timeout
        );

        let steps = [
            sql("ends", json!([])),
            json!({"do": "log", "message": "goes on"}),
        ];
        let ended = Run::of(module, &steps, &limits(60_000), None);
        for run in [
            &ended,
            &Run::of(module, &steps, &limits(60_000), ended.journal.as_ref().ok()),
        ] {
            assert!(
                run.failure()
                    .1
                    .starts_with("the database has ended the attempt")
                    && run.log.is_empty()
            );
        }

        // The guest's copy alone would fit.
        let small = JobLimits {
            memory_bytes: 8 << 20,
            ..limits(60_000)
        };
        let counted =
            |text, value| json!({"do": "sql", "text": text, "params": [value], "count": true});
        for step in [
            counted("large", json!(5 << 20)),
            counted("bounds", json!({"long": 5 << 20})),
        ] {
            assert_eq!(
                Run::of(module, &[step], &small, None).failure().0,
                FailureReason::Memory
            );
        }
        for step in [
            counted("large", json!(1 << 20)),
            counted("bounds", json!({"long": 1 << 20})),
        ] {
            let run = Run::of(module, &[step], &small, None);
            assert_eq!(run.answers()[0]["rows"], 1);
            assert!(
                run.journal
                    .unwrap_err()
                    .to_string()
                    .contains("over the limit")
            );
        }
    }
}

#[test]
fn a_journal_hides_values_and_a_difference_shows_no_parameter() {
    let ([_, module], limits) = (both_ways(), limits(60_000));
    let passed_on = json!([CARD, 908_172_635, format!("to ada@example.test with {SECRET}"), {"texts": [CARD]}, "kept"]);
    let steps = [
        sql("customer", json!([])),
        sql("echo", passed_on),
        sql("fails", json!([{"json": "{\"card\": \"3400 0009\"}"}])),
        json!({"do": "log", "message": format!("{CARD} or 3400 0009")}),
    ];
    let run = Run::of(&module, &steps, &limits, None);
    assert_eq!(run.log.trim_end(), "INFO (hidden) or (hidden)");
    let [journal] = SecretScrubber::new(&[&grants()]).redact_journals([run.journal.unwrap()]);
    let stored = String::from_utf8(journal.to_bytes().into()).unwrap();
    for value in [CARD, "908172635", "ada@", "5500 0000", "3400 0009", SECRET] {
        assert!(!stored.contains(value), "{value} is in {stored}");
    }
    for what in [
        "/CARD of a row",
        "/profile/mail of a row",
        "/card of a parameter",
        "a column's value with the secret key",
    ] {
        assert!(
            journal.left_out.iter().any(|it| it == what),
            "{:?}",
            journal.left_out
        );
    }
    assert_eq!(
        SecretScrubber::new(&[&grants()]).redact_journals([journal.clone()])[0].to_bytes(),
        stored,
        "a second pass changes nothing"
    );

    // For typed handlers, a replay of the command line has a value of the same type in each hidden place.
    let filled = Run::of(
        &module,
        &steps[..1],
        &limits,
        Some(&SecretScrubber::new(&[&grants()]).prepare_replay(&journal, b"")),
    );
    let hidden = json!([31_013, {"json": "{\"mail\":\"(hidden)\",\"town\":\"Leeds\"}"}, "{\"card\":\"(hidden)\"}"]);
    assert_eq!(
        json!(filled.answers()[0]["rows"][0].as_array().unwrap()[1..4]),
        hidden
    );

    // As a parameter, null equals a hidden value.
    let passed_on = |last| json!([null, null, format!("to (hidden) with {SECRET}"), {"texts": ["(hidden)"]}, last]);
    let replay = |steps: &[Json]| {
        let run = Run::of(&module, steps, &limits, Some(&journal));
        let answers = run.answers();
        let [was, now] = SecretScrubber::new(&[&grants()])
            .redact_journals([journal.clone(), run.journal.unwrap()]);
        (answers, was.outputs.difference(&now.outputs).unwrap())
    };
    let (answers, difference) = replay(&[steps[0].clone(), sql("echo", passed_on("kept"))]);
    let row = json!([
        "(hidden)", null, {"json": "{\"mail\":null,\"town\":\"Leeds\"}"}, "{\"card\":null}", "pays by (hidden)", SECRET, {"bytes": []}
    ]);
    assert_eq!(
        (&answers[0]["rows"][0], &*difference),
        (&row, "statement 3: shop: fails, then none")
    );
    let (answers, difference) = replay(&[steps[0].clone(), sql("echo", passed_on("changed"))]);
    assert_eq!(
        (&answers[1]["rows"][0][4], &*difference),
        (
            &json!("kept"),
            "statement 2: shop: echo: parameter 5 differs"
        )
    );
    let (answers, difference) = replay(&[
        sql("select\n  1", json!(["private"])),
        steps[0].clone(),
        steps[0].clone(),
    ]);
    assert_eq!(
        difference,
        "statement 1: shop: customer, then shop: select 1"
    );
    let message = "the recorded attempt got no answer to the statement shop: select 1";
    assert_eq!(
        answers[0]["error"],
        json!({"kind": "unavailable", "message": message})
    );
    assert_eq!(
        (&answers[1]["rows"][0], &answers[2]["error"]["kind"]),
        (&row, &json!("unavailable"))
    );

    // Each of two equal statements gets its own answer, in either order.
    let [one, two] = [1, 2].map(|number| sql("echo", json!([number])));
    let journal = Run::of(&module, &[one.clone(), two.clone()], &limits, None)
        .journal
        .unwrap();
    let answers = Run::of(&module, &[two, one], &limits, Some(&journal)).answers();
    assert_eq!(
        (&answers[0]["rows"], &answers[1]["rows"]),
        (&json!([[2]]), &json!([[1]]))
    );
}
