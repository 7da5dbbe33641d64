//! What the host holds for a module counts as its memory, and files that do not respond delay no other handler.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::grants::{DirGrant, Grants, HttpGrant, HttpScheme, OriginPattern};
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HandlerModule, JobLimits, JobLog, Sandbox, SandboxConfig,
    StopSignal,
};
use serde_json::json;
use wasm_encoder::{BlockType, Instruction as I, ValType};

use crate::own_process::in_its_own_process;
use hourhand_harness::guests::guest as guest_module;
use hourhand_test_guests::*;

const TYPES: &str = "wasi:http/types@0.2.0";
/// Bytes of one header field: near the most that a set of them may have.
const FIELD: i32 = 32_000;

/// Makes `count` sets of header fields, with 32,000 bytes in each, and sleeps.
fn hoarder(count: i32, nanoseconds: u64) -> Guest {
    const NAME: i32 = 40_000;
    const VALUE: i32 = 70_000;
    let mut body = vec![
        I::I32Const(NAME),
        I::I32Const('x' as i32),
        I::I32Store8(at(0)),
        I::I32Const(VALUE),
        I::I32Const('y' as i32),
        I::I32Const(FIELD),
        I::MemoryFill(0),
        I::I32Const(count),
        I::LocalSet(1),
        I::Loop(BlockType::Empty),
        I::Call(1),
        I::I32Const(NAME),
        I::I32Const(1),
        I::I32Const(VALUE),
        I::I32Const(FIELD),
        I::I32Const(RESULT),
        I::Call(2),
        // A refusal traps.
        I::I32Const(RESULT),
        I::I32Load8U(at(0)),
        I::If(BlockType::Empty),
        I::Unreachable,
        I::End,
        I::LocalGet(1),
        I::I32Const(1),
        I::I32Sub,
        I::LocalTee(1),
        I::BrIf(0),
        I::End,
    ];
    body.extend(sleeping(nanoseconds, true));
    guest(body)
        .locals(&[ValType::I32])
        .wasi("poll_oneoff", &[ValType::I32; 4])
        .import(TYPES, "[constructor]fields", &[], &[ValType::I32])
        .import(TYPES, "[method]fields.append", &[ValType::I32; 6], &[])
        .pages(4)
}

fn log() -> Arc<JobLog> {
    Arc::new(JobLog::new(1_000))
}

#[test]
fn host_allocations_count_against_the_job_memory_limit() {
    if crate::own_process::ran_in_its_own_process() {
        return;
    }
    in_a_guest_runtime(async {
        let eight = JobLimits {
            memory_bytes: 8 << 20,
            ..limits(60_000)
        };
        assert_eq!(
            run(&hoarder(100, 0), &eight).await.outcome,
            SandboxOutcome::Completed("".into())
        );
        let report = run(&hoarder(900, 0), &eight).await;
        assert_failed(&report, FailureReason::Memory, "memory limit 8 MiB");
        let report = run(&hoarder(900, 0), &limits(60_000)).await;
        assert_eq!(report.outcome, SandboxOutcome::Completed("".into()));
        let wanted = 900 * FIELD as u64;
        assert!(
            report.memory_bytes_peak > wanted,
            "{} is what it took",
            report.memory_bytes_peak
        );
        assert_eq!(sandbox().memory_in_use(), 0);
    });
}

/// Subscribes to a stream, and then `count` more times. If it `drops` the pollables, it can drop the stream too.
fn subscriber(count: i32, drops: bool) -> Guest {
    const STREAMS: &str = "wasi:io/streams@0.2.0";
    let mut body = vec![I::Call(1), I::LocalTee(2), I::Call(2), I::LocalSet(3)];
    body.extend([
        I::I32Const(count),
        I::LocalSet(1),
        I::Loop(BlockType::Empty),
        I::LocalGet(2),
        I::Call(2),
    ]);
    body.push(if drops { I::Call(3) } else { I::Drop });
    body.extend([
        I::LocalGet(1),
        I::I32Const(1),
        I::I32Sub,
        I::LocalTee(1),
        I::BrIf(0),
        I::End,
    ]);
    if drops {
        body.extend([I::LocalGet(3), I::Call(3), I::LocalGet(2), I::Call(4)]);
    }
    body.extend(sleeping(0, true));
    guest(body)
        .locals(&[ValType::I32; 3])
        .wasi("poll_oneoff", &[ValType::I32; 4])
        .import("wasi:cli/stdin@0.2.0", "get-stdin", &[], &[ValType::I32])
        .import(
            STREAMS,
            "[method]input-stream.subscribe",
            &[ValType::I32],
            &[ValType::I32],
        )
        .import(
            "wasi:io/poll@0.2.0",
            "[resource-drop]pollable",
            &[ValType::I32],
            &[],
        )
        .import(STREAMS, "[resource-drop]input-stream", &[ValType::I32], &[])
}

