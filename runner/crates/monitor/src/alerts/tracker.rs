//! Decides when any alert fires, repeats and ends, by its [rule](AlertRule).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_fleet::open_alert::AlertCategory;

use super::finding::{Absence, AlertCheck, Finding, Measure, SharedAlert};
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use super::rules::AlertRule;

#[cfg(test)]
mod tests;

pub(super) struct AlertTracker {
    alert_after: Duration,
    /// By the key of its finding.
    problems: BTreeMap<String, TrackedProblem>,
    /// The open alerts, by key.
    alerts: BTreeMap<String, SentAlert>,
}

struct TrackedProblem {
    latest: Finding,
    /// When it was first found, or its progress was last measured.
    since: Monotonic,
    /// The lag at that time.
    earlier_lag: Duration,
    /// The fewest runners that each version has had.
    fewest_runners: BTreeMap<String, usize>,
    /// Since when every check has found it gone.
    gone_since: Option<Monotonic>,
    /// `None` until it deserves an alert.
    place: Option<Place>,
    reported: Option<Reported>,
}

/// The values of a [`Finding`] in its last message.
struct Reported {
    variant: Option<String>,
    count: u64,
}

/// The alert that reports a problem.
#[derive(Clone)]
enum Place {
    Own,
    Shared { key: String, urgent: bool },
}

struct SentAlert {
    message: AlertMessage,
    at: Monotonic,
    is_shared: bool,
    /// The shared alert of the further problems of its sort.
    shared_key: Option<String>,
}

impl TrackedProblem {
    fn new(finding: Finding, now: Monotonic) -> Self {
        let earlier_lag = match finding.measure {
            Measure::Lag(lag) => lag,
            _ => Duration::ZERO,
        };
        Self {
            latest: finding,
            since: now,
            earlier_lag,
            fewest_runners: BTreeMap::new(),
            gone_since: None,
            place: None,
            reported: None,
        }
    }

    /// Records the progress in the latest finding. Returns whether the problem deserves an alert.
    fn measure_progress(&mut self, fires_after: Duration, now: Monotonic) -> bool {
        match &self.latest.measure {
            Measure::Presence => self.since + fires_after <= now,
            Measure::Age(age) => *age >= fires_after,
            Measure::Lag(_) if now < self.since + fires_after / 4 => false,
            Measure::Lag(lag) => {
                self.since = now;
                let earlier = std::mem::replace(&mut self.earlier_lag, *lag);
                *lag >= fires_after && *lag > earlier
            }
            Measure::Rollout(runners) => {
                for (version, &count) in runners {
                    let fewest = self.fewest_runners.get(version);
                    if fewest.is_none_or(|&fewest| count < fewest) {
                        self.fewest_runners.insert(version.clone(), count);
                        self.since = now;
                    }
                }
                self.place.is_some() || self.since + fires_after <= now
            }
        }
    }

    fn has_news(&self) -> bool {
        self.reported
            .as_ref()
            .is_none_or(|Reported { variant, count }| {
                let has_changed = self.latest.variant.is_some() && self.latest.variant != *variant;
                has_changed || self.latest.count > *count
            })
    }

    fn alert_key(&self) -> Option<&str> {
        match self.place.as_ref()? {
            Place::Own => Some(&self.latest.message.key),
            Place::Shared { key, .. } => Some(key),
        }
    }
}

