//! Routes of releases: the list, and the steps of a deploy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_admin::json::deploy_bodies::{Advance, GivenUp, Part, PartWritten};
use hourhand_admin::operate::releases::{self, Begin, Begun};
use http::StatusCode;
use serde::de::DeserializeOwned;

use crate::api::Problem;
use crate::api::call::{Answer, Call};

pub(crate) async fn list(call: Call) -> Result<Answer, Problem> {
    let listing = releases::list::all(&*call.store()?.store).await?;
    Answer::json(StatusCode::OK, &listing)
}

pub(crate) async fn begin(call: Call) -> Result<Answer, Problem> {
    let request: Begin = body(&call)?;
    let caller = call.caller()?;
    let opened = call.store()?;

    let begun =
        releases::begin(&*opened.store, &request, &caller.source(), &call.api.deploy).await?;
    if matches!(begun, Begun::Taken(_)) {
        tracing::info!(token = %caller.name, "a deploy or a rollback has begun over HTTP");
    }
    Answer::json(StatusCode::OK, &begun)
}

pub(crate) async fn put(call: Call) -> Result<Answer, Problem> {
    let Part {
        hash,
        offset,
        data_base64,
    } = body(&call)?;
    let part = BASE64
        .decode(data_base64)
        .map_err(|error| Problem::wrong(format!("data_base64: expected base64: {error}")))?;

    releases::put(&*call.store()?.store, id(&call)?, &hash, offset, &part).await?;
    Answer::json(StatusCode::OK, &PartWritten { bytes: part.len() })
}

pub(crate) async fn advance(call: Call) -> Result<Answer, Problem> {
    let terms: Advance = body(&call)?;
    let progress = releases::advance(&*call.store()?.store, id(&call)?, &terms).await?;
    Answer::json(StatusCode::OK, &progress)
}

pub(crate) async fn give_up(call: Call) -> Result<Answer, Problem> {
    let release = releases::give_up(&*call.store()?.store, id(&call)?).await?;
    Answer::json(StatusCode::OK, &GivenUp { release })
}

fn id(call: &Call) -> Result<u64, Problem> {
    call.named()
        .map_err(|_| Problem::wrong("expected the id of the deploy in the path, a whole number"))
}

pub(super) fn body<T: DeserializeOwned>(call: &Call) -> Result<T, Problem> {
    serde_json::from_slice(&call.body).map_err(|error| {
        Problem::wrong(format!(
            "expected a body as /openapi.json describes it: {error}"
        ))
    })
}
