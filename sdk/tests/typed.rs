//! Handlers of job types.

use hourhand_jobs::Job;
use hourhand_sdk::prelude::*;

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "invert")]
struct Invert {
    #[serde(default)]
    number: f64,
}

#[handler(typed)]
fn invert(ctx: &Context, job: Invert) -> bool {
    let number = 1.0 / job.number;
    ctx.enqueue_typed(&Invert { number }).send().is_ok()
}

#[test]
fn an_empty_payload_gets_the_defaults_and_infinity_is_refused() {
    assert!(
        TestHost::new()
            .run::<invert>(r#"{"number": 2}"#)
            .result::<bool>()
    );
    assert!(!TestHost::new().run::<invert>("").result::<bool>());
}

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "renew", alias = "extend")]
struct Renew;

#[handler(typed, steps = true)]
fn renew(ctx: &Context, job: Renew) -> Result<(), Failure> {
    ctx.enqueue_typed(&job).id(ctx.id()).send()?;
    Ok(())
}

#[test]
fn a_renamed_workflow_hands_over_under_its_alias() {
    let run = TestHost::new().run::<renew>("");
    assert_eq!(run.enqueued[0].kind, "extend");
}

#[derive(Serialize, Deserialize, Job)]
#[job(kind = "app.clean_up")]
struct CleanUp {}

#[handler(typed)]
fn any_name(_: CleanUp) {}

#[test]
fn a_handler_has_the_kind_of_its_type_and_its_empty_result_reads_as_unit() {
    assert_eq!(<any_name as hourhand_sdk::Handler>::KIND, "app.clean_up");
    TestHost::new().run::<any_name>("{}").result::<()>();
}
