use super::*;
use crate::steps::{StepKind, TIMED_OUT};
use EventDeliveryResult::{Delivered, Late, Repeat, TooLate};

/// A run, with the payloads that a store would have.
#[derive(Default)]
struct SimulatedRun {
    inbox: EventInbox,
    steps: Vec<Step>,
    stored: Vec<(WorkflowEventRef, RawJson)>,
    has_ended: bool,
}

impl SimulatedRun {
    /// Sends `NAME` or `NAME@ID`.
    fn try_send(&mut self, event: &str, json: &str) -> Result<EventDeliveryResult, InboxFullError> {
        let mut parts = event.split('@').map(str::to_owned);
        let event = WorkflowEventRef {
            name: parts.next().unwrap(),
            id: parts.next(),
        };
        let value = RawJson::of_event(json.as_bytes());
        let stored_value = |event: &WorkflowEventRef| {
            let stored = self.stored.iter().find(|(other, _)| other == event);
            stored.map(|(_, value)| value)
        };

        let as_sent = IncomingWorkflowEvent {
            event: &event,
            value: &value,
            stored_value: stored_value(&event),
            steps: &self.steps,
            has_ended: self.has_ended,
        };
        let event = as_sent.as_further_event().unwrap_or(event.clone());
        let delivery = self.inbox.receive(&IncomingWorkflowEvent {
            event: &event,
            value: &value,
            stored_value: stored_value(&event),
            steps: &self.steps,
            has_ended: self.has_ended,
        })?;
        if matches!(delivery, Delivered | Late) {
            self.stored.push((event, value));
        }
        Ok(delivery)
    }

    fn send(&mut self, event: &str, json: &str) -> EventDeliveryResult {
        self.try_send(event, json).unwrap()
    }

    fn park(&mut self, names: &str) {
        let mut names = names.split(' ').map(str::to_owned);
        self.steps.push(Step {
            kind: StepKind::Wait,
            name: names.next().unwrap(),
            other_names: names.collect(),
            ..Step::default()
        });
    }

    /// Waits, and returns the value or [`TIMED_OUT`].
    fn read(&mut self, names: &str) -> String {
        self.park(names);
        let candidates = self
            .inbox
            .candidates_for(self.steps.last().unwrap(), &self.steps);
        let position_of = |event| self.stored.iter().position(|(other, _)| other == event);
        let position = candidates.iter().find_map(position_of);

        let wait = self.steps.last_mut().unwrap();
        let Some((event, value)) = position.map(|index| self.stored.remove(index)) else {
            wait.ended_ms = Some(1);
            return TIMED_OUT.to_owned();
        };
        wait.end_with_event(event, value.clone(), 1);
        value.as_str().to_owned()
    }
}

#[test]
fn events_with_ids_are_read_once_in_order() {
    let mut run = SimulatedRun::default();
    assert_eq!(run.send("status@b", "1"), Delivered);
    assert_eq!(run.send("status@a", "2"), Delivered);
    assert_eq!(run.send("status@b", "3"), Repeat);
    assert_eq!([run.read("status"), run.read("status")], ["1", "2"]);

    assert_eq!(run.send("status@c", "4"), Delivered);
    assert_eq!(run.send("status@b", "5"), Repeat);
    assert_eq!([run.read("status"), run.read("status")], ["4", TIMED_OUT]);
}

