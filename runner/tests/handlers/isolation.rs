//! Nothing passes from one job to the next: by a guest that leaves marks in its statics, in a borrow, all over its
//! memory and in a directory, and looks for those of others, in slots that are used again and again.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::grants::{DirGrant, Grants};
use hourhand_sandbox::{
    AttemptGrantsAndServices, GuestJob, HandlerModule, JobLimits, JobLog, Sandbox, StopSignal,
};
use serde_json::{Value, json};

use crate::own_process::in_its_own_process;
use hourhand_harness::guests::guest;
use hourhand_harness::not_tried::not_tried;
use hourhand_harness::size::small_or_full;
use hourhand_test_guests::{in_a_guest_runtime, with_shared_cache};

/// Jobs at once, each in a slot of the pool.
const SLOTS: u32 = 4;

fn sandbox() -> Arc<Sandbox> {
    Sandbox::new(with_shared_cache(SLOTS)).expect("a sandbox")
}

fn module(sandbox: &Sandbox, name: &str) -> HandlerModule {
    sandbox
        .load(name, &fs::read(guest(name)).expect("read the module"))
        .expect("loads")
}

async fn run(
    sandbox: &Sandbox,
    module: &HandlerModule,
    kind: &str,
    payload: &Value,
    grants: Grants,
) -> SandboxOutcome {
    let job = GuestJob {
        id: format!("j{payload}").chars().take(50).collect(),
        kind: kind.to_owned(),
        queue: kind.to_owned(),
        attempt: 1,
        max_attempts: 1,
        payload: payload.to_string().into(),
        ..GuestJob::default()
    };
    let log = Arc::new(JobLog::new(1_000));
    let offer = AttemptGrantsAndServices {
        grants: Arc::new(grants),
        ..AttemptGrantsAndServices::default()
    };
    sandbox
        .run_with(
            module,
            job,
            &JobLimits::default(),
            offer,
            StopSignal::new(),
            log,
        )
        .await
        .outcome
}

fn found(end: SandboxOutcome) -> Value {
    match end {
        SandboxOutcome::Completed(result) => serde_json::from_slice(&result).expect("JSON"),
        other => panic!("it did not complete: {other:?}"),
    }
}

fn nothing() -> Value {
    json!({
        "statics": false, "borrowed": false, "in_memory": 0, "grown_dirty": 0, "environment": {}, "arguments": 0, "scratch": []
    })
}

#[test]
fn many_jobs_in_four_slots_find_nothing_of_each_other() {
    find_nothing_of_each_other(small_or_full(500, 10_000));
}

/// Where the machine has swap: pages that are not there when a slot is made clean were once left as they were.
#[test]
#[allow(clippy::print_stderr, reason = "why it does not run")]
fn jobs_find_nothing_of_each_other_while_their_memory_is_swapped_out() {
    if fs::read_to_string("/proc/swaps")
        .unwrap_or_default()
        .lines()
        .count()
        < 2
    {
        not_tried("this machine has no swap");
        return;
    }
    in_its_own_process(
        "isolation::jobs_find_nothing_of_each_other_while_their_memory_is_swapped_out",
        || {
            let done = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !done.load(Relaxed) {
                        swap_out();
                    }
                });
                find_nothing_of_each_other(small_or_full(500, 1_000));
                done.store(true, Relaxed);
            });
            let status = fs::read_to_string("/proc/self/status").unwrap();
            let swapped = status
                .lines()
                .find_map(|line| line.strip_prefix("VmSwap:"))
                .unwrap();
            assert!(
                !swapped.trim().starts_with("0 "),
                "something was swapped out"
            );
        },
    );
}

/// Has the system swap out all of this process's own memory that can be written to.
fn swap_out() {
    const PAGEOUT: libc::c_int = 21;
    for line in fs::read_to_string("/proc/self/maps").unwrap().lines() {
        let mut parts = line.split_whitespace();
        let (range, access) = (parts.next().unwrap(), parts.next().unwrap());
        let (start, end) = range.split_once('-').unwrap();
        let of = |text| usize::from_str_radix(text, 16).unwrap();
        if access.starts_with("rw") {
            // SAFETY: it changes where pages are, not what is in them. Where the mapping has gone meanwhile, it fails.
            unsafe { libc::madvise(of(start) as *mut _, of(end) - of(start), PAGEOUT) };
        }
    }
}

