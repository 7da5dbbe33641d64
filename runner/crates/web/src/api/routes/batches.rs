//! Routes of batches. A bound token reaches only its own.

use hourhand_admin::json::batch_out::{BatchDeletedOut, BatchOut};
use hourhand_admin::json::job_out::ListPageOut;
use hourhand_admin::operate::batches::{ScopedBatchStore, sort_and_dedup};
use hourhand_store::{BatchSnapshot, Page};
use http::StatusCode;

use crate::api::RouteResult;
use crate::api::access::tokens::ApiCaller;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let caller = call.caller()?;
    let backend = call.store()?;

    let batches = ScopedBatchStore::new(&*backend.store, caller.batch_scope().as_ref());
    let Page { mut items, cursor } = batches
        .page(call.page_limit()?, call.query.parsed("cursor")?)
        .await?;
    sort_and_dedup(&mut items);
    for batch in &mut items {
        redact_batch(batch, caller);
    }

    let items = items.iter().map(BatchOut::from).collect();
    BufferedHttpResponse::json(StatusCode::OK, &ListPageOut { items, cursor })
}

pub(crate) async fn show(call: AuthorizedApiRequest) -> RouteResult {
    let caller = call.caller()?;
    let backend = call.store()?;
    let name: String = call.parse_path_param()?;

    let mut batch = ScopedBatchStore::new(&*backend.store, caller.batch_scope().as_ref())
        .find(&name)
        .await?;
    redact_batch(&mut batch, caller);
    BufferedHttpResponse::json(StatusCode::OK, &BatchOut::from(&batch))
}

pub(crate) async fn delete(call: AuthorizedApiRequest) -> RouteResult {
    let caller = call.caller()?;
    let backend = call.store()?;
    let name: String = call.parse_path_param()?;

    ScopedBatchStore::new(&*backend.store, caller.batch_scope().as_ref())
        .delete(&name)
        .await?;
    BufferedHttpResponse::json(StatusCode::OK, &BatchDeletedOut::new(&name))
}

/// Removes the last jobs in queues that the caller may not see. Handlers and operators can put them
/// there.
pub(crate) fn redact_batch(batch: &mut BatchSnapshot, caller: &ApiCaller) {
    batch
        .last_jobs
        .retain(|job| caller.may_use_queue(&job.queue));
}
