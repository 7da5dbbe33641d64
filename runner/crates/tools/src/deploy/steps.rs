//! The steps of a change of the releases, made on the store itself or by a runner's HTTP API.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hourhand_admin::json::deploy_bodies::{Advance, GivenUp, Part, PartWritten};
use hourhand_admin::operate::exit::ActionError;
use hourhand_admin::operate::releases::list::{self, Listing};
use hourhand_admin::operate::releases::{self, Begin, Begun, Progress};
use hourhand_commands::context::Context;
use hourhand_commands::runners::api::given_token;
use hourhand_commands::runners::api::remote::Remote;
use hourhand_config::DeploySettings;
use hourhand_handlers::release::FileHash;
use hourhand_store::Store;
use http::Method;

/// Where the steps of [`releases`] are made.
pub(super) enum Steps {
    Store {
        store: Arc<dyn Store>,
        by: String,
        settings: DeploySettings,
    },
    Http(Remote),
}

/// What to do if the file of an embedded store does not exist.
#[derive(Clone, Copy)]
pub(super) enum MissingStorePolicy {
    Create,
    Fail,
}

impl Steps {
    /// Uses the HTTP API at `url`, or else the store.
    pub(super) fn new(
        context: &Context,
        url: Option<&str>,
        if_missing: MissingStorePolicy,
    ) -> Result<Self, ActionError> {
        if let Some(url) = url {
            return Remote::new(context, url).map(Self::Http);
        }

        let settings = DeploySettings::resolve(&context.layers)?;
        let store = match if_missing {
            MissingStorePolicy::Create => context.store_or_new(),
            MissingStorePolicy::Fail => context.store(),
        };
        let store = store.map_err(|error| match given_token() {
            Some(_) => {
                error.and("HOURHAND_TOKEN is set, but `hourhand deploy` uses it only with --url")
            }
            None => error,
        })?;

        Ok(Self::Store {
            store,
            by: context.machine.source(),
            settings,
        })
    }

    pub(super) async fn list(&self) -> Result<Listing, ActionError> {
        match self {
            Self::Store { store, .. } => list::all(&**store).await,
            Self::Http(api) => api.ask(Method::GET, "/v1/releases").await,
        }
    }

    /// Tries to take the deploy slot for a change.
    pub(super) async fn begin(&self, request: &Begin) -> Result<Begun, ActionError> {
        match self {
            Self::Store {
                store,
                by,
                settings,
            } => releases::begin(&**store, request, by, settings).await,
            Self::Http(api) => api.post("/v1/deploys", request).await,
        }
    }

    pub(super) async fn put(
        &self,
        id: u64,
        hash: &FileHash,
        offset: u64,
        part: &[u8],
    ) -> Result<(), ActionError> {
        match self {
            Self::Store { store, .. } => releases::put(&**store, id, hash, offset, part).await,
            Self::Http(api) => {
                let part = Part {
                    hash: hash.clone(),
                    offset,
                    data_base64: BASE64.encode(part),
                };
                api.post::<PartWritten>(&format!("/v1/deploys/{id}/parts"), &part)
                    .await
                    .map(drop)
            }
        }
    }

    /// Moves the deploy `id` on by one step, and returns its progress.
    pub(super) async fn advance(
        &self,
        id: u64,
        options: &Advance,
    ) -> Result<Progress, ActionError> {
        match self {
            Self::Store { store, .. } => releases::advance(&**store, id, options).await,
            Self::Http(api) => {
                api.post(&format!("/v1/deploys/{id}/advance"), options)
                    .await
            }
        }
    }

    /// Abandons the deploy `id`. Returns the number of its release, if the switch came first.
    pub(super) async fn give_up(&self, id: u64) -> Result<Option<u64>, ActionError> {
        match self {
            Self::Store { store, .. } => releases::give_up(&**store, id).await,
            Self::Http(api) => {
                let path = format!("/v1/deploys/{id}");
                let reply: GivenUp = api.ask(Method::DELETE, &path).await?;
                Ok(reply.release)
            }
        }
    }
}
