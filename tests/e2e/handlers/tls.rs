//! TLS of handlers' requests on the real binary: self-signed servers, client certificates, and resumed sessions.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    RootCertStore, ServerConfig, ServerConnection, StreamOwned, SupportedProtocolVersion,
};
use serde_json::{Value, json};

use super::http::openssl;
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::test_store::StoreKind;

const KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const CLIENTS: [&str; 2] = ["alice", "bob"];

/// Makes `NAME.pem` and `NAME.key`.
fn self_signed(dir: &Path, name: &str, more: &str) {
    openssl(
        dir,
        &format!("req -x509 {KEY} -keyout {name}.key -out {name}.pem -days 2 {more}"),
    );
}

/// Makes `old.pem` and `old.key`: a self-signed authority for localhost that has expired.
fn expired(dir: &Path) {
    let config = "[ca]\ndefault_ca=c\n[c]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n\
                  policy=p\nx509_extensions=x\n[p]\ncommonName=supplied\n[x]\nbasicConstraints=CA:TRUE\n";
    fs::write(dir.join("ca.cnf"), config)
        .and(fs::write(dir.join("index"), ""))
        .expect("files");
    openssl(
        dir,
        &format!("req {KEY} -keyout old.key -out old.csr -subj /CN=localhost"),
    );
    let dates = "-startdate 20200101000000Z -enddate 20210101000000Z";
    openssl(
        dir,
        &format!(
            "ca -batch -config ca.cnf -selfsign -keyfile old.key -in old.csr -out old.pem {dates}"
        ),
    );
}

/// Makes the authority `clients`, and a secret `NAME.both` with certificate and key for each client.
fn clients(dir: &Path) {
    self_signed(dir, "clients", "-subj /CN=clients");
    for name in CLIENTS {
        let client = format!(
            "-subj /CN={name} -CA clients.pem -CAkey clients.key -addext basicConstraints=CA:FALSE"
        );
        self_signed(dir, name, &client);
        join(
            dir,
            &[&format!("{name}.key"), &format!("{name}.pem")],
            &format!("{name}.both"),
        );
    }
}

fn join(dir: &Path, files: &[&str], into: &str) {
    let text: String = files
        .iter()
        .map(|file| fs::read_to_string(dir.join(file)).expect("a file"))
        .collect();
    fs::write(dir.join(into), text).expect("a file");
}

/// Starts a server, and returns its origin. It answers with the kind of handshake and the client's name, and closes.
fn server(
    dir: &Path,
    [name, key]: [&str; 2],
    version: &'static SupportedProtocolVersion,
    asks: bool,
) -> String {
    let certificate =
        |name: &str| CertificateDer::from_pem_file(dir.join(format!("{name}.pem"))).expect("PEM");
    let provider = hourhand_core::tls::provider();
    let key = PrivateKeyDer::from_pem_file(dir.join(format!("{key}.key"))).expect("a key");
    let key = provider.key_provider.load_private_key(key).expect("a key");
    let mut verifier = WebPkiClientVerifier::no_client_auth();
    if asks {
        let mut roots = RootCertStore::empty();
        roots.add(certificate("clients")).expect("an authority");
        let builder =
            WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
        verifier = builder.build().expect("a verifier");
    }
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .expect("a version")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            vec![certificate(name)],
            key,
        ))));
    let (config, listener) = (
        Arc::new(config),
        TcpListener::bind("127.0.0.1:0").expect("a free port"),
    );
    let port = listener.local_addr().expect("its address").port();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = answer(&stream, Arc::clone(&config));
            // A close with unread bytes would reset the connection, and lose an alert.
            let _ = stream
                .shutdown(Shutdown::Write)
                .and(io::copy(&mut stream, &mut io::sink()));
        }
    });
    format!("https://localhost:{port}")
}

