//! Connects and logs in, with the TLS modes of libpq.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use hourhand_util::happy_eyeballs;
use mysql_async::{ClientIdentity, Conn, DriverError, OptsBuilder, SslOpts};
use rustls::RootCertStore;

use super::state::RowCountMode;
use super::{PACKET_BYTES_MAX, errors};
use crate::DatabaseOutage;
use crate::address::{ServerConnectOptions, ServerHost, SslMode, TlsOptions};

/// The idle time before TCP sends keepalive probes.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// The delay before the next address is tried. It is longer than a usual login, because the server
/// logs each aborted one.
const HEAD_START: Duration = Duration::from_secs(1);
/// The codes for a login that the server rejects, which it may take with TLS.
const LOGIN_REJECTED: [u16; 2] = [1045, 3159];

pub(super) async fn login(
    server: &ServerConnectOptions,
    row_count_mode: RowCountMode,
) -> Result<Conn, DatabaseOutage> {
    // The library panics at an authentication plugin that it was built without, such as ed25519.
    let mut login = pin!(log_in_with_tls_fallback(server, row_count_mode));
    let unknown_plugin = |_| {
        Poll::Ready(Err(DatabaseOutage::total(format!(
            "cannot log in to {server}: expected a user with caching_sha2_password or mysql_native_password"
        ))))
    };

    poll_fn(|context| {
        catch_unwind(AssertUnwindSafe(|| login.as_mut().poll(context)))
            .unwrap_or_else(unknown_plugin)
    })
    .await
}

/// The library opens the socket itself, so whole logins race for the addresses of a name.
async fn connect_to_first_address(
    server: &ServerConnectOptions,
    options: OptsBuilder,
) -> mysql_async::Result<Conn> {
    let ServerHost::Tcp(name) = &server.host else {
        return Conn::new(options).await;
    };
    let addresses = tokio::net::lookup_host((&**name, server.port))
        .await?
        .collect();
    let options = &options;

    // Only a network error lets the next address win. A rejected login is final.
    let answer = happy_eyeballs::connect_first(addresses, HEAD_START, |address| async move {
        match Conn::new(options.clone().resolved_ips(Some(vec![address.ip()]))).await {
            Err(error @ mysql_async::Error::Io(_)) if !is_tls_error(&error) => Err(error),
            answer => Ok(answer),
        }
    });
    answer
        .await
        .map_err(|last| last.unwrap_or_else(|| std::io::Error::other("no address").into()))?
}

fn options_without_tls(server: &ServerConnectOptions, row_count_mode: RowCountMode) -> OptsBuilder {
    let options = OptsBuilder::default()
        .user(Some(&server.user))
        .pass(server.password.as_ref().map(|password| &password.0))
        .db_name(server.database.as_ref())
        // Otherwise the server could name a socket of this machine.
        .prefer_socket(false)
        .client_found_rows(row_count_mode == RowCountMode::Matched)
        .max_allowed_packet(Some(PACKET_BYTES_MAX))
        // Only the library's pool reads this. Setting it saves a query to the server.
        .wait_timeout(Some(0))
        .tcp_keepalive(Some(KEEPALIVE));

    match &server.host {
        ServerHost::Tcp(name) => options.ip_or_hostname(name).tcp_port(server.port),
        ServerHost::Socket(file) => options.socket(Some(file.to_string_lossy())),
    }
}

