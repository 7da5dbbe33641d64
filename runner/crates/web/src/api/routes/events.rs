//! Routes of the fleet's events.

use hourhand_admin::json::event_out::FleetEventOut;
use hourhand_admin::operate::actions;
use hourhand_fleet::events;
use http::StatusCode;

use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult};

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let events = events::list(&*call.store()?.store).await?;
    BufferedHttpResponse::complete_list(events.into_iter().map(FleetEventOut::from).collect())
}

pub(crate) async fn acknowledge(call: AuthorizedApiRequest) -> RouteResult {
    let backend = call.store()?;
    let caller = call.caller()?;
    if caller.is_bound() {
        let detail = "events are about all queues: use a token that is bound to no queues";
        return Err(ApiError::new(StatusCode::FORBIDDEN, detail));
    }

    let id: String = call.parse_path_param()?;
    let event = actions::acknowledge_event(&*backend.store, &id, &caller.operator_name()).await?;
    backend.stats_cache.forget().await;
    BufferedHttpResponse::json(StatusCode::OK, &FleetEventOut::from(event))
}
