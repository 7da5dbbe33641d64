//! Each limit of the sandbox with its reason, by guests that exceed it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::clock;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    AttemptStopReason, GuestJob, JobLimits, JobLog, Sandbox, SandboxConfig, StopSignal,
};
use wasm_encoder::{Instruction as I, MemoryType, ValType};

use hourhand_test_guests::*;

/// Endless guests of several kinds.
fn endless() -> Vec<(&'static str, Guest)> {
    let wait_on_stdin = {
        let mut body = vec![
            I::I32Const(512),
            I::I32Const(8192),
            I::I32Store(hourhand_test_guests::at(0)),
        ];
        body.extend([
            I::I32Const(512),
            I::I32Const(16),
            I::I32Store(hourhand_test_guests::at(4)),
        ]);
        body.extend(forever([
            I::I32Const(0),
            I::I32Const(512),
            I::I32Const(1),
            I::I32Const(528),
            I::Call(0),
            I::Drop,
        ]));
        body.push(I::Unreachable);
        guest(body).wasi("fd_read", &[ValType::I32; 4])
    };
    vec![
        ("spins", spin()),
        ("spins in its start function", echo().start(forever([]))),
        ("sleeps for an hour", sleep(3_600_000_000_000, true)),
        ("sleeps forever", sleep(u64::MAX, true)),
        ("sleeps for nothing, again and again", sleep(0, false)),
        ("sleeps a little, again and again", sleep(1_000_000, false)),
        ("reads an empty stdin, again and again", wait_on_stdin),
        ("prints without end", print(1, &[b'x'; 4096], 0)),
    ]
}

#[test]
fn a_guest_that_goes_on_for_ever_ends_at_its_time_out_however_it_does_it() {
    if crate::own_process::ran_in_its_own_process() {
        return;
    }
    in_a_guest_runtime(async {
        let others = load(&echo());
        for (what, guest) in endless() {
            let module = load(&guest);
            let started = clock::monotonic();
            let (limits, minute) = (limits(300), limits(60_000));
            let endless = async {
                sandbox()
                    .run(
                        &module,
                        job(""),
                        &limits,
                        StopSignal::new(),
                        Arc::new(JobLog::new(1_000)),
                    )
                    .await
            };
            // Another job runs in the meantime.
            let other = async {
                tokio::time::sleep(Duration::from_millis(50)).await;
                sandbox()
                    .run(
                        &others,
                        job("x"),
                        &minute,
                        StopSignal::new(),
                        Arc::new(JobLog::new(10)),
                    )
                    .await
            };
            let (report, other) = tokio::join!(endless, other);
            let took = clock::monotonic().duration_since(started);
            assert_failed(&report, FailureReason::Timeout, "300 ms");
            assert_eq!(
                other.outcome,
                SandboxOutcome::Completed(Bytes::from("x")),
                "beside a guest that {what}"
            );
            assert!(took >= Duration::from_millis(300), "{what}: {took:?}");
        }
        assert_eq!(sandbox().memory_in_use(), 0);
    });
}

#[test]
fn spinning_guests_on_every_thread_stop_neither_timers_nor_other_jobs() {
    in_a_guest_runtime(async {
        let (spinning, echo, stop) = (load(&spin()), load(&echo()), StopSignal::new());
        let start = |module: &hourhand_sandbox::HandlerModule, timeout_ms| {
            let (module, stop, log) = (module.clone(), stop.clone(), Arc::new(JobLog::new(10)));
            tokio::spawn(async move {
                sandbox()
                    .run(&module, job("x"), &limits(timeout_ms), stop, log)
                    .await
            })
        };
        // They spin until they are stopped, so all else ends beside them.
        let spinners = [(); 4].map(|()| start(&spinning, 3_600_000));
        for _ in 0..5 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            assert_eq!(
                start(&echo, 60_000).await.unwrap().outcome,
                SandboxOutcome::Completed(Bytes::from("x"))
            );
        }
        assert_failed(
            &start(&spinning, 100).await.unwrap(),
            FailureReason::Timeout,
            "100 ms",
        );
        stop.stop(AttemptStopReason::Cancel);
        for spinner in spinners {
            assert_eq!(spinner.await.unwrap().outcome, SandboxOutcome::Cancelled);
        }
    });
}

