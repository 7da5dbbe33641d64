//! The tutorial for Express, and the JavaScript receiver's exactly-once writes with real drivers.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::blocks;
use super::terminals::{Dev, Terminal, serves};
use super::tutorials::{saves, waits_for_the_rows};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::npm_package;
use hourhand_harness::output::check;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::waiting::eventually_within;

const PG: (&str, &str) = ("pg", "8.23.1");

/// The `NODE_PATH` with which `require` finds these packages.
fn node_path(packages: &[(&str, &str)]) -> String {
    let paths = packages
        .iter()
        .map(|(name, version)| format!("{}/..", npm_package(name, version).display()));
    paths.collect::<Vec<_>>().join(":")
}

#[test]
fn the_tutorial_for_express_does_what_it_shows() {
    let database = DatabaseKind::Postgres.start();
    database.sql("create table orders (id serial primary key, state text)");
    let packages = node_path(&[("express", "5.3.0"), PG]);
    let profile = format!(
        "export DATABASE_URL='{}' NODE_PATH='{packages}' NPM_CONFIG_OFFLINE=true",
        database.url()
    );
    let (mut reader, mut terminals, port) = (Newcomer::new(), Vec::new(), free_port());
    let mut dev: Option<Dev> = None;
    reader.ports.push((3000, port));
    reader.types("echo {} >package.json");
    for block in blocks("docs/guide/receiver-typescript.md", Some("Express")) {
        reader.types(&profile);
        match block.language.as_str() {
            "js" => saves(
                &mut reader,
                &block.text().replace("3000", &port.to_string()),
            ),
            "console" => waits_for_the_rows(&reader, &block),
            _ => {
                for line in block.commands() {
                    if line.contains("hourhand-receiver") {
                        terminals.push(serves(&mut reader, &line));
                    } else if line.starts_with("hourhand dev") {
                        dev = Some(Dev::start(&reader, &line));
                    } else if line.starts_with("node ") {
                        terminals.push(Terminal(
                            reader
                                .shell(&format!("exec {line}"))
                                .spawn()
                                .expect("a shell"),
                        ));
                        eventually_within("Express listens", WITHIN, || {
                            TcpStream::connect(("127.0.0.1", port)).ok()
                        });
                    } else {
                        reader.types(&line);
                    }
                }
            }
        }
    }
    dev.expect("dev runs")
        .follows(r#"order-1 completed (1 ms, 1 ms late): {"closed":1}"#);
    assert_eq!(database.rows("select state from orders"), [["closed"]]);
}

#[test]
fn one_of_several_transactions_of_a_job_is_the_first() {
    let packages = node_path(&[
        PG,
        ("postgres", "4.4.0"),
        ("mysql2", "3.27.0"),
        ("knex", "3.3.0"),
    ]);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/clients/first_time.mjs");
    for (kind, dialect) in [
        (DatabaseKind::Postgres, "postgres"),
        (DatabaseKind::MariaDb, "mysql"),
    ] {
        let database = kind.start();
        database.sql(
            &Hourhand::new("", &[]).ok(&["database", "schema", dialect, "--table", "received"]),
        );
        let mut node = Command::new("node");
        node.arg(&script)
            .env("NODE_PATH", &packages)
            .env("DATABASE_URL", database.url());
        check(&node.output().expect("run Node.js"), 0, "");
    }
}
