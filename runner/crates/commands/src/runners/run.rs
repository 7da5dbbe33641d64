//! `run`: starts a runner from the settings, and maps its end to an exit code.

use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_client::Client;
use hourhand_config::{Problems, RunSettings, SpoolSettings, setup};
use hourhand_core::troubles::Trouble;
use hourhand_engine::{Reread, Runner, RunnerEnd, RunnerHandle};
use hourhand_monitor::alerts;
use hourhand_store::store_view::StoreView;
use hourhand_store::{Store, StoreError};
use hourhand_telemetry::status::RunnerStatus;
use hourhand_web::api::{Api, Certificate, LocalToken};
use hourhand_web::dashboard;

use super::beside::Beside;
use super::dashboard::announce;
use crate::context::{Context, store_flags};

/// Runs a runner until it ends.
pub fn run(context: &mut Context, until_idle: bool) -> Result<ExitCode, ActionError> {
    let settings = RunSettings::resolve(&context.layers, &context.machine, until_idle)?;
    check_handlers_directory(&settings)?;
    let reread = Reread::new(&context.layers, &context.machine);
    let certificate = settings
        .http
        .tls
        .as_ref()
        .map(Certificate::load)
        .transpose()
        .map_err(ActionError::usage)?;

    let runner = Runner::new(settings.clone())
        .rereading(reread)
        .draining_outboxes(true)
        .tracing();
    let status = runner.status();

    // No sign-in link with `--json`: a JSON log must contain only JSON lines.
    let shows_link = !context.out.json();
    let _threads = beside(status, settings, certificate, shows_link)?;
    code_of(runner.start().and_then(RunnerHandle::wait))
}

/// Fails if the handlers come from a directory that a runner cannot use.
pub(super) fn check_handlers_directory(settings: &RunSettings) -> Result<(), ActionError> {
    let Some(dir) = settings.directory() else {
        return Ok(());
    };
    setup::check_handlers_dir(dir).map_err(|error| ActionError::usage(format!("{error:#}")))
}

/// Starts the threads beside the runner, which end when the result is dropped. The first sends alerts, accepts connections
/// and answers probes. The second runs all other requests of the API and the dashboard.
///
/// Each has its own view of the store, and on Redis its own connections: a busy request would hold up shared ones.
///
/// # Errors
/// When a thread cannot be started.
pub fn beside(
    status: RunnerStatus,
    settings: RunSettings,
    certificate: Option<Certificate>,
    shows_link: bool,
) -> Result<(Beside, Option<Beside>), ActionError> {
    let local_token = LocalToken::new(&settings.state_dir);
    let RunSettings {
        http,
        retention,
        deploy,
        host,
        ..
    } = &settings;
    let api = Arc::new(Api::new(
        http,
        status.clone(),
        local_token.clone(),
        *retention,
        deploy.clone(),
        host,
    ));

    let requests = settings.http.address.as_ref().map(|_| {
        let api = Arc::clone(&api);
        let status = status.clone();
        let settings = settings.clone();
        Beside::start("requests", move |stopped| async move {
            tokio::select! {
                () = open_api(&api, &status, &settings) => {}
                _ = stopped => {}
            }
        })
    });
    let requests = requests.transpose()?;

    let request_runtime = requests.as_ref().map(|thread| thread.runtime.clone());
    let http = settings.http.address.clone().zip(request_runtime);
    let listener = Beside::start("beside", move |stopped| async move {
        let stopped = async { _ = stopped.await };
        let alerts = async {
            let view = Arc::new(StoreView::new(store_beside(&status, &settings).await));
            alerts::watch(settings.alerts.clone(), view, Some(status.clone())).await;
        };
        let serve_http = async {
            let Some((address, requests)) = http else {
                return stopped.await;
            };
            if let Err(error) = local_token.make().and_then(|()| local_token.read()) {
                tracing::warn!(%error, file = %local_token.path().display(), "cannot make the token of this machine's user");
                Trouble::StateDir.begin("the local token", error);
            }

            let routes = (
                Arc::clone(&api),
                dashboard::router(&api, store_flags(&settings.store)),
                requests,
            );
            let on_listening = |url: Option<String>| announce(&api, url.filter(|_| shows_link));
            hourhand_web::api::serve(routes, address, certificate, on_listening, stopped).await;
        };
        tokio::select! {
            () = alerts => {}
            () = serve_http => {}
        }
    })?;

    // The listener is dropped first, so that requests can end before their thread does.
    Ok((listener, requests))
}

/// Gives the API its store once the runner has opened it, and then its spool.
async fn open_api(api: &Api, status: &RunnerStatus, settings: &RunSettings) {
    let store = store_beside(status, settings).await;
    api.open(
        Arc::new(StoreView::new(Arc::clone(&store))),
        Client::new(store),
    );
    follow_spool(api, status, &settings.spool).await;
}

/// Gives the API the configured spool, and updates it when the settings are reloaded.
async fn follow_spool(api: &Api, status: &RunnerStatus, settings: &SpoolSettings) {
    let mut changes = status.spool.subscribe();
    let mut settings = settings.clone();

    loop {
        api.set_spool(settings.on.then(|| setup::spool(&settings)));
        // The sender lives as long as `status`.
        let _ = changes.changed().await;
        settings = changes.borrow_and_update().clone().unwrap_or(settings);
    }
}

/// Waits until the runner has opened its store, and returns a store for the side tasks. For Redis it has separate connections,
/// so that neither a large request nor a busy thread here delays the runner's calls.
async fn store_beside(status: &RunnerStatus, settings: &RunSettings) -> Arc<dyn Store> {
    let shared = status.opened().await.store;
    if settings.store.url.file().is_some() {
        return shared;
    }
    setup::open_again(&settings.store).unwrap_or(shared)
}

/// Maps the end of a runner to the command's exit code or error.
pub fn code_of(end: anyhow::Result<RunnerEnd>) -> Result<ExitCode, ActionError> {
    match end {
        Ok(RunnerEnd::Clean) => Ok(ExitCode::Done),
        Ok(RunnerEnd::Unsettled) => Ok(ExitCode::Unavailable),
        Err(error) => match error.downcast::<StoreError>() {
            Ok(error) => Err(error.into()),
            Err(error) => match error.downcast::<Problems>() {
                Ok(problems) => Err(problems.into()),
                Err(error) => Err(ActionError::failed(format!("{error:#}"))),
            },
        },
    }
}
