//! The limit against simulated servers, and the verdicts on failed requests.

use hourhand_admin::samples::name;
use hourhand_sandbox::Delivery::{self, Answered, Busy, Dropped, TimedOut, TurnedAway, Unsent};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

struct Scene {
    server: Server,
    now: Monotonic,
}

/// What a backlog met, in seconds.
#[derive(Debug)]
struct Drained {
    /// Its time, as a multiple of the least possible.
    ratio: f64,
    longest_wait: f64,
    longest_request: f64,
}

impl Scene {
    fn new() -> Self {
        Self {
            server: Server::default(),
            now: monotonic(),
        }
    }

    /// The most that each kind may start, if it has so many claimed jobs.
    fn shares<const N: usize>(&mut self, kinds: [(&str, u32); N], fixed: Option<u32>) -> [u32; N] {
        let kinds = kinds.map(|(kind, busy)| (name(kind), busy));
        let mut wants = kinds.each_ref().map(|(kind, busy)| Want {
            kind,
            weight: 1,
            busy: *busy,
            most: 128 - busy,
            manifest: kind.as_str(),
        });
        self.server.share(
            &mut wants,
            kinds.iter().map(|(_, busy)| busy).sum(),
            fixed,
            self.now,
        );
        kinds
            .each_ref()
            .map(|(kind, _)| wants.iter().find(|want| want.kind == kind).unwrap().most)
    }

    fn end(&mut self, request: &Request, delivery: Delivery) -> Verdict {
        let why = (delivery != Answered).then(|| "why".to_owned());
        self.server.end(
            request,
            Some(End {
                delivery,
                why,
                timeout: TIMEOUT,
                requires_outcome: true,
            }),
            self.now,
        )
    }

    fn request(&mut self, record: u64, delivery: Delivery) -> Verdict {
        self.now += Duration::from_millis(1);
        let request = self.server.begin(&name("k"), "k", record, self.now);
        self.end(&request, delivery)
    }

    /// Runs jobs on a server with a queue and so many workers. `work` has the seconds of each job.
    fn drain(
        &mut self,
        kind: &str,
        workers: usize,
        jobs: u64,
        work: impl Fn(u64) -> f64,
    ) -> Drained {
        let (began, mut free_at, mut open) = (self.now, vec![self.now; workers], BTreeMap::new());
        let (mut left, mut longest_wait, mut longest_request) = (0..jobs, 0.0_f64, 0.0_f64);
        loop {
            let [share] = self.shares([(kind, open.len() as u32)], None);
            for job in left.by_ref().take(share as usize) {
                let worker = free_at.iter_mut().min().unwrap();
                let wait = worker.saturating_duration_since(self.now).as_secs_f64();
                *worker = self.now + Duration::from_secs_f64(wait + work(job));
                (longest_wait, longest_request) = (
                    longest_wait.max(wait),
                    longest_request.max(wait + work(job)),
                );
                open.insert(
                    (*worker, job),
                    self.server.begin(&name(kind), kind, job, self.now),
                );
            }
            let Some(((at, _), request)) = open.pop_first() else {
                break;
            };
            self.now = at;
            self.end(&request, Answered);
        }
        let least = (0..jobs).map(work).sum::<f64>() / workers as f64;
        Drained {
            ratio: (self.now - began).as_secs_f64() / least,
            longest_wait,
            longest_request,
        }
    }
}

