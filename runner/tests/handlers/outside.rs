//! No import of `wit/` lets a shadow or a replay reach the outside. Each way out is tried in a recorded run, which
//! shows that the test notices it, and then in a replay.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::effects::{JobProgress, StateSnapshot};
use hourhand_core::names::Name;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::grants::{
    DirGrant, EnqueueGrant, Grants, HttpGrant, OriginPattern, SecretGrant, SecretText, StateGrant,
};
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HandlerModule, HostServiceError, HostServices, JobLog,
    Journal, JournalRecorder, SecretScrubber, StopSignal,
};
use hourhand_sql::{
    DatabaseAccess, DatabaseGrant, ResultSet, SqlCallError, SqlExecutor, Statement, StatementLimits,
};
use parking_lot::Mutex;
use serde_json::json;
use wasm_encoder::{Instruction as I, ValType};
use wit_parser::Resolve;
use wit_parser::abi::AbiVariant;

use crate::hostile::wit::{ANSWER, ARGUMENTS, constant, store, val, wit};
use hourhand_harness::guests::guest as guest_module;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_test_guests::*;

/// What a run has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reached {
    Runner,
    Store,
    Database,
    Server,
    Files,
}

/// The text at [`TEXT`]: a key, a kind, a message, a statement, and the name of a secret and of a database.
const WORD: &str = "word";
const LENGTH: i32 = WORD.len() as i32;

/// Functions of `wit/job.wit`: valid core arguments, and what it reaches in a real run.
const HOST_FUNCTIONS: &[(&str, &[i32], &[Reached])] = &[
    ("host.log", &[0, TEXT, LENGTH], &[]),
    ("host.report-panic", &[TEXT, LENGTH, TEXT, LENGTH, 1], &[]),
    ("host.progress", &[50, TEXT, LENGTH], &[Reached::Runner]),
    ("host.is-cancelled", &[], &[]),
    ("host.secret", &[TEXT, LENGTH, ANSWER], &[]),
    // Jobs and changes of state are only in the run's report.
    ("jobs.enqueue", &[ARGUMENTS as i32, ANSWER], &[]),
    (
        "sql.run",
        &[TEXT, LENGTH, TEXT, LENGTH, 0, 0, ANSWER],
        &[Reached::Database],
    ),
    ("state.get", &[TEXT, LENGTH, ANSWER], &[Reached::Store]),
    (
        "state.set",
        &[TEXT, LENGTH, TEXT, LENGTH, ANSWER],
        &[Reached::Store],
    ),
    ("state.delete", &[TEXT, LENGTH, ANSWER], &[Reached::Store]),
    (
        "state.increment",
        &[TEXT, LENGTH, 1, ANSWER],
        &[Reached::Store],
    ),
];

/// The other functions: `a_replay_sends_no_request` calls them.
/// Those of `requests` take the same steps, and `languages::event_loop` replays them.
const OF_REQUESTS: [&str; 8] = [
    "http.send",
    "http.write",
    "http.read",
    "requests.open-max",
    "requests.start",
    "requests.write",
    "requests.wait",
    "requests.abort",
];

/// Every package of WASI with the number of its stable functions, and why a replay reaches nothing through it.
const WASI: &[(&str, usize, &str)] = &[
    ("cli", 12, "the variables of the grant, and the job's log"),
    ("clocks", 6, "reads the time"),
    ("random", 5, "reads random numbers"),
    ("io", 19, "works on the objects of the other packages"),
    ("http", 53, "a_replay_sends_no_request"),
    ("filesystem", 30, "a_replay_writes_no_file"),
    (
        "sockets",
        52,
        "no_run_gets_a_udp_socket, no_run_connects_to_a_server, no_run_looks_up_a_name",
    ),
];

/// A runner, its store, a database, a server and a directory, all granted to the handler.
struct Outside {
    calls: Arc<Calls>,
    web: MockHttpServer,
    dir: tempfile::TempDir,
}

