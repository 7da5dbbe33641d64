//! The limit against simulated servers, and the pauses of an outage.

use hourhand_core::names::JobId;
use hourhand_fleet::samples::name;
use hourhand_sandbox::WebhookDeliveryStatus::{
    self, Answered, Busy, Rejected, TimedOut, Unknown, Unsent,
};

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

struct WebhookSimulation {
    server: WebhookServerState,
    now: Monotonic,
    requires_outcome: bool,
    is_retry: bool,
    often_failed_job: Option<JobId>,
}

/// Measurements of a simulated backlog. Times are in seconds.
#[derive(Debug)]
struct BacklogDrainStats {
    /// The total time, as a multiple of the shortest possible.
    ratio: f64,
    longest_wait: f64,
    longest_request: f64,
}

impl WebhookSimulation {
    fn new() -> Self {
        Self {
            server: WebhookServerState::default(),
            now: monotonic(),
            requires_outcome: true,
            is_retry: false,
            often_failed_job: None,
        }
    }

    /// How many jobs each kind may start, given its number of claimed jobs.
    fn max_starts<const N: usize>(
        &mut self,
        kinds: [(&str, u32); N],
        fixed_limit: Option<u32>,
    ) -> [u32; N] {
        let kinds = kinds.map(|(kind, claimed)| (name(kind), claimed));
        let mut demands = kinds.each_ref().map(|(kind, claimed)| WebhookKindDemand {
            kind,
            weight: 1,
            claimed: *claimed,
            max_jobs: 128 - claimed,
            manifest: kind.as_str(),
        });

        self.server.allocate_capacity(
            &mut demands,
            kinds.iter().map(|(_, claimed)| claimed).sum(),
            fixed_limit,
            self.now,
        );

        kinds.each_ref().map(|(kind, _)| {
            demands
                .iter()
                .find(|demand| demand.kind == kind)
                .unwrap()
                .max_jobs
        })
    }

    fn end_request(
        &mut self,
        request: &OpenWebhookRequest,
        delivery: WebhookDeliveryStatus,
    ) -> bool {
        let end = WebhookRequestResult {
            delivery,
            error: (delivery != Answered).then(|| "why".to_owned()),
            timeout: TIMEOUT,
            requires_outcome: self.requires_outcome,
            is_retry: self.is_retry,
            is_free_failure: matches!(delivery, Rejected | Unknown),
            often_failed_job: self.often_failed_job.clone(),
        };
        self.server.end_request(request, Some(end), self.now)
    }

    fn send_request(&mut self, delivery: WebhookDeliveryStatus) -> bool {
        self.now += Duration::from_millis(1);
        let request = self.server.begin_request(&name("k"), "k", self.now);
        self.end_request(&request, delivery)
    }

    /// How many jobs of the kind `k` may start.
    fn capacity(&mut self) -> u32 {
        self.max_starts([("k", 0)], Some(9))[0]
    }

    /// Lets an outage last 200 seconds. Returns how many jobs were sent after its first one.
    fn jobs_sent_in_outage(&mut self, probe: &WebhookProbeResult) -> usize {
        self.send_request(Unknown);

        let mut sent = 0;
        for _ in 0..200 {
            self.now += Duration::from_secs(1);
            if self.capacity() == 0 {
                continue;
            }

            let request = self.server.begin_request(&name("k"), "k", self.now);
            assert!(request.needs_probe);
            let is_held = self
                .server
                .record_probe("k", probe.clone(), self.now)
                .is_some();
            self.end_request(&request, if is_held { Unsent } else { Unknown });
            sent += usize::from(!is_held);
        }
        sent
    }

