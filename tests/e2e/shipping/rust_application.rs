//! The guides for a Rust application, and the hourhand-jobs crate in the applications of `tests/clients/rust`.
//! `make crates` also runs the ignored tests.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use hourhand_harness::api::{api_of, runner_with_api};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::inputs::applications::{build_rust_applications, rust_application};
use hourhand_harness::output::{check, text};
use hourhand_harness::paths::{repository, scratch};
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually_within;
use serde_json::json;

use super::newcomer::{Newcomer, WITHIN};
use super::pages::blocks;
use super::tutorials::saves;

const SECRET: &str = "whsec_MDEyMzQ1Njc4OWFiY2RlZg==";

/// The server on the pages, for which the test has its own.
const TEST_DATABASE_URL: &str = "postgres://shop:PASSWORD@127.0.0.1/shop_test";

/// A directory after `hourhand init --lang rust`, and its database.
struct Project {
    here: Hourhand,
    db: Database,
    /// While this listens on 127.0.0.1, no other test gets its port. The application has that port on 127.0.0.2.
    reserved: TcpListener,
}

impl Project {
    fn new(store: &str, kind: DatabaseKind) -> Self {
        let project = Self {
            here: Hourhand::patient(store, &[]),
            db: kind.start(),
            reserved: TcpListener::bind("127.0.0.1:0").unwrap(),
        };

        Newcomer::new().types(&format!(
            "cd {:?} && cargo init --name shop --vcs none && hourhand init --lang rust --database {:?}",
            project.here.dir.path(),
            project.db.url()
        ));
        for table in ["outbox", "received"] {
            let mut schema = project
                .here
                .command(&["database", "schema", "app", "--table", table]);
            project.set_variables(&mut schema);
            project.db.sql(&text(&schema.output().unwrap().stdout));
        }
        project
    }

    fn address(&self) -> String {
        format!("127.0.0.2:{}", self.reserved.local_addr().unwrap().port())
    }

    fn set_variables(&self, command: &mut Command) {
        command
            .env("DATABASE_URL", self.db.url())
            .env("HOURHAND_DATABASE_URL", self.db.url())
            .env("HOURHAND_WEBHOOK_SECRET", SECRET)
            .env(
                "HOURHAND_WEBHOOK_URL",
                format!("http://{}/jobs", self.address()),
            );
    }

    fn runner(&self, args: &[&str]) -> Runner {
        let runner = self
            .here
            .runner_configured(args, |command| self.set_variables(command));
        runner.logs("the runner serves");
        runner
    }

    fn application(&self, name: &str) -> Command {
        let mut command = rust_application(name);
        self.set_variables(&mut command);
        command
            .arg(self.address())
            .current_dir(self.here.dir.path());
        command
    }

    #[track_caller]
    fn wait_for(&self, query: &str, at_least: i64) {
        eventually_within(query, WITHIN, || {
            (self.db.number(query) >= at_least).then_some(())
        });
    }

    fn wait_for_sent_rows(&self, count: i64) {
        self.wait_for(
            "select count(*) from hourhand_outbox where state <> 0",
            count,
        );
        assert_eq!(
            self.db
                .number("select count(*) from hourhand_outbox where state = 1"),
            count
        );
    }
}

/// Runs an application to its end, with a token for the runner at this address.
fn run_with_client(mut application: Command, here: &Hourhand, address: &str) {
    let token = here.ok(&["token", "add", "shop", "--role", "enqueue,cancel,result"]);
    application
        .env("HOURHAND_TOKEN", token)
        .env("HOURHAND_URL", format!("http://{address}"));
    check(&application.output().unwrap(), 0, "");
}

#[test]
fn the_code_of_the_guides_closes_an_order() {
    let without_spaces = |code: &str| code.split_whitespace().collect::<String>();
    let read = |name| {
        fs::read_to_string(repository().join("tests/clients/rust/src/bin").join(name)).unwrap()
    };
    let source = without_spaces(&(read("guide.rs") + &read("orms.rs")));
    for (page, section) in [
        ("docs/guide/rust-application.md", None),
        ("docs/guide/receiver-rust.md", None),
        ("docs/reference/rust.md", Some("The hourhand-jobs crate")),
    ] {
        for block in blocks(page, section)
            .iter()
            .filter(|block| block.language.starts_with("rust"))
        {
            assert!(
                source.contains(&without_spaces(&block.text())),
                "no test runs {block:#?}"
            );
        }
    }

    let store = StoreKind::Sqlite.start();
    let project = Project::new(&store.url(), DatabaseKind::Postgres);
    project
        .db
        .sql("create table orders (id bigserial primary key, state text, cents integer default 0)");
    let runner = project.runner(&["--http", "127.0.0.1:0"]);

    let api = api_of(&runner, &project.here);
    run_with_client(project.application("guide"), &project.here, &api.address);
    assert_eq!(
        project.db.rows("select * from orders order by id"),
        [["1", "closed", "100"], ["2", "paid", "0"]]
    );

    project.wait_for_sent_rows(3);
    assert_eq!(project.here.job("order-1")["state"], "scheduled");
    assert_eq!(project.here.job("order-2")["state"], "cancelled");
}