impl AlertTracker {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            alert_after,
            problems: BTreeMap::new(),
            alerts: BTreeMap::new(),
        }
    }

    /// Whether no alert is about to fire or to end.
    pub(super) fn is_idle(&self) -> bool {
        let mut problems = self.problems.values();
        problems.all(|problem| problem.place.is_some() && problem.gone_since.is_none())
    }

    /// Whether news for the alert with this key would be sent now.
    pub(super) fn may_repeat(&self, key: &str, now: Monotonic) -> bool {
        let sent = self.alerts.get(key);
        sent.is_none_or(|sent| sent.at + rule(&sent.message, self.alert_after).repeats_after <= now)
    }

    /// Drops the alerts about the store without ending them, because another runner reports on it.
    pub(super) fn hand_over(&mut self) {
        self.problems
            .retain(|_, problem| problem.latest.message.alert == AlertCategory::Claims);
        self.alerts
            .retain(|_, sent| sent.message.alert == AlertCategory::Claims);
    }

    /// Fires, repeats and ends the alerts of one check.
    pub(super) fn update<C: AlertCheck>(
        &mut self,
        check: &C,
        now: Monotonic,
        publisher: &AlertPublisher<'_>,
    ) {
        let mut found = BTreeSet::new();
        let mut deserving = Vec::new();
        for finding in check.findings() {
            let key = finding.message.key.clone();
            let fires_after = rule(&finding.message, self.alert_after).fires_after;
            let is_slight = matches!(finding.measure, Measure::Lag(lag) if lag < fires_after / 2);
            if is_slight || !found.insert(key.clone()) {
                continue;
            }

            let problem = self.record(finding, now);
            if problem.measure_progress(fires_after, now) && !problem.latest.is_silent {
                deserving.push(key);
            }
        }
        self.forget_absent(check, &found, now);

        let mut shared_alerts: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for key in deserving {
            let place = self.choose_place(&self.problems[&key]);
            if let Some(problem) = self.problems.get_mut(&key) {
                problem.place = Some(place.clone());
            }
            match place {
                Place::Own => self.send_own(&key, now, publisher),
                Place::Shared { key: shared, .. } => {
                    shared_alerts.entry(shared).or_default().push(key)
                }
            }
        }
        for (key, members) in shared_alerts {
            self.send_shared(check, key, members, now, publisher);
        }

        self.end_empty_alerts(check, publisher);
    }

    fn record(&mut self, finding: Finding, now: Monotonic) -> &mut TrackedProblem {
        let key = finding.message.key.clone();
        let mut problem = match self.problems.remove(&key) {
            Some(known) => TrackedProblem {
                latest: finding,
                gone_since: None,
                ..known
            },
            None => TrackedProblem::new(finding, now),
        };

        // After a count has fallen, its next rise is news.
        if let Some(Reported { count, .. }) = &mut problem.reported {
            *count = problem.latest.count.min(*count);
        }
        self.problems.entry(key).or_insert(problem)
    }

    /// Forgets the problems that have been gone for long enough.
    fn forget_absent<C: AlertCheck>(
        &mut self,
        check: &C,
        found: &BTreeSet<String>,
        now: Monotonic,
    ) {
        self.problems.retain(|key, problem| {
            let message = &problem.latest.message;
            if found.contains(key) || !C::CATEGORIES.contains(&message.alert) {
                return true;
            }
            // A rollout outlasts the restart of a runner. Any other problem has to start again.
            let is_rollout = matches!(problem.latest.measure, Measure::Rollout(_));
            if problem.place.is_none() && !is_rollout {
                return false;
            }

            match check.absence(message) {
                Absence::Unknown => {
                    problem.gone_since = None;
                    true
                }
                Absence::Gone => {
                    let since = *problem.gone_since.get_or_insert(now);
                    now < since + rule(message, self.alert_after).ends_after
                }
                Absence::Mended => false,
            }
        });
    }

    /// The alert for a problem that deserves one.
    ///
    /// A problem leaves the shared alert only by becoming urgent: a thousand queues that recover in turn
    /// must not each get an alert in turn.
    fn choose_place(&self, problem: &TrackedProblem) -> Place {
        let urgent = problem.latest.message.urgent;
        let Some(shared) = &problem.latest.shared else {
            return Place::Own;
        };

        let is_shared = match problem.place {
            Some(Place::Own) => false,
            Some(Place::Shared { urgent: was, .. }) if was || !urgent => true,
            _ => !self.has_room_for_own_alert(shared, urgent),
        };
        if is_shared {
            Place::Shared {
                key: shared.key.clone(),
                urgent,
            }
        } else {
            Place::Own
        }
    }

    /// For an urgent problem only urgent alerts count, so that paused queues can't crowd it out.
    fn has_room_for_own_alert(&self, shared: &SharedAlert, urgent: bool) -> bool {
        let rivals = self.alerts.values().filter(|sent| {
            sent.shared_key.as_ref() == Some(&shared.key) && (sent.message.urgent || !urgent)
        });
        rivals.count() < shared.own_alerts_max
    }

    fn is_message_due(&self, key: &str, urgent: bool, has_news: bool, now: Monotonic) -> bool {
        let sent = self.alerts.get(key);
        sent.is_none_or(|sent| sent.message.urgent != urgent)
            || has_news && self.may_repeat(key, now)
    }

    fn send_own(&mut self, key: &str, now: Monotonic, publisher: &AlertPublisher<'_>) {
        let problem = &self.problems[key];
        let Finding {
            message, shared, ..
        } = &problem.latest;
        if !self.is_message_due(key, message.urgent, problem.has_news(), now) {
            return;
        }

        let sent = SentAlert {
            message: message.clone(),
            at: now,
            is_shared: false,
            shared_key: shared.as_ref().map(|shared| shared.key.clone()),
        };
        self.send(sent, &[key.to_owned()], publisher);
    }

    fn send_shared(
        &mut self,
        check: &impl AlertCheck,
        key: String,
        mut members: Vec<String>,
        now: Monotonic,
        publisher: &AlertPublisher<'_>,
    ) {
        let urgent = self.problems.values().any(|problem| {
            let is_urgent_member = matches!(
                &problem.place,
                Some(Place::Shared { key: joined, urgent: true }) if *joined == key
            );
            is_urgent_member && problem.gone_since.is_none()
        });
        members.sort_by_key(|member| {
            let problem = &self.problems[member];
            (!problem.latest.message.urgent, !problem.has_news())
        });
        let problems: Vec<_> = members
            .iter()
            .map(|member| &self.problems[member])
            .collect();

        let are_urgent_ones_catching_up = problems[0].latest.message.urgent != urgent;
        let has_news = problems.iter().any(|problem| problem.has_news());
        if are_urgent_ones_catching_up || !self.is_message_due(&key, urgent, has_news, now) {
            return;
        }

        let messages: Vec<_> = problems
            .iter()
            .map(|problem| &problem.latest.message)
            .collect();
        let sent = SentAlert {
            message: AlertMessage {
                key,
                ..check.combine(&messages)
            },
            at: now,
            is_shared: true,
            shared_key: None,
        };
        self.send(sent, &members, publisher);
    }

    fn send(&mut self, sent: SentAlert, members: &[String], publisher: &AlertPublisher<'_>) {
        for member in members {
            if let Some(problem) = self.problems.get_mut(member) {
                problem.reported = Some(Reported {
                    variant: problem.latest.variant.clone(),
                    count: problem.latest.count,
                });
            }
        }
        publisher.dispatcher.publish(sent.message.clone());
        self.alerts.insert(sent.message.key.clone(), sent);
    }

    /// Ends the alerts that have no problem left.
    fn end_empty_alerts<C: AlertCheck>(&mut self, check: &C, publisher: &AlertPublisher<'_>) {
        let in_use: BTreeSet<&str> = self
            .problems
            .values()
            .filter_map(TrackedProblem::alert_key)
            .collect();
        let is_empty = |key: &String, sent: &mut SentAlert| {
            C::CATEGORIES.contains(&sent.message.alert) && !in_use.contains(key.as_str())
        };

        for (key, sent) in self.alerts.extract_if(.., is_empty) {
            let text = check.ending(&sent.message, sent.is_shared);
            let open = sent.message.to_open_alert();
            publisher.dispatcher.publish(AlertMessage::resolving(
                open,
                key,
                text,
                publisher.common,
            ));
        }
    }
}

fn rule(message: &AlertMessage, alert_after: Duration) -> AlertRule {
    AlertRule::of(message.alert, message.cause, alert_after)
}