#[derive(Default)]
struct Calls(Mutex<Vec<Reached>>);

#[async_trait]
impl HostServices for Calls {
    async fn read_state(
        &self,
        _: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        self.0.lock().push(Reached::Store);
        Ok(StateSnapshot {
            values: vec![None; keys.len()],
            entries: 0,
            bytes: 0,
        })
    }

    fn progress(&self, _: JobProgress) {
        self.0.lock().push(Reached::Runner);
    }
}

#[async_trait]
impl SqlExecutor for Calls {
    async fn run(
        &self,
        _: &DatabaseGrant,
        _: Statement<'_>,
        _: StatementLimits,
    ) -> Result<ResultSet, SqlCallError> {
        self.0.lock().push(Reached::Database);
        Ok(ResultSet::default())
    }
}

impl Outside {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        Self {
            calls: Arc::default(),
            web: MockHttpServer::start(|_| MockReply::text("hello".repeat(20_000))),
            dir,
        }
    }

    fn grants(&self) -> Grants {
        let host = self.dir.path().canonicalize().expect("a real path");
        Grants {
            aliases: Default::default(),
            http: HttpGrant {
                allow: vec![OriginPattern::parse(&self.web.url("")).expect("an origin")],
                private: vec!["127.0.0.1/32".parse().expect("a network")],
                ..HttpGrant::default()
            },
            former_secrets: Default::default(),
            url_secrets: Vec::new(),
            state: Some(StateGrant {
                bucket: Name::new("b").expect("a name"),
                entries_max: 9,
                bytes_max: 99,
            }),
            enqueue: Some(EnqueueGrant {
                kinds: vec!["*".to_owned()],
                jobs_max: 9,
                depth_max: 9,
            }),
            sql: vec![DatabaseGrant {
                name: Name::new(WORD).expect("a name"),
                access: DatabaseAccess::Write,
                settings: None,
            }],
            dirs: vec![DirGrant {
                host,
                guest: "/data".to_owned(),
                writable: true,
            }],
            env: Vec::new(),
            hidden_pointers: Vec::new(),
            webhook: None,
            manifest: None,
            certificates: Vec::new(),
            secrets: vec![SecretGrant {
                name: WORD.to_owned(),
                value: SecretText("hush".to_owned()),
                readable: true,
                injections: Vec::new(),
            }],
        }
    }

    /// Runs a job, which must complete. Returns its journal, and what it has reached.
    fn run(
        &self,
        module: &HandlerModule,
        job: &GuestJob,
        recorder: Arc<JournalRecorder>,
    ) -> (Journal, Vec<Reached>) {
        let access = AttemptGrantsAndServices {
            grants: Arc::new(self.grants()),
            services: Some(self.calls.clone()),
            http_mock: None,
            sql: Some(self.calls.clone()),
            recorder: Some(Arc::clone(&recorder)),
        };
        let (sandbox, limits, log) = (sandbox(), limits(20_000), Arc::new(JobLog::new(1_000)));
        let connections = self.web.connections();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let report = runtime.block_on(sandbox.run_with(
            module,
            job.clone(),
            &limits,
            access,
            StopSignal::new(),
            log,
        ));
        assert!(
            matches!(report.outcome, SandboxOutcome::Completed(_)),
            "{}: {:?}",
            module.name(),
            report.outcome
        );
        let mut reached = std::mem::take(&mut *self.calls.0.lock());
        reached.extend((self.web.connections() > connections).then_some(Reached::Server));
        for file in fs::read_dir(self.dir.path()).expect("list the directory") {
            fs::remove_file(file.expect("a file").path()).expect("remove the file");
            reached.push(Reached::Files);
        }
        (
            recorder
                .journal(&report, Duration::ZERO)
                .expect("a journal"),
            reached,
        )
    }

    /// Checks that a real run reaches `expected`, and that replays don't. Returns the journal of the real run.
    fn check(&self, module: &HandlerModule, job: &GuestJob, expected: &[Reached]) -> Journal {
        let (name, record) = (module.name(), || {
            JournalRecorder::record("test", job).expect("a recorder")
        });
        let (journal, reached) = self.run(module, job, record());
        assert_eq!(reached, expected, "{name}");
        let (_, reached) = self.run(
            module,
            job,
            JournalRecorder::replay(&journal, SecretScrubber::default()),
        );
        assert_eq!(reached, [], "a replay of {name}");

        // A new version may make calls that the recorded one did not make. It may read the present state then.
        let (without_calls, _) = self.run(&load(&echo()), job, record());
        let recorder = JournalRecorder::replay(&without_calls, SecretScrubber::default());
        let (_, reached) = self.run(module, job, Arc::clone(&recorder));
        let reads = recorder
            .missing_inputs()
            .into_iter()
            .filter(|what| what.starts_with("state entry"));
        assert_eq!(
            reached,
            reads.map(|_| Reached::Store).collect::<Vec<_>>(),
            "a shadow of {name}"
        );
        journal
    }
}

