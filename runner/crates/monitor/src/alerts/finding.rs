//! What a check tells the [tracker](super::tracker): the problems that it has found, and their texts.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_fleet::open_alert::AlertCategory;

use super::message::AlertMessage;

/// How many problems of one sort get an alert of their own.
pub(super) const OWN_ALERTS_MAX: usize = 10;

/// One check of some categories of alert.
pub(super) trait AlertCheck {
    const CATEGORIES: &'static [AlertCategory];

    /// The problems that exist now. The first get alerts of their own.
    fn findings(&self) -> Vec<Finding>;

    /// What it means that the problem with this message is not among the findings.
    fn absence(&self, _message: &AlertMessage) -> Absence {
        Absence::Gone
    }

    /// The message of a shared alert, from those of its members. The first is the one to name.
    fn combine(&self, members: &[&AlertMessage]) -> AlertMessage {
        members[0].clone()
    }

    /// The text that ends the alert with this last message.
    fn ending(&self, message: &AlertMessage, is_shared: bool) -> String;
}

/// A problem that may deserve an alert.
pub(super) struct Finding {
    /// The message of its own alert. The key identifies the problem.
    pub(super) message: AlertMessage,
    pub(super) measure: Measure,
    /// An open alert is repeated if this changes. `None` is no news.
    pub(super) variant: Option<String>,
    /// An open alert is also repeated if this grows.
    pub(super) count: u64,
    /// The alert that it joins if too many of its sort have their own.
    pub(super) shared: Option<SharedAlert>,
    /// Whether it only keeps its alert open, and causes no message now.
    pub(super) is_silent: bool,
}

impl Finding {
    pub(super) fn new(message: AlertMessage, measure: Measure) -> Self {
        Self {
            message,
            measure,
            variant: None,
            count: 0,
            shared: None,
            is_silent: false,
        }
    }
}

/// How to tell whether a problem has lasted for the time of its rule.
pub(super) enum Measure {
    /// Every check in that time has found it.
    Presence,
    /// Its age is known.
    Age(Duration),
    /// Work is this late. Work that catches up, as after a restart, needs no alert, however late it is.
    /// The problem begins and ends at half the rule's time, so that its alert doesn't flap.
    Lag(Duration),
    /// The number of runners on each version. A new version, or a new low of one, starts the time again:
    /// in a rolling update, the old version's number keeps falling.
    Rollout(BTreeMap<String, usize>),
}

pub(super) struct SharedAlert {
    pub(super) key: String,
    pub(super) own_alerts_max: usize,
}

pub(super) enum Absence {
    /// The check couldn't look, or the problem goes on in another form. Its alert stays open.
    Unknown,
    /// It may come back, so its alert ends after the time of its rule.
    Gone,
    /// An operator has removed it, so its alert ends at once.
    Mended,
}