/// Logs in with TLS, without it, or with one after the other, as `sslmode` requires.
async fn log_in_with_tls_fallback(
    server: &ServerConnectOptions,
    row_count_mode: RowCountMode,
) -> Result<Conn, DatabaseOutage> {
    let plain = options_without_tls(server, row_count_mode);
    let connect_with_tls = || async {
        // Logins with IAM tokens send the password itself, so only a verified server may ask for that.
        let options = plain
            .clone()
            .ssl_opts(ssl_options(&server.tls).await?)
            .enable_cleartext_plugin(server.tls.mode >= SslMode::VerifyCa);
        Ok::<_, DatabaseOutage>(connect_to_first_address(server, options).await)
    };

    let result = match server.tls.mode {
        SslMode::Disable => connect_to_first_address(server, plain).await,
        SslMode::Allow => match connect_to_first_address(server, plain.clone()).await {
            Err(mysql_async::Error::Server(error)) if LOGIN_REJECTED.contains(&error.code) => {
                match connect_with_tls().await? {
                    Err(mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)) => {
                        Err(error.into())
                    }
                    result => result,
                }
            }
            result => result,
        },
        SslMode::Prefer => match connect_with_tls().await? {
            Err(error) if is_tls_error(&error) => connect_to_first_address(server, plain).await,
            result => result,
        },
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => connect_with_tls().await?,
    };

    result.map_err(|error| {
        let message = errors::plain_message(&error);
        let advice = login_advice(&error);
        DatabaseOutage::total(format!("cannot connect to {server}: {message}: {advice}"))
    })
}

fn login_advice(error: &mysql_async::Error) -> &'static str {
    match error {
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            "turn on TLS in the server, or add sslmode=disable to the URL"
        }
        mysql_async::Error::Driver(DriverError::CleartextPluginDisabled) => {
            "the server asks for the password itself, which needs sslmode=verify-full or verify-ca"
        }
        error if errors::plain_message(error).contains("UnsupportedCertVersion") => {
            "a certificate is of X.509 version 1: issue it with an extension, which makes it version 3"
        }
        error if is_tls_error(error) => {
            "check sslmode and sslrootcert in the URL, and the server's certificate"
        }
        mysql_async::Error::Server(error) if errors::CONNECTION_LIMITS.contains(&error.code) => {
            "lower `connections`, or raise the server's limit"
        }
        mysql_async::Error::Io(_) => "start the server, or correct the URL",
        _ => "check the URL and the user",
    }
}

fn is_tls_error(error: &mysql_async::Error) -> bool {
    match error {
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer)
        | mysql_async::Error::Io(mysql_async::IoError::Tls(_)) => true,
        mysql_async::Error::Io(mysql_async::IoError::Io(error)) => error
            .get_ref()
            .is_some_and(|cause| cause.is::<rustls::Error>()),
        _ => false,
    }
}

async fn ssl_options(tls: &TlsOptions) -> Result<SslOpts, DatabaseOutage> {
    let identity = tls
        .client_identity
        .clone()
        .map(|(chain, key)| ClientIdentity::new(chain.into(), key.into()));
    let options = SslOpts::default().with_client_identity(identity);
    if tls.mode < SslMode::VerifyCa {
        // The built-in authorities stay, because the library fails without any.
        return Ok(options.with_danger_accept_invalid_certs(true));
    }

    let authorities = match &tls.authorities {
        Some(file) => {
            let read_error = |error| {
                DatabaseOutage::total(format!(
                    "cannot read sslrootcert {}: {error}",
                    file.display()
                ))
            };
            vec![tokio::fs::read(file).await.map_err(read_error)?.into()]
        }
        None => {
            let listed = hourhand_core::tls::authorities()
                .await
                .map_err(DatabaseOutage::total)?;
            // The library fails at the first certificate that it cannot use.
            let usable = listed
                .iter()
                .filter(|listed| RootCertStore::empty().add((*listed).clone()).is_ok());
            usable.map(|listed| listed.to_vec().into()).collect()
        }
    };

    let options = options
        .with_disable_built_in_roots(true)
        .with_root_certs(authorities);
    if tls.mode == SslMode::VerifyFull {
        return Ok(options);
    }

    // mysql_async ignores a wrong host name only if the text of rustls's error contains
    // `NotValidForName`. That text has the expected name, and rustls checks the name last. After
    // an upgrade of either, reread `verify_server_cert` in mysql_async. The `verify-ca` cases in
    // tests/e2e/databases/mysql.rs fail if this no longer works.
    Ok(options
        .with_danger_skip_domain_validation(true)
        .with_danger_tls_hostname_override(Some("NotValidForName")))
}