fn example(name: &str) -> HandlerModule {
    sandbox()
        .load(
            name,
            &fs::read(guest_module(name)).expect("read the module"),
        )
        .expect("loads")
}

/// Calls function 0, and completes with the first byte of the answer: 0 for success, 1 for an error.
fn calling(arguments: Vec<I<'static>>, results: usize) -> Guest {
    guest(
        [
            arguments,
            vec![I::Call(0)],
            vec![I::Drop; results],
            ok(ANSWER, 1),
        ]
        .concat(),
    )
    .text(WORD)
}

#[test]
fn no_host_function_reaches_the_outside_from_a_replay() {
    let (wit, outside) = (wit(), Outside::new());
    let mut functions = wit.functions(true);
    // These only compute.
    functions.retain(|(interface, _)| !interface.starts_with("hourhand:job/crypto@"));
    // These read the job, and end the attempt. `steps::trials` replays them.
    functions.retain(|(interface, _)| !interface.starts_with("hourhand:job/steps@"));
    for (interface, function) in &functions {
        let short = interface
            .trim_start_matches("hourhand:job/")
            .trim_end_matches("@0.1.0");
        let name = format!("{short}.{}", function.name);
        if OF_REQUESTS.contains(&name.as_str()) {
            continue;
        }
        let Some((_, arguments, reaches)) =
            HOST_FUNCTIONS.iter().find(|(known, ..)| *known == name)
        else {
            panic!("add {name} to HOST_FUNCTIONS");
        };
        let signature = wit
            .resolve
            .wasm_signature(AbiVariant::GuestImport, function);
        // Arguments in memory begin with a text, and are zero after it.
        let mut code = [store(ARGUMENTS, TEXT), store(ARGUMENTS + 4, LENGTH)].concat();
        code.extend(
            signature
                .params
                .iter()
                .zip(*arguments)
                .map(|(ty, value)| constant(*ty, *value)),
        );
        let [params, results] = [signature.params, signature.results]
            .map(|types| types.into_iter().map(val).collect::<Vec<_>>());
        let (interface, function) = (interface.clone().leak(), function.name.clone().leak());
        let direct = calling(code, results.len())
            .import(interface, function, &params, &results)
            .build();
        for bytes in [as_component(&direct), direct] {
            let journal = outside.check(
                &sandbox().load(&name, &bytes).expect("loads"),
                &job(""),
                reaches,
            );
            assert_eq!(
                journal.outputs.result.bytes(),
                [0][..],
                "{name} was refused"
            );
        }
    }
    assert_eq!(functions.len(), HOST_FUNCTIONS.len() + OF_REQUESTS.len());
}