/// Exponentially distributed, with a mean of 1.
fn varying(job: u64) -> f64 {
    let mixed = (job + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mixed = (mixed ^ (mixed >> 31)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    -(mixed as f64 / u64::MAX as f64).ln()
}

#[test]
fn few_workers_are_kept_busy_and_their_queue_short() {
    for seconds in [0.1, 1.0, 5.0, 11.0, 14.0, 25.0] {
        let seen = Scene::new().drain("k", 2, 1_000, |_| seconds);
        assert!(
            seen.ratio < 1.01 && seen.longest_wait < 2.1 * seconds,
            "{seconds}: {seen:?}"
        );
        assert!(
            seen.longest_request < TIMEOUT.as_secs_f64(),
            "{seconds}: {seen:?}"
        );
    }
    let seen = Scene::new().drain("k", 2, 1_000, varying);
    assert!(seen.ratio < 1.05 && seen.longest_request < 20.0, "{seen:?}");
    let cold = Scene::new().drain("k", 2, 1_000, |job| if job < 2 { 3.0 } else { 0.1 });
    assert!(cold.longest_wait < 3.0, "{cold:?}");
}

#[test]
fn many_workers_are_used_however_much_the_jobs_vary() {
    let two_sorts = |job| if varying(job) < 0.5 { 0.01 } else { 2.0 };
    let slower_later = |job| if job < 1_000 { 0.1 } else { 1.0 };
    for (sort, work) in [|_| 1.0, varying, two_sorts, slower_later]
        .into_iter()
        .enumerate()
    {
        let seen = Scene::new().drain("k", 32, 20_000, work);
        assert!(seen.ratio < 1.5, "{sort}: {seen:?}");
    }
}

#[test]
fn slow_jobs_do_not_fill_a_limit_that_quick_ones_have_raised() {
    let mut scene = Scene::new();
    scene.drain("quick", 2, 5_000, |_| 0.000_5);
    assert!(scene.shares([("quick", 0)], None)[0] > 50);
    let seen = scene.drain("slow", 2, 200, |_| 1.0);
    assert!(seen.longest_wait < 2.1, "{seen:?}");
}

#[test]
fn kinds_share_one_limit_and_long_jobs_leave_a_place() {
    let mut scene = Scene::new();
    assert_eq!(
        scene.shares([("a", 0), ("b", 0), ("c", 0)], None),
        [2, 2, 2]
    );
    assert_eq!(scene.shares([("a", 4), ("b", 0)], Some(10)), [6, 6]);
    let _open = [1, 2].map(|record| scene.server.begin(&name("a"), "a", record, scene.now));
    assert_eq!(
        scene.shares([("a", 2), ("b", 0), ("c", 0)], None),
        [0, 0, 0]
    );
    scene.now += Duration::from_secs(1);
    assert_eq!(
        scene.shares([("a", 2), ("b", 0), ("c", 0)], None),
        [0, 1, 1]
    );
    assert_eq!(scene.shares([("a", 2), ("b", 0)], Some(2)), [0, 0]);
}

#[test]
fn in_an_outage_one_job_probes_and_a_full_receiver_gets_a_pause() {
    let mut scene = Scene::new();
    assert_eq!(
        [scene.request(1, Unsent), scene.request(1, Unsent)],
        [Verdict::Waits; 2]
    );
    assert_eq!(scene.shares([("k", 0), ("other", 0)], Some(9)), [0, 9]);
    scene.now += Duration::from_secs(1);
    assert_eq!(
        [0, 1].map(|busy| scene.shares([("k", busy)], Some(9))),
        [[1], [0]]
    );
    assert_eq!(scene.request(1, Busy), Verdict::Waits);
    for (seconds, share) in [(0, 0), (1, 1), (5, 9)] {
        scene.now += Duration::from_secs(seconds);
        assert_eq!(scene.shares([("k", 0)], Some(9)), [share]);
    }
}

#[test]
fn a_job_is_blamed_only_if_others_get_through() {
    let aside = |seconds| Verdict::StepsAside(Duration::from_secs(seconds));
    for (delivery, own) in [(TurnedAway, Verdict::NeverLast), (Dropped, Verdict::Counts)] {
        let mut scene = Scene::new();
        assert_eq!(
            [1; 8].map(|record| scene.request(record, delivery)),
            [1, 2, 4, 8, 16, 32, 60, 60].map(aside)
        );
        scene.request(2, Answered);
        assert_eq!(scene.request(1, delivery), own);
    }
    let mut scene = Scene::new();
    assert_eq!(
        [1; 5].map(|record| scene.request(record, TimedOut)),
        [Verdict::Counts; 5]
    );
    assert_eq!(scene.shares([("k", 0)], None), [2]);
    scene.request(2, TimedOut);
    assert_eq!(scene.shares([("k", 0)], None), [0]);
}

#[test]
fn a_kind_that_fails_beside_one_that_works_is_no_outage() {
    let mut scene = Scene::new();
    let fail = |scene: &mut Scene, record| {
        let request = scene.server.begin(&name("bad"), "k", record, scene.now);
        scene.end(&request, TurnedAway);
        scene.server.trouble("k").is_some()
    };
    assert_eq!([1, 2].map(|record| fail(&mut scene, record)), [false, true]);
    assert_eq!(
        scene.server.opens_at(scene.now),
        Some(scene.now + Duration::from_millis(200))
    );
    scene.request(3, Answered);
    assert_eq!([4, 5, 6].map(|record| fail(&mut scene, record)), [false; 3]);
    scene.now += Duration::from_secs(10);
    assert_eq!([7, 8].map(|record| fail(&mut scene, record)), [false, true]);
}
