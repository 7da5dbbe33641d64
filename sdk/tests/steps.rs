//! A whole run in the `TestHost`. `tests/e2e/steps/rules.rs` compares its rules with a runner's.

use std::collections::BTreeMap;

use hourhand_sdk::prelude::*;
use hourhand_sdk::testing::TestRun;

#[track_caller]
fn assert_fails(run: &TestRun, part: &str) {
    let outcome = format!("{:?}", run.outcome);
    assert!(
        outcome.starts_with("Failed") && outcome.contains(part),
        "{outcome}"
    );
}

#[handler(steps = true)]
fn remind(ctx: &Context) -> Result<u64, Failure> {
    ctx.info("top");
    while ctx.wait_for::<()>("paid", days(1))?.is_none() {
        ctx.step("remind", || {
            Ok(ctx.enqueue("mail", ctx.step_key()).send()?)
        })?;
    }
    ctx.sleep("cool off", hours(1))?;
    Ok(ctx.now().duration_since(ctx.enqueued_at())?.as_secs() / 3_600)
}

#[test]
fn a_run_restarts_after_each_step_and_waiting_moves_the_clock() {
    for payload in [None, Some(990)] {
        let host = TestHost::new().event("paid", payload, hours(50));
        let run = host.run::<remind>("");
        assert_eq!(
            (run.result::<u64>(), host.steps().len(), run.logs.len()),
            (51, 6, 7)
        );
        let [first, second] = &run.enqueued[..] else {
            panic!("{:?}", run.enqueued)
        };
        assert!(first.id != second.id && first.payload != second.payload);
    }
}

#[handler(steps = true)]
fn book(ctx: &Context, catches: bool) -> Result<(String, bool), Failure> {
    let mut is_assigned = false;
    ctx.step("hold", || {
        is_assigned = true;
        Ok(ctx.send("hotel", "h1", "held", ())?)
    })?;
    let charge = || {
        ctx.enqueue("receipt", ()).send()?;
        Err::<(), _>(Failure::retry("declined"))
    };
    if !catches {
        _ = ctx.step("charge", charge);
    }
    Ok((
        ctx.try_step("charge", charge)?.unwrap_err().message,
        is_assigned,
    ))
}

