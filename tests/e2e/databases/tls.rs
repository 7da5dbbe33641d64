//! Logins to PostgreSQL, and each `sslmode` with a private authority.
//!
//! The server shows whether TLS is used: it lets the user `secure` in only with TLS, and `plain` only without.

use std::fs;
use std::path::Path;

use serde_json::Value;

use super::shop::{Shop, job, sql};
use crate::handlers::http::openssl;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{Database, DatabaseKind, PASSWORD};
use hourhand_harness::test_store::{SqliteFile, StoreKind};
use hourhand_harness::waiting::eventually;

const KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
const LOGINS: &str = "local all shop scram-sha-256
hostssl all secure,shop 127.0.0.1/32 scram-sha-256
hostnossl all plain 127.0.0.1/32 scram-sha-256
host all hashed 127.0.0.1/32 md5
host all clear 127.0.0.1/32 password
hostssl all holder 127.0.0.1/32 cert";

/// Makes `NAME.pem` and `NAME.key` for the authorities `ca` and `other`, and for certificates of `ca`.
fn certificates(dir: &Path) {
    let signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE";
    for (name, more) in [
        ("ca", "-subj /CN=ca".to_owned()),
        ("other", "-subj /CN=other".to_owned()),
        (
            "server",
            format!("-subj /CN=db {signed} -addext subjectAltName=DNS:localhost -sha384"),
        ),
        ("subject", format!("-subj /CN=localhost {signed}")),
        ("holder", format!("-subj /CN=holder {signed}")),
    ] {
        openssl(
            dir,
            &format!("req -x509 {KEY} -keyout {name}.key -out {name}.pem -days 2 {more}"),
        );
    }
    // Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    openssl(
        dir,
        &format!("req {KEY} -keyout v1.key -out v1.csr -subj /CN=holder"),
    );
    openssl(
        dir,
        "x509 -req -in v1.csr -CA ca.pem -CAkey ca.key -out v1.pem",
    );
}

/// Copies a file to the server, and returns its path there.
fn hand_over(db: &Database, dir: &Path, name: &str) -> String {
    db.file(name, fs::read(dir.join(name)).unwrap())
        .display()
        .to_string()
}

fn use_certificate(db: &mut Database, dir: &Path, name: &str) {
    db.set("ssl=on");
    db.set(&format!("ssl_ca_file={}", hand_over(db, dir, "ca.pem")));
    db.set(&format!(
        "ssl_cert_file={}",
        hand_over(db, dir, &format!("{name}.pem"))
    ));
    db.set(&format!(
        "ssl_key_file={}",
        hand_over(db, dir, &format!("{name}.key"))
    ));
}

/// Lets the doctor log in by each `USER@HOST` and query. A case has a part of its error, or nothing if it succeeds.
/// This machine trusts only the authority `system`.
#[track_caller]
fn log_in(here: &Hourhand, db: &Database, system: &str, cases: &[(&str, &str, &str)]) {
    let settings = cases.iter().enumerate().map(|(number, (login, query, _))| {
        let login = if login.contains(':') {
            (*login).to_owned()
        } else {
            login.replace('@', &format!(":{PASSWORD}@"))
        };
        let url = format!("postgres://{login}:{}/shop?{query}", db.port());
        db.settings_with(&format!("d{number}"), &url) + "receipts = false\n"
    });
    fs::write(
        here.dir.path().join("hourhand.toml"),
        settings.collect::<String>(),
    )
    .unwrap();
    let mut doctor = here.command(&["doctor", "--json"]);
    let output = doctor
        .env("SSL_CERT_FILE", format!("{system}.pem"))
        .env_remove("SSL_CERT_DIR")
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!text.contains(PASSWORD), "{text}");
    let answer: Value =
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"));
    for (number, (login, query, expected)) in cases.iter().enumerate() {
        let named = |list: &str, key: &str| {
            let found = answer[list]
                .as_array()
                .unwrap()
                .iter()
                .find(|it| it[key] == format!("d{number}"));
            found.cloned().unwrap_or_default()
        };
        let (works, finding) = (
            named("databases", "database")["access"].is_string(),
            named("items", "place"),
        );
        assert_eq!(works, expected.is_empty(), "{login}?{query}: {finding}");
        assert!(
            finding.to_string().contains(expected),
            "{login}?{query}: {finding}"
        );
    }
}

