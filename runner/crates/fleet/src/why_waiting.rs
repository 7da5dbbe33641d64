//! Why the runners don't start a due job: the one rule behind `job show` and the list of problems.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_handlers::patterns::{COVERED_KINDS_MAX, covers};
use hourhand_store::{BrokenModule, Lane, LaneBacklog};
use hourhand_util::phrases::human_duration;

use crate::delay::ProblemCause;
use crate::liveness::serves_lane;
use crate::report::{JobStartObstacles, LiveRunner, ReportedFleetLimitUsage};
use crate::work::{AttemptCounts, KindSlotUsage};

mod dependencies;

use dependencies::{waits_for_database, waits_for_origin, waits_for_outbox};

/// If the runners use less of a rate limit than this, the rate itself is not what delays jobs.
const RATE_USED_PERCENT: u32 = 50;

/// What keeps the due jobs of a lane from starting. Runners are given by their names.
pub enum LaneWaitReason<'a> {
    /// No runner is live.
    NoRunner,
    /// This runner has a handler for the kind, but none with a handler takes the queue.
    OtherQueues(&'a str),
    /// No runner has a handler. The module that a runner cannot load may have had the kind among others.
    NoHandler(Option<(&'a str, &'a BrokenModule)>),
    /// A pattern covers the kind, but this runner serves too many kinds by patterns already.
    TooManyKinds(&'a str),
    /// No runner has a handler, and this one cannot load the module of the kind.
    BrokenModule(&'a str, &'a BrokenModule),
    /// A database, a webhook's server or an outbox table holds back the jobs. The text follows the
    /// words "waits for".
    Dependency(ProblemCause, String),
    /// The claims of all its runners fail, the first with this error.
    FailingClaims(&'a str),
    /// The kind is at a fleet-wide limit, other than a rate alone.
    FleetLimit,
    /// The kind is at its rate limit.
    Rate {
        /// The time between two starts, in microseconds.
        interval_us: u64,
        /// The part of the rate that its burst lets start, in percent.
        percent: u32,
    },
    /// The kind's running jobs wait for cores, so this runner claims no more of them.
    ShortOfCores(&'a str),
    /// All slots are busy, except perhaps reserved ones.
    SlotsFull(SlotUsageOfLaneRunners<'a>),
    /// A limit of each runner is used up: the manifest's `concurrency`, or memory.
    RunnerLimit(SlotUsageOfLaneRunners<'a>),
    /// Nothing that the runners report: the jobs start in their turn.
    Turn(SlotUsageOfLaneRunners<'a>),
    /// The jobs are late, and most of these recent attempts failed.
    Failing(AttemptCounts),
    /// The jobs are late, with no other cause.
    TooSlow,
}

/// The slots of the runners that take a lane's jobs.
pub struct SlotUsageOfLaneRunners<'a> {
    /// At least one.
    pub runners: Vec<&'a LiveRunner>,
    pub busy: u64,
    pub total: u64,
}

impl<'a> SlotUsageOfLaneRunners<'a> {
    /// The kind that uses the most of these slots, if the runners report it.
    pub fn main_kind(&self) -> Option<(&'a Name, KindSlotUsage)> {
        let mut kinds: BTreeMap<&Name, KindSlotUsage> = BTreeMap::new();
        for work in self.runners.iter().filter_map(|runner| runner.work()) {
            for (kind, used) in &work.slots {
                kinds.entry(kind).or_default().add(*used);
            }
        }

        kinds.into_iter().max_by_key(|(_, used)| used.jobs)
    }

    /// The busy slots of full runners: `all 128`, or `120 of 128` if reserved slots are free.
    pub fn describe_busy(&self) -> String {
        if self.busy < self.total {
            format!("{} of {}", self.busy, self.total)
        } else {
            format!("all {}", self.total)
        }
    }

    /// Explains the free slots of full runners, at the end of a sentence.
    pub fn describe_reserve(&self) -> &'static str {
        if self.busy < self.total {
            "; the rest are reserved for kinds with few running jobs"
        } else {
            ""
        }
    }

    /// Names the [main kind](Self::main_kind). It follows the words "are busy".
    pub fn describe_main_kind(&self) -> String {
        let Some((kind, used)) = self.main_kind() else {
            return String::new();
        };
        let oldest = human_duration(Duration::from_secs(used.oldest_seconds));
        format!(
            ", {} of them with jobs of {kind}, the oldest for {oldest}",
            used.jobs
        )
    }
}

impl LaneWaitReason<'_> {
    /// The cause as it appears in JSON.
    pub fn delay_cause(&self) -> ProblemCause {
        match self {
            Self::NoRunner => ProblemCause::NoRunner,
            Self::OtherQueues(_) | Self::NoHandler(_) | Self::TooManyKinds(_) => {
                ProblemCause::NoHandler
            }
            Self::BrokenModule(..) => ProblemCause::BrokenModule,
            Self::Dependency(delay, _) => *delay,
            Self::FailingClaims(_) => ProblemCause::FailingClaims,
            Self::FleetLimit => ProblemCause::FleetLimit,
            Self::Rate { .. } => ProblemCause::Rate,
            Self::ShortOfCores(_) | Self::SlotsFull(_) => ProblemCause::FullRunners,
            Self::RunnerLimit(_) => ProblemCause::Limit,
            Self::Turn(_) => ProblemCause::Turn,
            Self::Failing(_) => ProblemCause::Failing,
            Self::TooSlow => ProblemCause::TooSlow,
        }
    }

    /// Refines the reason for a lane with overdue jobs. If the runners have free slots, the lane's
    /// backlog and its recent attempts decide.
    pub fn refine_for_overdue(self, backlog: &LaneBacklog, runs: AttemptCounts) -> Self {
        // The next job of a key has long been due, and starts a moment after the one before it ends.
        let is_just_unblocked = |slots: &SlotUsageOfLaneRunners<'_>| {
            backlog.blocked.jobs > 0 && backlog.overdue.jobs <= slots.total - slots.busy
        };

        match &self {
            Self::Turn(slots) if is_just_unblocked(slots) => self,
            Self::RunnerLimit(_) | Self::Turn(_) if runs.failed > runs.completed => {
                Self::Failing(runs)
            }
            Self::Turn(_) => Self::TooSlow,
            _ => self,
        }
    }

    /// Whether no live runner takes the lane's jobs.
    pub fn is_unserved(&self) -> bool {
        matches!(
            self.delay_cause(),
            ProblemCause::NoRunner | ProblemCause::NoHandler | ProblemCause::BrokenModule
        )
    }
}

/// Explains [`LaneWaitReason::TooManyKinds`].
pub fn too_many_kinds_message(runner: &str) -> String {
    format!(
        "{runner} is at its limit of {COVERED_KINDS_MAX} kinds by patterns, so name the kind in a manifest"
    )
}

/// Why the jobs of a lane that have been due since `due_ms` have not started. The first cause that applies counts, in the
/// order in which operators can do something about it.
pub fn why_waiting<'a>(
    lane: &Lane,
    due_ms: Option<u64>,
    live: &'a [LiveRunner],
) -> LaneWaitReason<'a> {
    let Lane { queue, kind } = lane;
    let mut runners: Vec<&LiveRunner> = live
        .iter()
        .filter(|runner| serves_lane(&runner.info, kind, queue))
        .collect();
    if runners.is_empty() {
        return why_unserved(lane, live);
    }

    if let Some((delay, text)) =
        waits_for_database(kind, &runners).or_else(|| waits_for_origin(kind, &runners))
    {
        return LaneWaitReason::Dependency(delay, text);
    }

    if runners.iter().any(|runner| runner.info.share.is_none()) {
        // Those with a limited share leave the jobs to the others.
        runners.retain(|runner| runner.info.share.is_none());
    }
    let obstacles = || {
        runners
            .iter()
            .map(|&runner| runner.report.as_ref().map(|report| &report.obstacles))
    };

    // `None` unless the claims of every runner fail.
    let claim_errors: Option<Vec<&str>> = obstacles()
        .map(|reported| reported?.claims.as_deref())
        .collect();
    if let Some([first_error, ..]) = claim_errors.as_deref() {
        return LaneWaitReason::FailingClaims(first_error);
    }

    if let Some(text) = waits_for_outbox(kind, &runners) {
        return LaneWaitReason::Dependency(ProblemCause::Outbox, text);
    }
    if let Some(reason) = fleet_limit_reason(lane, due_ms, live) {
        return reason;
    }

    // More slots would not help such a kind, so this comes before full slots.
    if let Some(&runner) = runners
        .iter()
        .find(|runner| is_short_of_cores(runner, kind))
    {
        return LaneWaitReason::ShortOfCores(&runner.info.name);
    }

    let are_all_full = runners.iter().all(|runner| is_full(runner));
    let lacks_room = obstacles()
        .flatten()
        .any(|reported| reported.no_room.contains(kind));
    let busy = runners
        .iter()
        .map(|runner| u64::from(runner.info.running))
        .sum();
    let total = runners
        .iter()
        .map(|runner| u64::from(runner.info.concurrency))
        .sum();
    let slots = SlotUsageOfLaneRunners {
        runners,
        busy,
        total,
    };

    if busy >= total || are_all_full {
        LaneWaitReason::SlotsFull(slots)
    } else if lacks_room {
        LaneWaitReason::RunnerLimit(slots)
    } else {
        LaneWaitReason::Turn(slots)
    }
}

