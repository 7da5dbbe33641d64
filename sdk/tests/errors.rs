//! The usual kinds of error in a handler: each can be a retry or a dead letter.

use std::error::Error;
use std::num::ParseIntError;

use anyhow::Context as _;
use hourhand_sdk::Permanent;
use hourhand_sdk::prelude::*;

type SendError = Box<dyn Error + Send + Sync>;

const MESSAGE: &str = "bad amount: invalid digit found in string";

#[derive(Debug, thiserror::Error)]
enum ShopError {
    #[error("bad amount")]
    Amount(#[from] ParseIntError),
    #[error(transparent)]
    Hopeless(#[from] Permanent),
}

fn failing<E: From<ShopError>>() -> Result<u8, E> {
    Ok("x".parse::<u8>().map_err(ShopError::from)?)
}

fn failure_of<H: Handler>(payload: &str) -> Failure {
    match TestHost::new().run::<H>(payload).outcome {
        Outcome::Failed(failure) => failure,
        other => panic!("expected a failure, got {other:?}"),
    }
}

#[test]
fn the_question_mark_makes_a_retry_with_the_sources() {
    let calls: [fn() -> Result<u8, Failure>; 4] = [
        || Ok(failing::<ShopError>()?),
        || Ok(failing::<anyhow::Error>()?),
        || Ok(failing::<Box<dyn Error>>()?),
        || Ok(None.ok_or(MESSAGE)?),
    ];
    for call in calls {
        assert_eq!(call(), Err(Failure::retry(MESSAGE)));
    }
}

#[test]
fn one_call_makes_a_dead_letter_with_the_sources() {
    let calls: [fn() -> Result<u8, Failure>; 3] = [
        || failing::<ShopError>().or_permanent(),
        || Ok(failing::<anyhow::Error>().map_err(Permanent::new)?),
        || Ok(None.ok_or(Permanent::new(MESSAGE))?),
    ];
    for call in calls {
        assert_eq!(call(), Err(Failure::permanent(MESSAGE)));
    }
}

#[test]
fn one_call_decides_about_a_boxed_error() {
    let retried = failing::<SendError>().map_err(Failure::retry);
    assert_eq!(retried, Err(Failure::retry("bad amount")));

    let calls: [fn() -> Result<u8, Failure>; 2] = [
        || Ok(failing::<Box<dyn Error>>().map_err(Permanent::new)?),
        || Ok(failing::<SendError>().map_err(Permanent::new)?),
    ];
    for call in calls {
        assert_eq!(call(), Err(Failure::permanent("bad amount")));
    }
}

#[test]
fn a_handler_with_another_error_type_is_retried_unless_its_error_has_a_permanent() {
    fn work<E: From<ShopError>>(is_hopeless: bool) -> Result<u8, E> {
        if is_hopeless {
            return Err(ShopError::from(Permanent::new("no order")).into());
        }
        failing()
    }

    #[handler]
    fn with_thiserror(is_hopeless: bool) -> Result<u8, ShopError> {
        work(is_hopeless)
    }
    #[handler]
    fn with_anyhow(is_hopeless: bool) -> anyhow::Result<u8> {
        work(is_hopeless)
    }
    #[handler]
    fn with_box(is_hopeless: bool) -> Result<u8, Box<dyn Error>> {
        work(is_hopeless)
    }
    #[handler]
    fn with_send_box(is_hopeless: bool) -> Result<u8, SendError> {
        work(is_hopeless)
    }

    for failure_of in [
        failure_of::<with_thiserror>,
        failure_of::<with_anyhow>,
        failure_of::<with_box>,
        failure_of::<with_send_box>,
    ] {
        assert_eq!(failure_of("false"), Failure::retry(MESSAGE));
        assert_eq!(failure_of("true"), Failure::permanent("no order"));
    }
}

#[test]
fn a_permanent_stays_one_behind_a_context() {
    let error = Err::<u8, _>(Permanent::new("no order")).context("closing");
    let failure = Failure::permanent("closing: no order");
    assert_eq!(error.map_err(Failure::from), Err(failure));
}

#[test]
fn a_conversion_that_a_handler_of_0_4_has_written_itself_still_compiles() {
    #[derive(Debug)]
    struct TooEarly;

    impl std::fmt::Display for TooEarly {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("too early")
        }
    }

    impl From<TooEarly> for Failure {
        fn from(_: TooEarly) -> Self {
            Self::snooze(minutes(1))
        }
    }

    assert_eq!(Failure::from(TooEarly), Failure::snooze(minutes(1)));
}

#[test]
fn a_method_for_anyhow_that_a_handler_of_0_4_has_written_itself_still_compiles() {
    trait OrPermanent {
        fn or_permanent(self) -> Result<u8, Failure>;
    }

    impl OrPermanent for anyhow::Result<u8> {
        fn or_permanent(self) -> Result<u8, Failure> {
            self.map_err(Failure::permanent)
        }
    }

    let failure = Failure::permanent("bad amount");
    assert_eq!(failing::<anyhow::Error>().or_permanent(), Err(failure));
}

#[test]
fn the_type_of_a_parsed_value_is_inferred_through_the_sdk_s_methods() {
    fn sum(a: &str, b: &str, c: &str) -> Result<u32, Failure> {
        let a: u32 = a.parse().or_permanent()?;
        let b: u32 = b.parse().or_retry_after(seconds(9))?;
        let c: u32 = c.parse()?;
        Ok(a + b + c)
    }

    assert_eq!(sum("1", "2", "3"), Ok(6));
}
