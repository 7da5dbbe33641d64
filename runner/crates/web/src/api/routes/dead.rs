//! Routes of dead letters.

use super::page::of_jobs;
use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    of_jobs(&call, &call.query.with(&[("state", "dead")])).await
}
