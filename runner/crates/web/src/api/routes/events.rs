//! Routes of the fleet's events.

use hourhand_admin::json::event_out::EventOut;
use hourhand_admin::json::job_out::List;
use hourhand_admin::operate::actions;
use hourhand_fleet::events;
use http::StatusCode;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let items = events::list(&*call.store()?.store)
        .await?
        .into_iter()
        .map(EventOut::from)
        .collect();
    Answer::json(
        StatusCode::OK,
        &List {
            items,
            cursor: None,
        },
    )
}

pub(crate) async fn acknowledge(call: Call) -> Result<Answer, Problem> {
    let (opened, caller) = (call.store()?, call.caller()?);
    if caller.queues.is_some() {
        let bound = "events are about all queues: use a token that is bound to no queues";
        return Err(Problem::new(StatusCode::FORBIDDEN, bound));
    }
    let event =
        actions::acknowledge(&*opened.store, &call.named::<String>()?, &caller.operator()).await?;
    opened.view.forget().await;
    Answer::json(StatusCode::OK, &EventOut::from(event))
}
