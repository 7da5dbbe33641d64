//! Members and last jobs keep their order when a backlog sends later rows ahead.

use hourhand_core::job::OnConflict;
use hourhand_core::outbox::OutboxRowResult::{self, Cancelled, Created, Kept, Rescheduled};
use hourhand_harness::random::SeededRng;
use serde_json::json;

use super::judge::ReportedRowStatus;
use super::rows::SimulatedRowAction::{Cancel, Reschedule};
use super::rows::{SimulatedOutboxRow, SimulatedRowAction};
use super::site::{RestorableTestStore, TestOutboxDatabase};
use super::world::OutboxSimulation;

const ENQUEUE: SimulatedRowAction = SimulatedRowAction::Enqueue(OnConflict::Keep);

fn last_job(action: SimulatedRowAction) -> SimulatedOutboxRow {
    let settings = json!({"after_batch": "import", "delay": "0s"});
    SimulatedOutboxRow::new("report", action, settings)
}

fn member(id: &str, action: SimulatedRowAction) -> SimulatedOutboxRow {
    SimulatedOutboxRow::new(id, action, json!({"batch": "import"}))
}

fn plain(id: &str, action: SimulatedRowAction) -> SimulatedOutboxRow {
    SimulatedOutboxRow::new(id, action, json!({}))
}

/// Sends one batch of `batch_rows` first rows, and returns each row's result. A row that still waits has `None`.
async fn results_of_first_batch(
    rows: Vec<SimulatedOutboxRow>,
    batch_rows: usize,
) -> Vec<Option<OutboxRowResult>> {
    let mut stores = RestorableTestStore::embedded().await;
    let table = TestOutboxDatabase::embedded();
    let mut simulation = OutboxSimulation::begin(&mut stores, &table, SeededRng::new(1)).await;
    simulation.works_between_calls = false;

    simulation.commit(rows);
    simulation.send_first_rows(batch_rows).await;

    let to_result = |status| match status {
        ReportedRowStatus::Sent(result) => result,
        ReportedRowStatus::Refused => panic!("a row was refused"),
    };
    let statuses = simulation.results().into_iter();
    statuses.map(|status| status.map(to_result)).collect()
}

#[tokio::test]
async fn a_last_job_does_not_overtake_its_members() {
    // The second last job gets the id of the cancelled one only if the member is there before it.
    let (rows, expected): (Vec<_>, Vec<_>) = [
        (last_job(ENQUEUE), Some(Created)),
        (last_job(Cancel), Some(Cancelled)),
        (member("a", ENQUEUE), Some(Created)),
        (last_job(ENQUEUE), Some(Created)),
        (last_job(Reschedule), Some(Rescheduled)),
    ]
    .into_iter()
    .unzip();

    assert_eq!(results_of_first_batch(rows, 2).await, expected);
}

#[tokio::test]
async fn a_member_does_not_overtake_an_earlier_last_job() {
    // Behind the member, the last job would take over the id of the cancelled job.
    let (rows, expected): (Vec<_>, Vec<_>) = [
        (plain("report", ENQUEUE), Some(Created)),
        (plain("report", Cancel), Some(Cancelled)),
        (plain("a", ENQUEUE), Some(Created)),
        (last_job(ENQUEUE), Some(Kept)),
        (member("a", ENQUEUE), Some(Kept)),
        (member("a", Cancel), Some(Cancelled)),
    ]
    .into_iter()
    .unzip();

    assert_eq!(results_of_first_batch(rows, 3).await, expected);
}

/// Two rows for a first last job, more members than any batch has first rows, and then `ending`.
fn long_backlog(ending: [SimulatedOutboxRow; 2]) -> Vec<SimulatedOutboxRow> {
    let mut rows = vec![last_job(ENQUEUE), last_job(Reschedule)];
    rows.extend((0..4_000).map(|number| member(&format!("member-{number}"), ENQUEUE)));
    rows.extend(ending);
    rows
}

#[tokio::test]
async fn a_distant_last_job_waits_for_its_turn() {
    let rows = long_backlog([last_job(ENQUEUE), last_job(Reschedule)]);
    let results = results_of_first_batch(rows, 1_000).await;

    assert_eq!(results[..2], [Some(Created), Some(Rescheduled)]);
    assert_eq!(results[3_999..], [Some(Created), None, None, None, None]);
}

#[tokio::test]
async fn a_cancel_behind_a_distant_last_job_still_goes_with_the_first_enqueue() {
    let rows = long_backlog([last_job(ENQUEUE), last_job(Cancel)]);
    let results = results_of_first_batch(rows, 1_000).await;

    assert_eq!(results[4_000..], [None, None, Some(Kept), Some(Cancelled)]);
}

#[tokio::test]
async fn a_distant_last_job_goes_ahead_if_it_overtakes_no_member() {
    let mut rows = vec![last_job(ENQUEUE)];
    rows.extend((0..4_000).map(|number| plain(&format!("other-{number}"), ENQUEUE)));
    rows.extend([last_job(ENQUEUE), last_job(Reschedule)]);
    let results = results_of_first_batch(rows, 1_000).await;

    assert_eq!(results[4_000..], [None, Some(Kept), Some(Rescheduled)]);
}
