//! Routes of dead letters.

use super::page::answer_with_job_page;
use crate::api::RouteResult;
use crate::api::call::AuthorizedApiRequest;

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    answer_with_job_page(&call, &call.query.with(&[("state", "dead")])).await
}