#[test]
fn the_pollables_of_a_stream_count_as_handles_and_as_one_object() {
    in_a_guest_runtime(async {
        let minute = limits(60_000);
        assert_eq!(
            run(&subscriber(9_000, false), &minute).await.outcome,
            SandboxOutcome::Completed("".into())
        );
        assert_eq!(
            run(&subscriber(11_000, true), &minute).await.outcome,
            SandboxOutcome::Completed("".into())
        );
        assert_failed(
            &run(&subscriber(11_000, false), &minute).await,
            FailureReason::Trap,
            "handle limit",
        );
    });
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))
        .unwrap();
    line.trim()
        .strip_suffix("kB")
        .unwrap()
        .trim()
        .parse::<u64>()
        .unwrap()
        << 10
}

#[test]
fn host_allocations_of_all_jobs_stay_within_the_runner_memory_limit() {
    in_its_own_process(
        "host_usage::host_allocations_of_all_jobs_stay_within_the_runner_memory_limit",
        || {
            const TOTAL: u64 = 64 << 20;
            let config = SandboxConfig {
                concurrency: 16,
                memory_bytes_total: TOTAL,
                ..SandboxConfig::default()
            };
            let sandbox = Sandbox::new(config).unwrap();
            let hoarder = sandbox
                .load("hoarder", &hoarder(900, 1_000_000_000).build())
                .unwrap();
            let echo = sandbox.load("echo", &echo().build()).unwrap();
            in_a_guest_runtime(async {
                let minute = limits(60_000);
                assert_eq!(
                    sandbox
                        .run(&echo, job("x"), &minute, StopSignal::new(), log())
                        .await
                        .outcome,
                    SandboxOutcome::Completed("x".into())
                );
                let before = resident_bytes();
                let jobs: Vec<_> = (0..16)
                    .map(|_| {
                        let (sandbox, hoarder, limits) =
                            (Arc::clone(&sandbox), hoarder.clone(), minute.clone());
                        tokio::spawn(async move {
                            sandbox
                                .run(&hoarder, job(""), &limits, StopSignal::new(), log())
                                .await
                                .outcome
                        })
                    })
                    .collect();
                let mut most = 0;
                while !jobs.iter().all(tokio::task::JoinHandle::is_finished) {
                    most = most.max(resident_bytes().saturating_sub(before));
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                let mut completed = 0;
                for job in jobs {
                    match job.await.unwrap() {
                        SandboxOutcome::Completed(_) => completed += 1,
                        // Each may need more than the reserve, which is half of the total.
                        SandboxOutcome::NoRoom(_) => {}
                        other => panic!("{other:?}"),
                    }
                }
                assert!(completed >= 1);
                // Stacks, and what each may have uncounted.
                assert!(most < TOTAL + (32 << 20), "{} MiB", most >> 20);
            });
            assert_eq!(sandbox.memory_in_use(), 0);
        },
    );
}

/// Reads a file below `/data`, and says what it read.
async fn read(
    sandbox: &Sandbox,
    files: &HandlerModule,
    folder: &Path,
    name: &str,
    limits: &JobLimits,
) -> SandboxOutcome {
    let grants = Grants {
        dirs: vec![DirGrant {
            host: folder.to_owned(),
            guest: "/data".to_owned(),
            writable: true,
        }],
        ..Grants::default()
    };
    let offer = AttemptGrantsAndServices {
        grants: Arc::new(grants),
        ..AttemptGrantsAndServices::default()
    };
    let payload = json!([{ "read": format!("/data/{name}") }]).to_string();
    let job = GuestJob {
        kind: "files".to_owned(),
        ..job(payload)
    };
    sandbox
        .run_with(files, job, limits, offer, StopSignal::new(), log())
        .await
        .outcome
}

#[test]
fn a_program_removes_all_that_it_finds_and_writes_much_at_once() {
    in_a_guest_runtime(async {
        let folder = tempfile::tempdir().unwrap();
        let folder = fs::canonicalize(folder.path()).unwrap();
        let program = sandbox_of_examples()
            .load("command", &fs::read(guest_module("command")).unwrap())
            .unwrap();
        for number in 0..700 {
            fs::write(folder.join(format!("file-{number}")), "").unwrap();
        }
        let ask = async |payload: &'static str| {
            let dirs = vec![DirGrant {
                host: folder.clone(),
                guest: "/data".to_owned(),
                writable: true,
            }];
            let offer = AttemptGrantsAndServices {
                grants: Arc::new(Grants {
                    dirs,
                    ..Grants::default()
                }),
                ..AttemptGrantsAndServices::default()
            };
            sandbox_of_examples()
                .run_with(
                    &program,
                    job(payload),
                    &limits(20_000),
                    offer,
                    StopSignal::new(),
                    log(),
                )
                .await
                .outcome
        };
        assert_eq!(
            ask("do drain /data").await,
            SandboxOutcome::Completed("700\n".into())
        );
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
        assert_eq!(
            ask("do keep /data/large 5").await,
            SandboxOutcome::Completed("true\n".into())
        );
        assert_eq!(fs::metadata(folder.join("large")).unwrap().len(), 5 << 20);
    });
}

