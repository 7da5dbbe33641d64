//! `run`: starts a runner from the settings, and maps its end to an exit code.

use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_client::Client;
use hourhand_config::{RunnerSettings, SpoolSettings, ValidationErrors, setup};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_engine::{
    Runner, RunnerExit, RunnerHandle, SettingsRereader, WhenToDrainOutboxTables,
};
use hourhand_monitor::alerts;
use hourhand_store::store_view::StoreStatsCache;
use hourhand_store::{Store, StoreError};
use hourhand_telemetry::status::RunnerStatus;
use hourhand_web::api::{ApiRouterAndRuntime, ApiState, LocalTokenFile, ServerCertificate};
use hourhand_web::dashboard;

use super::background_thread::BackgroundThread;
use super::dashboard::announce_sign_in_link;
use crate::context::{CommandContext, second_store_warning, store_flags};

/// Runs a runner until it ends.
pub fn run(context: &mut CommandContext, until_idle: bool) -> Result<ExitCode, ActionError> {
    let mut settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
    settings.until_idle = until_idle;
    check_handlers_directory(&settings)?;
    let rereader = SettingsRereader::new(&context.layers, &context.machine);
    let certificate = settings
        .http
        .tls
        .as_ref()
        .map(ServerCertificate::load)
        .transpose()
        .map_err(ActionError::usage)?;

    // A runner whose store is named may be the service itself.
    if context.layers.find("store").is_none()
        && let Some(warning) = second_store_warning(&settings.store)
    {
        tracing::warn!("{warning}");
    }

    let runner = Runner::new(settings.clone())
        .rereading_settings(rereader)
        .draining_outboxes(WhenToDrainOutboxTables::IfOwner)
        .exporting_traces();
    let status = runner.status();

    // No sign-in link with `--json`: a JSON log must contain only JSON lines.
    let shows_link = !context.out.is_json();
    let _threads = start_background_threads(status, settings, certificate, shows_link)?;
    runner_exit_code(runner.start().and_then(RunnerHandle::wait))
}

/// Fails if the handlers come from a directory that a runner cannot use.
pub(super) fn check_handlers_directory(settings: &RunnerSettings) -> Result<(), ActionError> {
    let Some(dir) = settings.handlers_dir() else {
        return Ok(());
    };
    setup::check_handlers_dir(dir).map_err(|error| ActionError::usage(format!("{error:#}")))
}

/// The threads beside a runner, which end when this is dropped.
pub struct RunnerBackgroundThreads {
    // The listener is dropped first, so that requests can end before their thread does.
    _listener: BackgroundThread,
    _requests: Option<BackgroundThread>,
}

/// Starts the threads beside the runner, which end when the result is dropped. The first sends alerts, accepts connections
/// and answers probes. The second runs all other requests of the API and the dashboard.
///
/// Each has its own view of the store, and on Redis its own connections: a busy request would hold up shared ones.
///
/// # Errors
/// When a thread cannot be started.
pub fn start_background_threads(
    status: RunnerStatus,
    settings: RunnerSettings,
    certificate: Option<ServerCertificate>,
    shows_link: bool,
) -> Result<RunnerBackgroundThreads, ActionError> {
    let local_token = LocalTokenFile::new(&settings.state_dir);
    let RunnerSettings {
        http,
        retention,
        deploy,
        host,
        ..
    } = &settings;
    let api = Arc::new(ApiState::new(
        http,
        status.clone(),
        local_token.clone(),
        *retention,
        deploy.clone(),
        host,
        &settings.name,
    ));

    let requests = settings.http.address.as_ref().map(|_| {
        let api = Arc::clone(&api);
        let status = status.clone();
        let settings = settings.clone();
        BackgroundThread::start("requests", move |stopped| async move {
            tokio::select! {
                () = open_api(&api, &status, &settings) => {}
                _ = stopped => {}
            }
        })
    });
    let requests = requests.transpose()?;

    let request_runtime = requests.as_ref().map(|thread| thread.runtime.clone());
    let http = settings.http.address.clone().zip(request_runtime);
    let listener = BackgroundThread::start("beside", move |stopped| async move {
        let stopped = async { _ = stopped.await };
        let alerts = async {
            let stats_cache = Arc::new(StoreStatsCache::new(
                background_store(&status, &settings).await,
            ));
            alerts::watch(settings.alerts.clone(), stats_cache, Some(status.clone())).await;
        };
        let serve_http = async {
            let Some((address, requests)) = http else {
                return stopped.await;
            };
            if let Err(error) = local_token
                .create_if_missing()
                .and_then(|()| local_token.read())
            {
                tracing::warn!(%error, file = %local_token.path().display(), "cannot make the token of this machine's user");
                RunnerProblemKind::StateDir.begin("the local token", error);
            }

            let service = ApiRouterAndRuntime {
                api: Arc::clone(&api),
                router: dashboard::router(&api, store_flags(&settings.store)),
                route_runtime: requests,
            };
            let on_listening =
                |url: Option<String>| announce_sign_in_link(&api, url.filter(|_| shows_link));
            hourhand_web::api::serve(service, address, certificate, on_listening, stopped).await;
        };
        tokio::select! {
            () = alerts => {}
            () = serve_http => {}
        }
    })?;

    Ok(RunnerBackgroundThreads {
        _listener: listener,
        _requests: requests,
    })
}

/// Gives the API its store once the runner has opened it, and then its spool.
async fn open_api(api: &ApiState, status: &RunnerStatus, settings: &RunnerSettings) {
    let store = background_store(status, settings).await;
    api.attach_store(
        Arc::new(StoreStatsCache::new(Arc::clone(&store))),
        Client::new(store),
    );
    sync_spool_settings(api, status, &settings.spool).await;
}

/// Gives the API the configured spool, and updates it when the settings are reloaded.
async fn sync_spool_settings(api: &ApiState, status: &RunnerStatus, settings: &SpoolSettings) {
    let mut changes = status.spool.subscribe();
    let mut settings = settings.clone();

    loop {
        api.set_spool(settings.is_enabled.then(|| setup::build_spool(&settings)));
        // The sender lives as long as `status`.
        let _ = changes.changed().await;
        settings = changes.borrow_and_update().clone().unwrap_or(settings);
    }
}

/// Waits until the runner has opened its store, and returns a store for the side tasks. For Redis it has separate connections,
/// so that neither a large request nor a busy thread here delays the runner's calls.
async fn background_store(status: &RunnerStatus, settings: &RunnerSettings) -> Arc<dyn Store> {
    let shared = status.wait_for_store().await.store;
    if settings.store.url.file().is_some() {
        return shared;
    }
    setup::open_second_store(&settings.store).unwrap_or(shared)
}

/// Maps the end of a runner to the command's exit code or error.
pub fn runner_exit_code(end: anyhow::Result<RunnerExit>) -> Result<ExitCode, ActionError> {
    match end {
        Ok(RunnerExit::Clean) => Ok(ExitCode::Done),
        Ok(RunnerExit::Unsettled) => Ok(ExitCode::Unavailable),
        Err(error) => match error.downcast::<StoreError>() {
            Ok(error) => Err(error.into()),
            Err(error) => match error.downcast::<ValidationErrors>() {
                Ok(problems) => Err(problems.into()),
                Err(error) => Err(ActionError::failed(format!("{error:#}"))),
            },
        },
    }
}
