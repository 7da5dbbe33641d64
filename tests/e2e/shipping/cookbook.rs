//! The cookbook's recipes with commands, their READMEs in `examples`, and the code of the guides to databases and steps, typed as they stand.
//! Of the source, they get only the examples, as in a package.

use std::fs;
use std::path::Path;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::{Block, blocks};
use super::tutorials::saves;
use hourhand_harness::calendar::yearly;
use hourhand_harness::output::text;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::servers::redis_server::free_port;
use hourhand_harness::waiting::eventually_within;

const COOKBOOK: &str = "docs/guide/cookbook.md";
/// Has the Python handlers and the mocks of the cookbook's recipes, under the same headings.
const COMPANION: &str = "examples/cookbook/README.md";

/// The blocks of a recipe from both pages: first its files, then its commands and their output.
fn recipe(heading: &str) -> Vec<Block> {
    let mut steps = blocks(COOKBOOK, Some(heading));
    steps.extend(blocks(COMPANION, Some(heading)));
    steps.sort_by_key(|block| matches!(block.language.as_str(), "sh" | "text"));
    steps
}

/// Saves the files of a recipe, runs its commands, and compares their output exactly.
fn follows(newcomer: &mut Newcomer, recipe: impl IntoIterator<Item = Block>) {
    let mut printed = String::new();
    for block in recipe {
        let code = block.text();
        match block.language.as_str() {
            // As one script: it has here-documents, and its runner ends by itself.
            "sh" => {
                let script = code
                    .replace("/usr/share/doc/hourhand", "\"$HOME\"")
                    // At 04:00 the nightly schedule would add a report.
                    .replace("0 4 * * *", yearly());
                let output = newcomer.runs(&script);
                assert!(output.status.success(), "{code}\n{}", text(&output.stderr));
                printed = text(&output.stdout);
            }
            "text" => assert_eq!(printed.trim_end(), code),
            "rust" => saves(newcomer, &code),
            _ if code.starts_with("# ") => saves(newcomer, &code),
            _ => newcomer.follows(&[block]),
        }
    }
}

/// Follows the recipe, without the steps for the other server. `usual_port` is the server's port on the page.
fn closes_the_unpaid_order(
    mut newcomer: Newcomer,
    database: &Database,
    usual_port: u16,
    other: &str,
) {
    newcomer.ports.push((usual_port, database.port()));
    follows(
        &mut newcomer,
        blocks("examples/shop/README.md", None)
            .into_iter()
            .filter(|block| block.heading != other),
    );
    assert_eq!(
        database.admin("select id, state from orders order by id"),
        "7\tclosed\n8\tpaid"
    );
    assert_eq!(
        database.admin("select count(*) from hourhand_receipts"),
        "2"
    );
}

#[test]
fn the_application_runs_its_own_function() {
    let mut newcomer = Newcomer::new();
    newcomer.ports.push((8018, free_port()));
    follows(
        &mut newcomer,
        blocks(COMPANION, Some("Call your application")),
    );
}

#[test]
fn the_recipes_in_rust_do_what_they_show() {
    follows_the_recipes_with_modules(with_project(COOKBOOK), "python");
}

#[test]
fn the_recipes_in_python_do_what_they_show() {
    let mut newcomer = with_project(COMPANION);
    follows(&mut newcomer, recipe("Deliver webhooks"));
    follows_the_recipes_with_modules(newcomer, "rust");
}

/// A newcomer in the project that the first block of this page creates.
fn with_project(page: &str) -> Newcomer {
    let mut newcomer = Newcomer::new();
    newcomer.follows(&blocks(page, None)[..1]);
    newcomer
}

/// In one project, because its installation takes longer than a recipe.
fn follows_the_recipes_with_modules(mut newcomer: Newcomer, skipped_language: &str) {
    for heading in [
        "Send a reminder by e-mail",
        "Call a rate-limited API",
        "Fan-out: split a job into many",
    ] {
        let mut steps = recipe(heading);
        steps.retain(|block| block.language != skipped_language);

        newcomer.types("rm -f src/lib.rs handlers.py recipe.toml hourhand.toml mock.toml *.wasm");
        follows(&mut newcomer, steps);
    }
    follows(
        &mut newcomer,
        blocks(COOKBOOK, Some("Run a job every night")),
    );
    let reports = newcomer.types("hourhand job list --kind report_close --state completed");
    assert_eq!(
        reports
            .lines()
            .filter(|line| line.contains("report_close"))
            .count(),
        2,
        "{reports}"
    );
}

#[test]
fn an_order_is_closed_in_postgres() {
    let mut database = DatabaseKind::Postgres.prepare();
    database.start();
    let newcomer = Newcomer::with_the_source();
    let (dir, port) = (database.dir(), database.port());
    newcomer.runs(&format!(
        "export PGHOST='{}' PGPORT={port} PGUSER=postgres",
        dir.display()
    ));
    closes_the_unpaid_order(newcomer, &database, 5432, "With MySQL or MariaDB");
}

