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
fn odd_values_and_a_second_event_end_the_run() {
    assert_fails(&TestHost::new().run::<careless>(""), "cannot store it");
    assert_fails(
        &TestHost::new()
            .event("paid", "text", hours(0))
            .run::<careless>(""),
        "Decode",
    );
    assert_fails(
        &TestHost::new()
            .event("paid", 1, hours(0))
            .run::<careless>(""),
        "one of each name",
    );
}

#[test]
#[should_panic(expected = "use TestHost::run")]
fn enter_refuses_steps() {
    _ = TestHost::new().enter(remind);
}
