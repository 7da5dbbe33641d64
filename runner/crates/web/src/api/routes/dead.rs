//! Routes of dead letters.

use super::page::answer_with_job_page;
use crate::api::ApiError;
use crate::api::call::{ApiCall, HttpAnswer};

pub(crate) async fn list(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    answer_with_job_page(&call, &call.query.with(&[("state", "dead")])).await
}
