//! Routes of releases: the list, and the steps of a deploy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_admin::json::deploy_bodies::{
    AbandonDeployResponse, AdvanceDeployRequest, UploadPartRequest, UploadPartResponse,
};
use hourhand_admin::operate::releases::{self, BeginDeployRequest, BeginDeployResponse};
use http::StatusCode;
use serde::de::DeserializeOwned;

use crate::api::ApiError;
use crate::api::call::{ApiCall, HttpAnswer};

pub(crate) async fn list(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let listing = releases::list::list_releases(&*call.store()?.store).await?;
    HttpAnswer::json(StatusCode::OK, &listing)
}

pub(crate) async fn begin(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let request: BeginDeployRequest = parse_json_body(&call)?;
    let caller = call.caller()?;
    let backend = call.store()?;

    let begun = releases::begin(
        &*backend.store,
        &request,
        &caller.source(),
        &call.api.deploy,
    )
    .await?;
    if matches!(begun, BeginDeployResponse::Taken(_)) {
        tracing::info!(token = %caller.name, "a deploy or a rollback has begun over HTTP");
    }
    HttpAnswer::json(StatusCode::OK, &begun)
}

pub(crate) async fn upload_part(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let UploadPartRequest {
        hash,
        offset,
        data_base64,
    } = parse_json_body(&call)?;
    let part = BASE64
        .decode(data_base64)
        .map_err(|error| ApiError::bad_request(format!("data_base64: expected base64: {error}")))?;

    releases::upload_part(
        &*call.store()?.store,
        deploy_id(&call)?,
        &hash,
        offset,
        &part,
    )
    .await?;
    HttpAnswer::json(StatusCode::OK, &UploadPartResponse { bytes: part.len() })
}

pub(crate) async fn advance(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let options: AdvanceDeployRequest = parse_json_body(&call)?;
    let progress = releases::advance(&*call.store()?.store, deploy_id(&call)?, &options).await?;
    HttpAnswer::json(StatusCode::OK, &progress)
}

pub(crate) async fn give_up(call: ApiCall) -> Result<HttpAnswer, ApiError> {
    let release = releases::abandon(&*call.store()?.store, deploy_id(&call)?).await?;
    HttpAnswer::json(StatusCode::OK, &AbandonDeployResponse { release })
}

fn deploy_id(call: &ApiCall) -> Result<u64, ApiError> {
    call.parse_path_param().map_err(|_| {
        ApiError::bad_request("expected the id of the deploy in the path, a whole number")
    })
}

pub(super) fn parse_json_body<T: DeserializeOwned>(call: &ApiCall) -> Result<T, ApiError> {
    serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!(
            "expected a body as /openapi.json describes it: {error}"
        ))
    })
}