#[test]
fn a_stop_reaches_a_guest_that_computes_and_one_that_sleeps() {
    in_a_guest_runtime(async {
        for guest in [spin(), sleep(u64::MAX, true)] {
            let module = load(&guest);
            for (why, wanted) in [
                (AttemptStopReason::Cancel, None),
                (AttemptStopReason::Release, Some("stops")),
            ] {
                let stop = StopSignal::new();
                let given = stop.clone();
                let log = Arc::new(JobLog::new(10));
                let (sandbox, minute) = (sandbox(), limits(60_000));
                let run = sandbox.run(&module, job(""), &minute, stop, log);
                let (report, ()) = tokio::join!(run, async {
                    tokio::time::sleep(Duration::from_millis(30)).await;
                    given.stop(why);
                });
                match (report.outcome, wanted) {
                    (SandboxOutcome::Cancelled, None) => {}
                    (SandboxOutcome::Released(text), Some(words)) if text.contains(words) => {}
                    (other, _) => panic!("{why:?}: {other:?}"),
                }
            }
        }
        let stopped = StopSignal::new();
        stopped.stop(AttemptStopReason::Cancel);
        let report = sandbox()
            .run(
                &load(&echo()),
                job(""),
                &limits(60_000),
                stopped,
                Arc::new(JobLog::new(10)),
            )
            .await;
        assert_eq!(
            report.outcome,
            SandboxOutcome::Cancelled,
            "stopped before it began"
        );
    });
}

#[test]
fn memory_over_the_limit_reads_as_memory() {
    in_a_guest_runtime(async {
        let limits = JobLimits {
            memory_bytes: 64 << 20,
            ..limits(60_000)
        };
        // 2 pages are there: 1006 more are 63 MiB, 1038 more are 65 MiB.
        let fits = run(&grow(1_006), &limits).await;
        assert_eq!(fits.outcome, SandboxOutcome::Completed(Bytes::new()));
        assert_eq!(fits.memory_bytes_peak, 63 << 20);
        for pages in [1_038, 65_533, i32::MAX, -1] {
            assert_failed(
                &run(&grow(pages), &limits).await,
                FailureReason::Memory,
                "memory limit 64 MiB",
            );
        }
        assert_failed(
            &run(&echo().pages(2_000), &limits).await,
            FailureReason::Memory,
            "memory limit 64 MiB",
        );
        let tiny = JobLimits {
            memory_bytes: 32 << 10,
            ..limits.clone()
        };
        assert_failed(
            &run(&echo(), &tiny).await,
            FailureReason::Memory,
            "memory limit 32 KiB",
        );
        let none = JobLimits {
            memory_bytes: 0,
            ..limits.clone()
        };
        assert_failed(
            &run(&echo(), &none).await,
            FailureReason::Memory,
            "memory limit 0 bytes",
        );
        // More than the pool has for any job.
        let everything = JobLimits {
            memory_bytes: u64::MAX,
            ..limits
        };
        assert_failed(
            &run(&grow(60_000), &everything).await,
            FailureReason::Memory,
            "memory limit",
        );
        // The module's own maximum.
        let own = MemoryType {
            minimum: 2,
            maximum: Some(4),
            memory64: false,
            shared: false,
            page_size_log2: None,
        };
        assert_failed(
            &run(&grow(10).memory(own), &everything).await,
            FailureReason::Memory,
            "memory limit",
        );
    });
}

