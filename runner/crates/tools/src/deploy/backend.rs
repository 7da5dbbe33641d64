//! The steps of a change of the releases, made on the store itself or by a runner's HTTP API.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_admin::json::deploy_bodies::{
    DiscardPendingDeployResponse, ReleaseSwitchOptions, UploadFileChunkRequest,
    UploadFileChunkResponse,
};
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::releases::list::{self, ReleaseListOut};
use hourhand_admin::operate::releases::{
    self, BeginDeployRequest, BeginDeployResponse, DeployProgress,
};
use hourhand_commands::context::CommandContext;
use hourhand_commands::runners::api::remote::RemoteApiClient;
use hourhand_commands::runners::api::token_from_env;
use hourhand_config::DeploySettings;
use hourhand_handlers::release::FileHash;
use hourhand_store::Store;
use http::Method;

/// Where the steps of [`releases`] are made.
pub(super) enum DeployBackend {
    Store {
        store: Arc<dyn Store>,
        by: String,
        settings: DeploySettings,
    },
    Http(RemoteApiClient),
}

/// What to do if the file of an embedded store does not exist.
#[derive(Clone, Copy)]
pub(super) enum MissingStorePolicy {
    Create,
    Fail,
}

impl DeployBackend {
    /// Uses the HTTP API at `url`, or else the store.
    pub(super) fn new(
        context: &CommandContext,
        url: Option<&str>,
        if_missing: MissingStorePolicy,
    ) -> Result<Self, ActionError> {
        if let Some(url) = url {
            return RemoteApiClient::new(context, url).map(Self::Http);
        }

        let settings = DeploySettings::resolve(&context.layers)?;
        let store = match if_missing {
            MissingStorePolicy::Create => context.open_or_create_store(),
            MissingStorePolicy::Fail => context.open_store(),
        };
        let store = store.map_err(|error| match token_from_env() {
            Some(_) => error.with_appended_line(
                "HOURHAND_TOKEN is set, but `hourhand deploy` uses it only with --url",
            ),
            None => error,
        })?;

        Ok(Self::Store {
            store,
            by: context.machine.job_source(),
            settings,
        })
    }

    pub(super) async fn list_releases(&self) -> Result<ReleaseListOut, ActionError> {
        match self {
            Self::Store { store, .. } => list::list_releases(&**store).await,
            Self::Http(api) => api.request(Method::GET, "/v1/releases").await,
        }
    }

    /// Tries to take the deploy slot for a change.
    pub(super) async fn begin(
        &self,
        request: &BeginDeployRequest,
    ) -> Result<BeginDeployResponse, ActionError> {
        match self {
            Self::Store {
                store,
                by,
                settings,
            } => releases::begin(&**store, request, by, settings).await,
            Self::Http(api) => api.post("/v1/deploys", request).await,
        }
    }

    pub(super) async fn upload_part(
        &self,
        id: u64,
        hash: &FileHash,
        offset: u64,
        part: &[u8],
    ) -> Result<(), ActionError> {
        match self {
            Self::Store { store, .. } => {
                releases::upload_part(&**store, id, hash, offset, part).await
            }
            Self::Http(api) => {
                let part = UploadFileChunkRequest {
                    hash: hash.clone(),
                    offset,
                    data_base64: BASE64.encode(part),
                };
                api.post::<UploadFileChunkResponse>(&format!("/v1/deploys/{id}/parts"), &part)
                    .await
                    .map(drop)
            }
        }
    }

    /// Moves the deploy `id` on by one step, and returns its progress.
    pub(super) async fn advance(
        &self,
        id: u64,
        options: &ReleaseSwitchOptions,
    ) -> Result<DeployProgress, ActionError> {
        match self {
            Self::Store { store, .. } => releases::advance(&**store, id, options).await,
            Self::Http(api) => {
                api.post(&format!("/v1/deploys/{id}/advance"), options)
                    .await
            }
        }
    }

    /// Abandons the deploy `id`. Returns the number of its release, if the switch came first.
    pub(super) async fn abandon(&self, id: u64) -> Result<Option<u64>, ActionError> {
        match self {
            Self::Store { store, .. } => releases::abandon(&**store, id).await,
            Self::Http(api) => {
                let path = format!("/v1/deploys/{id}");
                let reply: DiscardPendingDeployResponse =
                    api.request(Method::DELETE, &path).await?;
                Ok(reply.release)
            }
        }
    }
}