fn answer(stream: &TcpStream, config: Arc<ServerConfig>) -> io::Result<()> {
    let mut tls = StreamOwned::new(
        ServerConnection::new(config).map_err(io::Error::other)?,
        stream,
    );
    let (mut reader, mut head) = (BufReader::new(&mut tls), String::new());
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
    let der = tls
        .conn
        .peer_certificates()
        .map_or(&[][..], |chain| &chain[0]);
    let client = CLIENTS
        .into_iter()
        .find(|name| String::from_utf8_lossy(der).contains(name))
        .unwrap_or("anonymous");
    let body = format!(
        "{:?} {client}",
        tls.conn
            .handshake_kind()
            .ok_or(io::ErrorKind::UnexpectedEof)?
    );
    write!(
        tls,
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    tls.flush()
}

/// Writes the settings, with a secret for each of these files.
fn settings(here: &Hourhand, secrets: &[&str]) {
    let dir = here.dir.path();
    let lines: String = secrets
        .iter()
        .map(|file| format!("'{file}' = {{ file = {:?} }}\n", dir.join(file)))
        .collect();
    fs::write(
        dir.join("hourhand.toml"),
        format!("[ceiling]\nprivate = ['127.0.0.1']\n[secrets]\n{lines}"),
    )
    .expect("a file");
}

fn runner(here: &Hourhand, trusted: &str) -> Runner {
    here.runner_with(
        &[],
        &[(
            "SSL_CERT_FILE",
            &here.dir.path().join(trusted).display().to_string(),
        )],
    )
}

/// Runs a job that gets each origin. Returns the body of each response, or else the request's line of the log.
fn get(here: &Hourhand, kind: &str, origins: &[&String]) -> Vec<String> {
    let asks: Vec<Value> = origins
        .iter()
        .map(|origin| json!({"url": origin}))
        .collect();
    let job = here.json(&["enqueue", kind, &json!(asks).to_string(), "--wait"]);
    let id = job["id"].as_str().expect("an id");
    let got: Vec<Value> =
        serde_json::from_str(here.job(id)["result"].as_str().expect("a result")).expect("JSON");
    let log = here.ok(&["job", "logs", id]);
    let result = |(got, origin): (&Value, &&String)| match got["error"].is_null() {
        true => got["body"].as_str().expect("a body").to_owned(),
        false => log
            .lines()
            .find(|line| line.contains(&format!("{origin}:")))
            .expect("a line")
            .to_owned(),
    };
    got.iter().zip(origins).map(result).collect()
}

#[test]
fn a_listed_self_signed_certificate_is_trusted_for_its_name_its_time_and_its_key() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["fetch"]);
    let dir = here.dir.path();
    self_signed(dir, "plain", "-subj /O=company/CN=LocalHost");
    self_signed(
        dir,
        "leaf",
        "-subj /O=leaf/CN=localhost -addext basicConstraints=CA:FALSE",
    );
    self_signed(
        dir,
        "san",
        "-subj /CN=mock -addext subjectAltName=DNS:localhost",
    );
    self_signed(
        dir,
        "other_san",
        "-subj /CN=localhost -addext subjectAltName=DNS:other.test",
    );
    self_signed(dir, "other_cn", "-subj /O=localhost/CN=other.test");
    self_signed(dir, "unlisted", "-subj /O=company/CN=LocalHost");
    expired(dir);
    join(
        dir,
        &[
            "plain.pem",
            "leaf.pem",
            "san.pem",
            "other_san.pem",
            "other_cn.pem",
            "old.pem",
        ],
        "trusted",
    );
    let cases = [
        (["plain", "plain"], &TLS13, "Full anonymous"),
        (["leaf", "leaf"], &TLS13, "anonymous"),
        (["san", "san"], &TLS12, "anonymous"),
        (
            ["other_san", "other_san"],
            &TLS13,
            "name the server as its certificate does",
        ),
        (["other_cn", "other_cn"], &TLS13, "CN=\"other.test\""),
        (["unlisted", "unlisted"], &TLS13, "SSL_CERT_FILE"),
        (["old", "old"], &TLS13, "renew it"),
        (["plain", "unlisted"], &TLS13, "BadSignature"),
        (["plain", "unlisted"], &TLS12, "BadSignature"),
    ];
    let origins = cases.map(|(files, version, _)| server(dir, files, version, false));
    here.manifest("fetch", &format!("[allow]\nhttp = {}", json!(origins)));
    settings(&here, &[]);
    let _runner = runner(&here, "trusted");
    for (got, (files, _, expected)) in get(&here, "fetch", &origins.each_ref()).iter().zip(cases) {
        assert!(got.contains(expected), "{files:?}: {got}");
    }
}