#[test]
fn the_limit_is_for_all_memories_and_tables_together() {
    in_a_guest_runtime(async {
        let limits = JobLimits {
            memory_bytes: 4 << 20,
            ..limits(60_000)
        };
        let grow_both = |pages| {
            let mut body = vec![I::I32Const(pages), I::MemoryGrow(0), I::Drop];
            body.extend([
                I::I32Const(pages),
                I::MemoryGrow(1),
                I::I32Const(-1),
                I::I32Eq,
            ]);
            body.extend([
                I::If(wasm_encoder::BlockType::Empty),
                I::Unreachable,
                I::End,
            ]);
            body.extend(ok(0, 0));
            guest(body).second_memory()
        };
        let both = run(&grow_both(30), &limits).await;
        assert_eq!(
            (both.outcome, both.memory_bytes_peak),
            (SandboxOutcome::Completed(Bytes::new()), 63 << 16)
        );
        assert_failed(
            &run(&grow_both(31), &limits).await,
            FailureReason::Memory,
            "memory limit 4 MiB",
        );

        let grow_table = |elements| {
            let null = I::RefNull(wasm_encoder::HeapType::FUNC);
            let mut body = vec![
                null,
                I::I32Const(elements),
                I::TableGrow(0),
                I::I32Const(-1),
                I::I32Eq,
            ];
            body.extend([
                I::If(wasm_encoder::BlockType::Empty),
                I::Unreachable,
                I::End,
            ]);
            body.extend(ok(0, 0));
            guest(body).tables(1)
        };
        assert_eq!(
            run(&grow_table(50_000), &limits).await.outcome,
            SandboxOutcome::Completed(Bytes::new())
        );
        for elements in [600_000, -1] {
            assert_failed(
                &run(&grow_table(elements), &limits).await,
                FailureReason::Memory,
                "memory limit 4 MiB",
            );
        }
    });
}

#[test]
fn a_denied_growth_explains_a_failure_but_is_none_by_itself() {
    in_a_guest_runtime(async {
        let mut body = vec![I::I32Const(60_000), I::MemoryGrow(0), I::Drop];
        let caught = guest([body.clone(), failure(0, 11)].concat()).text("MemoryError");
        assert_failed(
            &run(&caught, &limits(60_000)).await,
            FailureReason::Memory,
            "memory limit 128 MiB (`memory` in the manifest, up to `[ceiling] memory` in hourhand.toml): MemoryError",
        );
        body.extend(ok(0, 0));
        assert_eq!(
            run(&guest(body), &limits(60_000)).await.outcome,
            SandboxOutcome::Completed(Bytes::new())
        );
    });
}

#[test]
fn the_runner_s_memory_cap_lets_the_job_that_comes_too_late_wait_beyond_its_timeout() {
    in_a_guest_runtime(async {
        let config = SandboxConfig {
            concurrency: 4,
            memory_bytes_total: 100 << 20,
            ..SandboxConfig::default()
        };
        let sandbox = Sandbox::new(config).unwrap();
        // Takes 80 MiB and sleeps. Another job needs 40.
        let mut body = vec![I::I32Const(1_278), I::MemoryGrow(0), I::Drop];
        body.extend(forever([]));
        body.push(I::Unreachable);
        let holder = sandbox.load("holder", &guest(body).build()).unwrap();
        let greedy = sandbox.load("greedy", &grow(638).build()).unwrap();
        let stop = StopSignal::new();
        let holding = tokio::spawn({
            let (sandbox, stop) = (Arc::clone(&sandbox), stop.clone());
            async move {
                sandbox
                    .run(
                        &holder,
                        job(""),
                        &limits(60_000),
                        stop,
                        Arc::new(JobLog::new(10)),
                    )
                    .await
            }
        });
        while sandbox.memory_in_use() < 80 << 20 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let waiting = tokio::spawn({
            let sandbox = Arc::clone(&sandbox);
            let late = GuestJob {
                kind: "late".to_owned(),
                ..job("")
            };
            async move {
                sandbox
                    .run(
                        &greedy,
                        late,
                        &limits(500),
                        StopSignal::new(),
                        Arc::new(JobLog::new(10)),
                    )
                    .await
            }
        });
        while !sandbox.is_waiting_for_memory("late") {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(600)).await;

        stop.stop(AttemptStopReason::Cancel);
        assert_eq!(holding.await.unwrap().outcome, SandboxOutcome::Cancelled);
        assert_eq!(
            waiting.await.unwrap().outcome,
            SandboxOutcome::Completed(Bytes::new())
        );
        assert_eq!(sandbox.memory_in_use(), 0);
    });
}

