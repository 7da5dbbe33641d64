//! The limits and errors that this runner's claims have just met. Its heartbeats report them, so that others can tell
//! jobs that keep to a limit from late ones.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_core::outcome::capped;
use hourhand_fleet::report::{LimitUse, Obstacles};
use hourhand_store::{Claimed, LaneClaim, Limits, StoreError};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How long a limit counts as met after it was last seen. A claimer that waits for one looks once a second.
const LASTS: Duration = Duration::from_secs(3);
/// The shortest time over which the use of a rate is averaged.
const PACE_OVER: Duration = Duration::from_secs(10);
/// Longest error in a heartbeat, in bytes.
const ERROR_BYTES_MAX: usize = 200;

#[derive(Default)]
pub(crate) struct MetObstacles {
    met: Mutex<Met>,
    /// Notified when a kind meets a limit: the next regular heartbeat may come after its jobs look late.
    pub(crate) new_limit: Notify,
}

#[derive(Default)]
struct Met {
    error: Option<String>,
    fleet: BTreeMap<Name, FleetLimit>,
    /// When this runner last had no room for a kind, and for any job.
    no_room: BTreeMap<Name, Monotonic>,
    full: Option<Monotonic>,
}

/// The limits of a kind in `[fleet]`, as its claims have met them.
struct FleetLimit {
    limits: Limits,
    /// The store's time of the last claim that could start no more, and when the next job may start.
    met: Option<(u64, Monotonic)>,
    running: u32,
    /// The jobs that were claimed from `since` to `last`. Each counts less as it ages.
    starts: f64,
    since: Monotonic,
    last: Monotonic,
    /// The last claim left no job that waits for the rate.
    is_idle: bool,
}

impl FleetLimit {
    fn interval_us(&self) -> Option<u64> {
        self.limits.rate.map(|rate| rate.interval_us)
    }

    /// The time over which starts are averaged.
    fn window(&self) -> Duration {
        PACE_OVER.max(Duration::from_micros(
            self.interval_us().unwrap_or(0).saturating_mul(10),
        ))
    }

    /// What is left of a start from that time.
    fn weight(&self, then: Monotonic, now: Monotonic) -> f64 {
        (-now
            .saturating_duration_since(then)
            .div_duration_f64(self.window()))
        .exp()
    }

    fn use_at(&self, now: Monotonic) -> LimitUse {
        let used_us =
            self.starts * self.weight(self.last, now) * self.interval_us().unwrap_or(0) as f64;
        // A slow first job is no pace yet.
        let used_us = used_us + LASTS.as_micros() as f64 / 2.0 * self.weight(self.since, now);
        let passed_us = self.window().as_micros() as f64 * (1.0 - self.weight(self.since, now));
        // A pace shows only after a whole interval.
        let is_early = now < self.since + Duration::from_micros(self.interval_us().unwrap_or(0));
        LimitUse {
            places: self.limits.concurrency,
            running: self.running,
            interval_us: self.interval_us(),
            percent: if is_early {
                100
            } else {
                (100.0 * used_us / passed_us.max(1.0)).min(100.0) as u32
            },
            met_ms: self
                .met
                .filter(|(_, until)| now < *until + LASTS)
                .map(|(met_ms, _)| met_ms),
        }
    }
}

