//! When each alert fires, repeats and ends. `docs/reference/alert-rules.md` has the same table.

use std::time::Duration;

use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_telemetry::status::READY_FOR;

const AT_ONCE: Duration = Duration::ZERO;
const MINUTE: Duration = Duration::from_secs(60);
pub(super) const TEN_MINUTES: Duration = Duration::from_secs(600);

/// The times of one sort of alert.
pub(super) struct AlertRule {
    /// How long its problem has to last.
    pub(super) fires_after: Duration,
    /// The shortest time between two messages, unless the urgency changes. Only news is repeated.
    pub(super) repeats_after: Duration,
    /// How long its problem has to be gone. A runner that restarts reports nothing for a moment.
    pub(super) ends_after: Duration,
}

impl AlertRule {
    /// `after` is the setting `alert_after`.
    pub(super) fn of(alert: AlertCategory, cause: Option<ProblemCause>, after: Duration) -> Self {
        use AlertCategory::*;
        let (fires_after, repeats_after, ends_after) = match (alert, cause) {
            (Overdue | Held | Broken | DataLost, _) => (after, 10 * after, after),
            // Expired jobs are a problem only for some minutes, which `alert_after` can exceed.
            (Failing, Some(ProblemCause::Expired)) => (after.min(MINUTE), 10 * after, 10 * after),
            // Retries come in waves.
            (Failing, _) => (after, 10 * after, 10 * after),
            (DeadLetters, _) => (AT_ONCE, TEN_MINUTES, TEN_MINUTES),
            (Outbox | Store, _) => (after, AT_ONCE, after),
            (OutboxRefused, _) => (AT_ONCE, TEN_MINUTES, after),
            (Versions, _) => (10 * after, AT_ONCE, 2 * after),
            (Claims, _) => (after.max(READY_FOR), AT_ONCE, after),
            (Canary | Test, _) => (AT_ONCE, AT_ONCE, AT_ONCE),
        };
        Self {
            fires_after,
            repeats_after,
            ends_after,
        }
    }
}