fn find_nothing_of_each_other(jobs: u64) {
    in_a_guest_runtime(async {
        let sandbox = sandbox();
        let (residue, other) = (module(&sandbox, "residue"), module(&sandbox, "echo"));
        let (next, looked, panicked) = (
            Arc::new(AtomicU64::new(0)),
            AtomicU64::new(0),
            AtomicU64::new(0),
        );
        let (looked, panicked) = (Arc::new(looked), Arc::new(panicked));
        let mut hands = tokio::task::JoinSet::new();
        for _ in 0..SLOTS {
            let (sandbox, residue, other) = (Arc::clone(&sandbox), residue.clone(), other.clone());
            let (next, looked, panicked) = (
                Arc::clone(&next),
                Arc::clone(&looked),
                Arc::clone(&panicked),
            );
            hands.spawn(async move {
                loop {
                    let number = next.fetch_add(1, Relaxed);
                    if number >= jobs {
                        return;
                    }
                    // A slot that another module had is as clean as one of its own.
                    if number % 7 == 3 {
                        run(&sandbox, &other, "echo", &json!("other"), Grants::default()).await;
                    }
                    let panics = number % 5 == 0;
                    let payload = json!({"number": number + 1, "panics": panics});
                    match run(&sandbox, &residue, "residue", &payload, Grants::default()).await {
                        SandboxOutcome::Failed {
                            reason: FailureReason::Panic,
                            message,
                            ..
                        } if panics => {
                            assert!(message.contains("with the borrow taken"), "{message}");
                            panicked.fetch_add(1, Relaxed);
                        }
                        end => {
                            assert_eq!(found(end), nothing(), "job {number}");
                            looked.fetch_add(1, Relaxed);
                        }
                    }
                }
            });
        }
        hands.join_all().await;
        assert_eq!(
            (looked.load(Relaxed), panicked.load(Relaxed)),
            (jobs / 5 * 4, jobs / 5)
        );
        assert!(sandbox.is_pooled(), "the slots are those of the pool");
    });
}

#[test]
fn grants_of_one_job_do_not_leak_to_the_next() {
    in_a_guest_runtime(async {
        let sandbox = sandbox();
        let residue = module(&sandbox, "residue");
        let dir = tempfile::tempdir().unwrap();
        let lent = || Grants {
            env: vec![("TOKEN".to_owned(), "hush".to_owned())],
            dirs: vec![DirGrant {
                host: dir.path().canonicalize().unwrap(),
                guest: "/scratch".to_owned(),
                writable: true,
            }],
            ..Grants::default()
        };
        let with = json!({"number": 1, "scratch": "/scratch"});
        let first = found(run(&sandbox, &residue, "residue", &with, lent()).await);
        assert_eq!(first["environment"], json!({"TOKEN": "hush"}));
        assert_eq!(first["scratch"], json!([]));
        // What it wrote is the operator's directory's, and there for whoever is lent the same.
        let files: BTreeSet<String> = fs::read_dir(dir.path())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        assert_eq!(files, BTreeSet::from(["1".to_owned()]));
        let second = json!({"number": 2, "scratch": "/scratch"});
        assert_eq!(
            found(run(&sandbox, &residue, "residue", &second, lent()).await)["scratch"],
            json!(["1"])
        );
        // Without a grant, there is no directory.
        assert_eq!(
            found(
                run(
                    &sandbox,
                    &residue,
                    "residue",
                    &json!({"number": 3}),
                    Grants::default()
                )
                .await
            ),
            nothing()
        );
        let end = run(&sandbox, &residue, "residue", &with, Grants::default()).await;
        assert!(
            matches!(
                end,
                SandboxOutcome::Failed {
                    reason: FailureReason::Error,
                    ..
                }
            ),
            "no such folder: {end:?}"
        );
        // A read-only directory cannot be written, and a missing one is named.
        let mut read = lent();
        read.dirs[0].writable = false;
        let end = run(
            &sandbox,
            &residue,
            "residue",
            &json!({"number": 4, "scratch": "/scratch"}),
            read,
        )
        .await;
        assert!(
            matches!(
                end,
                SandboxOutcome::Failed {
                    reason: FailureReason::Error,
                    ..
                }
            ),
            "read only: {end:?}"
        );
        let gone = dir.path().join("gone");
        let mut grants = lent();
        grants.dirs[0].host = gone.clone();
        let end = run(&sandbox, &residue, "residue", &with, grants).await;
        let SandboxOutcome::Failed { message, .. } = end else {
            panic!("{end:?}")
        };
        assert!(message.contains(gone.to_str().unwrap()), "{message}");
    });
}