#[test]
fn a_session_is_resumed_only_by_the_same_handler_with_the_same_certificate() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["fetch"]);
    let dir = here.dir.path();
    // The same module, for the kind `other`.
    let mut module = fs::read(here.handlers().join("fetch.wasm")).unwrap();
    for at in 0..module.len() {
        if module[at..].starts_with(b"fetch") {
            module[at..at + 5].copy_from_slice(b"other");
        }
    }
    fs::write(here.handlers().join("other.wasm"), module).unwrap();
    self_signed(
        dir,
        "server",
        "-subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1",
    );
    clients(dir);
    let open = server(dir, ["server"; 2], &TLS13, false);
    let [bank, shop] = [(); 2].map(|()| server(dir, ["server"; 2], &TLS13, true));
    let old = server(dir, ["server"; 2], &TLS12, true).replace("localhost", "127.0.0.1");
    let allow = format!("[allow]\nhttp = {}\n", json!([open, bank, shop, old]));
    let to = |origin: &str| format!("{{ to = '{origin}', certificate = true }}");
    let secrets = format!(
        "[allow.secrets]\n'alice.both' = [{}, {}]\n'bob.both' = {}",
        to(&bank),
        to(&old),
        to(&shop)
    );
    here.manifest("fetch", &format!("{allow}{secrets}"));
    here.manifest("other", &allow);
    settings(&here, &["alice.both", "bob.both"]);
    let _runner = runner(&here, "server.pem");

    let all = [&open, &bank, &shop, &old];
    assert_eq!(
        get(&here, "fetch", &all),
        ["Full anonymous", "Full alice", "Full bob", "Full alice"]
    );
    assert_eq!(
        get(&here, "fetch", &all),
        [
            "Resumed anonymous",
            "Resumed alice",
            "Resumed bob",
            "Resumed alice"
        ]
    );
    let got = get(&here, "other", &all);
    assert_eq!(got[0], "Full anonymous");
    for line in &got[1..] {
        assert!(
            line.contains("the server requires a client certificate"),
            "{line}"
        );
    }
    let listed = here.ok(&["handler", "list", "--json"]);
    assert!(
        listed.contains(&format!(r#"{{"secret":"bob.both","to":["{shop}"]}}"#)),
        "{listed}"
    );
}

#[test]
fn a_secret_that_is_no_certificate_with_its_key_is_refused_and_not_shown() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["fetch"]);
    let dir = here.dir.path();
    clients(dir);
    join(dir, &["alice.pem", "bob.key"], "mixed");
    openssl(
        dir,
        "pkey -in alice.key -aes128 -passout pass:word -out locked.key",
    );
    join(dir, &["alice.pem", "locked.key"], "locked");
    // Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    openssl(
        dir,
        "req -newkey rsa:2048 -nodes -keyout v1.key -out v1.csr -subj /CN=v1",
    );
    openssl(
        dir,
        "x509 -req -in v1.csr -CA clients.pem -CAkey clients.key -out v1.pem",
    );
    join(dir, &["v1.pem", "clients.pem", "v1.key"], "v1");
    for (secret, why) in [
        ("alice.key", Some("got no certificate")),
        ("alice.pem", Some("got no key")),
        ("locked", Some("or an encrypted one")),
        ("mixed", Some("doesn't belong to the first certificate")),
        ("v1", None),
    ] {
        settings(&here, &[secret]);
        let grant =
            format!("secrets.'{secret}' = {{ to = 'https://bank.test', certificate = true }}");
        here.manifest("fetch", &format!("[allow]\nhttp = ['https://*']\n{grant}"));
        let output = here.run(&["handler", "run", "handlers/fetch.wasm", "--payload", "[]"]);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            why.map_or(output.status.success(), |why| error.contains(why)),
            "{secret}: {error}"
        );
        let pem = fs::read_to_string(dir.join(secret)).unwrap();
        assert!(
            pem.lines()
                .all(|line| line.len() < 16 || !error.contains(line)),
            "{error}"
        );
        // It reads no secret.
        let checked = here.ok(&["handler", "check", "handlers/fetch.wasm"]);
        assert!(
            checked.contains(&format!(
                "https://* (public addresses only); certificates {secret}"
            )),
            "{checked}"
        );
    }
}
