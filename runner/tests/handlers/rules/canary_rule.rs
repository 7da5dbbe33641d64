//! The rule by which candidates are judged, in simulated ramps. `make full AREA=canaries` runs them at full size.

use hourhand_core::names::Name;
use hourhand_handlers::canary::{Canary, CanaryRamp, CanarySide, CanaryState, CanaryVersions};
use hourhand_store::records::minutes::{CanaryAttemptEvent, KindMinuteCounts};

use hourhand_harness::random::SeededRng;
use hourhand_harness::size::small_or_full;

const MINUTE: u64 = 60_000;
const START: u64 = 30_000_000 * MINUTE;

/// How a version does. Parts of its jobs are in a thousand.
#[derive(Clone, Copy)]
struct Version {
    fails: u64,
    /// These jobs snooze again and again.
    snoozes: u64,
    /// These runs never end: they hang, or are lost with their runner.
    hangs: u64,
    /// These jobs take 60 times as long.
    heavy: u64,
    /// With each job, so many earlier ones wake up and snooze again.
    wakes: u64,
    /// These jobs snooze once before their real run.
    polls: u64,
    /// Each job has so many runs that end in a conflict, and so many that are released.
    conflicts: u64,
    releases: u64,
    duration_us: u64,
    memory_bytes: u64,
}

const STABLE: Version = Version {
    fails: 10,
    snoozes: 0,
    hangs: 0,
    heavy: 0,
    wakes: 0,
    polls: 0,
    conflicts: 0,
    releases: 0,
    duration_us: 8_000,
    memory_bytes: 6 << 20,
};
const TRAPS: Version = Version {
    fails: 1_000,
    ..STABLE
};
const SLOW: Version = Version {
    duration_us: 60_000,
    ..STABLE
};
const POLLS: Version = Version {
    polls: 1_000,
    ..STABLE
};

impl Version {
    /// Counts a job as a runner does, with its retry on `stable` if that comes in the same step.
    fn run(self, stable: Option<Self>, rng: &mut SeededRng, counts: &mut KindMinuteCounts) {
        let snoozes = rng.below(1_000) < self.snoozes;
        let wakes = self.wakes + if snoozes { 4 } else { 0 };
        let polls = self.polls > 0 && !snoozes && rng.below(1_000) < self.polls;
        let runs = 1 + wakes + self.conflicts + self.releases + u64::from(polls);
        (0..runs).for_each(|_| counts.of_canary(CanaryAttemptEvent::Begun { delay_us: 0 }));
        (0..wakes + self.conflicts).for_each(|_| counts.of_canary(CanaryAttemptEvent::TakenBack));
        (0..self.releases).for_each(|_| counts.of_canary(CanaryAttemptEvent::Released));
        if snoozes || polls {
            counts.of_canary(CanaryAttemptEvent::Snoozed);
        }
        if snoozes || rng.below(1_000) < self.hangs {
            return;
        }
        if polls {
            counts.of_canary(CanaryAttemptEvent::EndedAfterSnooze);
        }
        // Most runs take about as long as usual, and one in twenty up to three times as long.
        let times = if rng.percent(5) {
            100 + rng.below(200)
        } else {
            80 + rng.below(40)
        };
        let times = if rng.below(1_000) < self.heavy {
            60 * times
        } else {
            times
        };
        let duration_us = self.duration_us * times / 100;
        let memory_bytes = self.memory_bytes * (90 + rng.below(20)) / 100;
        if rng.below(1_000) >= self.fails {
            return counts.of_canary(CanaryAttemptEvent::Completed {
                duration_us,
                memory_bytes,
            });
        }
        counts.of_canary(CanaryAttemptEvent::Failed);
        if stable.is_some_and(|stable| rng.below(1_000) < stable.fails) {
            counts.of_canary(CanaryAttemptEvent::FailedAgain);
        }
    }
}