impl MetObstacles {
    /// Takes in the reply to a claim. Only a kind with a limit costs a look at the clock.
    pub(crate) fn claimed(
        &self,
        lanes: &[LaneClaim],
        claimed: &Claimed,
        clock: impl Fn() -> Monotonic,
    ) {
        let mut met = self.met.lock();
        met.error = None;
        // The earliest job of each kind decides: its other lanes may have only jobs that are due later.
        let mut kinds: BTreeMap<&Name, (Limits, Option<u64>)> = BTreeMap::new();
        for (claim, head) in lanes.iter().zip(&claimed.heads) {
            let Some(limits) = claim
                .fleet
                .map(|fleet| fleet.kind)
                .filter(|it| *it != Limits::default())
            else {
                met.fleet.remove(&claim.lane.kind);
                continue;
            };
            let (_, first_ms) = kinds.entry(&claim.lane.kind).or_insert((limits, None));
            *first_ms = [*first_ms, head.due_ms, head.suspect_ms]
                .into_iter()
                .flatten()
                .min();
        }
        for (kind, (limits, first_ms)) in kinds {
            let now = clock();
            let new = FleetLimit {
                limits,
                met: None,
                running: 0,
                starts: 0.0,
                since: now,
                last: now,
                is_idle: false,
            };
            let known = met.fleet.entry(kind.clone()).or_insert(new);
            if known.is_idle {
                // Time without due jobs says nothing about this runner's pace.
                (known.starts, known.since) = (0.0, now);
            }
            let jobs = claimed
                .jobs
                .iter()
                .filter(|job| job.job.kind == *kind)
                .count();
            (known.starts, known.last) = (
                known.starts * known.weight(known.last, now) + jobs as f64,
                now,
            );
            known.limits = limits;
            let wait_us = first_ms
                .unwrap_or(0)
                .saturating_mul(1_000)
                .saturating_sub(claimed.now_us);
            // Due times are rounded up to milliseconds.
            known.is_idle = first_ms.is_none()
                || wait_us > known.interval_us().unwrap_or(0).max(1_000_000) + 1_000;
            if wait_us == 0 {
                known.met = known.met.map(|(met_ms, until)| (met_ms, until.min(now)));
                continue;
            }
            if known.since == now && !known.is_idle {
                // The first job waits for an earlier start, which counts too.
                known.starts = known.starts.max(1.0);
            }
            if known.met.is_none_or(|(_, until)| until + LASTS <= now) {
                self.new_limit.notify_one();
            }
            let wait = Duration::from_micros(wait_us.min(known.interval_us().unwrap_or(0)));
            known.met = Some((claimed.now_us / 1_000, now + wait));
        }
    }

    /// Takes in how many jobs of each kind run here. Takes in their limits too, because a full runner makes no claims.
    pub(crate) fn count(
        &self,
        running: impl Fn(&Name) -> u32,
        limits: impl Fn(&Name) -> Option<Limits>,
    ) {
        self.met.lock().fleet.retain(|kind, known| {
            known.running = running(kind);
            known.limits = limits(kind).unwrap_or_default();
            known.limits != Limits::default()
        });
    }

    pub(crate) fn claim_failed(&self, error: &StoreError) {
        self.met.lock().error = Some(capped(error.to_string(), ERROR_BYTES_MAX));
    }

    /// A limit of this runner lets no job of a kind start.
    pub(crate) fn no_room_for(&self, kind: &Name, now: Monotonic) {
        if self.met.lock().no_room.insert(kind.clone(), now).is_none() {
            self.new_limit.notify_one();
        }
    }

    /// All slots are busy.
    pub(crate) fn full(&self, now: Monotonic) {
        self.met.lock().full = Some(now);
    }

