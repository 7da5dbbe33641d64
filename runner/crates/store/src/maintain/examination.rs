//! The result of [`Store::examine`](crate::ExamineStore::examine): the configuration and health of
//! the server, or of the file and its disk.

use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::Priority;
use hourhand_core::names::Name;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::checks::{UNIQUE_TEXT_CHARS, random_text};
use crate::{
    ClaimJobs, ClaimRequest, DoctorFinding, FindingSeverity, Lane, LaneClaimRequest, SessionId,
    StoreError,
};

/// A larger difference between the store's clock and this machine's is a finding, in milliseconds.
const CLOCK_SKEW_MS_MAX: f64 = 1_000.0;
/// A claim that takes longer than this beyond the round trip is a finding, in milliseconds
/// (rule 6).
const CLAIM_MS_MAX: f64 = 5.0;
/// The number of calls that are timed.
pub const CALLS_TIMED: usize = 20;
/// The number of claims that are timed.
const CLAIMS_TIMED: usize = 10;

/// Measured values, and findings about them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StoreDiagnostics {
    /// The values, in the order in which people should read them.
    pub facts: DiagnosticValues,
    /// Problems and risky settings.
    pub findings: Vec<DoctorFinding>,
}

/// Measured values by name. A name ends in its unit, `_ms` or `_bytes`, where it has one.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DiagnosticValues(pub Vec<(&'static str, DiagnosticValue)>);

/// A measured value.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum DiagnosticValue {
    /// A word or a sentence.
    Text(String),
    /// A count or a size.
    Number(u64),
    /// A time or a difference, with a fraction.
    Decimal(f64),
}

impl StoreDiagnostics {
    /// Adds a failed operation as a finding, if the store refused it or an earlier finding explains
    /// it. `what` describes the failure.
    ///
    /// # Errors
    /// Returns `error` if no finding explains it: the store is unavailable, or may work later.
    pub fn explain(
        &mut self,
        error: StoreError,
        what: &str,
        store_name: &str,
    ) -> Result<(), StoreError> {
        let is_explained = match &error {
            StoreError::Unreachable(_) => false,
            StoreError::Refused { .. } => true,
            _ => self.findings.iter().any(DoctorFinding::is_open_error),
        };
        if !is_explained {
            return Err(error);
        }

        let text = match &error {
            StoreError::Refused { .. } | StoreError::NotReady { .. } | StoreError::Full(_) => {
                error.text().to_owned()
            }
            error => error.to_string(),
        };
        let text = text
            .replacen(&format!("{store_name}: "), "", 1)
            .replacen(store_name, "it", 1);

        let fix = "fix the other findings, and run this again";
        let message = format!("{what}: {text}");
        let finding =
            DoctorFinding::around("access", FindingSeverity::Error, store_name, message, fix);
        self.findings.push(finding);
        Ok(())
    }
}

impl From<&str> for DiagnosticValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for DiagnosticValue {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<u64> for DiagnosticValue {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<f64> for DiagnosticValue {
    fn from(number: f64) -> Self {
        Self::Decimal((number * 1_000.0).round() / 1_000.0)
    }
}

impl DiagnosticValues {
    /// Appends a value.
    pub fn add(&mut self, name: &'static str, value: impl Into<DiagnosticValue>) {
        self.0.push((name, value.into()));
    }

    /// Appends a value, if it is known.
    pub fn add_known(&mut self, name: &'static str, value: Option<impl Into<DiagnosticValue>>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// The value with this name.
    pub fn get(&self, name: &str) -> Option<&DiagnosticValue> {
        self.0
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| value)
    }
}

impl Serialize for DiagnosticValues {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

/// How long calls took, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct LatencySummary {
    pub(crate) median_ms: f64,
    pub max_ms: f64,
}

impl LatencySummary {
    /// The median and the maximum of these durations; 0 without any.
    pub fn of(mut durations: Vec<Duration>) -> Self {
        durations.sort_unstable();
        let to_ms = |duration: &Duration| duration.as_secs_f64() * 1_000.0;

        Self {
            median_ms: durations.get(durations.len() / 2).map_or(0.0, to_ms),
            max_ms: durations.last().map_or(0.0, to_ms),
        }
    }
}

/// The difference between the store's clock and this machine's, in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ClockSkew {
    /// How far the store is ahead; negative when it is behind.
    pub ahead_ms: f64,
    /// The largest possible error of `ahead_ms`.
    pub uncertainty_ms: f64,
}

/// Measurements that are the same for every store.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct StoreLatencyAndClockSkew {
    pub clock: ClockSkew,
    /// The fastest call that changes nothing.
    pub round_trip: LatencySummary,
    /// A claim from an empty lane, as a runner makes it.
    pub claim: LatencySummary,
}

impl StoreLatencyAndClockSkew {
    /// Appends the measurements to `values`.
    pub fn tell(&self, values: &mut DiagnosticValues) {
        values.add("clock_difference_ms", self.clock.ahead_ms);
        values.add("clock_uncertainty_ms", self.clock.uncertainty_ms);
        values.add("round_trip_median_ms", self.round_trip.median_ms);
        values.add("round_trip_max_ms", self.round_trip.max_ms);
        values.add("claim_median_ms", self.claim.median_ms);
        values.add("claim_max_ms", self.claim.max_ms);
    }

