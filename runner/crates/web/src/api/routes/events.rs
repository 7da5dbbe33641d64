//! Routes of the fleet's events.

use hourhand_admin::json::event_out::EventOut;
use hourhand_admin::operate::actions;
use hourhand_fleet::events;
use http::StatusCode;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let events = events::list(&*call.store()?.store).await?;
    Answer::complete_list(events.into_iter().map(EventOut::from).collect())
}

pub(crate) async fn acknowledge(call: Call) -> Result<Answer, Problem> {
    let opened = call.store()?;
    let caller = call.caller()?;
    if caller.is_bound() {
        let detail = "events are about all queues: use a token that is bound to no queues";
        return Err(Problem::new(StatusCode::FORBIDDEN, detail));
    }

    let id: String = call.named()?;
    let event = actions::acknowledge(&*opened.store, &id, &caller.operator()).await?;
    opened.view.forget().await;
    Answer::json(StatusCode::OK, &EventOut::from(event))
}
