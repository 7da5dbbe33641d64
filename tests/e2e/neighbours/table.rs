//! Each row runs all good kinds next to the backlog of one bad kind.

use std::fs;

use serde_json::{Value, json};

use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::database::DatabaseKind;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

use super::{RUST_ROUNDS, assert_complete_without_failure, enqueue, wait_until_running};

const GOOD_JOBS: usize = 3;
const HOUR_MS: u64 = 3_600_000;
const WRITE_GRANT: &str = "allow.sql = { shop = 'write' }";

macro_rules! rows {
    ($($name:ident: $bad:ident, $language:ident, $store:ident;)+) => {
        $(#[test]
        fn $name() {
            for store in StoreKind::$store.or_both() {
                check_row(BadKind::$bad, Language::$language, store);
            }
        })+
    };
}

rows! {
    endless_loops_fail_no_other_kind:           Loops,            Rust,       Redis;
    computing_jobs_fail_no_other_kind:          Computes,         Rust,       Sqlite;
    sleeping_jobs_fail_no_other_kind:           Sleeps,           Rust,       Redis;
    flooded_logs_fail_no_other_kind:            FloodsLog,        Rust,       Sqlite;
    a_flood_of_jobs_fails_no_other_kind:        FloodsQueue,      Rust,       Sqlite;
    filled_memory_fails_no_other_kind:          FillsMemory,      Rust,       Redis;
    held_connections_fail_no_other_kind:        HoldsConnections, Rust,       Sqlite;
    computing_typescript_fails_no_other_kind:   Computes,         TypeScript, Redis;
    endless_loops_in_python_fail_no_other_kind: Loops,            Python,     Sqlite;
}

fn check_row(bad: BadKind, language: Language, store: StoreKind) {
    let server = MockHttpServer::start(|_| MockReply::text("ok"));
    let database = DatabaseKind::Postgres.start();
    database.sql("create table visits (n bigint)");

    let store = store.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let settings = "idle_timeout = '1h'\n[ceiling]\nprivate = ['127.0.0.0/8']\n";
    here.settings(&(database.settings() + settings));

    let module = language.module();
    let good_kinds = good_kinds(language, &server);
    install(&here, "bad", &module, &bad.manifest());
    for good in &good_kinds {
        install(&here, good.name, &module, &good.manifest);
    }

    let _runner = here.runner_on_one_core(bad.runner_flags());
    enqueue(&here, "bad", bad.job_count(), &bad.steps(language));
    wait_until_running(&here, "bad", bad.min_running());

    for good in &good_kinds {
        enqueue(&here, good.name, GOOD_JOBS, &good.steps);
    }
    for good in &good_kinds {
        assert_complete_without_failure(&here, good.name, GOOD_JOBS);
    }

    let backlog = here.json(&["queue", "show", "bad"]);
    assert_ne!(backlog["ready"], 0, "{backlog:#}");
    // That kind fails at its own limit.
    if !matches!(bad, BadKind::FillsMemory) {
        assert_eq!(backlog["failed_total"], 0, "{backlog:#}");
    }

    // A job that is released for lack of memory may repeat its request.
    assert!(server.requests().len() >= GOOD_JOBS);
    assert_eq!(database.rows("select n from visits").len(), GOOD_JOBS);
}

/// Each kind has its own copy of the module, because a manifest's grants apply to all its kinds.
fn install(here: &Hourhand, kind: &str, module: &[u8], manifest: &str) {
    here.manifest(kind, &format!("kinds = ['{kind}']\n{manifest}\n"));
    here.install_backdated(&format!("{kind}.wasm"), module);
}

struct GoodKind {
    name: &'static str,
    manifest: String,
    steps: Value,
}

fn good_kinds(language: Language, server: &MockHttpServer) -> [GoodKind; 4] {
    [
        GoodKind {
            name: "quick",
            manifest: String::new(),
            steps: json!([]),
        },
        GoodKind {
            name: "computes",
            manifest: "timeout = '3s'".to_owned(),
            steps: json!([{"do": "compute", "rounds": language.rounds()}]),
        },
        GoodKind {
            name: "calls",
            manifest: format!("allow.http = ['{}']", server.url("")),
            steps: json!([{"do": "get", "url": server.url("/")}]),
        },
        GoodKind {
            name: "writes",
            manifest: WRITE_GRANT.to_owned(),
            steps: json!([{"do": "sql", "text": "insert into visits values (1)"}]),
        },
    ]
}

#[derive(Clone, Copy)]
enum BadKind {
    Loops,
    Computes,
    Sleeps,
    FloodsLog,
    FloodsQueue,
    FillsMemory,
    HoldsConnections,
}

impl BadKind {
    fn steps(self, language: Language) -> Value {
        match self {
            Self::Loops => json!([{"do": "spin"}]),
            Self::Computes => json!([{"do": "compute", "rounds": 10 * language.rounds()}]),
            Self::Sleeps => json!([{"do": "sleep", "ms": HOUR_MS}]),
            Self::FloodsLog => json!([{"do": "flood"}]),
            Self::FloodsQueue => json!([{"do": "compute", "rounds": language.rounds() / 20}]),
            Self::FillsMemory => json!([
                {"do": "fill", "mib": 12},
                {"do": "sleep", "ms": 1_000},
                {"do": "fill", "mib": 12},
            ]),
            Self::HoldsConnections => json!([
                {"do": "sql", "text": "insert into visits values (0)"},
                {"do": "sleep", "ms": HOUR_MS},
            ]),
        }
    }

    fn job_count(self) -> usize {
        match self {
            Self::FloodsQueue => 30_000,
            _ => 1_000,
        }
    }

    /// No bad job times out, because that would free a slot for the good kinds.
    fn manifest(self) -> String {
        let setting = match self {
            Self::FillsMemory => "memory = '16MiB'",
            Self::HoldsConnections => WRITE_GRANT,
            _ => "",
        };
        format!("timeout = '1h'\n{setting}")
    }

    fn runner_flags(self) -> &'static [&'static str] {
        match self {
            Self::FillsMemory => &["--memory-total", "64MiB"],
            _ => &[],
        }
    }

    /// With this many jobs, the kind has the core, or all slots or connections apart from the reserve.
    fn min_running(self) -> u64 {
        match self {
            Self::Sleeps => 120,
            Self::HoldsConnections => 9,
            _ => 1,
        }
    }
}

#[derive(Clone, Copy)]
enum Language {
    Rust,
    TypeScript,
    Python,
}

impl Language {
    fn module(self) -> Vec<u8> {
        match self {
            Self::Rust => fs::read(guest("sql_steps")).expect("a module"),
            Self::TypeScript => build_module("kinds.ts", include_str!("kinds.ts")),
            Self::Python => build_module("kinds.py", include_str!("kinds.py")),
        }
    }

    /// Rounds of the `compute` step that take about 50 ms.
    fn rounds(self) -> u64 {
        match self {
            Self::Rust => RUST_ROUNDS,
            Self::TypeScript | Self::Python => 200_000,
        }
    }
}

fn build_module(file_name: &str, source: &str) -> Vec<u8> {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(file_name);
    fs::write(&path, source).expect("write the source");

    let module = build(&path).unwrap_or_else(|error| panic!("{error}"));
    fs::read(module).expect("a module")
}
