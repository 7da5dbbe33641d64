//! Routes of dead letters.

use hourhand_core::job::State;
use hourhand_store::ListQuery;

use super::page::of_jobs;
use crate::web::api::Problem;
use crate::web::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    of_jobs(&call, ListQuery { states: vec![State::Dead], ..ListQuery::default() }).await
}
