//! `dashboard`: prints a link to the dashboard of this machine's runner, or serves one without running jobs.

use std::io::{self, IsTerminal};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_client::Client;
use hourhand_config::http::HttpAddress;
use hourhand_config::{HttpSettings, LocalApiSettings, StoreSettings};
use hourhand_store::store_view::StoreStatsCache;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_web::api::access::sign_in::store_fingerprint;
use hourhand_web::api::{
    ApiRouterAndRuntime, ApiState, LocalTokenFile, ServerCertificate, loopback_if_unspecified,
};
use hourhand_web::dashboard;

use super::api::request_sign_in_link;
use super::background_thread::BackgroundThread;
use crate::context::{CommandContext, store_flags};
use crate::print::output::print_note;
use crate::stop::ShutdownSignals;

/// Port 0 on localhost: the system picks a free port.
pub const ANY_PORT: HttpAddress =
    HttpAddress::Tcp(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0));

/// Runs `dashboard`.
pub async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let LocalApiSettings {
        http: settings,
        state_dir,
    } = hourhand_config::resolve_http(&context.layers, &context.machine)?;
    let retention = hourhand_config::resolve_retention(&context.layers)?;
    let store = context.open_store()?;

    let fingerprint = store_fingerprint(&*store);
    if let Some(link) = request_sign_in_link(&settings, &state_dir).await
        && link.store == fingerprint
        && let Some(url) = local_runner_url(&settings)
    {
        print_note(&format!(
            "the runner on this machine serves the dashboard of {}",
            store.describe()
        ));
        print_link(&url, &link.path);
        return Ok(ExitCode::Done);
    }

    let certificate = settings
        .tls
        .as_ref()
        .map(ServerCertificate::load)
        .transpose()
        .map_err(ActionError::usage)?;
    print_note(&format!(
        "no runner of this user serves {}: this command does, and runs no jobs",
        store.describe()
    ));
    let address = listen_address(context, &settings)?;

    let local_token = LocalTokenFile::new(&state_dir);
    let failed = |error| {
        ActionError::failed(format!(
            "cannot make {}: {error}",
            local_token.path().display()
        ))
    };
    local_token.create_if_missing().map_err(failed)?;

    let status = RunnerStatus::without_runner();
    let deploy = hourhand_config::DeploySettings::resolve(&context.layers)?;
    let api = Arc::new(ApiState::new(
        &settings,
        status,
        local_token.clone(),
        retention,
        deploy,
        &context.machine.host,
        "",
    ));
    let client = Client::new(Arc::clone(&store));
    api.attach_store(Arc::new(StoreStatsCache::new(store)), client);
    let router = dashboard::router(&api, store_flags(&StoreSettings::resolve(&context.layers)?));

    let mut stop = ShutdownSignals::new()?;
    let on_listening = |url: Option<String>| {
        let url = url.unwrap_or_default();
        let path = api.own_sign_in_path().unwrap_or_default();
        print_link(&url, &path);
    };

    let requests = BackgroundThread::start("requests", |stopped| async { _ = stopped.await })?;
    let service = ApiRouterAndRuntime {
        api: Arc::clone(&api),
        router,
        route_runtime: requests.runtime.clone(),
    };
    hourhand_web::api::serve(
        service,
        address,
        certificate,
        on_listening,
        stop.requested(),
    )
    .await;
    Ok(ExitCode::Done)
}

/// The address from `--http`, or else any free port. The configured address is left to a runner,
/// as programs enqueue there. Fails if the port cannot be bound.
fn listen_address(
    context: &CommandContext,
    settings: &HttpSettings,
) -> Result<HttpAddress, ActionError> {
    let is_from_flag = context
        .layers
        .find("http")
        .is_some_and(|http| http.origin.starts_with("--"));
    let address = match &settings.address {
        Some(address) if is_from_flag => address.clone(),
        _ => ANY_PORT,
    };

    if let HttpAddress::Tcp(at) = &address
        && let Err(error) = TcpListener::bind(at)
    {
        return Err(ActionError::failed(format!(
            "cannot listen on {at}: {error}. Without --http, a free port is used"
        )));
    }
    Ok(address)
}

/// The URL of the runner on this machine.
fn local_runner_url(settings: &HttpSettings) -> Option<String> {
    let Some(HttpAddress::Tcp(address)) = &settings.address else {
        return None;
    };
    let scheme = if settings.tls.is_some() {
        "https"
    } else {
        "http"
    };
    Some(format!("{scheme}://{}", loopback_if_unspecified(*address)))
}

/// Prints a sign-in link for the user of this process, but only to a terminal: others might read it in a file or a log.
pub(crate) fn announce_sign_in_link(api: &ApiState, url: Option<String>) {
    if let Some(url) = url
        && io::stderr().is_terminal()
        && let Some(path) = api.own_sign_in_path()
    {
        print_link(&url, &path);
    }
}

fn print_link(url: &str, path: &str) {
    if io::stderr().is_terminal() {
        print_note(&format!(
            "dashboard: {url}{path} (works once, for 5 minutes)"
        ));
    } else {
        print_note(&format!(
            "dashboard: {url} (in a terminal, this command prints a link that signs in)"
        ));
    }
}
