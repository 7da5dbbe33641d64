//! The JSON of counts and runners.
//!
//! `overdue` counts jobs that have been due for a second and have not started. A queue is `served` if a live runner
//! serves one of its kinds and takes jobs from it.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::database_wait::KindsWaitingForDatabase;
use hourhand_fleet::differences::{VersionDifference, find_version_differences};
use hourhand_fleet::liveness::{is_live, is_queue_served};
use hourhand_fleet::origin_wait::KindsWaitingForWebhookServer;
use hourhand_fleet::report::{
    RejectedHandlerFile, ReportedKindVersion, RunnerReport, live_runners,
};
use hourhand_fleet::work::RunnerWorkload;
use hourhand_store::operate::counts::OVERDUE_MS;
use hourhand_store::{
    BrokenModule, NamespaceCounts, QueueCounts, ReportsBySession, SessionSnapshot,
};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

/// All counts.
#[derive(Debug, Serialize)]
pub struct QueueAndRunnerStatsOut<'a> {
    /// Counts by queue, with those first that need attention.
    pub queues: Vec<QueueCountsOut<'a>>,
    /// Whether queues without waiting, running or dead jobs were left out.
    pub more_queues: bool,
    /// Index entries that name no job, in quarantine.
    pub quarantined: u64,
    /// All known runners.
    pub runners: Vec<RunnerOut<'a>>,
    /// Where the live runners differ.
    pub differences: Vec<VersionDifference>,
}

/// All runners.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Runners")]
pub struct RunnersOut<'a> {
    /// All known runners, by name.
    pub items: Vec<RunnerOut<'a>>,
    /// Always `null`, because the list is complete.
    pub cursor: Option<String>,
    /// Where the live runners differ.
    pub differences: Vec<VersionDifference>,
}

/// The counts of a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "QueueOut")]
pub struct QueueCountsOut<'a> {
    /// Name of the queue.
    #[schemars(with = "schema::NameSchema")]
    pub queue: &'a str,
    /// Jobs that are due later.
    pub scheduled: u64,
    /// Jobs that are due.
    pub ready: u64,
    /// Jobs that run.
    pub running: u64,
    /// Due jobs that wait for their key. They don't count as `ready`.
    pub blocked: u64,
    /// Dead letters.
    pub dead: u64,
    /// Completed jobs that are still kept.
    pub completed: u64,
    /// Ready jobs that have been due for a second or longer.
    pub overdue: u64,
    /// The earliest due time of all waiting jobs that are not blocked.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub oldest_due_at: Option<String>,
    /// Whether it is paused.
    pub paused: bool,
    /// Whether a live runner takes jobs from this queue.
    pub served: bool,
    /// Jobs ever enqueued.
    pub enqueued_total: u64,
    /// Jobs ever completed.
    pub completed_total: u64,
    /// Attempts ever failed.
    pub failed_total: u64,
    /// Dead letters that `dead_age`, `dead_count` or `dead_bytes` has removed.
    pub dead_dropped_total: u64,
}

/// A runner. If only its leases remain in the store, all keys that allow `null` are `null`.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Runner")]
pub struct RunnerOut<'a> {
    /// The runner's name.
    pub runner: Option<&'a str>,
    /// Identifies the runner from its start to its end.
    pub session: &'a str,
    /// Name of its machine.
    pub host: Option<&'a str>,
    /// Its process id.
    pub pid: Option<u32>,
    /// The version of Hourhand.
    pub version: Option<&'a str>,
    /// When it started.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub started_at: Option<String>,
    /// The last heartbeat.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub seen_at: Option<String>,
    /// Whether the last heartbeat is less than 10 s old.
    pub live: bool,
    /// The number of slots.
    pub concurrency: Option<u32>,
    /// Running jobs.
    pub running: Option<u32>,
    /// Prefetched jobs that are not due yet.
    pub held: Option<u32>,
    /// The kinds that it serves.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: &'a [Name],
    /// Whether it has stopped claiming.
    pub stopping: bool,
    /// Its lease, in milliseconds.
    pub lease_ms: Option<u64>,
    /// The queues that it takes jobs from. An empty list means all.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub queues: &'a [Name],
    /// The first 10 modules that it can't load.
    #[schemars(with = "Vec<schema::BrokenModuleSchema>")]
    pub broken: &'a [BrokenModule],
    /// The databases that kinds of this runner wait for.
    pub database_waits: Vec<KindsWaitingForDatabase>,
    /// The servers that webhooks of this runner wait for.
    pub origin_waits: Vec<KindsWaitingForWebhookServer>,
    /// Its maximum percentage of the jobs that other runners also serve; `null` without a limit.
    pub share: Option<u8>,
    /// The version of each kind; `null` if its report can't be read.
    #[schemars(with = "Option<BTreeMap<String, ReportedKindVersion>>")]
    pub versions: Option<BTreeMap<Name, ReportedKindVersion>>,
    /// The first 10 files that it can't load, although another version serves.
    pub refused: Vec<RejectedHandlerFile>,
    /// The number of the release that it serves.
    pub release: Option<u64>,
    /// Its attempts in the current and the previous minute, and its slots by kind; `null` if its report can't be read.
    pub work: Option<RunnerWorkload>,
}

