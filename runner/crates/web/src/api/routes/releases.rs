//! Routes of releases: the list, and the steps of a deploy.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_admin::json::deploy_bodies::{
    DiscardPendingDeployResponse, ReleaseSwitchOptions, UploadFileChunkRequest,
    UploadFileChunkResponse,
};
use hourhand_admin::operate::releases::{self, BeginDeployRequest, BeginDeployResponse};
use http::StatusCode;
use serde::de::DeserializeOwned;

use crate::api::call::{AuthorizedApiRequest, BufferedHttpResponse};
use crate::api::{ApiError, RouteResult};

pub(crate) async fn list(call: AuthorizedApiRequest) -> RouteResult {
    let listing = releases::list::list_releases(&*call.store()?.store).await?;
    BufferedHttpResponse::json(StatusCode::OK, &listing)
}

pub(crate) async fn begin(call: AuthorizedApiRequest) -> RouteResult {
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
    BufferedHttpResponse::json(StatusCode::OK, &begun)
}

pub(crate) async fn upload_part(call: AuthorizedApiRequest) -> RouteResult {
    let UploadFileChunkRequest {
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
    BufferedHttpResponse::json(
        StatusCode::OK,
        &UploadFileChunkResponse { bytes: part.len() },
    )
}

pub(crate) async fn advance(call: AuthorizedApiRequest) -> RouteResult {
    let options: ReleaseSwitchOptions = parse_json_body(&call)?;
    let progress = releases::advance(&*call.store()?.store, deploy_id(&call)?, &options).await?;
    BufferedHttpResponse::json(StatusCode::OK, &progress)
}

pub(crate) async fn abandon(call: AuthorizedApiRequest) -> RouteResult {
    let release = releases::abandon(&*call.store()?.store, deploy_id(&call)?).await?;
    BufferedHttpResponse::json(StatusCode::OK, &DiscardPendingDeployResponse { release })
}

fn deploy_id(call: &AuthorizedApiRequest) -> Result<u64, ApiError> {
    call.parse_path_param().map_err(|_| {
        ApiError::bad_request("expected the id of the deploy in the path, a whole number")
    })
}

pub(super) fn parse_json_body<T: DeserializeOwned>(
    call: &AuthorizedApiRequest,
) -> Result<T, ApiError> {
    serde_json::from_slice(&call.body).map_err(|error| {
        ApiError::bad_request(format!(
            "expected a body as /openapi.json describes it: {error}"
        ))
    })
}
