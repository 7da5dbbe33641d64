//! A store behind TLS, with a certificate of the operator's own authority.

use std::path::Path;
use std::process::Command;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::output::{check, text};
use hourhand_harness::servers::redis_server::{RedisServer, free_port};
use hourhand_harness::servers::sentinel::{MASTER, SentinelProcess};
use hourhand_harness::waiting::eventually;

fn openssl(dir: &Path, args: &[&str]) {
    let output = Command::new("openssl")
        .args(args)
        .current_dir(dir)
        .output()
        .expect("openssl is installed");
    assert!(
        output.status.success(),
        "openssl {args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}

/// An authority and a certificate for localhost, in `dir`.
pub(crate) fn certificates(dir: &Path) {
    certificates_for(dir, "DNS:localhost,IP:127.0.0.1");
}

/// An authority and a certificate with these alternative names, in `dir`.
pub(crate) fn certificates_for(dir: &Path, names: &str) {
    std::fs::write(dir.join("names"), format!("subjectAltName={names}\n")).expect("a file");
    for line in [
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key -out ca.pem -days 2 -subj /CN=authority",
        "req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout redis.key -out redis.csr -subj /CN=localhost",
        "x509 -req -in redis.csr -CA ca.pem -CAkey ca.key -CAcreateserial -out redis.pem -days 2 -extfile names",
    ] {
        openssl(dir, &line.split(' ').collect::<Vec<_>>());
    }
}

#[test]
fn a_store_behind_tls_is_trusted_by_its_authority_and_by_nothing_else() {
    let dir = tempfile::tempdir().expect("a folder");
    certificates(dir.path());
    let at = |name: &str| dir.path().join(name).display().to_string();
    let port = free_port().to_string();
    let (cert, key, ca) = (at("redis.pem"), at("redis.key"), at("ca.pem"));
    let mut redis = RedisServer::start_with(&[
        "--tls-port",
        &port,
        "--tls-cert-file",
        &cert,
        "--tls-key-file",
        &key,
        "--tls-ca-cert-file",
        &ca,
        "--tls-auth-clients",
        "no",
        "--tls-replication",
        "yes",
    ]);
    let here = Hourhand::patient(&format!("rediss://localhost:{port}/2"), &["echo"]);
    let enqueue = ["enqueue", "echo", "1", "--id", "one"];
    let trusted = here
        .command(&enqueue)
        .env("SSL_CERT_FILE", &ca)
        .output()
        .expect("run the binary");
    assert_eq!(
        trusted.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&trusted.stderr)
    );
    let untrusted = here.run(&enqueue);
    let message = String::from_utf8_lossy(&untrusted.stderr);
    assert_eq!(untrusted.status.code(), Some(5), "{message}");
    assert!(
        message.contains("certificate") && message.contains(&port),
        "{message}"
    );
    // Each kind of URL with the other kind of port.
    for (url, fix) in [
        (
            format!("redis://localhost:{port}"),
            "begin its URL with rediss instead of redis",
        ),
        (
            format!("rediss://localhost:{}", redis.port()),
            "begin its URL with redis instead of rediss",
        ),
    ] {
        let mut mixed_up = here.command(&enqueue);
        let output = mixed_up
            .env("HOURHAND_STORE", url)
            .env("SSL_CERT_FILE", &ca)
            .output();
        let output = output.expect("run the binary");
        assert!(
            !output.status.success() && text(&output.stderr).contains(fix),
            "{output:?}"
        );
    }

    let own_port = free_port();
    let lines = format!(
        "tls-port {own_port}\ntls-replication yes\ntls-cert-file {cert}\ntls-key-file {key}\ntls-ca-cert-file {ca}\ntls-auth-clients no\n"
    );
    let _sentinel = SentinelProcess::start(port.parse().expect("a port"), &lines, None);
    let url = format!("rediss+sentinel://localhost:{own_port}/{MASTER}/2");
    let ask = |command: &mut Command| {
        command
            .env("HOURHAND_STORE", &url)
            .output()
            .expect("run the binary")
    };
    let trusted = ask(here
        .command(&["job", "show", "one"])
        .env("SSL_CERT_FILE", &ca));
    assert_eq!(
        trusted.status.code(),
        Some(0),
        "{}",
        String::from_utf8_lossy(&trusted.stderr)
    );
    let untrusted = ask(&mut here.command(&["job", "show", "one"]));
    let message = String::from_utf8_lossy(&untrusted.stderr);
    assert_eq!(untrusted.status.code(), Some(5), "{message}");
    assert!(message.contains("certificate"), "{message}");

    // A runner follows a new authority, although it has seen the old one refuse the server.
    let trusted = at("trusted.pem");
    std::fs::copy(&ca, &trusted).expect("copied");
    let runner = here.runner_with(&[], &[("SSL_CERT_FILE", &trusted)]);
    let old = std::fs::read(&ca).expect("the old authority");
    certificates(dir.path());
    redis.restart();
    eventually("the runner refuses the new certificate", || {
        runner
            .log()
            .contains("invalid peer certificate")
            .then_some(())
    });
    std::fs::write(
        &trusted,
        [old, std::fs::read(&ca).expect("the new authority")].concat(),
    )
    .expect("written");
    let waited = here
        .command(&["enqueue", "echo", "2", "--wait"])
        .env("SSL_CERT_FILE", &trusted)
        .output();
    check(&waited.expect("run the binary"), 0, "");
}