impl<'a> QueueAndRunnerStatsOut<'a> {
    /// From counts and sessions that were read together.
    pub fn new(
        counts: &'a NamespaceCounts,
        sessions: &'a [SessionSnapshot],
        reports: &ReportsBySession,
    ) -> Self {
        let RunnersOut {
            items: runners,
            differences,
            ..
        } = runners_out(sessions, reports, counts.now_ms);
        let queues = counts
            .queues
            .iter()
            .map(|queue| QueueCountsOut::new(queue, sessions, counts.now_ms))
            .collect();

        Self {
            queues,
            more_queues: counts.left_out,
            quarantined: counts.orphans + counts.quarantined,
            runners,
            differences,
        }
    }
}

/// Sorts queues by the attention that they need: late jobs without a runner, late jobs (the oldest first), dead letters
/// (the most first), paused queues, and the others by name.
pub fn sort_queues_by_urgency(counts: &mut NamespaceCounts, sessions: &[SessionSnapshot]) {
    let now_ms = counts.now_ms;
    counts.queues.sort_by_cached_key(|queue| {
        (
            urgency_sort_key(queue, sessions, now_ms),
            queue.queue.clone(),
        )
    });
}

/// How urgently a queue needs attention. The most urgent queue sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueUrgency {
    /// From 0: late and not served, late, with dead letters, paused, none of these.
    pub category: u8,
    /// The rank within the category.
    pub tiebreaker: u64,
}

/// A queue's sort key for [`sort_queues_by_urgency`].
pub fn urgency_sort_key(
    queue: &QueueCounts,
    sessions: &[SessionSnapshot],
    now_ms: u64,
) -> QueueUrgency {
    let due_ms = queue.oldest_due_ms.unwrap_or(u64::MAX);
    let is_late = due_ms.saturating_add(OVERDUE_MS) <= now_ms;

    let (category, tiebreaker) = if is_late {
        let is_served = !queue.paused && is_queue_served(queue, sessions, now_ms);
        (u8::from(is_served), due_ms)
    } else if queue.dead > 0 {
        (2, u64::MAX - queue.dead)
    } else if queue.paused {
        (3, 0)
    } else {
        (4, 0)
    };
    QueueUrgency {
        category,
        tiebreaker,
    }
}

impl<'a> QueueCountsOut<'a> {
    /// One queue's counts at `now_ms`, the store's clock.
    pub fn new(counts: &'a QueueCounts, sessions: &[SessionSnapshot], now_ms: u64) -> Self {
        Self {
            queue: counts.queue.as_str(),
            scheduled: counts.scheduled,
            ready: counts.ready,
            running: counts.running,
            blocked: counts.blocked,
            dead: counts.dead,
            completed: counts.completed,
            overdue: counts.overdue,
            oldest_due_at: counts.oldest_due_ms.map(rfc3339),
            paused: counts.paused,
            served: is_queue_served(counts, sessions, now_ms),
            enqueued_total: counts.enqueued_total,
            completed_total: counts.completed_total,
            failed_total: counts.failed_total,
            dead_dropped_total: counts.dead_dropped_total,
        }
    }
}

/// The runners, by name.
pub fn runners_out<'a>(
    sessions: &'a [SessionSnapshot],
    reports: &ReportsBySession,
    now_ms: u64,
) -> RunnersOut<'a> {
    let mut items: Vec<_> = sessions
        .iter()
        .map(|session| {
            runner_out(
                session,
                RunnerReport::from_heartbeat(session, reports),
                now_ms,
            )
        })
        .collect();
    items.sort_by(|a, b| (a.runner, a.session).cmp(&(b.runner, b.session)));

    RunnersOut {
        items,
        cursor: None,
        differences: find_version_differences(&live_runners(sessions, reports, now_ms)),
    }
}

