//! The cookbook's recipes for closing orders and for calling an application, typed as they stand, on real servers.

use std::fs;

use super::newcomer::Newcomer;
use super::pages::blocks;
use crate::commands::cli::text;
use crate::harness::servers::database::{Database, DatabaseKind};
use crate::harness::servers::redis_server::free_port;

/// Follows the recipe, without the steps for the other server. `usual_port` is the server's port on the page.
fn closes_the_unpaid_order(mut newcomer: Newcomer, database: &Database, usual_port: u16, other: &str) {
    newcomer.ports.push((usual_port, database.port()));
    let mut printed = String::new();
    for block in blocks("docs/guide/cookbook.md", Some("Close unpaid orders")) {
        match block.language.as_str() {
            _ if block.heading == other || block.heading == "Without access to the database" => {}
            // As one script: it has here-documents, and its runner ends by itself.
            "sh" => {
                let output = newcomer.runs(&block.text());
                assert!(output.status.success(), "{}\n{}", block.text(), text(&output.stderr));
                printed = text(&output.stdout);
            }
            "text" => assert_eq!(printed.trim_end(), block.text()),
            _ => newcomer.follows(&[block]),
        }
    }
    assert_eq!(database.admin("select id, state from orders order by id"), "7\tclosed\n8\tpaid");
    assert_eq!(database.admin("select count(*) from hourhand_receipts"), "2");
}

#[test]
fn the_application_runs_its_own_function() {
    let mut newcomer = Newcomer::with_the_source();
    newcomer.ports.push((8018, free_port()));
    let mut printed = String::new();
    for block in blocks("docs/guide/cookbook.md", Some("Call your application")) {
        if block.language == "text" {
            assert_eq!(printed.trim_end(), block.text());
            continue;
        }
        let output = newcomer.runs(&block.text());
        assert!(output.status.success(), "{}\n{}", block.text(), text(&output.stderr));
        printed = text(&output.stdout);
    }
}

#[test]
fn an_order_is_closed_in_postgres() {
    let mut database = DatabaseKind::Postgres.prepare();
    database.start();
    let newcomer = Newcomer::with_the_source();
    let (dir, port) = (database.dir(), database.port());
    newcomer.runs(&format!("export PGHOST='{}' PGPORT={port} PGUSER=postgres", dir.display()));
    closes_the_unpaid_order(newcomer, &database, 5432, "With MySQL or MariaDB");
}

#[test]
fn an_order_is_closed_in_mariadb() {
    let mut database = DatabaseKind::MariaDb.prepare();
    database.start();
    let newcomer = Newcomer::with_the_source();
    let login = format!("[client]\nuser = root\nsocket = {}\n", database.dir().join("mysql.sock").display());
    fs::write(newcomer.home.path().join(".my.cnf"), login).expect("a file");
    closes_the_unpaid_order(newcomer, &database, 3306, "With PostgreSQL");
}