/// One test, because the two pages share their workspace and its build.
#[test]
fn the_workspace_of_the_guides_closes_an_order_and_passes_its_tests() {
    let database = DatabaseKind::Postgres.start();
    database.sql("create table orders (id bigint primary key, state text)");
    database.sql("insert into orders values (7, 'unpaid'), (8, 'paid')");

    let shared_target = scratch().join("new-handlers");
    let mut reader = Newcomer::new();
    reader.types("cargo new --vcs none shop && cd shop");
    reader.types(&format!(
        "mkdir -p {shared_target:?} && ln -s {shared_target:?} target"
    ));
    reader.types(&format!("export DATABASE_URL={:?}", database.url()));

    follows_the_set_up(&mut reader);
    assert_eq!(
        database.rows("select state from orders order by id"),
        [["closed"], ["paid"]]
    );

    reader.stops();
    follows_the_page_on_testing(&mut reader, &database.url());
}

fn follows_the_set_up(reader: &mut Newcomer) {
    for block in blocks("docs/handlers/workspace.md", None) {
        let code = block.text();
        match block.language.as_str() {
            "rust" => {
                let (comment, code) = code.split_once('\n').unwrap();
                appends(reader, comment.trim_start_matches("// "), code);
            }
            // `projects::rust_loop` types into `dev`.
            _ if code.starts_with("$ hourhand dev") => {}
            _ => reader.follows(&[block]),
        }
    }
}

fn appends(reader: &mut Newcomer, file: &str, code: &str) {
    reader.types(&format!("cat >>{file} <<'END'\n{code}\nEND"));
}

fn follows_the_page_on_testing(reader: &mut Newcomer, database_url: &str) {
    reader.types(". ./hourhand.env");

    for block in blocks("docs/handlers/testing.md", None) {
        let code = block.text().replace(TEST_DATABASE_URL, database_url);
        match block.language.as_str() {
            "rust" => appends(reader, "jobs/src/lib.rs", &code),
            // This case is for a handler that the workspace doesn't have.
            "toml" if block.heading == "Mock HTTP requests" => {}
            "toml" => saves(reader, &code),
            _ if code.starts_with("hourhand handler run") => {
                let printed = reader.types(&code);
                assert!(printed.contains("result    false"), "{printed}");
            }
            _ => {
                let printed = reader.types(&format!("{code} 2>&1"));
                // The sample handler has a case too.
                let count = if code.starts_with("cargo") { 1 } else { 2 };
                assert!(
                    printed.contains(&format!("{count} passed")),
                    "{code}: {printed}"
                );
            }
        }
    }
}

#[test]
fn the_fake_and_a_runner_give_the_client_the_same_answers() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);

    run_with_client(rust_application("calls"), &here, &api.address);
}

#[test]
fn rows_commit_and_roll_back_with_sqlx_on_each_database() {
    let note = "'); -- \0\n\"\\ 😀 $1 ? ".repeat(3_000);
    let payload = json!(note).to_string();

    for kind in [
        DatabaseKind::Postgres,
        DatabaseKind::MariaDb,
        DatabaseKind::Sqlite,
    ] {
        let store = StoreKind::Sqlite.start();
        let project = Project::new(&store.url(), kind);
        let Project { here, db, .. } = &project;
        fs::write(here.dir.path().join("note"), &note).unwrap();
        check(&project.application("statements").output().unwrap(), 0, "");

        let _runner = project.runner(&[]);
        project.wait_for_sent_rows(6);
        for id in ["single", "moved"] {
            assert!(here.job(id)["payload"] == payload, "{id} on {kind:?}");
        }
        assert_eq!(here.job("moved")["due_at"], "2096-10-02T07:06:40.000Z");
        assert_eq!(here.job("it's cancelled")["state"], "cancelled");
        assert_eq!(here.job("order-7@paid@1")["payload"], "990");

        let received_ms = db.number("select received_ms from hourhand_received");
        assert_eq!(received_ms.to_string().len(), 13, "milliseconds since 1970");
    }
}