/// A ramp with a job a millisecond.
#[derive(Clone, Copy)]
struct Trial {
    steps: &'static [u8],
    stable: Version,
    candidate: Version,
    /// How the candidate does at 100 %, if that differs.
    at_100: Option<Version>,
    /// A second kind: one job in so many, and how the candidate does it.
    rare: Option<(u64, Version)>,
    /// So many jobs at the start fail on both versions.
    outage: u64,
    /// Their retries come in a later step.
    late_retries: bool,
    /// One job in so many fails on both versions.
    bad_jobs: Option<u64>,
    jobs: u64,
    dwell: Option<u64>,
    /// Counts arrive after so many jobs.
    every: u64,
}

const RAMP: Trial = Trial {
    steps: &[50, 100],
    stable: STABLE,
    candidate: STABLE,
    at_100: None,
    rare: None,
    outage: 0,
    late_retries: false,
    bad_jobs: None,
    jobs: 6_000,
    dwell: Some(500),
    every: 100,
};

impl Trial {
    /// The canary at the end, and after how many jobs.
    fn run(self, rng: &mut SeededRng) -> (Canary, u64) {
        let ramp = CanaryRamp {
            steps: self.steps.to_vec(),
            dwell_ms: self.dwell,
        };
        let mut canary = Canary::new(
            CanaryVersions::from_modules("0".repeat(12), "1".repeat(12)),
            ramp,
            START,
            1,
        );
        let kinds = &["busy", "rare"][..1 + usize::from(self.rare.is_some())];
        canary.kinds = kinds.iter().map(|kind| Name::new(kind).unwrap()).collect();
        let (mut minutes, mut step) = (Vec::new(), None);
        for job in 1..=self.jobs {
            if step.replace(canary.step) != Some(canary.step) {
                let of = |kind, side| {
                    KindMinuteCounts::new(canary.counts_since(), kind, &canary.counter_name(side))
                };
                minutes = kinds
                    .iter()
                    .flat_map(|kind| {
                        [
                            of(kind, CanarySide::Stable),
                            of(kind, CanarySide::Candidate),
                        ]
                    })
                    .collect();
            }
            let rare = self
                .rare
                .filter(|(one_in, _)| rng.below(*one_in) == 0)
                .map(|(_, version)| version);
            let candidate = rare
                .or(self.at_100.filter(|_| canary.percent() == 100))
                .unwrap_or(self.candidate);
            let is_bad =
                job <= self.outage || self.bad_jobs.is_some_and(|one_in| job % one_in == 0);
            let side = usize::from(rng.percent(canary.percent().into()));
            let versions = if is_bad {
                [TRAPS; 2]
            } else {
                [self.stable, candidate]
            };
            let retry = (!self.late_retries || job > self.outage).then_some(versions[0]);
            versions[side].run(
                retry,
                rng,
                &mut minutes[2 * usize::from(rare.is_some()) + side],
            );
            if job % self.every == 0 {
                canary.judge(&minutes, START + job, job + 1);
                if canary.state != CanaryState::Running {
                    return (canary, job);
                }
            }
        }
        (canary, self.jobs)
    }
}