    /// Runs jobs on a server with a queue and so many workers. `work` has the seconds of each job.
    fn drain(
        &mut self,
        kind: &str,
        workers: usize,
        jobs: u64,
        work: impl Fn(u64) -> f64,
    ) -> BacklogDrainStats {
        let began = self.now;
        let mut free_at = vec![self.now; workers];
        let mut open = BTreeMap::new();
        let mut left = 0..jobs;
        let mut longest_wait = 0.0_f64;
        let mut longest_request = 0.0_f64;

        loop {
            let [share] = self.max_starts([(kind, open.len() as u32)], None);
            for job in left.by_ref().take(share as usize) {
                let worker = free_at.iter_mut().min().unwrap();
                let wait = worker.saturating_duration_since(self.now).as_secs_f64();
                *worker = self.now + Duration::from_secs_f64(wait + work(job));
                longest_wait = longest_wait.max(wait);
                longest_request = longest_request.max(wait + work(job));

                let request = self.server.begin_request(&name(kind), kind, self.now);
                open.insert((*worker, job), request);
            }

            let Some(((at, _), request)) = open.pop_first() else {
                break;
            };
            self.now = at;
            self.end_request(&request, Answered);
        }

        let shortest = (0..jobs).map(work).sum::<f64>() / workers as f64;
        BacklogDrainStats {
            ratio: (self.now - began).as_secs_f64() / shortest,
            longest_wait,
            longest_request,
        }
    }
}