#[test]
fn a_handler_with_folders_sends_requests_like_others() {
    in_its_own_process(
        "host_usage::a_handler_with_folders_sends_requests_like_others",
        || {
            let web = hourhand_harness::servers::mock_http::MockHttpServer::start(|_| {
                hourhand_harness::servers::mock_http::MockReply::status(204)
            });
            let folder = tempfile::tempdir().unwrap();
            let folder = fs::canonicalize(folder.path()).unwrap();
            let sandbox = Sandbox::new(with_shared_cache(1)).unwrap();
            let fetch = sandbox
                .load("fetch", &fs::read(guest_module("fetch")).unwrap())
                .unwrap();
            let port = web
                .url("")
                .trim_end_matches('/')
                .rsplit_once(':')
                .unwrap()
                .1
                .parse()
                .unwrap();
            let origin = OriginPattern {
                scheme: HttpScheme::Http,
                host: "127.0.0.1".to_owned(),
                port,
            };
            let grants = Grants {
                dirs: vec![DirGrant {
                    host: folder,
                    guest: "/data".to_owned(),
                    writable: false,
                }],
                http: HttpGrant {
                    allow: vec![origin],
                    private: vec!["127.0.0.0/8".parse().unwrap()],
                    ..HttpGrant::default()
                },
                ..Grants::default()
            };
            let offer = AttemptGrantsAndServices {
                grants: Arc::new(grants),
                ..AttemptGrantsAndServices::default()
            };
            let asked = GuestJob {
                kind: "fetch".to_owned(),
                ..job(json!([{ "url": web.url("/z") }]).to_string())
            };
            // Input and output run where the guest does.
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .unwrap();
            let end = runtime
                .block_on(sandbox.run_with(
                    &fetch,
                    asked,
                    &limits(20_000),
                    offer,
                    StopSignal::new(),
                    log(),
                ))
                .outcome;
            let SandboxOutcome::Completed(answers) = end else {
                panic!("{end:?}")
            };
            assert!(
                String::from_utf8_lossy(&answers).contains("204"),
                "{answers:?}"
            );
        },
    );
}

fn threads_for_files() -> usize {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
    let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|name| name.trim() == "file-calls").count()
}

#[test]
fn a_file_that_does_not_answer_costs_its_handler_threads_and_others_nothing() {
    in_its_own_process(
        "host_usage::a_file_that_does_not_answer_costs_its_handler_threads_and_others_nothing",
        || {
            let folder = tempfile::tempdir().unwrap();
            let folder = fs::canonicalize(folder.path()).unwrap();
            fs::write(folder.join("there"), "text").unwrap();
            // Nothing writes into it: a call that opens it waits forever.
            let made = std::process::Command::new("mkfifo")
                .arg(folder.join("pipe"))
                .status()
                .unwrap();
            assert!(made.success());
            let sandbox = Sandbox::new(with_shared_cache(8)).unwrap();
            let bytes = fs::read(guest_module("files")).unwrap();
            let (stuck, other) = (
                sandbox.load("stuck", &bytes).unwrap(),
                sandbox.load("other", &bytes).unwrap(),
            );
            in_a_guest_runtime(async {
                let (short, long) = (limits(50), limits(60_000));
                let begun = clock::monotonic();
                let mut jobs = 0;
                loop {
                    let end = read(&sandbox, &stuck, &folder, "pipe", &short).await;
                    let SandboxOutcome::Failed {
                        reason: FailureReason::Timeout,
                        message,
                        ..
                    } = end
                    else {
                        panic!("a job that waits forever times out: {end:?}");
                    };
                    jobs += 1;
                    if message.contains("do not respond: too many calls") {
                        break;
                    }
                    assert!(
                        clock::monotonic().duration_since(begun) < Duration::from_secs(60),
                        "{message}"
                    );
                    let end = read(&sandbox, &other, &folder, "there", &long).await;
                    assert_eq!(
                        end,
                        SandboxOutcome::Completed(r#"["text"]"#.into()),
                        "after {jobs} jobs"
                    );
                }
                // 32 for calls of each handler, and one that keeps the time.
                assert!(
                    jobs > 32 && threads_for_files() <= 2 * 33,
                    "{jobs} jobs, {} threads",
                    threads_for_files()
                );
                // Opening it for writing ends all these calls, and the handler works again.
                let writer = folder.join("pipe");
                std::thread::spawn(move || while fs::write(&writer, "").is_ok() {});
                let again = async {
                    while read(&sandbox, &stuck, &folder, "there", &long).await
                        != SandboxOutcome::Completed(r#"["text"]"#.into())
                    {
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                };
                tokio::time::timeout(Duration::from_secs(60), again)
                    .await
                    .expect("its threads are free again");
            });
        },
    );
}