fn is_short_of_cores(runner: &LiveRunner, kind: &Name) -> bool {
    let report = runner.report.as_ref();
    report.is_some_and(|report| report.obstacles.short_of_cores.contains(kind))
}

/// Whether a runner has no free slots other than its reserved ones.
fn is_full(runner: &LiveRunner) -> bool {
    let report = runner.report.as_ref();
    let reserved = report.map_or(0, |report| report.obstacles.reserved_slots);
    let free = runner.info.concurrency.saturating_sub(runner.info.running);

    free <= reserved
}

/// Why no live runner takes the lane's jobs.
fn why_unserved<'a>(Lane { kind, .. }: &Lane, live: &'a [LiveRunner]) -> LaneWaitReason<'a> {
    if live.is_empty() {
        return LaneWaitReason::NoRunner;
    }
    if let Some(runner) = live.iter().find(|runner| runner.info.kinds.contains(kind)) {
        return LaneWaitReason::OtherQueues(&runner.info.name);
    }

    let mut first_broken = None;
    for LiveRunner { info, .. } in live {
        for module in &info.broken {
            if module.kind == kind.as_str() {
                return LaneWaitReason::BrokenModule(&info.name, module);
            }
            first_broken.get_or_insert((info.name.as_str(), module));
        }
    }

    let is_at_pattern_limit = |runner: &&LiveRunner| {
        let kinds = &runner.info.kinds;
        kinds.len() > COVERED_KINDS_MAX && kinds.iter().any(|served| covers(served, kind.as_str()))
    };
    match live.iter().find(is_at_pattern_limit) {
        Some(runner) => LaneWaitReason::TooManyKinds(&runner.info.name),
        None => LaneWaitReason::NoHandler(first_broken),
    }
}

