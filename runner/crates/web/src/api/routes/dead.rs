//! Routes of dead letters.

use super::page::answer_with_job_page;
use crate::api::ApiError;
use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};

pub(crate) async fn list(call: AuthorizedApiRequest) -> Result<BufferedHttpResponse, ApiError> {
    answer_with_job_page(&call, &call.query.with(&[("state", "dead")])).await
}