fn runner_out(
    session: &SessionSnapshot,
    report: Option<RunnerReport>,
    now_ms: u64,
) -> RunnerOut<'_> {
    let info = session.info.as_ref();
    let started_ms = info.map_or(0, |info| info.started_ms);
    let has_report = report.is_some();
    let report = report.unwrap_or_default();

    RunnerOut {
        runner: info.map(|info| info.name.as_str()),
        session: &session.session.0,
        host: info.map(|info| info.host.as_str()),
        pid: info.map(|info| info.pid),
        version: info.map(|info| info.version.as_str()),
        started_at: (started_ms > 0).then(|| rfc3339(started_ms)),
        seen_at: (session.beat_ms > 0).then(|| rfc3339(session.beat_ms)),
        live: is_live(session, now_ms),
        concurrency: info.map(|info| info.concurrency),
        running: info.map(|info| info.running),
        held: info.map(|info| info.held),
        kinds: info.map_or(&[], |info| &info.kinds),
        stopping: info.is_some_and(|info| info.stopping),
        lease_ms: (session.lease_ms > 0).then_some(session.lease_ms),
        queues: info.map_or(&[], |info| &info.queues),
        broken: info.map_or(&[], |info| &info.broken),
        origin_waits: report.origins,
        database_waits: report.databases,
        share: info.and_then(|info| info.share),
        release: report.release.and_then(|release| release.serves),
        refused: report.refused,
        work: has_report.then_some(report.work),
        versions: has_report.then_some(report.versions),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::liveness::{LIVENESS_TIMEOUT_MS, is_served};
    use hourhand_fleet::samples::{NOW, counts, name, session};

    use super::*;

    #[test]
    fn the_json_of_stats_has_every_field_in_its_order() {
        let counts = counts();
        let sessions = [session(&["order_notify"], 900)];
        let json = serde_json::to_string(&QueueAndRunnerStatsOut::new(
            &counts,
            &sessions,
            &ReportsBySession::new(),
        ))
        .expect("serialises");
        let expected = concat!(
            r#"{"queues":[{"queue":"orders","scheduled":3,"ready":2,"running":1,"blocked":7,"dead":4,"#,
            r#""completed":5,"overdue":1,"oldest_due_at":"2026-12-01T08:59:59.999Z","paused":true,"#,
            r#""served":true,"enqueued_total":21,"completed_total":8,"failed_total":9,"dead_dropped_total":10}],"more_queues":false,"quarantined":0,"runners":[{"#,
            r#""runner":"host:7","session":"s1","host":"host","pid":7,"version":"0.1.0","#,
            r#""started_at":"2026-12-01T08:59:00.000Z","seen_at":"2026-12-01T08:59:59.100Z","live":true,"#,
            r#""concurrency":128,"running":2,"held":1,"kinds":["order_notify"],"stopping":false,"lease_ms":5000,"queues":[],"broken":[],"database_waits":[],"origin_waits":[],"share":null,"#,
            r#""versions":null,"refused":[],"release":null,"work":null}],"differences":[{"what":"unknown","kinds":[],"#,
            r#""runners":{"unknown":["host:7"]},"reason":null,"#,
            r#""message":"the versions on runner host:7 are unknown, because the report can't be read"}]}"#,
        );
        assert_eq!(json, expected);
    }

    #[test]
    fn queues_that_need_attention_come_first() {
        let mut counts = counts();
        let queue_counts =
            |queue: &str, kind: &str, late_ms: u64, dead: u64, paused: bool| QueueCounts {
                kinds: vec![name(kind)],
                oldest_due_ms: (late_ms > 0).then(|| NOW - late_ms),
                dead,
                paused,
                ..QueueCounts::none(name(queue))
            };
        counts.queues = vec![
            queue_counts("at-rest", "k", 0, 0, false),
            queue_counts("busy", "k", 5, 0, false),
            queue_counts("paused", "k", 0, 0, true),
            queue_counts("few-dead", "k", 0, 1, false),
            queue_counts("many-dead", "k", 0, 9, false),
            queue_counts("late", "k", 2_000, 9, false),
            queue_counts("later", "k", 9_000, 0, false),
            queue_counts("late-and-paused", "k", 2_000, 0, true),
            queue_counts("nobody-serves", "other", 5_000, 0, false),
        ];

        sort_queues_by_urgency(&mut counts, &[session(&["k"], 0)]);
        let order: Vec<&str> = counts
            .queues
            .iter()
            .map(|queue| queue.queue.as_str())
            .collect();
        let expected =
            "nobody-serves late-and-paused later late many-dead few-dead paused at-rest busy";
        assert_eq!(order.join(" "), expected);
    }

    #[test]
    fn a_silent_or_stopping_runner_serves_nothing() {
        let kind = name("order_close");
        let served = |session: SessionSnapshot| is_served(&kind, &[session], NOW);
        assert!(served(session(&["order_close"], LIVENESS_TIMEOUT_MS - 1)));
        assert!(!served(session(&["order_close"], LIVENESS_TIMEOUT_MS)));
        assert!(!served(session(&["other"], 0)));

        let mut stopping = session(&["order_close"], 0);
        stopping.info.as_mut().expect("info").stopping = true;
        assert!(!served(stopping));

        let mut known_by_leases_alone = session(&[], 0);
        known_by_leases_alone.info = None;
        known_by_leases_alone.beat_ms = 0;
        assert!(!served(known_by_leases_alone.clone()));
        assert!(!runners_out(&[known_by_leases_alone], &ReportsBySession::new(), 5).items[0].live);
    }
}
