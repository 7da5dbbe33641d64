//! The three ways in which an order ends.

use hourhand_sdk::sql::Value;

use super::*;

fn after_failed_payment() -> TestHost {
    TestHost::new()
        .sql(|_| SqlAnswer::changed(1))
        .event("payment", Payment::Failed, minutes(5))
}

#[track_caller]
fn assert_ends_as(host: &TestHost, state: &str) {
    assert_eq!(host.run::<order_payment>("9").result::<String>(), state);

    let statements = host.statements();
    assert_eq!(statements.len(), 2);
    assert_eq!(statements[1].parameters[0], Value::Text(state.into()));
}

#[test]
fn a_second_payment_ships_the_order() {
    let host = after_failed_payment().event("payment", Payment::Paid, minutes(34));
    assert_ends_as(&host, "shipped");
}

#[test]
fn a_cancellation_before_the_payment_cancels_the_order() {
    let host = after_failed_payment()
        .event("cancelled", (), minutes(6))
        .event("payment", Payment::Paid, minutes(7));
    assert_ends_as(&host, "cancelled");
}

#[test]
fn an_order_without_a_payment_in_time_is_closed() {
    let host = after_failed_payment().event("payment", Payment::Paid, minutes(36));
    assert_ends_as(&host, "closed");
}
