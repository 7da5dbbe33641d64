//! The CPU usage in the stored event of an attempt.
//!
//! An event has no field for it. It is stored in the reason of a completion, and otherwise as
//! leading zeros. lua/README.md has both forms.

use std::fmt;

use hourhand_core::cpu_usage::CpuUsage;

const CPU_MARKER: &str = "+cpu=";
const MANTISSA_MAX: u64 = 99;
const EXPONENT_MAX: usize = 9;

/// The exact form. It displays as the start of a reason.
pub(super) struct CpuInReason(pub(super) Option<CpuUsage>);

impl CpuInReason {
    pub(super) fn decode(reason: &str) -> Option<CpuUsage> {
        let mut numbers = reason.strip_prefix(CPU_MARKER)?.split([',', '+']);

        Some(CpuUsage {
            cpu_us: numbers.next()?.parse().ok()?,
            core_wait_us: numbers.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for CpuInReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(usage) => write!(f, "{CPU_MARKER}{},{}", usage.cpu_us, usage.core_wait_us),
            None => Ok(()),
        }
    }
}

/// The rounded form: the zeros before three numbers of the event.
#[derive(Default)]
pub(super) struct CpuAsZeros {
    pub(super) started: LeadingZeros,
    pub(super) duration: LeadingZeros,
    pub(super) lateness: LeadingZeros,
}

impl CpuAsZeros {
    pub(super) fn encode(usage: CpuUsage) -> Self {
        let (cpu_mantissa, cpu_exponent) = mantissa_and_exponent(usage.cpu_us);
        let (wait_mantissa, wait_exponent) = mantissa_and_exponent(usage.core_wait_us);

        Self {
            started: LeadingZeros(1 + cpu_exponent + 10 * wait_exponent),
            duration: LeadingZeros(cpu_mantissa),
            lateness: LeadingZeros(wait_mantissa),
        }
    }

    /// Counts the zeros before these numbers of a stored event.
    pub(super) fn read(started: &str, duration: &str, lateness: &str) -> Self {
        Self {
            started: LeadingZeros::of(started),
            duration: LeadingZeros::of(duration),
            lateness: LeadingZeros::of(lateness),
        }
    }

    pub(super) fn decode(&self) -> Option<CpuUsage> {
        let exponents = self.started.0.checked_sub(1)?;

        Some(CpuUsage {
            cpu_us: microseconds(self.duration.0, exponents % 10)?,
            core_wait_us: microseconds(self.lateness.0, exponents / 10)?,
        })
    }
}

/// Rounds down to two digits, in units of 10 µs × 10^exponent.
fn mantissa_and_exponent(us: u64) -> (usize, usize) {
    let mut mantissa = us / 10;
    let mut exponent = 0;
    while mantissa > MANTISSA_MAX && exponent < EXPONENT_MAX {
        mantissa /= 10;
        exponent += 1;
    }

    (mantissa.min(MANTISSA_MAX) as usize, exponent)
}

/// `None` if a damaged event makes the number overflow.
fn microseconds(mantissa: usize, exponent: usize) -> Option<u64> {
    let unit_us = 10_u64.checked_pow(exponent as u32 + 1)?;
    unit_us.checked_mul(mantissa as u64)
}

#[derive(Default)]
pub(super) struct LeadingZeros(usize);

impl LeadingZeros {
    fn of(number: &str) -> Self {
        // The number 0 has one digit of its own.
        let digits = number.trim_start_matches('0').len().max(1);
        Self(number.len().saturating_sub(digits))
    }
}

impl fmt::Display for LeadingZeros {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for _ in 0..self.0 {
            f.write_str("0")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{StoredHistoryEvent, read_event};

    #[test]
    fn zeros_keep_two_digits_of_each_time() {
        for (us, rounded_us) in [
            (0, 0),
            (9, 0),
            (47, 40),
            (999, 990),
            (1_000, 1_000),
            (304_999, 300_000),
            (u64::MAX, 990_000_000_000),
        ] {
            let usage = |cpu_us, core_wait_us| CpuUsage {
                cpu_us,
                core_wait_us,
            };

            let computing = CpuAsZeros::encode(usage(us, 20));
            assert_eq!(computing.decode(), Some(usage(rounded_us, 20)));

            let waiting = CpuAsZeros::encode(usage(20, us));
            assert_eq!(waiting.decode(), Some(usage(20, rounded_us)));
        }
    }

    #[test]
    fn usage_is_read_from_either_form() {
        let overflowing = format!("R1|{}7|05|00|r|h|dead|panic|", "0".repeat(500));
        for (event, expected) in [
            ("R1|7|5|0|r|h|completed|+cpu=12,3|", Some((12, 3))),
            ("R1|7|5|0|r|h|completed|+cpu=1,3+warnings=2|", Some((1, 3))),
            ("R1|007|0005|000|r|h|retry|panic|no", Some((300, 20))),
            ("R1|07|5|0|r|h|snoozed|step|a", Some((0, 0))),
            ("R1|7|5|0|r|h|retry|panic|+cpu=1,2", None),
            ("R1|7|5|0|r|h|completed||", None),
            ("E1|07|cancelled|||", None),
            (overflowing.as_str(), None),
        ] {
            let stored = event.replace('|', "\u{1f}");
            let cpu = match read_event(stored.as_bytes()) {
                Some(StoredHistoryEvent::Run { cpu, .. }) => cpu,
                _ => None,
            };

            let found = cpu.map(|it| (it.cpu_us, it.core_wait_us));
            assert_eq!(found, expected, "{event}");
        }
    }
}