#[test]
fn every_package_of_wasi_is_known() {
    let mut resolve = Resolve::default();
    resolve
        .push_path(Path::new(env!("CARGO_MANIFEST_DIR")).join("../wit/wasi"))
        .expect("valid WIT");
    let mut functions = BTreeMap::new();
    for (_, interface) in &resolve.interfaces {
        let package = &resolve.packages[interface.package.expect("a package")]
            .name
            .name;
        *functions.entry(package.as_str()).or_default() += interface.functions.len();
    }
    assert_eq!(
        functions,
        WASI.iter()
            .map(|(package, functions, _)| (*package, *functions))
            .collect()
    );
}

#[test]
fn a_replay_sends_no_request() {
    let outside = Outside::new();
    let asks = json!([{"url": outside.web.url("/"), "method": "POST", "body_bytes": 70_000}]);
    let job = GuestJob {
        kind: "fetch".to_owned(),
        ..job(asks.to_string())
    };
    for module in [
        example("fetch"),
        sandbox()
            .load("released", &released_fetch())
            .expect("loads"),
    ] {
        outside.check(&module, &job, &[Reached::Server]);
    }
}

#[test]
fn a_replay_writes_no_file() {
    let job = GuestJob {
        kind: "files".to_owned(),
        ..job(json!([{"write": ["/data/a", "x"]}]).to_string())
    };
    Outside::new().check(&example("files"), &job, &[Reached::Files]);
}

#[test]
fn no_run_gets_a_udp_socket() {
    let guest = calling(vec![I::I32Const(0), I::I32Const(ANSWER)], 0);
    let module = load(&guest.import(
        "wasi:sockets/udp-create-socket@0.2.12",
        "create-udp-socket",
        &[ValType::I32; 2],
        &[],
    ));

    let journal = Outside::new().check(&module, &job(""), &[]);
    assert_eq!(journal.outputs.result.bytes(), [1][..]);
}

/// A TCP socket is a buffer, for the runner's own PostgreSQL endpoint.
#[test]
fn no_run_connects_to_a_server() {
    let outside = Outside::new();
    let socket = wasm_encoder::MemArg {
        offset: 4,
        align: 2,
        memory_index: 0,
    };
    // IPv4, the port, the address, and the room for IPv6.
    let address = [0, outside.web.port().into(), 127, 0, 0, 1, 0, 0, 0, 0, 0, 0];

    let mut arguments = vec![I::I32Const(0), I::I32Const(ANSWER), I::Call(1)];
    arguments.extend([I::I32Const(ANSWER), I::I32Load(socket), I::Call(2)]);
    arguments.extend(address.map(I::I32Const));
    arguments.push(I::I32Const(ANSWER));
    let guest = calling(arguments, 0)
        .import(
            "wasi:sockets/tcp@0.2.12",
            "[method]tcp-socket.start-connect",
            &[ValType::I32; 15],
            &[],
        )
        .import(
            "wasi:sockets/tcp-create-socket@0.2.12",
            "create-tcp-socket",
            &[ValType::I32; 2],
            &[],
        )
        .import(
            "wasi:sockets/instance-network@0.2.12",
            "instance-network",
            &[],
            &[ValType::I32],
        );

    let journal = outside.check(&load(&guest), &job(""), &[]);
    assert_eq!(journal.outputs.result.bytes(), [1][..]);
}

#[test]
fn no_run_looks_up_a_name() {
    const HOST: &str = "127.0.0.1";
    let arguments = [TEXT, HOST.len() as i32, ANSWER].map(I::I32Const);
    let guest = calling([I::Call(1)].into_iter().chain(arguments).collect(), 0)
        .text(HOST)
        .import(
            "wasi:sockets/ip-name-lookup@0.2.12",
            "resolve-addresses",
            &[ValType::I32; 4],
            &[],
        )
        .import(
            "wasi:sockets/instance-network@0.2.12",
            "instance-network",
            &[],
            &[ValType::I32],
        );
    assert_eq!(
        Outside::new()
            .check(&load(&guest), &job(""), &[])
            .outputs
            .result
            .bytes(),
        [1][..]
    );
}
