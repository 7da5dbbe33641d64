//! The actions of operators, as events.
//!
//! An operation [reports](report) a change when the store has taken it. One hook around all commands, one around all routes
//! and one around all forms add the operator's name, and record the events. Outside a hook, a report has no effect.
//!
//! Reports have names and ids, but no payloads, values, secrets or texts of filters.

use std::cell::RefCell;

use futures_util::future::join_all;
use hourhand_fleet::events::{self, FleetEventRecord, FleetEventType};
use hourhand_store::{JobRef, Store};
use hourhand_util::problems::truncate_middle;

use super::exit::ActionError;

tokio::task_local! {
    static REPORTED: RefCell<Vec<FleetEventRecord>>;
}

/// Reports a change, such as "queue mail paused".
pub fn report(text: String) {
    report_many(1, text);
}

/// Reports the same change of `count` jobs, rows or entries.
pub fn report_many(count: u64, text: String) {
    if count > 0 {
        merge_into_reported(
            FleetEventRecord::new(FleetEventType::Action, text.clone(), text).with_count(count),
        );
    }
}

/// Reports a change of one job. The same changes in one queue share an event, so that a script
/// can't flood the list.
pub fn report_job(JobRef { queue, id }: &JobRef, done: &str) {
    let name = format!("job in queue {queue} {done}");
    let text = format!("job {id} in queue {queue} {done}");
    merge_into_reported(FleetEventRecord::new(FleetEventType::Action, name, text));
}

fn merge_into_reported(event: FleetEventRecord) {
    _ = REPORTED.try_with(|reported| {
        let mut reported = reported.borrow_mut();
        match reported
            .iter_mut()
            .find(|earlier| earlier.name == event.name)
        {
            Some(earlier) => {
                *earlier = FleetEventRecord {
                    count: earlier.count + event.count,
                    ..event
                }
            }
            None => reported.push(event),
        }
    });
}

/// Runs a request, and records the changes that it reports, also if it fails midway.
pub async fn run_and_record<T>(store: &dyn Store, by: &str, request: impl Future<Output = T>) -> T {
    let request_with_reports = async {
        let answer = request.await;
        (answer, REPORTED.with(RefCell::take))
    };
    let (answer, reported) = REPORTED
        .scope(RefCell::default(), request_with_reports)
        .await;

    record(store, by, reported).await;
    answer
}

/// Runs a command, and returns the changes that it reports on this thread.
pub fn run_and_collect<T>(command: impl FnOnce() -> T) -> (T, Vec<FleetEventRecord>) {
    REPORTED.sync_scope(RefCell::default(), || {
        let output = command();
        (output, REPORTED.with(RefCell::take))
    })
}

/// Stores reported changes as events. The writes are concurrent, so a store that hangs costs only
/// one timeout.
pub async fn record(store: &dyn Store, by: &str, reported: Vec<FleetEventRecord>) {
    let writes = reported
        .into_iter()
        .map(|event| events::record_or_warn(store, event.by(by)));
    join_all(writes).await;
}

/// Marks an event as seen, which ends its problem. Safe to repeat.
pub async fn acknowledge_event(
    store: &dyn Store,
    id: &str,
    by: &str,
) -> Result<FleetEventRecord, ActionError> {
    events::acknowledge(store, id, by).await?.ok_or_else(|| {
        ActionError::not_found(truncate_middle(format!(
            "there is no event {id:?}, or it has happened again: list the events for its id"
        )))
    })
}
