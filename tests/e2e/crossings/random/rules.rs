//! The manifest of a kind, as a seed draws it.

use hourhand_harness::random::SeededRng;

/// Microseconds between two starts at a fast rate.
pub const FAST_US: u64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rate {
    None,
    /// Delays jobs for a moment only.
    Fast {
        burst: u64,
    },
    /// Allows its burst, and no further start while the test runs.
    Slow {
        burst: u64,
    },
}

/// The limits of a kind, or of each of its keys.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    pub concurrency: Option<u64>,
    pub rate: Rate,
}

impl Limit {
    pub const NONE: Self = Self {
        concurrency: None,
        rate: Rate::None,
    };

    fn draw(rng: &mut SeededRng, slow_burst_max: u64) -> Self {
        let rate = match rng.below(10) {
            0..=3 => Rate::Slow {
                burst: rng.in_range(1..=slow_burst_max),
            },
            4..=5 => Rate::Fast {
                burst: rng.in_range(1..=3),
            },
            _ => Rate::None,
        };
        Self {
            concurrency: rng.percent(50).then(|| rng.in_range(1..=3)),
            rate,
        }
    }

    /// Other limits. Only a slow rate is followed by a slow one, so that all starts so far count against its burst.
    fn changed(self, rng: &mut SeededRng) -> Self {
        let new = Self::draw(rng, 6);
        let rate = match (self.rate, new.rate) {
            (Rate::Slow { burst }, Rate::Slow { burst: more }) => Rate::Slow {
                burst: burst + more,
            },
            (old, Rate::Slow { .. }) => old,
            (_, new) => new,
        };
        Self { rate, ..new }
    }

    fn lines(self, table: &str) -> String {
        let rate = match self.rate {
            Rate::None => None,
            Rate::Fast { burst } => Some((format!("{}/s", 1_000_000 / FAST_US), burst)),
            Rate::Slow { burst } => Some(("1/h".to_owned(), burst)),
        };
        let rate =
            rate.map(|(rate, burst)| format!("{table}.rate = '{rate}'\n{table}.burst = {burst}\n"));
        let concurrency = self
            .concurrency
            .map(|most| format!("{table}.concurrency = {most}\n"));
        concurrency.into_iter().chain(rate).collect()
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Rules {
    pub kind: Limit,
    pub key: Limit,
    /// A key has had a rate, so its first job may stand in the lane at a later time than its due time.
    pub has_had_key_rate: bool,
    /// The `concurrency` of each runner.
    pub each_runner: Option<u64>,
    /// The payload's `customer` is the limit key.
    pub from: bool,
    /// `on_dead = "hold"`.
    pub holds: bool,
    /// A line of `[retention]` that drops finished jobs during the test.
    pub retention: Option<&'static str>,
}

impl Rules {
    pub const NONE: Self = Self {
        kind: Limit::NONE,
        key: Limit::NONE,
        has_had_key_rate: false,
        each_runner: None,
        from: false,
        holds: false,
        retention: None,
    };

    pub fn draw(rng: &mut SeededRng) -> Self {
        let key = if rng.percent(60) {
            Limit::draw(rng, 3)
        } else {
            Limit::NONE
        };
        let retentions = [
            "completed_count = 1",
            "completed_age = '0'",
            "dead_count = 1",
        ];
        Self {
            kind: Limit::draw(rng, 16),
            key,
            has_had_key_rate: key.rate != Rate::None,
            each_runner: rng.percent(15).then(|| rng.in_range(1..=2)),
            from: rng.percent(40),
            holds: rng.percent(50),
            retention: retentions.get(rng.below(9) as usize).copied(),
        }
    }

    /// The manifest after an operator's change.
    pub fn changed(self, rng: &mut SeededRng) -> Self {
        let key = if rng.percent(50) {
            self.key.changed(rng)
        } else {
            self.key
        };
        let has_had_key_rate = self.has_had_key_rate || key.rate != Rate::None;
        Self {
            kind: self.kind.changed(rng),
            key,
            has_had_key_rate,
            holds: rng.percent(50),
            ..self
        }
    }

    /// The manifest under which all jobs can end.
    pub fn opened(self) -> Self {
        let open = |limit: Limit| match limit.rate {
            Rate::Slow { .. } => Limit {
                rate: Rate::Fast { burst: 3 },
                ..limit
            },
            _ => limit,
        };
        Self {
            kind: open(self.kind),
            key: open(self.key),
            holds: false,
            ..self
        }
    }

    /// The lines of the manifest.
    pub fn text(&self) -> String {
        // `from` needs a limit for keys. No world reaches this one.
        let needs_limit = self.from && self.key.rate == Rate::None;
        let key = Limit {
            concurrency: self.key.concurrency.or(needs_limit.then_some(1_000)),
            ..self.key
        };
        let lines = [
            self.each_runner
                .map(|most| format!("concurrency = {most}\n")),
            Some(self.kind.lines("fleet")),
            Some(key.lines("fleet.key")),
            self.from
                .then(|| "fleet.key.from = '/customer'\n".to_owned()),
            self.holds.then(|| "fleet.on_dead = 'hold'\n".to_owned()),
            self.retention.map(|line| format!("retention.{line}\n")),
        ];
        lines.into_iter().flatten().collect()
    }
}
