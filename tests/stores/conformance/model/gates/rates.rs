//! The model's rates. Each start adds one interval of debt, and time pays the debt off. A job may start while the debt
//! leaves room for it within the burst.

use std::collections::BTreeMap;

use hourhand_store::{Lane, StartRateLimit};

use super::GateId;
use crate::model::window::TimeWindow;

/// For each gate, when its debt is paid off, in microseconds since 1970.
#[derive(Debug, Clone, Default)]
pub(crate) struct RateLimiters(BTreeMap<GateId, u64>);

/// A start that a claim has counted.
#[derive(Debug, Clone)]
pub(crate) struct CountedStart {
    gate: GateId,
    interval_us: u64,
    /// When time has paid for it.
    paid_us: u64,
}

impl RateLimiters {
    fn debt_us(&self, gate: &GateId, now_us: u64) -> u64 {
        self.0
            .get(gate)
            .map_or(0, |paid_us| paid_us.saturating_sub(now_us))
    }

    /// How many jobs may start now.
    pub(crate) fn available_starts(
        &self,
        gate: &GateId,
        rate: StartRateLimit,
        now_us: u64,
    ) -> usize {
        let used = self.debt_us(gate, now_us).div_ceil(rate.interval_us);
        u64::from(rate.burst).saturating_sub(used) as usize
    }

    /// The earliest time at which a job may start, in milliseconds since 1970.
    pub(crate) fn next_start_ms(&self, gate: &GateId, rate: StartRateLimit) -> u64 {
        let paid_us = self.0.get(gate).copied().unwrap_or(0);
        let allowed_debt_us = u64::from(rate.burst - 1) * rate.interval_us;

        paid_us.saturating_sub(allowed_debt_us).div_ceil(1_000)
    }

    pub(crate) fn start(
        &mut self,
        gate: GateId,
        rate: StartRateLimit,
        now_us: u64,
    ) -> CountedStart {
        let paid_us = now_us + self.debt_us(&gate, now_us) + rate.interval_us;
        self.0.insert(gate.clone(), paid_us);
        CountedStart {
            gate,
            interval_us: rate.interval_us,
            paid_us,
        }
    }

    /// Takes a start back, unless time has paid for it. Returns whether it did.
    pub(crate) fn refund(&mut self, start: &CountedStart, now: TimeWindow) -> bool {
        let now_us = now.micros().hi;
        if start.paid_us <= now_us {
            return false;
        }

        let debt_us = self
            .debt_us(&start.gate, now_us)
            .saturating_sub(start.interval_us);
        if debt_us == 0 {
            self.0.remove(&start.gate);
        } else {
            self.0.insert(start.gate.clone(), now_us + debt_us);
        }
        true
    }

    /// Cuts a debt from another rate down to one burst of this rate. Returns whether there was such a debt.
    pub(crate) fn cap_debt(&mut self, gate: &GateId, rate: StartRateLimit, now_us: u64) -> bool {
        let max_debt_us = u64::from(rate.burst) * rate.interval_us;
        let exceeds_burst = self.debt_us(gate, now_us) > max_debt_us;
        if exceeds_burst {
            self.0.insert(gate.clone(), now_us + max_debt_us);
        }
        exceeds_burst
    }

    /// The limit keys of a lane that have started a job.
    pub(crate) fn keys_of(&self, lane: &Lane) -> Vec<GateId> {
        self.0
            .keys()
            .filter(|gate| matches!(gate, GateId::Limit(gate_lane, _) if gate_lane == lane))
            .cloned()
            .collect()
    }
}
