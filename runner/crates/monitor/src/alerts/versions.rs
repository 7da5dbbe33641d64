//! Runners that stay on different versions. All such differences share one alert: one machine can cause hundreds.

use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::differences::VersionDifference;
use hourhand_fleet::open_alert::AlertCategory;
use hourhand_util::phrases::human_duration;

use super::finding::{AlertCheck, Finding, Measure, SharedAlert};
use super::message::AlertMessage;
use super::publisher::AlertPublisher;
use super::rules::AlertRule;
use crate::verdict::runners::version_difference_problem;

/// Most differences in a message.
const LISTED_DIFFERENCES_MAX: usize = 3;

pub(super) struct VersionDifferenceCheck<'a> {
    pub(super) differences: &'a [VersionDifference],
    pub(super) alert_after: Duration,
    pub(super) publisher: &'a AlertPublisher<'a>,
}

impl AlertCheck for VersionDifferenceCheck<'_> {
    const CATEGORIES: &'static [AlertCategory] = &[AlertCategory::Versions];

    fn findings(&self) -> Vec<Finding> {
        let faults = self
            .differences
            .iter()
            .filter(|difference| difference.is_fault());
        faults.map(|difference| self.finding(difference)).collect()
    }

    fn combine(&self, members: &[&AlertMessage]) -> AlertMessage {
        let listed = members.iter().take(LISTED_DIFFERENCES_MAX);
        let texts: Vec<&str> = listed.map(|member| member.text.as_str()).collect();
        let more = if members.len() > LISTED_DIFFERENCES_MAX {
            ". `hourhand runner list` shows more"
        } else {
            ""
        };
        let age = AlertRule::of(AlertCategory::Versions, None, self.alert_after).fires_after;

        AlertMessage {
            text: format!(
                "for {} or longer, {}{more}",
                human_duration(age),
                texts.join(". Also, ")
            ),
            kind: members.iter().find_map(|member| member.kind.clone()),
            ..members[0].clone()
        }
    }

    fn ending(&self, _message: &AlertMessage, _is_shared: bool) -> String {
        "the live runners no longer differ in their versions".to_owned()
    }
}

impl VersionDifferenceCheck<'_> {
    /// A difference is known by its first kind. A difference of releases has none.
    fn finding(&self, difference: &VersionDifference) -> Finding {
        let kind = difference.kinds.first();
        let name = format!("versions/{}", kind.map_or("", Name::as_str));
        // The error of a manifest ends with the wrong value, which may be a secret.
        let text = difference
            .message
            .split(", got ")
            .next()
            .unwrap_or_default();
        let message = AlertMessage {
            kind: kind.cloned(),
            ..self
                .publisher
                .message(AlertCategory::Versions, &name, text.to_owned())
                .with_problem(&version_difference_problem(difference))
        };

        let runners = difference.runners.iter();
        let counts = runners.map(|(version, names)| (version.clone(), names.len()));
        let has_reason = difference.reason.is_some();
        Finding {
            variant: Some(format!("{} {has_reason}", difference.what.as_str())),
            shared: Some(SharedAlert {
                key: self.publisher.alert_key("versions"),
                own_alerts_max: 0,
            }),
            ..Finding::new(message, Measure::Rollout(counts.collect()))
        }
    }
}