#[test]
fn only_try_step_catches_and_a_failed_step_enqueues_nothing() {
    let [caught, failed] = ["true", "false"].map(|payload| TestHost::new().run::<book>(payload));
    assert_eq!(caught.result_text(), r#"["declined",false]"#);
    assert_eq!(failed.outcome, Outcome::Failed(Failure::retry("declined")));
    for run in [caught, failed] {
        assert_eq!(
            Vec::from_iter(run.enqueued.iter().map(|job| &job.id)),
            ["h1@held"]
        );
    }
}

#[handler(steps = true)]
fn labels(ctx: &Context) -> Result<Vec<String>, Failure> {
    let answers = ctx.call("labels", "label", 1..=3, hours(1))?;
    Ok(answers
        .into_iter()
        .map(|answer| answer.unwrap_or_else(|error| error.message))
        .collect())
}

#[test]
fn children_get_the_given_answers() {
    let run = TestHost::new()
        .children("labels", &[Ok("A"), Err("no paper")])
        .run::<labels>("");
    assert_eq!(run.result::<Vec<String>>(), ["A", "no paper", "timed out"]);
    assert_eq!(run.enqueued[2].read::<u8>(), 3);
    assert_fails(
        &TestHost::new()
            .children("labels", &[Ok(7)])
            .run::<labels>(""),
        "Decode",
    );
}

#[handler(steps = true)]
fn careless(ctx: &Context) -> Result<(), Failure> {
    while ctx.wait_for::<u8>("paid", hours(1))?.is_some() {}
    ctx.step("pairs", || Ok(BTreeMap::from([((1, 2), 3)])))
        .map(drop)
}

#[test]
fn odd_values_end_the_run() {
    assert_fails(&TestHost::new().run::<careless>(""), "cannot store it");
    assert_fails(
        &TestHost::new()
            .event("paid", "text", hours(0))
            .run::<careless>(""),
        "Decode",
    );
}

#[test]
#[should_panic(expected = "use TestHost::run")]
fn enter_refuses_steps() {
    _ = TestHost::new().enter(remind);
}

#[handler(steps = true)]
fn collect(ctx: &Context, names: Vec<String>) -> Result<Vec<String>, Failure> {
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let mut received = Vec::new();

    while let Some(event) = ctx.wait_for_any(&names, hours(1))? {
        event.payload::<()>()?;
        received.push(format!("{} {}", event.name, event.payload::<u8>()?));
    }
    while let Some(number) = ctx.wait_for::<u8>("a", days(1))? {
        received.push(format!("late {number}"));
    }
    Ok(received)
}

#[test]
fn each_event_is_read_once_and_the_oldest_first() {
    let host = TestHost::new()
        .event("a", 3, minutes(9))
        .event("b", 1, minutes(5))
        .event("a", 2, minutes(5))
        .event("other", 0, minutes(1))
        .event("a", 4, hours(5))
        .event("a", 5, hours(5));
    let received: Vec<String> = host.run::<collect>(r#"["a", "b"]"#).result();

    assert_eq!(received, ["b 1", "a 2", "a 3", "late 4", "late 5"]);
    assert_eq!(host.steps()[0], r#"wait for "a" or "b""#);
}

#[test]
fn a_wait_for_several_checks_names_and_payloads() {
    let host = TestHost::new().event("text", "seven", hours(0));
    let wait = |names: &[&str]| host.run::<collect>(format!("{names:?}"));

    assert_eq!(wait(&["a"; 20]).result_text(), "[]");
    assert_fails(&wait(&["a"; 21]), "expected 1 to 20");
    assert_fails(&wait(&[]), "expected 1 to 20");
    assert_fails(&wait(&["a", "b@c"]), "no @");
    assert_fails(&wait(&["a", "text"]), "Decode");
}

#[test]
fn an_event_id_is_checked_and_ends_the_id_of_the_job() {
    TestHost::new().enter(|ctx| {
        let job = || ctx.enqueue("order", ());
        let send = |id: &str| job().event("o7", "payment").event_id(id).send();

        assert_eq!(send("e@1").unwrap(), "o7@payment@e@1");
        assert!(send(&"e".repeat(100)).is_ok());
        for id in ["", " e", &"e".repeat(101)] {
            assert!(matches!(send(id), Err(Refused::Invalid(_))), "{id:?}");
        }
        assert!(job().event_id("e1").send().is_err());
    });
}

#[handler(steps = true)]
fn failures(ctx: &Context) -> Result<Vec<String>, Failure> {
    let results: [Result<(), _>; 5] = [
        ctx.try_step("a", || Err(Failure::permanent("declined")))?,
        ctx.try_step("b", || Err(Failure::retry("no answer")))?,
        ctx.try_step("c", || Err(Failure::decode("no JSON")))?,
        ctx.try_step("d", || panic!("a bug"))?,
        ctx.call("e", "label", [1], hours(1))?.remove(0),
    ];

    Ok(results
        .into_iter()
        .filter_map(Result::err)
        .map(|failed| format!("{} {} {}", failed.step, failed.reason, failed.refused))
        .collect())
}

#[test]
fn only_a_permanent_failure_of_the_first_attempt_is_a_refusal() {
    let first: Vec<String> = TestHost::new().run::<failures>("").result();
    assert_eq!(
        first,
        [
            "a permanent true",
            "b error false",
            "c decode false",
            "d panic false",
            "e error false"
        ]
    );

    let second: Vec<String> = TestHost::new().attempt(2).run::<failures>("").result();
    assert_eq!(second[0], "a permanent false");
}

#[handler(steps = true)]
fn marked(ctx: &Context, name: String) -> Result<bool, Failure> {
    if name == "nested" {
        _ = ctx.try_step("charge", || Ok(ctx.changed(&name)))?;
    }
    Ok(ctx.changed(&name))
}

#[handler]
fn marked_without_steps(ctx: &Context) -> bool {
    ctx.changed("fee")
}

#[test]
fn a_marker_is_true_between_steps_and_refused_elsewhere() {
    let host = TestHost::new();
    assert!(host.run::<marked>(r#""fee""#).result::<bool>());
    assert!(host.steps().is_empty());

    assert_fails(&host.run::<marked>(r#""nested""#), "inside another step");
    assert_fails(&host.run::<marked>(r#""""#), "1 to 100 bytes");
    assert_fails(&host.run::<marked_without_steps>(""), "has no steps");
}

#[handler(steps = true)]
fn renew(ctx: &Context, actions: Vec<String>) -> Result<(), Failure> {
    let successor = || ctx.enqueue(ctx.kind(), ()).id(ctx.id());

    for action in actions {
        match action.as_str() {
            "sleep" => ctx.sleep("month", days(30))?,
            "hand over" => _ = successor().send()?,
            "other queue" => _ = successor().queue("other").send()?,
            "in a step" => _ = ctx.step("renew", || Ok(successor().send()?))?,
            _ => return Err(Failure::permanent(action)),
        }
    }
    Ok(())
}

#[test]
fn a_run_hands_over_once_after_its_last_step() {
    let host = TestHost::new().id("s7");
    let run = host.run::<renew>(r#"["sleep", "hand over"]"#);
    assert_eq!(run.enqueued.len(), 1);
    assert_eq!(run.enqueued[0].id, "s7");

    for (actions, message) in [
        (r#"["hand over", "sleep"]"#, "has handed over"),
        (r#"["hand over", "hand over"]"#, "outside a step"),
        (r#"["hand over", "give up"]"#, "give up"),
        (r#"["other queue"]"#, "outside a step"),
        (r#"["in a step"]"#, "own id"),
    ] {
        let run = host.run::<renew>(actions);
        assert_fails(&run, message);
        assert!(run.enqueued.is_empty(), "{actions}");
    }
}