    /// What a heartbeat reports now.
    pub(crate) fn at(&self, now: Monotonic) -> Obstacles {
        let Met {
            error,
            fleet,
            no_room,
            full,
        } = &mut *self.met.lock();
        let is_recent = |at: Monotonic| now < at + LASTS;
        no_room.retain(|_, at| is_recent(*at));
        fleet.retain(|_, known| known.running > 0 || now < known.last + known.window() * 2);
        Obstacles {
            claims: error.clone(),
            fleet: fleet
                .iter()
                .map(|(kind, known)| (kind.clone(), known.use_at(now)))
                .collect(),
            was_full: full.is_some_and(is_recent),
            no_room: no_room.keys().cloned().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::{NOW, name};
    use hourhand_store::{FleetLimits, Lane, LaneHead, Rate};

    use super::*;

    /// With this wait, a second claim follows just before the look.
    const AFTER_A_PAUSE: u64 = 15_000;

    #[test]
    fn a_rate_is_met_until_just_after_the_next_start_and_its_use_fades() {
        let seen = |interval_ms: u64, wait_ms: u64, after_s: u64| {
            let kind = Limits {
                concurrency: None,
                rate: Some(Rate {
                    interval_us: interval_ms * 1_000,
                    burst: 1,
                }),
            };
            let fleet = Some(FleetLimits {
                kind,
                ..FleetLimits::default()
            });
            let lanes = [LaneClaim {
                fleet,
                ..LaneClaim::new(
                    Lane {
                        queue: name("q"),
                        kind: name("k"),
                    },
                    1,
                )
            }];
            let (met, start, now_us) = (MetObstacles::default(), monotonic(), NOW * 1_000);
            let heads = vec![LaneHead {
                due_ms: Some(NOW + wait_ms),
                suspect_ms: None,
            }];
            let claimed = Claimed {
                jobs: Vec::new(),
                now_us,
                answered_us: now_us,
                next_due_ms: None,
                heads,
                damaged: 0,
                beat: 1,
            };
            met.claimed(&lanes, &claimed, || start);
            if wait_ms == AFTER_A_PAUSE {
                met.claimed(&lanes, &claimed, || start + Duration::from_secs(after_s));
            }
            met.met
                .lock()
                .fleet
                .values_mut()
                .for_each(|known| known.starts = 1.0);
            let seen = met
                .at(start + Duration::from_secs(after_s))
                .fleet
                .into_values()
                .next();
            seen.map(|seen| (seen.met_ms.is_some(), seen.percent))
        };
        assert_eq!(seen(500, 500, 1), Some((true, 100)));
        assert_eq!(
            seen(500, 0, 1),
            Some((false, 100)),
            "the next job may start"
        );
        assert_eq!(
            seen(500, 3_600_000, 4),
            Some((false, 40)),
            "that job is not due yet"
        );
        assert_eq!(seen(500, AFTER_A_PAUSE, 15), Some((true, 100)));
        assert_eq!(seen(500, 500, 20), None);
        assert_eq!(seen(3_600_000, 3_600_000, 3_000), Some((true, 100)));
    }

    #[test]
    fn a_slow_rate_is_in_full_use_while_jobs_wait_for_a_start_before_an_idle_time() {
        let kind = Limits {
            concurrency: None,
            rate: Some(Rate {
                interval_us: 3_600_000_000,
                burst: 1,
            }),
        };
        let fleet = Some(FleetLimits {
            kind,
            ..FleetLimits::default()
        });
        let lanes = [LaneClaim {
            fleet,
            ..LaneClaim::new(
                Lane {
                    queue: name("q"),
                    kind: name("k"),
                },
                1,
            )
        }];
        let (met, start) = (MetObstacles::default(), monotonic());
        let claim = |at_s: u64, next_s: Option<u64>| {
            let now_us = (NOW + at_s * 1_000) * 1_000;
            let heads = vec![LaneHead {
                due_ms: next_s.map(|s| NOW + s * 1_000),
                suspect_ms: None,
            }];
            let claimed = Claimed {
                jobs: Vec::new(),
                now_us,
                answered_us: now_us,
                next_due_ms: None,
                heads,
                damaged: 0,
                beat: 1,
            };
            met.claimed(&lanes, &claimed, || start + Duration::from_secs(at_s));
        };
        let count_start = || {
            met.met
                .lock()
                .fleet
                .values_mut()
                .for_each(|known| known.starts += 1.0)
        };
        let percent =
            |at_s: u64| met.at(start + Duration::from_secs(at_s)).fleet[&name("k")].percent;
        claim(0, None);
        count_start();
        claim(3, Some(3_600));
        claim(6, Some(3_600));
        assert_eq!([9, 60, 3_599].map(percent), [100; 3]);
        claim(3_600, Some(7_200));
        count_start();
        assert_eq!([3_610, 7_199].map(percent), [100, 95]);
    }
}