#[test]
fn bad_candidates_are_aborted_soon_and_equal_ones_stay() {
    let (ramps, equal, jobs) = small_or_full((20, 8, 20_000), (200, 1_000, 100_000));
    let mut rng = SeededRng::new(24);
    for (what, candidate, within) in [
        (
            "fails 5 points more",
            Version {
                fails: 60,
                ..STABLE
            },
            2_758,
        ),
        (
            "is 3 times slower",
            Version {
                duration_us: 24_000,
                ..STABLE
            },
            2_758,
        ),
        (
            "leaks memory",
            Version {
                memory_bytes: 40 << 20,
                ..STABLE
            },
            2_758,
        ),
        (
            "snoozes half of its jobs",
            Version {
                snoozes: 500,
                ..STABLE
            },
            2_758,
        ),
        ("traps at the start", TRAPS, 86),
    ] {
        let every = if within > 100 {
            small_or_full(20, 1)
        } else {
            1
        };
        let trial = Trial {
            steps: &[10],
            candidate,
            jobs: 100_000,
            dwell: None,
            every,
            ..RAMP
        };
        let aborted =
            |(canary, jobs): (Canary, u64)| (canary.state == CanaryState::Aborted).then_some(jobs);
        let mut took: Vec<u64> = (0..ramps)
            .map(|_| aborted(trial.run(&mut rng)).expect(what))
            .collect();
        took.sort_unstable();
        let soon = took.iter().filter(|jobs| **jobs <= within).count();
        println!(
            "{what}: aborted after {} jobs in the middle, 9 of 10 within {}; {soon} of {ramps} within {within}",
            took[ramps / 2],
            took[ramps * 9 / 10 - 1]
        );
        // A few ramps say less than many.
        assert!(
            soon * 100 >= ramps * small_or_full(75, 90),
            "{what}: {took:?}"
        );
    }
    let one = Trial {
        steps: &[1, 10, 50, 100],
        jobs,
        dwell: Some(jobs / 5),
        every: 50,
        ..RAMP
    };
    let heavy = Version {
        heavy: 50,
        snoozes: 20,
        ..STABLE
    };
    let uneven = Trial {
        stable: heavy,
        candidate: heavy,
        rare: Some((100, heavy)),
        ..one
    };
    for (what, trial, ramps) in [
        ("", one, equal),
        (" with two kinds and uneven jobs", uneven, equal / 4),
    ] {
        let ends: Vec<CanaryState> = (0..ramps).map(|_| trial.run(&mut rng).0.state).collect();
        let [aborted, promoted] = [CanaryState::Aborted, CanaryState::Promoted]
            .map(|state| ends.iter().filter(|end| **end == state).count());
        println!(
            "equal versions{what}: of {ramps} ramps, {aborted} aborted and {promoted} promoted"
        );
        assert!(aborted * 100 <= ramps.max(100), "at most 1 %");
    }
}