#[test]
fn an_order_is_closed_in_mariadb() {
    let mut database = DatabaseKind::MariaDb.prepare();
    database.start();
    let newcomer = Newcomer::with_the_source();
    let login = format!(
        "[client]\nuser = root\nsocket = {}\n",
        database.dir().join("mysql.sock").display()
    );
    fs::write(newcomer.home.path().join(".my.cnf"), login).expect("a file");
    closes_the_unpaid_order(newcomer, &database, 3306, "With PostgreSQL");
}

#[test]
fn the_test_case_of_the_example_shop_passes() {
    let mut newcomer = Newcomer::with_the_source();
    newcomer.types("cd examples/shop");

    let shown = newcomer.types("hourhand handler test handlers/order_close.sql");
    assert!(shown.contains("unpaid  passed"), "{shown}");
}

/// A newcomer in a workspace like that of the manual, with the job type `CloseOrder`.
fn with_workspace(database_url: &str) -> Newcomer {
    let job_type = r#"// jobs_types/src/lib.rs
        #[derive(serde::Deserialize, hourhand_jobs::Job)]
        #[job(kind = "app.close_order")]
        pub struct CloseOrder { pub id: i64 }"#;
    let shared_target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("new-handlers");

    let mut newcomer = Newcomer::new();
    for line in [
        format!("export CARGO_TARGET_DIR={shared_target:?}").as_str(),
        "cargo new --vcs none shop && cd shop",
        &format!("hourhand init --lang rust --database {database_url}"),
        // Other tests build a crate named `jobs` into the same directory.
        "hourhand handler new restock_jobs --member --no-cases --dir jobs",
        "rm jobs/manifests/restock_jobs.toml",
        "cargo new --lib --vcs none jobs_types",
        "cargo add --package jobs_types --path hourhand-sdk/jobs",
        "cargo add --package jobs_types serde@1 --features derive",
        "cargo add --package restock_jobs --path jobs_types",
        ". ./hourhand.env",
    ] {
        newcomer.types(line);
    }
    saves(&mut newcomer, job_type);
    newcomer
}

#[test]
fn the_handler_of_the_guide_to_databases_restocks_once_as_a_restricted_user() {
    let mut database = DatabaseKind::Postgres.prepare();
    database.start();
    database.sql(
        "create table orders (id bigint, state text); insert into orders values (7, 'unpaid');
        create table items (order_id bigint, product_id bigint, quantity int); insert into items values (7, 1, 2), (7, 2, 3);
        create table products (id bigint, stock int); insert into products values (1, 10), (2, 10);",
    );

    let port = database.port();
    let mut newcomer = with_workspace(&format!(
        "postgres://hourhand:PASSWORD@127.0.0.1:{port}/shop"
    ));
    for block in blocks("docs/handlers/databases.md", None) {
        let code = block.text();
        match block.language.as_str() {
            "rust" | "toml" => saves(&mut newcomer, &code),
            "sh" => {
                database.sql(&newcomer.types(&code));
            }
            "sql" => {
                database.admin(&code);
            }
            other => panic!("no test follows a block of {other:?}"),
        }
    }
    database.admin("grant select, update on items, products to hourhand");

    let script = r#"hourhand handler build
        hourhand enqueue app.close_order '{"id": 7}'
        hourhand enqueue app.close_order '{"id": 7}'
        hourhand run --until-idle"#;
    newcomer.types(script);

    assert_eq!(database.sql("select state from orders"), "closed");
    assert_eq!(
        database.sql("select stock from products order by id"),
        "12\n13"
    );
    assert_eq!(database.number("select count(*) from hourhand_receipts"), 2);
}

#[test]
fn the_first_workflow_ships_a_paid_order_and_passes_its_test() {
    let page = "docs/guide/steps.md";
    let unit_test = blocks(page, Some("Tests"))[0].text();

    let mut newcomer = Newcomer::new();
    for block in blocks(page, Some("A first workflow")) {
        let code = block.text();
        match block.language.as_str() {
            "rust" => saves(&mut newcomer, &format!("{code}\n\n{unit_test}")),
            "toml" => saves(&mut newcomer, &code),
            // The page shortens the output of these commands.
            "console" => {
                for (command, _) in block.transcript() {
                    newcomer.types(&command);
                }
            }
            _ => newcomer.follows(&[block]),
        }
    }
    eventually_within("the order is shipped", WITHIN, || {
        let shown = newcomer.runs("hourhand job show order-7");
        text(&shown.stdout).contains("shipped").then_some(())
    });

    let printed = newcomer.types("cargo test");
    assert!(printed.contains("1 passed"), "{printed}");
}