#[test]
fn each_committed_job_writes_once_although_application_and_runner_are_killed() {
    let store = StoreKind::Redis.start();
    let project = Project::new(&store.url(), DatabaseKind::Postgres);
    let Project { here, db, .. } = &project;
    db.sql("create table orders (id bigint primary key); create table writes (id bigint); create table repeats (id bigint)");

    let manifest = fs::read_to_string(here.handlers().join("app.toml")).unwrap();
    here.manifest(
        "app",
        &format!("retry = {{ base = '10ms', max = '10ms' }}\n{manifest}"),
    );
    let start_runner = || project.runner(&["--lease", "3s"]);
    let start_application = |orders: i64| {
        here.spawn_logged(project.application("ledger"), |command| {
            command.env("ORDERS", orders.to_string());
        })
    };

    // In each round, the job of one order hangs after its commit.
    let mut runner = start_runner();
    for round in 0..5 {
        let mut application = start_application(round * 500 + 500);
        let hanging_order = round * 500 + 251;
        project.wait_for(
            &format!("select count(*) from writes where id = {hanging_order}"),
            1,
        );

        if round % 2 == 1 {
            runner.kill();
            runner = start_runner();
        }
        application.kill();
    }

    let _application = start_application(2_500);
    here.counts_within("app.book", "all have completed", WITHIN, |queue| {
        queue["completed"] == 2_000
    });

    assert_eq!(
        db.rows("select count(*), count(distinct id) from writes"),
        [["2000", "2000"]]
    );
    assert_eq!(
        db.number("select count(*) from writes join orders using (id)"),
        2_000
    );
    assert_eq!(
        db.number("select count(distinct id) from repeats where id % 500 = 251"),
        5
    );
}

#[test]
fn init_gives_a_workspace_one_copy_with_few_dependencies() {
    let mut user = Newcomer::new();
    user.types(r"printf '[workspace]\nresolver = \0423\042 # ours\n' >Cargo.toml && cargo new --lib --vcs none types");
    check(
        &user.runs("(cd types && hourhand init --lang rust)"),
        2,
        "the root of the workspace",
    );

    let written = user.types("hourhand init --lang rust");
    assert!(written.ends_with("hourhand-sdk\nCargo.toml\n"), "{written}");
    assert!(user.types("cat Cargo.toml").contains("# ours"));

    user.types("cargo add --package types --path hourhand-sdk/jobs");
    let mut names = |flags| {
        user.types(&format!(
            "cargo tree --prefix none {flags} | cut -d' ' -f1 | xargs"
        ))
    };
    assert_eq!(names("--workspace --depth 0"), "types\n");
    assert_eq!(
        names("--depth 2"),
        "types hourhand-jobs base64 hourhand-sdk-macros humantime serde serde_json\n"
    );
}

#[test]
#[ignore = "it takes the newest versions: make crates"]
fn the_crate_resolves_next_to_each_driver() {
    for driver in [
        "sqlx@0.8 -F sqlite",
        "sqlx@0.9 -F sqlite",
        "diesel -F sqlite",
        "sea-orm@1 -F sqlx-all",
        "sea-orm@2 -F sqlx-all",
    ] {
        let mut user = Newcomer::new();
        user.types(
            "cargo new --vcs none shop && cd shop && hourhand init --lang rust --client-only",
        );
        user.types("export CARGO_NET_OFFLINE=false");
        user.types("cargo add --path hourhand-sdk/jobs --features client,tls-from-app,receiver");
        user.types(&format!("cargo add {driver} && cargo generate-lockfile"));
    }
}

#[test]
#[ignore = "it builds for minutes: make crates"]
fn rows_commit_and_roll_back_with_diesel_and_sea_orm() {
    build_rust_applications(&["--features", "orms", "--bin", "orms"]);
    let store = StoreKind::Sqlite.start();
    let project = Project::new(&store.url(), DatabaseKind::Sqlite);
    check(&project.application("orms").output().unwrap(), 0, "");

    let _runner = project.runner(&[]);
    project.wait_for_sent_rows(2);
    for id in ["diesel", "sea-orm"] {
        assert_eq!(project.here.job(id)["payload"], "true");
    }
}