/// Exponentially distributed, with a mean of 1.
fn random_duration(job: u64) -> f64 {
    let mixed = (job + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let mixed = (mixed ^ (mixed >> 31)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    -(mixed as f64 / u64::MAX as f64).ln()
}

#[test]
fn few_workers_are_kept_busy_and_their_queue_short() {
    for seconds in [0.1, 1.0, 5.0, 11.0, 14.0, 25.0] {
        let stats = WebhookSimulation::new().drain("k", 2, 1_000, |_| seconds);
        assert!(
            stats.ratio < 1.01 && stats.longest_wait < 2.1 * seconds,
            "{seconds}: {stats:?}"
        );
        assert!(
            stats.longest_request < TIMEOUT.as_secs_f64(),
            "{seconds}: {stats:?}"
        );
    }

    let stats = WebhookSimulation::new().drain("k", 2, 1_000, random_duration);
    assert!(
        stats.ratio < 1.05 && stats.longest_request < 20.0,
        "{stats:?}"
    );

    let cold = WebhookSimulation::new().drain("k", 2, 1_000, |job| if job < 2 { 3.0 } else { 0.1 });
    assert!(cold.longest_wait < 3.0, "{cold:?}");
}

#[test]
fn many_workers_are_used_however_much_the_jobs_vary() {
    let two_sorts = |job| {
        if random_duration(job) < 0.5 {
            0.01
        } else {
            2.0
        }
    };
    let slower_later = |job| if job < 1_000 { 0.1 } else { 1.0 };
    for (sort, work) in [|_| 1.0, random_duration, two_sorts, slower_later]
        .into_iter()
        .enumerate()
    {
        let stats = WebhookSimulation::new().drain("k", 32, 20_000, work);
        assert!(stats.ratio < 1.5, "{sort}: {stats:?}");
    }
}

#[test]
fn slow_jobs_do_not_fill_a_limit_that_quick_ones_have_raised() {
    let mut scene = WebhookSimulation::new();
    scene.drain("quick", 2, 5_000, |_| 0.000_5);
    assert!(scene.max_starts([("quick", 0)], None)[0] > 50);

    let stats = scene.drain("slow", 2, 200, |_| 1.0);
    assert!(stats.longest_wait < 2.1, "{stats:?}");
}

#[test]
fn kinds_share_one_limit_and_long_jobs_leave_a_place() {
    let mut scene = WebhookSimulation::new();
    assert_eq!(
        scene.max_starts([("a", 0), ("b", 0), ("c", 0)], None),
        [2, 2, 2]
    );
    assert_eq!(scene.max_starts([("a", 4), ("b", 0)], Some(10)), [6, 6]);

    let _open = [1, 2].map(|_| scene.server.begin_request(&name("a"), "a", scene.now));
    assert_eq!(
        scene.max_starts([("a", 2), ("b", 0), ("c", 0)], None),
        [0, 0, 0]
    );

    scene.now += Duration::from_secs(1);
    assert_eq!(
        scene.max_starts([("a", 2), ("b", 0), ("c", 0)], None),
        [0, 1, 1]
    );
    assert_eq!(scene.max_starts([("a", 2), ("b", 0)], Some(2)), [0, 0]);
}

#[test]
fn without_a_connection_one_job_tries_and_a_full_receiver_gets_a_pause() {
    let mut scene = WebhookSimulation::new();
    scene.send_request(Unsent);
    scene.send_request(Unsent);
    assert_eq!(scene.max_starts([("k", 0), ("other", 0)], Some(9)), [0, 9]);

    scene.now += Duration::from_secs(1);
    assert_eq!(scene.capacity(), 1);
    assert_eq!(scene.max_starts([("k", 1)], Some(9)), [0]);

    scene.send_request(Busy);
    for (seconds, places) in [(0, 0), (1, 1), (5, 9)] {
        scene.now += Duration::from_secs(seconds);
        assert_eq!(scene.capacity(), places);
    }
}

#[test]
fn a_good_probe_ends_an_outage_and_an_older_answer_does_not() {
    let mut scene = WebhookSimulation::new();
    let older = scene.server.begin_request(&name("k"), "k", scene.now);
    scene.send_request(Unknown);
    scene.end_request(&older, Answered);
    assert_eq!(scene.capacity(), 1);

    assert_eq!(
        scene
            .server
            .record_probe("k", WebhookProbeResult::Up, scene.now),
        None
    );
    assert_eq!(scene.capacity(), 9);
}

#[test]
fn the_answer_to_probes_decides_how_often_a_job_is_sent() {
    for (probe, sent) in [
        (WebhookProbeResult::Unanswered("no response".to_owned()), 0),
        (WebhookProbeResult::Rejected("status 502".to_owned()), 3),
        (WebhookProbeResult::Inconclusive, 105),
    ] {
        assert_eq!(
            WebhookSimulation::new().jobs_sent_in_outage(&probe),
            sent,
            "{probe:?}"
        );
    }
}

#[test]
fn a_job_that_is_refused_alone_steps_aside_ever_more_rarely() {
    let mut scene = WebhookSimulation::new();
    let steps_aside = Vec::from_iter((1..100).filter(|_| scene.send_request(Busy)));
    assert_eq!(steps_aside, [8, 16, 32, 64]);
}

#[test]
fn a_job_that_keeps_failing_for_free_is_named_until_it_gets_an_answer() {
    let mut scene = WebhookSimulation::new();
    let stuck = |scene: &WebhookSimulation| {
        scene.server.kinds[&name("k")]
            .stuck_job(scene.now)
            .map(str::to_owned)
    };

    let id = JobId::new("j7").ok();
    for (job, delivery, expected) in [
        (id.clone(), Rejected, Some("job j7 keeps failing: why")),
        (None, Answered, Some("job j7 keeps failing: why")),
        (id, Answered, None),
    ] {
        scene.often_failed_job = job;
        scene.send_request(delivery);
        assert_eq!(stuck(&scene).as_deref(), expected);
    }
}

#[test]
fn without_require_outcome_no_probe_is_needed_and_retries_show_no_outage() {
    let mut scene = WebhookSimulation::new();
    scene.requires_outcome = false;
    scene.send_request(TimedOut);

    scene.is_retry = true;
    scene.send_request(TimedOut);
    assert_eq!(scene.capacity(), 9);

    scene.is_retry = false;
    scene.send_request(TimedOut);
    assert_eq!(scene.capacity(), 0);
    assert!(
        !scene
            .server
            .begin_request(&name("k"), "k", scene.now)
            .needs_probe
    );
}