#[test]
fn a_job_that_the_runner_s_memory_cannot_hold_says_whose_limit_that_is() {
    in_a_guest_runtime(async {
        let config = SandboxConfig {
            concurrency: 1,
            memory_bytes_total: 16 << 20,
            ..SandboxConfig::default()
        };
        let sandbox = Sandbox::new(config).unwrap();
        let greedy = sandbox.load("greedy", &grow(638).build()).unwrap();
        let log = Arc::new(JobLog::new(10));
        let end = sandbox
            .run(&greedy, job(""), &limits(60_000), StopSignal::new(), log)
            .await
            .outcome;
        let said = "memory limit 16 MiB for all jobs of this runner (--memory-total)";
        assert!(
            matches!(&end, SandboxOutcome::Permanent { reason: FailureReason::Memory, message } if message == said),
            "{end:?}"
        );
    });
}

#[test]
fn a_full_pool_is_no_room_and_no_failure() {
    in_a_guest_runtime(async {
        // A sandbox of its own: the other tests need theirs.
        let config = SandboxConfig {
            concurrency: CONCURRENCY,
            ..SandboxConfig::default()
        };
        let sandbox = Sandbox::new(config).unwrap();
        let module = sandbox
            .load("sleep", &sleep(u64::MAX, true).build())
            .unwrap();
        let stop = StopSignal::new();
        // More than the slots and all that may come on top of them.
        let mut running = Vec::new();
        for _ in 0..CONCURRENCY + 16 * 16 + 8 {
            let (sandbox, module, stop) = (Arc::clone(&sandbox), module.clone(), stop.clone());
            running.push(tokio::spawn(async move {
                sandbox
                    .run(
                        &module,
                        job(""),
                        &limits(60_000),
                        stop,
                        Arc::new(JobLog::new(10)),
                    )
                    .await
            }));
        }
        // The pool has refused whom it has to by the time that anybody ended.
        let released = loop {
            let ended = running
                .iter()
                .position(tokio::task::JoinHandle::is_finished);
            match ended {
                Some(at) => break running.remove(at).await.unwrap(),
                None => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        };
        assert!(
            matches!(&released.outcome, SandboxOutcome::NoRoom(text) if text.contains("pool")),
            "{released:?}"
        );
        stop.stop(AttemptStopReason::Release);
        for run in running {
            assert!(matches!(
                run.await.unwrap().outcome,
                SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_)
            ));
        }
    });
}

#[test]
fn endless_recursion_reads_as_stack() {
    in_a_guest_runtime(async {
        for guest in [recurse(), hourhand_test_guests::recurse_in_memory()] {
            assert_failed(
                &run(&guest, &limits(60_000)).await,
                FailureReason::Stack,
                "stack overflow",
            );
        }
    });
}

#[test]
fn a_result_over_the_limit_reads_as_output() {
    in_a_guest_runtime(async {
        let limits = JobLimits {
            output_bytes: 1_000,
            ..limits(60_000)
        };
        assert!(matches!(
            run(&guest(ok(0, 1_000)), &limits).await.outcome,
            SandboxOutcome::Completed(_)
        ));
        assert_failed(
            &run(&guest(ok(0, 1_001)), &limits).await,
            FailureReason::Output,
            "output limit 1000 bytes",
        );
        let mib = JobLimits {
            output_bytes: 1 << 20,
            ..limits.clone()
        };
        let over = run(&guest(ok(0, (1 << 20) + 1)).pages(20), &mib).await;
        let words = "a result of 1048577 bytes is over the output limit 1048576 bytes";
        assert_failed(&over, FailureReason::Output, words);
        // So large that the host does not even take it over.
        let huge = guest(ok(0, 20 << 20)).pages(400);
        assert_failed(
            &run(&huge, &limits).await,
            FailureReason::Output,
            "output limit 1000 bytes",
        );
    });
}

/// Fails if wasmtime rewords its error: see `HOSTCALL_FUEL_EXHAUSTED`.
#[test]
fn a_result_that_wasmtime_refuses_to_copy_reads_as_output() {
    in_a_guest_runtime(async {
        let huge = guest(ok(0, 20 << 20)).pages(400).without_sdk();
        let report = run(&huge, &limits(60_000)).await;
        assert_failed(&report, FailureReason::Output, "output limit");
    });
}
