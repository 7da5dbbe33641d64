//! Why the runners don't start a due job: the one rule behind `job show` and the list of problems.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_handlers::patterns::{COVERED_MAX, covers};
use hourhand_store::{Backlog, BrokenModule, Lane};
use hourhand_util::phrases::span;

use crate::delay::Delay;
use crate::liveness::serves;
use crate::report::{LimitUse, LiveRunner};
use crate::work::{Runs, SlotUse};

mod dependencies;

use dependencies::{waits_for_database, waits_for_origin, waits_for_outbox};

/// Runners that start less of a rate are not held back by the rate itself.
const RATE_USED_PERCENT: u32 = 50;

/// What keeps the due jobs of a lane from starting. Runners are given by their names.
pub enum Why<'a> {
    /// No runner is live.
    NoRunner,
    /// This runner has a handler for the kind, but none with a handler takes the queue.
    OtherQueues(&'a str),
    /// No runner has a handler. The module that a runner cannot load may have had the kind among others.
    NoHandler(Option<(&'a str, &'a BrokenModule)>),
    /// A pattern covers the kind, but this runner serves too many kinds by patterns already.
    TooManyKinds(&'a str),
    /// No runner has a handler, and this one cannot load the module of the kind.
    Broken(&'a str, &'a BrokenModule),
    /// A database or a webhook's server is unavailable or busy. The text follows the words "waits for".
    Database(Delay, String),
    /// The claims of all its runners fail, the first with this error.
    Claims(&'a str),
    /// The kind keeps to its limits over all runners, other than a rate alone.
    FleetLimit,
    /// The kind keeps to its rate.
    Rate {
        /// The time between two starts, in microseconds.
        interval_us: u64,
        /// The part of the rate that its burst lets start, in percent.
        percent: u32,
    },
    /// All slots are busy.
    Full(Slots<'a>),
    /// A limit of each runner is used up: the manifest's `concurrency`, or memory.
    Limit(Slots<'a>),
    /// Nothing that the runners report: the jobs start in their turn.
    Turn(Slots<'a>),
    /// The jobs are late, and most of these recent attempts failed.
    Failing(Runs),
    /// The jobs are late, with no other cause.
    TooSlow,
}

/// The slots of the runners that take a lane's jobs.
pub struct Slots<'a> {
    /// At least one.
    pub runners: Vec<&'a LiveRunner>,
    pub busy: u64,
    pub all: u64,
}

impl<'a> Slots<'a> {
    /// The kind that uses the most of these slots, if the runners report it.
    pub fn main_kind(&self) -> Option<(&'a Name, SlotUse)> {
        let mut kinds: BTreeMap<&Name, SlotUse> = BTreeMap::new();
        for (kind, used) in self
            .runners
            .iter()
            .filter_map(|runner| runner.work())
            .flat_map(|it| &it.slots)
        {
            kinds.entry(kind).or_default().add(*used);
        }
        kinds.into_iter().max_by_key(|(_, used)| used.jobs)
    }

    /// Names the [main kind](Self::main_kind). It follows the words "are busy".
    pub fn busy_with(&self) -> String {
        let Some((kind, used)) = self.main_kind() else {
            return String::new();
        };
        let oldest = span(Duration::from_secs(used.oldest_seconds));
        format!(
            ", {} of them with jobs of {kind}, the oldest for {oldest}",
            used.jobs
        )
    }
}

impl Why<'_> {
    /// Its word for programs.
    pub fn delay(&self) -> Delay {
        match self {
            Self::NoRunner => Delay::NoRunner,
            Self::OtherQueues(_) | Self::NoHandler(_) | Self::TooManyKinds(_) => Delay::NoHandler,
            Self::Broken(..) => Delay::BrokenModule,
            Self::Database(delay, _) => *delay,
            Self::Claims(_) => Delay::FailingClaims,
            Self::FleetLimit => Delay::FleetLimit,
            Self::Rate { .. } => Delay::Rate,
            Self::Full(_) => Delay::FullRunners,
            Self::Limit(_) => Delay::Limit,
            Self::Turn(_) => Delay::Turn,
            Self::Failing(_) => Delay::Failing,
            Self::TooSlow => Delay::TooSlow,
        }
    }

    /// For a lane with overdue jobs. Where the runners have free slots, its backlog and its recent runs tell more.
    pub fn when_late(
        self,
        Backlog {
            overdue, blocked, ..
        }: &Backlog,
        runs: Runs,
    ) -> Self {
        match self {
            // The next job of a key has been due for long, and starts a moment after the end of the one before.
            Self::Turn(Slots { busy, all, .. })
                if blocked.jobs > 0 && overdue.jobs <= all - busy =>
            {
                self
            }
            Self::Limit(_) | Self::Turn(_) if runs.failed > runs.completed => Self::Failing(runs),
            Self::Turn(_) => Self::TooSlow,
            _ => self,
        }
    }

    /// Whether no live runner takes the lane's jobs.
    pub fn is_unserved(&self) -> bool {
        matches!(
            self.delay(),
            Delay::NoRunner | Delay::NoHandler | Delay::BrokenModule
        )
    }
}

/// Explains [`Why::TooManyKinds`].
pub fn too_many_kinds(runner: &str) -> String {
    format!(
        "{runner} is at its limit of {COVERED_MAX} kinds by patterns, so name the kind in a manifest"
    )
}

/// Why the jobs of a lane that have been due since `due_ms` have not started. The first cause that applies counts, in the
/// order in which operators can do something about it.
pub fn why_waiting<'a>(lane: &Lane, due_ms: Option<u64>, live: &'a [LiveRunner]) -> Why<'a> {
    let Lane { queue, kind } = lane;
    let mut runners: Vec<&LiveRunner> = live
        .iter()
        .filter(|runner| serves(&runner.info, kind, queue))
        .collect();
    if runners.is_empty() {
        return why_unserved(lane, live);
    }
    if let Some((delay, text)) =
        waits_for_database(kind, &runners).or_else(|| waits_for_origin(kind, &runners))
    {
        return Why::Database(delay, text);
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
    let errors: Option<Vec<&str>> = obstacles().map(|met| met?.claims.as_deref()).collect();
    if let Some(error) = errors.into_iter().flatten().next() {
        return Why::Claims(error);
    }
    if let Some(text) = waits_for_outbox(kind, &runners) {
        return Why::Database(Delay::Outbox, text);
    }
    if let Some(why) = at_its_limit(lane, due_ms, live) {
        return why;
    }
    let lacks_room = obstacles().flatten().any(|met| met.no_room.contains(kind));
    let busy = runners
        .iter()
        .map(|runner| u64::from(runner.info.running))
        .sum();
    let all = runners
        .iter()
        .map(|runner| u64::from(runner.info.concurrency))
        .sum();
    let slots = Slots { runners, busy, all };
    if busy >= all {
        Why::Full(slots)
    } else if lacks_room {
        Why::Limit(slots)
    } else {
        Why::Turn(slots)
    }
}

fn why_unserved<'a>(Lane { kind, .. }: &Lane, live: &'a [LiveRunner]) -> Why<'a> {
    let mut broken = live.iter().flat_map(|runner| {
        runner
            .info
            .broken
            .iter()
            .map(|module| (&*runner.info.name, module))
    });
    let has_no_room = |runner: &&LiveRunner| {
        let kinds = &runner.info.kinds;
        kinds.len() > COVERED_MAX && kinds.iter().any(|served| covers(served, kind.as_str()))
    };

    if live.is_empty() {
        Why::NoRunner
    } else if let Some(runner) = live.iter().find(|runner| runner.info.kinds.contains(kind)) {
        Why::OtherQueues(&runner.info.name)
    } else if let Some((runner, module)) = broken
        .clone()
        .find(|(_, module)| module.kind == kind.as_str())
    {
        Why::Broken(runner, module)
    } else if let Some(runner) = live.iter().find(has_no_room) {
        Why::TooManyKinds(&runner.info.name)
    } else {
        Why::NoHandler(broken.next())
    }
}

