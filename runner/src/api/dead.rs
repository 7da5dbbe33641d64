//! Routes of dead letters.

use hourhand_core::job::State;
use hourhand_store::ListQuery;

use super::Problem;
use super::call::{Answer, Call};
use super::page::of_jobs;

pub(super) async fn list(call: Call) -> Result<Answer, Problem> {
    of_jobs(&call, ListQuery { states: vec![State::Dead], ..ListQuery::default() }).await
}
