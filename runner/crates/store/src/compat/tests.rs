//! The conversions between released and inner types.

use std::task::{Context, Poll, Waker};

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::compat::outcome::Outcome;
use hourhand_core::effects::HandlerEffects;
use hourhand_core::job::NewJob;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome as InnerOutcome};
use parking_lot::Mutex;

use super::records::minutes::CanaryAttemptEvent;
use super::{KindMinuteCounts, Settlement};
use crate::history::event_text;
use crate::{
    AttemptDetails, IdRetention, Lane, Lease, MinuteCountStore, Retention, SessionId, SettleJobs,
    SettleReply, StoreError,
};

const MODULE: &str = "0123456789ab";
const SNOOZE: Outcome = Outcome::Snoozed { delay_ms: 5 };

fn name() -> Name {
    Name::new("mail").expect("a name")
}

fn session() -> SessionId {
    SessionId("s1".into())
}

fn settlement(outcome: Outcome, handler: &str) -> Settlement {
    Settlement {
        lease: Lease {
            record: 1,
            session: session(),
            token: 2,
        },
        lane: Lane {
            queue: name(),
            kind: name(),
        },
        outcome,
        run: Some(AttemptDetails {
            started_us: 1_000,
            duration_us: 2_000,
            lateness_us: 3,
            runner: "r".to_owned(),
            handler: handler.to_owned(),
            note: None,
        }),
        retention: Retention::FINISHED,
        id_memory: IdRetention {
            age_ms: 4,
            bytes: 5,
        },
        effects: None,
        receipt: Bytes::from_static(b"receipt"),
    }
}

fn completion() -> Outcome {
    Outcome::Completed {
        result: Some(Bytes::from_static(b"1")),
    }
}

fn step() -> Settlement {
    let effects = HandlerEffects {
        children: vec![NewJob::new(name())],
        state: None,
    };
    Settlement {
        effects: Some(Box::new(effects)),
        ..settlement(SNOOZE, MODULE)
    }
}

fn event() -> Settlement {
    settlement(completion(), "")
}

#[test]
fn each_released_settlement_gets_its_variant_and_converts_back() {
    let reason = FailureReason::Timeout;
    let message = || "why".to_owned();
    let plain = |outcome| settlement(outcome, MODULE);
    let retry = Outcome::Retry {
        reason,
        message: message(),
        delay_ms: 7,
    };
    let dead = Outcome::Dead {
        reason,
        message: message(),
    };
    let not_started = Outcome::NotStarted {
        reason,
        message: message(),
    };
    let without_result = Outcome::Completed { result: None };

    for (released, word) in [
        (step(), "step"),
        (event(), "event"),
        (plain(SNOOZE), "snoozed"),
        (plain(completion()), "completed"),
        (settlement(without_result, ""), "completed"),
        (plain(retry), "retry"),
        (plain(dead), "dead"),
        (plain(not_started), "cancelled"),
        (plain(Outcome::Cancelled), "cancelled"),
        (plain(Outcome::Released { message: None }), "released"),
    ] {
        let inner = released.to_inner();
        assert_eq!(inner.outcome.as_str(), word);
        assert_eq!(Settlement::from_inner(&inner), released);
    }
}

#[test]
fn a_released_snooze_with_empty_effects_is_not_a_step() {
    let mut released = step();
    released.effects = Some(Box::default());

    assert!(!released.to_inner().is_step());
}

#[test]
fn an_inner_snooze_drops_its_effects() {
    let mut inner = step().to_inner();
    inner.outcome = InnerOutcome::Snoozed { delay_ms: 5 };

    assert_eq!(inner.commits(), None);
    assert!(!Settlement::from_inner(&inner).is_step());
}

#[test]
fn the_history_stores_a_step_as_a_snooze_and_an_event_as_a_completion() {
    for (released, expected) in [
        (step(), "R1000|2000|3|r|0123456789ab|snoozed|step|"),
        (event(), "R1000|2000|3|r||completed||"),
    ] {
        let inner = released.to_inner();
        let text = event_text(&inner, &inner.outcome);
        assert_eq!(text.replace('\u{1f}', "|"), expected);
    }
}

#[test]
fn released_counts_keep_the_inner_fields_in_their_histograms() {
    let mut released = KindMinuteCounts::new(7, "mail", MODULE);
    released.settled(&step(), SettleReply::Conflict);
    assert_eq!(released.fine, None);

    for settlement in [step(), step(), event()] {
        released.settled(&settlement, SettleReply::Done);
    }
    released.count_expired(true);
    released.count_expired(false);
    released.count_reason(FailureReason::Permanent);

    let [durations, memory] = released.fine.as_deref().expect("histograms");
    assert_eq!(durations[..2], [2, 1]);
    assert_eq!(memory[24..28], [2, 1, 0, 1]);
    assert_eq!((released.succeeded(), released.expired()), (3, 2));
    assert_eq!(released.failed_with(FailureReason::Permanent), 1);

    let inner = released.to_inner();
    assert_eq!((inner.steps, inner.events), (2, 1));
    assert_eq!((inner.expired, inner.expired_after_failure), (2, 1));
    assert_eq!(inner.failed_with(FailureReason::Permanent), 1);
    assert_eq!(inner.fine, None);
}

#[test]
fn the_histograms_of_a_canary_convert_unchanged() {
    let mut inner = crate::KindMinuteCounts::new(7, "mail", "c1");
    inner.of_canary(CanaryAttemptEvent::Completed {
        duration_us: 1,
        memory_bytes: 1,
    });

    let released = KindMinuteCounts::from_inner(&inner);
    assert_eq!(released.fine, inner.fine);
    assert_eq!(released.to_inner(), inner);
}

/// A program's own store, which has only the released methods.
#[derive(Default)]
struct ReleasedStore {
    settlements: Mutex<Vec<Settlement>>,
    counts: Mutex<Vec<KindMinuteCounts>>,
}

#[async_trait]
impl SettleJobs for ReleasedStore {
    async fn settle(&self, settlements: &[Settlement]) -> Result<Vec<SettleReply>, StoreError> {
        self.settlements.lock().extend_from_slice(settlements);
        Ok(vec![SettleReply::Done; settlements.len()])
    }
}

#[async_trait]
impl MinuteCountStore for ReleasedStore {
    async fn count_runs(
        &self,
        _session: &SessionId,
        _number: u64,
        minutes: &[KindMinuteCounts],
    ) -> Result<(), StoreError> {
        self.counts.lock().extend_from_slice(minutes);
        Ok(())
    }

    async fn runs_since(&self, _minute: u64) -> Result<Vec<KindMinuteCounts>, StoreError> {
        Ok(self.counts.lock().clone())
    }
}

/// The answer of a call that doesn't wait.
fn answer<T>(call: impl Future<Output = Result<T, StoreError>>) -> T {
    match std::pin::pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result.expect("an answer"),
        Poll::Pending => panic!("the call waits"),
    }
}

#[test]
fn a_store_with_only_the_released_methods_serves_the_inner_ones() {
    let store = ReleasedStore::default();

    answer(store.write_settlements(&[step().to_inner(), event().to_inner()]));
    assert_eq!(*store.settlements.lock(), [step(), event()]);

    let counts = [crate::KindMinuteCounts {
        steps: 2,
        expired: 3,
        ..crate::KindMinuteCounts::new(7, "mail", MODULE)
    }];
    answer(store.add_minute_counts(&session(), 1, &counts));
    assert_eq!(answer(store.minute_counts_since(7)), counts);
}
