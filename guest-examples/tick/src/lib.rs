//! `tick`: comes by itself every ten seconds, and tells for which time. With a payload of `true` it fails first.

use hourhand_sdk::prelude::*;

#[derive(Serialize, Deserialize, Debug, PartialEq, Eq)]
struct Tick {
    scheduled_for: Option<String>,
    attempt: u32,
}

#[handler(cron = "@every 10s", backoff = "none")]
fn tick(ctx: &Context, fails_first: Option<bool>) -> Result<Tick, Failure> {
    if fails_first == Some(true) && ctx.attempt() == 1 {
        return Err(Failure::retry("the first attempt"));
    }
    Ok(Tick {
        scheduled_for: ctx.scheduled_for().map(str::to_owned),
        attempt: ctx.attempt(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_handler_knows_its_time() {
        let host = TestHost::new().meta("hourhand.scheduled_for", "2026-12-25T01:00:00Z");
        let tick: Tick = host.run::<tick>("").result();
        assert_eq!(
            tick,
            Tick {
                scheduled_for: Some("2026-12-25T01:00:00Z".to_owned()),
                attempt: 1
            }
        );
    }
}
