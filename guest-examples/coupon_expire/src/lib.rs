//! `coupon_expire`: ordinary Rust in a handler, with `log`, `tracing`, `anyhow` and `thiserror`.

use anyhow::Context as _;
use hourhand_sdk::{Context, Permanent, handler};
use serde::Deserialize;

#[derive(Deserialize)]
struct Coupon {
    /// Such as `SALE-42`.
    code: String,
}

#[derive(Debug, thiserror::Error)]
enum CodeError {
    #[error("expected CAMPAIGN-NUMBER, got {0:?}")]
    NoDash(String),
    #[error("expected a number after the dash")]
    NoNumber(#[from] std::num::ParseIntError),
}

fn number_of(code: &str) -> Result<u64, CodeError> {
    tracing::info!(code, "checking the code");

    let Some((_campaign, number)) = code.split_once('-') else {
        return Err(CodeError::NoDash(code.to_owned()));
    };
    Ok(number.parse()?)
}

/// Returns whether the coupon was still open.
#[handler]
fn coupon_expire(ctx: &Context, coupon: Coupon) -> anyhow::Result<bool> {
    log::debug!(attempt = ctx.attempt(); "expiring {}", coupon.code);

    // No retry repairs a wrong code.
    let number = number_of(&coupon.code)
        .map_err(Permanent::new)
        .context("invalid coupon")?;

    let expire = "update coupons set state = 'expired' where id = $1 and state = 'open'";
    let expired = ctx
        .sql("shop")
        .execute(expire, (number,))
        .context("cannot expire the coupon")?;

    if expired == 0 {
        tracing::warn!(number, "the coupon is not open");
    }
    Ok(expired == 1)
}

#[cfg(test)]
mod tests {
    use hourhand_sdk::testing::{Outcome, SqlAnswer, TestHost};
    use hourhand_sdk::{Failure, Level};

    use super::*;

    #[test]
    fn log_and_tracing_reach_the_log_with_their_levels() {
        let host = TestHost::new().sql(|_| SqlAnswer::changed(0));
        let run = host.run::<coupon_expire>(r#"{"code": "SALE-42"}"#);

        assert!(!run.result::<bool>());
        let lines = run.logs.iter().map(|it| (it.level, it.message.as_str()));
        assert_eq!(
            Vec::from_iter(lines),
            [
                (Level::Debug, "expiring SALE-42 attempt=1"),
                (Level::Info, r#"checking the code code="SALE-42""#),
                (Level::Warn, "the coupon is not open number=42"),
            ]
        );
    }

    #[test]
    fn a_wrong_code_is_a_dead_letter() {
        let run = TestHost::new().run::<coupon_expire>(r#"{"code": "SALE"}"#);

        let message = r#"invalid coupon: expected CAMPAIGN-NUMBER, got "SALE""#;
        assert_eq!(run.outcome, Outcome::Failed(Failure::permanent(message)));
    }

    #[test]
    fn a_failed_statement_is_a_retry() {
        let run = TestHost::new().run::<coupon_expire>(r#"{"code": "SALE-42"}"#);

        let Outcome::Failed(Failure::Retry { message, .. }) = run.outcome else {
            panic!("expected a retry, got {:?}", run.outcome);
        };
        assert!(message.starts_with("cannot expire the coupon: "));
    }
}