    /// Warnings about clock skew, slow round trips and slow claims. `round_trip_fix` is the advice
    /// for a median round trip above `round_trip_ms_max`.
    pub fn judge(
        &self,
        store_name: &str,
        round_trip_ms_max: f64,
        round_trip_fix: &str,
    ) -> Vec<DoctorFinding> {
        let warning = |check, message: String, fix: &str| {
            DoctorFinding::around(check, FindingSeverity::Warning, store_name, message, fix)
        };
        let mut findings = Vec::new();

        let skew_ms = self.clock.ahead_ms.abs();
        if skew_ms - self.clock.uncertainty_ms > CLOCK_SKEW_MS_MAX {
            let direction = if self.clock.ahead_ms > 0.0 {
                "ahead of"
            } else {
                "behind"
            };
            findings.push(warning(
                "clock",
                format!(
                    "its clock is {:.1} s {direction} this machine's, and due times are by its clock: what is enqueued for an \
                     instant runs so much off",
                    skew_ms / 1_000.0
                ),
                "let both machines keep their time by NTP (`timedatectl set-ntp true`)",
            ));
        }

        if self.round_trip.median_ms > round_trip_ms_max {
            findings.push(warning(
                "round-trip",
                format!(
                    "a round trip takes {:.1} ms: over {round_trip_ms_max} ms jobs start late and throughput falls",
                    self.round_trip.median_ms
                ),
                round_trip_fix,
            ));
        }

        let claim_ms = (self.claim.median_ms - self.round_trip.median_ms).max(0.0);
        if claim_ms > CLAIM_MS_MAX {
            findings.push(warning(
                "claim-latency",
                format!(
                    "a claim takes {claim_ms:.1} ms beyond the round trip: over {CLAIM_MS_MAX} ms jobs start late"
                ),
                "check what else keeps the store busy: slow commands of other programs, swapping, no free CPU",
            ));
        }
        findings
    }
}

/// Times real claims, using a lane and a session that do not exist. The claims take no jobs, and
/// leave no data behind.
pub async fn time_claims(store: &dyn ClaimJobs) -> Result<LatencySummary, StoreError> {
    let suffix = random_text(UNIQUE_TEXT_CHARS)?;
    let name = |text: &str| Name::new(text).map_err(|error| StoreError::Invalid(error.to_string()));
    let lane = Lane {
        queue: name(&format!("doctor.{suffix}"))?,
        kind: name("doctor")?,
    };
    let request = ClaimRequest {
        session: SessionId(format!("doctor-{suffix}").into()),
        lanes: vec![LaneClaimRequest::new(lane, 1)],
        lowest_priority: Priority::Low,
        due_max: 1,
        ahead_max: 1,
        look_ahead_ms: 2,
        suspect: true,
        first_token: 1,
        beat: 0,
    };

    // The first claim may have to load the script.
    store.claim(&request).await?;

    let mut durations = Vec::with_capacity(CLAIMS_TIMED);
    for _ in 0..CLAIMS_TIMED {
        let started = monotonic();
        store.claim(&request).await?;
        durations.push(monotonic().saturating_duration_since(started));
    }
    Ok(LatencySummary::of(durations))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed_checks(
        ahead_ms: f64,
        uncertainty_ms: f64,
        round_trip_ms: f64,
        claim_ms: f64,
    ) -> Vec<&'static str> {
        let latency = |ms| LatencySummary {
            median_ms: ms,
            max_ms: 10.0 * ms,
        };
        let measurements = StoreLatencyAndClockSkew {
            clock: ClockSkew {
                ahead_ms,
                uncertainty_ms,
            },
            round_trip: latency(round_trip_ms),
            claim: latency(claim_ms),
        };
        measurements
            .judge("there", 10.0, "move")
            .into_iter()
            .map(|finding| finding.check)
            .collect()
    }

    #[test]
    fn findings_use_the_median_and_allow_for_uncertainty() {
        assert_eq!(failed_checks(900.0, 0.0, 1.0, 5.9), [""; 0]);
        assert_eq!(failed_checks(-1_500.0, 0.2, 9.9, 9.9), ["clock"]);
        assert_eq!(
            failed_checks(1_500.0, 600.0, 11.0, 11.0),
            ["round-trip"],
            "the difference may be the way"
        );
        assert_eq!(failed_checks(0.0, 0.0, 0.5, 5.6), ["claim-latency"]);
        assert_eq!(
            failed_checks(0.0, 0.0, 20.0, 24.0),
            ["round-trip"],
            "the way is no part of the claim"
        );
    }

    #[test]
    fn a_latency_summary_has_the_median_and_the_maximum() {
        let ms = Duration::from_millis;
        assert_eq!(
            LatencySummary::of(vec![ms(9), ms(1), ms(2)]),
            LatencySummary {
                median_ms: 2.0,
                max_ms: 9.0
            }
        );
        assert_eq!(LatencySummary::of(Vec::new()), LatencySummary::default());
    }

    #[test]
    fn values_serialize_as_an_object_in_insertion_order() {
        let mut values = DiagnosticValues::default();
        values.add("version", "7.0");
        values.add("keys", 3u64);
        values.add_known("claim_ms", Some(0.123_456));
        values.add_known("unknown", None::<u64>);
        let text = serde_json::to_string(&values).expect("JSON");
        assert_eq!(text, r#"{"version":"7.0","keys":3,"claim_ms":0.123}"#);
        assert_eq!(values.get("keys"), Some(&DiagnosticValue::Number(3)));
    }
}