/// What one runner reports about the fleet-wide limits of a lane's kind.
struct FleetLimitReport<'a> {
    takes_lane: bool,
    obstacles: &'a JobStartObstacles,
    usage: &'a ReportedFleetLimitUsage,
}

/// The fleet-wide limit that holds back the lane's jobs, if one does.
fn fleet_limit_reason<'a>(
    Lane { queue, kind }: &Lane,
    due_ms: Option<u64>,
    live: &'a [LiveRunner],
) -> Option<LaneWaitReason<'a>> {
    let limit_report = |runner: &'a LiveRunner| {
        let obstacles = &runner.report.as_ref()?.obstacles;
        Some(FleetLimitReport {
            takes_lane: serves_lane(&runner.info, kind, queue),
            obstacles,
            usage: obstacles.fleet.get(kind)?,
        })
    };
    let reports: Vec<_> = live.iter().filter_map(limit_report).collect();
    let limits = reports.first()?.usage;

    let usages = || reports.iter().map(|report| report.usage);
    let running = || usages().map(|usage| usage.running).sum::<u32>();
    let rate_percent = usages().map(|usage| usage.percent).sum::<u32>().max(1);
    let is_rate_underused = limits.interval_us.is_some() && rate_percent < RATE_USED_PERCENT;

    let is_limit_hit = reports.iter().any(|report| {
        // A claim that found nothing to start shows a limit only if these jobs were due by then.
        let was_hit_since_due = report.usage.met_ms >= due_ms;
        // A runner that lacks room hits a rate limit too, for a moment after each start.
        let has_room = !report.obstacles.was_full && !report.obstacles.no_room.contains(kind);
        report.takes_lane && was_hit_since_due && (has_room || !is_rate_underused)
    });

    match (limits.places, limits.interval_us) {
        (Some(concurrency), _) if is_limit_hit || running() >= concurrency => {
            Some(LaneWaitReason::FleetLimit)
        }
        (None, Some(interval_us)) if is_limit_hit => {
            let percent = if is_rate_underused { rate_percent } else { 100 };
            Some(LaneWaitReason::Rate {
                interval_us,
                percent,
            })
        }
        _ => None,
    }
}