/// Runs each trial several times. Expects one of these states, and an event whose reason starts so.
fn each_ends(states: &[CanaryState], trials: &[(&str, Trial, &str)]) {
    let (mut rng, ramps) = (SeededRng::new(47), small_or_full(2, 200));
    let mut wrong = Vec::new();
    for (what, trial, why) in trials {
        let ends: Vec<Canary> = (0..ramps).map(|_| trial.run(&mut rng).0).collect();
        let [promoted, aborted, waiting] = [
            CanaryState::Promoted,
            CanaryState::Aborted,
            CanaryState::Running,
        ]
        .map(|state| ends.iter().filter(|end| end.state == state).count());
        println!(
            "{what}: of {ramps} ramps, {promoted} promoted, {aborted} aborted, {waiting} waiting"
        );
        let is_right = |end: &&Canary| {
            states.contains(&end.state) && end.events.iter().any(|event| event.why.starts_with(why))
        };
        let others: Vec<_> = ends
            .iter()
            .filter(|end| !is_right(end))
            .map(|end| end.events.last())
            .collect();
        if others.len() * 100 > ramps {
            wrong.push(format!(
                "{what}: {} times, as in {:?}",
                others.len(),
                others[0]
            ));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_worse_candidate_is_aborted_before_it_gets_all_jobs() {
    let with = |candidate| Trial { candidate, ..RAMP };
    let (slow, fat) = ("jobs took much longer", "jobs used much more memory");
    let at_once = |candidate| Trial {
        every: 600,
        ..with(candidate)
    };
    let (fails, busy) = (
        Version {
            fails: 200,
            ..STABLE
        },
        Version {
            heavy: 200,
            ..STABLE
        },
    );
    let half = Version {
        fails: 500,
        ..STABLE
    };
    let (conflicts, released) = (
        Version {
            conflicts: 3,
            ..STABLE
        },
        Version {
            releases: 3,
            ..STABLE
        },
    );
    each_ends(
        &[CanaryState::Aborted],
        &[
            (
                "snoozes half of its jobs forever",
                with(Version {
                    snoozes: 500,
                    ..STABLE
                }),
                "jobs snoozed",
            ),
            (
                "snoozes all jobs",
                with(Version {
                    snoozes: 1_000,
                    ..STABLE
                }),
                "jobs snoozed",
            ),
            ("is slow in one batch", at_once(SLOW), slow),
            (
                "is slow in one batch on a busy machine",
                Trial {
                    stable: busy,
                    ..at_once(SLOW)
                },
                slow,
            ),
            (
                "is fat in one batch",
                at_once(Version {
                    memory_bytes: 40 << 20,
                    ..STABLE
                }),
                fat,
            ),
            (
                "fails where the stable one polls",
                Trial {
                    stable: POLLS,
                    ..with(fails)
                },
                "jobs failed",
            ),
            (
                "traps where the stable one fails half",
                Trial {
                    stable: half,
                    ..with(TRAPS)
                },
                "jobs failed",
            ),
            (
                "traps where the stable one has conflicts",
                Trial {
                    stable: conflicts,
                    ..with(TRAPS)
                },
                "jobs failed",
            ),
            (
                "traps where the stable one is released",
                Trial {
                    stable: released,
                    ..with(TRAPS)
                },
                "jobs failed",
            ),
            (
                "fails twice as often beside bad jobs",
                Trial {
                    bad_jobs: Some(5),
                    dwell: None,
                    ..with(Version {
                        fails: 250,
                        ..STABLE
                    })
                },
                "jobs failed",
            ),
        ],
    );
}

#[test]
fn candidate_without_enough_comparable_runs_is_not_promoted() {
    let with = |candidate| Trial { candidate, ..RAMP };
    let late = |version| Trial {
        at_100: Some(version),
        ..RAMP
    };
    let (few, unfinished) = ("too few jobs to say", "more runs are unfinished");
    let (hangs, snoozes) = (
        Version {
            hangs: 200,
            ..STABLE
        },
        Version {
            snoozes: 500,
            ..POLLS
        },
    );
    let after_outage = Trial {
        outage: 400,
        dwell: Some(1_000),
        ..late(Version {
            fails: 200,
            ..STABLE
        })
    };
    each_ends(
        &[CanaryState::Running],
        &[
            (
                "a ramp of [100]",
                Trial {
                    steps: &[100],
                    ..RAMP
                },
                "nothing to compare with",
            ),
            (
                "traps in a ramp of [100]",
                Trial {
                    steps: &[100],
                    ..with(TRAPS)
                },
                "nothing to compare with",
            ),
            (
                "a ramp of [99, 100]",
                Trial {
                    steps: &[99, 100],
                    ..RAMP
                },
                "too few jobs to compare with",
            ),
            ("traps only at 100 %", late(TRAPS), few),
            (
                "fails often only at 100 %",
                late(Version {
                    fails: 200,
                    ..STABLE
                }),
                "more jobs failed",
            ),
            (
                "fails often only at 100 %, after an outage",
                after_outage,
                "more jobs failed than their retries",
            ),
            (
                "the same with late retries",
                Trial {
                    late_retries: true,
                    ..after_outage
                },
                "more jobs failed than their retries",
            ),
            (
                "snoozes only at 100 %",
                late(Version {
                    snoozes: 500,
                    ..STABLE
                }),
                "more jobs snoozed",
            ),
            (
                "is slow only at 100 %",
                late(SLOW),
                "more jobs took much longer",
            ),
            ("hangs only at 100 %", late(hangs), unfinished),
            ("hangs in some jobs", with(hangs), unfinished),
            (
                "hangs in all jobs",
                with(Version {
                    hangs: 1_000,
                    ..STABLE
                }),
                few,
            ),
            (
                "never stops polling",
                Trial {
                    stable: POLLS,
                    ..with(snoozes)
                },
                "more ",
            ),
            (
                "snoozes forever where the stable one does once",
                Trial {
                    stable: Version {
                        polls: 100,
                        ..STABLE
                    },
                    ..with(Version {
                        snoozes: 100,
                        ..STABLE
                    })
                },
                "more ",
            ),
            (
                "is released again and again",
                with(Version {
                    releases: 1,
                    ..STABLE
                }),
                unfinished,
            ),
            (
                "traps like the stable one",
                Trial {
                    stable: TRAPS,
                    ..with(TRAPS)
                },
                few,
            ),
        ],
    );
    // The candidate gets some five jobs of the rare kind in the first step, or some two.
    let rare = |one_in, dwell| Trial {
        rare: Some((one_in, TRAPS)),
        dwell: Some(dwell),
        ..RAMP
    };
    each_ends(
        &[CanaryState::Running, CanaryState::Aborted],
        &[
            ("fails all of a kind of 2 %", rare(50, 500), ""),
            ("fails all of a kind of 0.2 %", rare(500, 2_000), ""),
        ],
    );
}

#[test]
fn equal_versions_pass_outages_conflicts_and_wake_ups() {
    let both = |version| Trial {
        stable: version,
        candidate: version,
        ..RAMP
    };
    let snoozes = Version {
        snoozes: 50,
        wakes: 1,
        ..STABLE
    };
    let inherits = Trial {
        at_100: Some(Version {
            wakes: 3,
            ..snoozes
        }),
        ..both(snoozes)
    };
    each_ends(
        &[CanaryState::Promoted],
        &[
            (
                "after an outage",
                Trial {
                    outage: 400,
                    dwell: Some(1_000),
                    ..RAMP
                },
                "no worse",
            ),
            (
                "both fail often",
                Trial {
                    jobs: 20_000,
                    ..both(Version {
                        fails: 200,
                        ..STABLE
                    })
                },
                "no worse",
            ),
            (
                "the candidate inherits jobs that snooze",
                inherits,
                "no worse",
            ),
            (
                "both get bad jobs",
                Trial {
                    bad_jobs: Some(20),
                    ..RAMP
                },
                "no worse",
            ),
            (
                "both have conflicts",
                both(Version {
                    conflicts: 3,
                    ..STABLE
                }),
                "no worse",
            ),
            (
                "both snooze some jobs once",
                both(Version {
                    polls: 100,
                    ..STABLE
                }),
                "no worse",
            ),
        ],
    );
}

#[test]
fn the_fix_for_a_broken_version_is_not_aborted() {
    let fix = |stable, candidate| Trial {
        steps: &[10, 100],
        stable,
        candidate,
        jobs: 10_000,
        ..RAMP
    };
    let (fails, heavy) = (
        Version {
            fails: 70,
            ..STABLE
        },
        Version {
            heavy: 60,
            ..STABLE
        },
    );
    each_ends(
        &[CanaryState::Promoted],
        &[
            (
                "is slow where the stable one traps",
                fix(TRAPS, SLOW),
                "no worse",
            ),
            (
                "is slow where it snoozes",
                fix(
                    Version {
                        snoozes: 1_000,
                        ..STABLE
                    },
                    SLOW,
                ),
                "no worse",
            ),
            ("polls where it traps", fix(TRAPS, POLLS), "no worse"),
            (
                "is slow in as many jobs as it fails",
                fix(fails, heavy),
                "no worse",
            ),
            ("polls like it", fix(POLLS, POLLS), "no worse"),
            (
                "is equal in a ramp of [1, 100]",
                Trial {
                    steps: &[1, 100],
                    jobs: 40_000,
                    every: 500,
                    ..RAMP
                },
                "no worse",
            ),
        ],
    );
    let slower = fix(
        Version {
            fails: 300,
            ..STABLE
        },
        SLOW,
    );
    let hangs = |hangs, candidate| fix(Version { hangs, ..STABLE }, candidate);
    let (fails, heavy) = (
        Version {
            fails: 200,
            ..STABLE
        },
        Version {
            heavy: 200,
            ..STABLE
        },
    );
    each_ends(
        &[CanaryState::Running],
        &[
            (
                "fails less, but is slow in all jobs",
                slower,
                "more jobs took much longer",
            ),
            (
                "fails some where it hangs in all",
                hangs(1_000, fails),
                "too few jobs to compare with",
            ),
            (
                "fails fewer than it hangs in",
                hangs(300, fails),
                "more jobs failed",
            ),
            (
                "is slow in fewer than it hangs in",
                hangs(300, heavy),
                "more jobs took much longer",
            ),
        ],
    );
}
