//! Routes of batches. A bound token reaches only its own.

use hourhand_admin::json::batch_out::{BatchOut, DeletedOut};
use hourhand_admin::json::job_out::List;
use hourhand_admin::operate::batches::{Reach, sort};
use hourhand_store::{BatchSeen, Page};
use http::StatusCode;

use crate::api::Problem;
use crate::api::access::tokens::Caller;
use crate::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let opened = call.store()?;

    let batches = Reach::new(&*opened.store, caller.batches().as_ref());
    let Page { mut items, cursor } = batches
        .page(call.limit()?, call.query.parsed("cursor")?)
        .await?;
    sort(&mut items);
    for batch in &mut items {
        hide(batch, caller);
    }

    let items = items.iter().map(BatchOut::from).collect();
    Answer::json(StatusCode::OK, &List { items, cursor })
}

pub(crate) async fn show(call: Call) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let opened = call.store()?;
    let name: String = call.named()?;

    let mut batch = Reach::new(&*opened.store, caller.batches().as_ref())
        .find(&name)
        .await?;
    hide(&mut batch, caller);
    Answer::json(StatusCode::OK, &BatchOut::from(&batch))
}

pub(crate) async fn delete(call: Call) -> Result<Answer, Problem> {
    let caller = call.caller()?;
    let opened = call.store()?;
    let name: String = call.named()?;

    Reach::new(&*opened.store, caller.batches().as_ref())
        .delete(&name)
        .await?;
    Answer::json(StatusCode::OK, &DeletedOut::new(&name))
}

/// Removes the last jobs in queues that the caller may not see. Handlers and operators can put them
/// there.
pub(crate) fn hide(batch: &mut BatchSeen, caller: &Caller) {
    batch
        .last_jobs
        .retain(|job| caller.may_use_queue(&job.queue));
}