#[test]
fn logins_and_sslmodes_work_as_in_libpq() {
    let (store, mut db) = (SqliteFile::new(), DatabaseKind::Postgres.prepare());
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "later", "--delay", "1h"]);
    let dir = here.dir.path();
    certificates(dir);
    use_certificate(&mut db, dir, "server");
    db.set_logins(LOGINS);
    db.start();
    let users = ["secure", "plain", "clear", "holder"]
        .map(|user| format!("create user {user} password '{PASSWORD}';"));
    db.admin(&format!(
        "{} set password_encryption = md5; create user hashed password '{PASSWORD}'",
        users.concat()
    ));
    let socket = format!("host={}", db.dir().display());
    let cases = [
        ("hashed@localhost", "", ""),
        ("clear@localhost", "", ""),
        ("shop@localhost", &socket, ""),
        (
            "holder:@localhost",
            "sslcert=holder.pem&sslkey=holder.key",
            "",
        ),
        ("holder:@localhost", "sslcert=v1.pem&sslkey=v1.key", ""),
        (
            "holder:@localhost",
            "sslmode=require",
            "valid client certificate",
        ),
        (
            "holder:@localhost",
            "sslcert=holder.pem&sslkey=other.key",
            "cannot use sslcert with sslkey",
        ),
        (
            "secure:wrong@localhost",
            "",
            "password authentication failed",
        ),
        ("secure:@localhost", "", "the URL has none"),
        ("secure@localhost", "channel_binding=require", ""),
        ("secure@localhost", "channel_binding=disable", ""),
        (
            "clear@localhost",
            "channel_binding=require",
            "channel_binding=require needs",
        ),
        (
            "plain@localhost",
            "channel_binding=require",
            "channel_binding=require needs",
        ),
        ("plain@localhost", "sslmode=disable", ""),
        ("secure@localhost", "sslmode=disable", "no encryption"),
        ("plain@localhost", "sslmode=allow", ""),
        ("secure@localhost", "sslmode=allow", ""),
        ("plain@localhost", "sslmode=prefer", ""),
        ("secure@localhost", "sslmode=prefer", ""),
        ("plain@localhost", "sslmode=require", "SSL encryption"),
        ("secure@127.0.0.1", "sslmode=require", ""),
        ("secure@127.0.0.1", "sslmode=require&sslrootcert=ca.pem", ""),
        (
            "secure@127.0.0.1",
            "sslmode=require&sslrootcert=other.pem",
            "add sslrootcert",
        ),
        (
            "secure@127.0.0.1",
            "sslmode=verify-ca&sslrootcert=ca.pem",
            "",
        ),
        (
            "secure@127.0.0.1",
            "sslmode=verify-ca&sslrootcert=other.pem",
            "add sslrootcert",
        ),
        (
            "secure@localhost",
            "sslmode=verify-full&sslrootcert=ca.pem",
            "",
        ),
        (
            "secure@127.0.0.1",
            "sslmode=verify-full&sslrootcert=ca.pem",
            "subjectAltName",
        ),
        ("secure@localhost", "sslmode=verify-full", "add sslrootcert"),
        (
            "secure@localhost",
            "sslrootcert=missing.pem",
            "cannot use sslrootcert missing.pem",
        ),
        ("secure@localhost", "sslrootcert=ca.key", "expected PEM"),
    ];
    log_in(&here, &db, "other", &cases);

    let mut restart_with = |name, cases| {
        db.stop();
        use_certificate(&mut db, dir, name);
        db.start();
        log_in(&here, &db, "ca", cases);
    };
    restart_with(
        "subject",
        &[
            ("secure@localhost", "sslrootcert=system", ""),
            (
                "secure@localhost",
                "sslrootcert=other.pem",
                "add sslrootcert",
            ),
            ("secure@127.0.0.1", "sslrootcert=ca.pem", "subjectAltName"),
        ],
    );
    restart_with("v1", &[("secure@localhost", "sslmode=require", "")]);
}

#[test]
fn a_cancel_reaches_the_server_over_tls_and_through_pgbouncer() {
    let dir = tempfile::tempdir().unwrap();
    certificates(dir.path());
    for kind in [DatabaseKind::Postgres, DatabaseKind::PgBouncer] {
        let mut db = kind.prepare();
        use_certificate(&mut db, dir.path(), "server");
        db.set_pooler("client_tls_sslmode = require");
        db.set_pooler(&format!(
            "client_tls_cert_file = {}",
            hand_over(&db, dir.path(), "server.pem")
        ));
        db.set_pooler(&format!(
            "client_tls_key_file = {}",
            hand_over(&db, dir.path(), "server.key")
        ));
        db.start();
        db.create_receipts();
        let shop = Shop::new(StoreKind::Sqlite, db);
        let url = format!(
            "{}?sslmode=verify-ca&sslrootcert={}/ca.pem",
            shop.db.url(),
            dir.path().display()
        );
        let settings =
            shop.db.settings_with("shop", &url) + "[ceiling]\nprivate = ['127.0.0.0/8']\n";
        fs::write(shop.here.dir.path().join("hourhand.toml"), settings).unwrap();
        let _runner = shop.runner();
        shop.enqueue(&[job("write", "endless", &[sql("select pg_sleep(600)")])]);
        let sleeping = || {
            shop.db
                .admin("select count(*) from pg_stat_activity where wait_event = 'PgSleep'")
        };
        eventually("the statement runs", || (sleeping() == "1").then_some(()));
        shop.here.ok(&["job", "cancel", "endless"]);
        eventually("the statement ends", || (sleeping() == "0").then_some(()));
    }
}