#[test]
fn an_event_without_an_id_is_a_repeat_only_if_its_value_is_equal() {
    let mut run = SimulatedRun::default();
    run.send("status", r#"{"a":1,"b":2}"#);
    assert_eq!(run.send("status", r#"{"b": 2, "a": 1}"#), Repeat);
    assert_eq!(run.send("status", r#"{"a":2,"b":2}"#), Delivered);
    assert_eq!(run.send("status", r#"{"b": 2, "a": 2}"#), Repeat);

    assert_eq!(run.read("status"), r#"{"a":1,"b":2}"#);
    assert_eq!(run.send("status", "3"), Delivered);
    assert_eq!(
        [run.read("status"), run.read("status")],
        [r#"{"a":2,"b":2}"#, "3"]
    );
    assert_eq!(run.send("status", "3"), Repeat);
    assert_eq!(run.read("status"), TIMED_OUT);
}

#[test]
fn a_completed_run_tells_a_repeat_from_a_further_event() {
    let mut run = SimulatedRun::default();
    for value in ["null", "2"] {
        run.send("paid", value);
        run.read("paid");
    }
    let summary = crate::steps::stored::summarize_steps(&run.steps);
    run.steps = serde_json::from_str(&summary).unwrap();
    run.has_ended = true;

    let results = ["null", "2", "3"].map(|value| run.send("paid", value));
    assert_eq!(results, [Repeat, Repeat, TooLate]);
}

#[test]
fn a_hand_over_forgets_all_events_without_ids() {
    let mut run = SimulatedRun::default();
    for event in [("power", "0"), ("power", "1"), ("power@#1", "2")] {
        run.send(event.0, event.1);
        run.read("power");
    }
    run.inbox = run.inbox.handed_over(&run.steps);
    run.steps.clear();

    assert_eq!(run.send("power", "0"), Delivered);
    assert_eq!(run.send("power", "1"), Delivered);
    assert_eq!(run.send("power@#1", "2"), Repeat);
}

#[test]
fn a_wait_for_several_names_takes_the_oldest_event() {
    let mut run = SimulatedRun::default();
    run.send("other", "0");
    run.send("cancelled", "1");
    run.send("paid@a", "2");

    let values = [(); 3].map(|()| run.read("paid cancelled"));
    assert_eq!(values, ["1", "2", TIMED_OUT]);
    assert_eq!(
        run.inbox.unread(&run.steps),
        [WorkflowEventRef::without_id("other")]
    );
}

#[test]
fn an_event_after_a_timeout_is_late_and_stays_readable() {
    let mut run = SimulatedRun::default();
    run.read("paid");
    assert_eq!(run.send("paid", "1"), Late);
    assert_eq!(run.read("paid"), "1");
}

#[test]
fn the_second_of_two_awaited_names_is_late() {
    let mut run = SimulatedRun::default();
    run.park("paid cancelled");
    assert_eq!(run.send("cancelled", "1"), Delivered);
    assert_eq!(run.send("paid", "2"), Late);
}

#[test]
fn an_ended_run_still_recognizes_a_repeat() {
    let mut run = SimulatedRun::default();
    run.send("paid@a", "1");
    run.read("paid");

    run.has_ended = true;
    assert_eq!(run.send("paid@a", "1"), Repeat);
    assert_eq!(run.send("paid@b", "1"), TooLate);
}

#[test]
fn a_hand_over_keeps_unread_events_and_read_ids() {
    let mut run = SimulatedRun::default();
    run.send("price@a", "1");
    run.send("price@b", "2");
    run.read("price");

    run.inbox = run.inbox.handed_over(&run.steps);
    run.steps.clear();
    assert_eq!(run.send("price@a", "1"), Repeat);
    let read_earlier = WorkflowEventRef {
        name: "price".to_owned(),
        id: Some("a".to_owned()),
    };
    assert!(!run.inbox.list_stored(&read_earlier, InboxPosition::Newest));
    assert_eq!([run.read("price"), run.read("price")], ["2", TIMED_OUT]);
}

#[test]
fn a_full_inbox_has_room_again_after_reads() {
    let mut run = SimulatedRun::default();
    let event = |number: usize| format!("{}@{number:0100}", "n".repeat(100));
    let count = (0..1_000).position(|number| run.try_send(&event(number), "1").is_err());
    assert_eq!(count, Some(279));

    run.read(&"n".repeat(100));
    run.read(&"n".repeat(100));
    assert_eq!(run.send(&event(279), "1"), Delivered);
}