/// Whether a limit over all runners is what holds back the jobs.
fn at_its_limit<'a>(
    Lane { queue, kind }: &Lane,
    due_ms: Option<u64>,
    live: &'a [LiveRunner],
) -> Option<Why<'a>> {
    let part_of = |runner: &'a LiveRunner| {
        let met = &runner.report.as_ref()?.obstacles;
        Some((serves(&runner.info, kind, queue), met, met.fleet.get(kind)?))
    };
    let parts: Vec<_> = live.iter().filter_map(part_of).collect();
    let &LimitUse {
        places,
        interval_us,
        ..
    } = parts.first()?.2;
    let sum = |of: fn(&LimitUse) -> u32| parts.iter().map(|(.., part)| of(part)).sum::<u32>();
    let percent = sum(|part| part.percent).max(1);
    let is_met = parts
        .iter()
        .filter(|(takes_these, ..)| *takes_these)
        .any(|(_, met, part)| {
            // A runner that lacks room meets a rate too, for a moment after each start.
            let has_room = !met.was_full && !met.no_room.contains(kind);
            // A claim that found nothing to start shows a limit only if these jobs were due by then.
            part.met_ms >= due_ms
                && (has_room || interval_us.is_none() || percent >= RATE_USED_PERCENT)
        });
    match (places, interval_us) {
        (Some(places), _) if is_met || sum(|part| part.running) >= places => Some(Why::FleetLimit),
        (None, Some(interval_us)) if is_met => Some(Why::Rate {
            interval_us,
            percent: if percent < RATE_USED_PERCENT {
                percent
            } else {
                100
            },
        }),
        _ => None,
    }
}
