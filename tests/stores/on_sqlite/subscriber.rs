//! Wake-ups across processes, and the cost of a subscription.

use std::path::Path;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use hourhand_core::clock::{HostClock, SystemClock, monotonic};
use hourhand_store::{EnqueueJobs, Store, WakeSignal, WakeSignalSource};

use crate::child::{Child, is_stopped, run, say};
use crate::support::{PATIENCE, quick_store, tell};
use conformance::fixture::job;

const SIGNALS: usize = 20;
/// The shortest pause between two polls of a subscriber.
const POLL_EVERY_US: u64 = 40_000;
/// How long an idle store is measured.
const WATCHED: Duration = Duration::from_secs(2);

/// Enqueues a job to a new lane for each line that it gets, and prints when that was done.
pub(crate) fn enqueuer(file: &Path, nudges: &Receiver<()>) {
    run(async {
        let store = quick_store(file);
        store.identity().await.expect("open");
        say("ready");
        for number in 0.. {
            if nudges.recv().is_err() {
                return;
            }
            store
                .enqueue(&[job(&format!("kind{number}"))])
                .await
                .expect("taken");
            say(&SystemClock.boot_us().to_string());
        }
    });
}

/// An enqueue by another process and its wake-up here, in microseconds since the boot.
#[derive(Debug)]
struct Signal {
    asked_us: u64,
    enqueued_us: u64,
    arrived_us: u64,
}

/// Whether two wake-ups came sooner than polling alone can bring them. The second job is enqueued after the first wake-up, so it
/// would need the next poll.
fn outran_polling(signals: &[Signal]) -> bool {
    signals
        .windows(2)
        .any(|pair| pair[1].arrived_us - pair[0].asked_us < POLL_EVERY_US)
}

/// Lets another process enqueue one job after the other: at least [`SIGNALS`], and until they are enough.
async fn signals(are_enough: impl Fn(&[Signal]) -> bool) -> Vec<Signal> {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let store = quick_store(&file);
    let mut wakes = store.wakes();
    assert_eq!(wakes.recv().await, Some(WakeSignal::Missed));
    let mut child = Child::start("enqueuer", &file);
    child.expect("ready");
    let (mut signals, until) = (Vec::new(), monotonic() + 4 * PATIENCE);
    while signals.len() < SIGNALS || !are_enough(&signals) {
        assert!(
            monotonic() < until,
            "not enough after {} signals: {:?}",
            signals.len(),
            signals.last()
        );
        let asked_us = SystemClock.boot_us();
        child.nudge();
        let wake = tokio::time::timeout(PATIENCE, wakes.recv())
            .await
            .expect("a wake-up");
        let arrived_us = SystemClock.boot_us();
        let Some(WakeSignal::Due { lane, .. }) = wake else {
            panic!("{wake:?}")
        };
        assert_eq!(lane.kind.as_str(), format!("kind{}", signals.len()));
        let enqueued_us = child.line().expect("it says when").parse().expect("a time");
        signals.push(Signal {
            asked_us,
            enqueued_us,
            arrived_us,
        });
    }
    signals
}

fn tell_delays(how: &str, signals: &[Signal]) {
    let mut delays: Vec<u64> = signals
        .iter()
        .map(|it| it.arrived_us.saturating_sub(it.enqueued_us))
        .collect();
    delays.sort_unstable();
    tell(&format!(
        "{how}: median {} us, slowest {} us",
        delays[delays.len() / 2],
        delays[delays.len() - 1]
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_enqueue_by_another_process_wakes() {
    tell_delays("told by the file system", &signals(outran_polling).await);
}

/// Disables inotify for this thread and those that it starts.
fn without_inotify() {
    const ALLOW: libc::sock_filter = libc::sock_filter {
        code: 0x06,
        jt: 0,
        jf: 0,
        k: libc::SECCOMP_RET_ALLOW,
    };
    const REFUSE: libc::sock_filter = libc::sock_filter {
        code: 0x06,
        jt: 0,
        jf: 0,
        k: libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32,
    };
    // Loads the number of the system call, and refuses one of them.
    let mut filter = [
        libc::sock_filter {
            code: 0x20,
            jt: 0,
            jf: 0,
            k: 0,
        },
        libc::sock_filter {
            code: 0x15,
            jt: 0,
            jf: 1,
            k: libc::SYS_inotify_init1 as u32,
        },
        REFUSE,
        ALLOW,
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: the program outlives the calls, which affect this thread alone and those that it starts.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
        assert_eq!(
            libc::prctl(
                libc::PR_SET_SECCOMP,
                libc::SECCOMP_MODE_FILTER,
                &raw const program
            ),
            0
        );
        assert_eq!(libc::inotify_init1(0), -1, "there is no inotify");
    }
}

#[test]
fn an_enqueue_by_another_process_wakes_without_inotify_too() {
    let listening = std::thread::spawn(|| {
        without_inotify();
        run(async {
            let polled = signals(|_| true).await;
            assert!(
                !outran_polling(&polled),
                "the subscriber polls more often than these tests know: {polled:?}"
            );
            tell_delays("without inotify", &polled);
        });
    });
    listening.join().expect("it wakes");
}

/// Subscribes to an idle store, and prints what that costs, in microseconds of processor time.
pub(crate) fn idler(file: &Path) {
    let spent = || {
        // SAFETY: all of a rusage may be zero, and the call fills it.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            assert_eq!(libc::getrusage(libc::RUSAGE_SELF, &raw mut usage), 0);
            usage
        };
        let us = |time: libc::timeval| time.tv_sec * 1_000_000 + time.tv_usec;
        us(usage.ru_utime) + us(usage.ru_stime)
    };
    run(async {
        let store = quick_store(file);
        let mut wakes = store.wakes();
        store.enqueue(&[job("a")]).await.expect("taken");
        while let Ok(Some(_)) = tokio::time::timeout(Duration::from_millis(200), wakes.recv()).await
        {
        }
        let before = spent();
        tokio::time::sleep(WATCHED).await;
        say(&(spent() - before).to_string());
        while !is_stopped() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
}

#[test]
#[ignore = "it measures CPU time: make cost"]
fn a_listener_of_an_idle_store_costs_next_to_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut child = Child::start("idler", &folder.path().join("jobs.db"));
    let spent: u64 = child
        .line()
        .expect("it measures")
        .parse()
        .expect("a number");
    child.stop();
    let part = spent as f64 / WATCHED.as_micros() as f64;
    tell(&format!(
        "an idle store with a listener: {:.2} % of a core",
        100.0 * part
    ));
    assert!(part < 0.1, "{spent} us");
}
