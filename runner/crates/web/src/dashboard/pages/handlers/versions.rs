//! Canaries and releases: how a new version does, and the buttons that decide which version serves.

use hourhand_admin::operate::canaries::{CanaryDecision, CanaryOut};
use hourhand_admin::operate::releases::list::{ReleaseListOut, ReleaseOut};
use hourhand_admin::operate::releases::roll_back;
use hourhand_core::names::Name;
use hourhand_handlers::canary::CanaryState;
use maud::{Html, html};

use super::releases::{release_description, switch_time, version_label};
use crate::api::access::tokens::TokenRole;
use crate::api::routes::canaries::{decide_canary, may_decide};
use crate::api::{ApiError, RouteResult};
use crate::dashboard::parts::confirmation::confirmation_dialog;
use crate::dashboard::parts::markup::hidden;
use crate::dashboard::parts::text::{format_count, format_count_with_noun, link, time};
use crate::dashboard::request::DashboardRequest;

/// The last decisions about a canary.
const EVENTS_SHOWN: usize = 5;

/// Decides about a canary, or rolls a release back. An administrator may roll back too, as that
/// brings no new code.
pub(crate) async fn submit(request: DashboardRequest) -> RouteResult {
    let backend = request.store()?;
    let store = &*backend.store;
    let caller = request.caller();
    let field = |name| request.field(name).unwrap_or_default();

    let decision = match field("action") {
        "promote" => Some(CanaryDecision::Promote),
        "abort" => Some(CanaryDecision::Abort),
        "restart" => Some(CanaryDecision::Restart),
        "rollback" => None,
        _ => {
            return Err(ApiError::bad_request(
                "expected the action promote, abort, restart or rollback",
            ));
        }
    };

    let notes = if let Some(decision) = decision {
        let kind = field("kind")
            .parse::<Name>()
            .map_err(ApiError::bad_request)?;
        decide_canary(store, caller, &kind, &decision, field("mark")).await?
    } else {
        let from = field("release")
            .parse()
            .map_err(|_| ApiError::bad_request("expected the number of a release"))?;
        tracing::info!(token = %caller.name, "a deploy or a rollback has begun over HTTP");
        roll_back(store, from, &caller.source(), &request.dashboard.api.deploy).await?
    };
    backend.stats_cache.forget().await;

    let notice = if notes.is_empty() {
        "Done.".to_owned()
    } else {
        format!("Done, with notes about some runners: {}", notes.join("; "))
    };
    Ok(request.redirect_with_notice("/handlers", &[], &notice))
}

/// The current release, with a button or a command to roll it back.
pub(super) fn current_release_summary(
    request: &DashboardRequest,
    listing: &ReleaseListOut,
    now_ms: u64,
) -> Html {
    let Some(current) = listing.releases.first() else {
        return html! {};
    };
    let has_candidates = current
        .modules
        .iter()
        .any(|module| module.candidate.is_some());
    let consequence = |to| {
        if has_candidates {
            "All candidates end. The stable versions go on serving.".to_owned()
        } else {
            format!("All runners go back to the versions and schedules of release {to}. Pins stay.")
        }
    };

    html! {
        p.dim {
            "Release " (current.number) " is the " (release_description(current)) " by " (current.by) ", at "
            (switch_time(current, now_ms)) "."
        }
        @if let Some(to) = listing.rollback_to {
            @if request.may_change() || request.caller().has_role(TokenRole::Deploy) {
                form.more method="post" action=(link("/handlers", &[])) {
                    (request.csrf_input())
                    (hidden("release", current.number))
                    (button_with_confirmation(
                        "rollback",
                        "rollback",
                        "Roll back",
                        &format!("release {}", current.number),
                        &consequence(to),
                    ))
                }
            } @else {
                p.dim {
                    "To go back to release " (to) ", use a token with the role admin or deploy, or "
                    code { "hourhand deploy rollback --from " (current.number) } "."
                }
            }
        }
    }
}

/// How a new version does, with the last decisions about it.
pub(super) fn canary_item(
    request: &DashboardRequest,
    canary: &CanaryOut,
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Html {
    let CanaryOut {
        versions,
        state,
        percent,
        step,
        steps,
        runners_with_it,
        runners,
        ..
    } = canary;
    let candidate = version_label(releases, &canary.kind, &versions.candidate_name());
    let stable = version_label(releases, &canary.kind, &versions.stable_name());

    html! {
        li id=(format!("canary-{}", canary.kind)) {
            h3 {
                (canary.name()) ": "
                @match state {
                    CanaryState::Running => {
                        (percent) " % of the jobs"
                        @if *steps > 1 { ", step " (step) " of " (steps) }
                    }
                    CanaryState::Shadow => "shadow",
                    CanaryState::Aborted => span.late { "aborted" },
                    CanaryState::Promoted => "promoted",
                }
            }
            @if *state == CanaryState::Running {
                progress max="100" value=(percent) aria-label="Share of the candidate" {}
            }
            p.dim {
                "Since " (time(canary.since_ms, now_ms)) ". Candidate " (candidate) " beside "
                (stable)
                ", on " (runners_with_it) " of " (format_count_with_noun(*runners as u64, "runner")) "."
            }
            @if let Some(shadow) = canary.shadow_line() { p { (shadow) } }
            @if *state == CanaryState::Running || canary.runs.iter().any(|runs| runs.runs > 0) {
                (comparison_table(canary))
            }
            ul.dim {
                @for event in canary.events.iter().rev().take(EVENTS_SHOWN) {
                    li {
                        (time(event.at_ms, now_ms)) " " (event.event) " at " (event.percent) " %: "
                        (event.why)
                    }
                }
            }
            (decision_buttons(request, canary))
        }
    }
}

/// The first attempts of both versions in this step.
fn comparison_table(canary: &CanaryOut) -> Html {
    let columns = ["Failed", "Slow", "Much memory", "Snoozed", "Unfinished"];
    html! {
        table.cards {
            thead {
                tr {
                    th { "Version" }
                    th.n { "Runs" }
                    @for name in columns { th.n { (name) } }
                }
            }
            tbody {
                @for runs in &canary.runs {
                    @let counts =
                        [runs.failed, runs.slow, runs.fat, runs.snoozed, runs.unfinished];
                    tr {
                        th scope="row" { @if runs.is_candidate { "Candidate" } @else { "Stable" } }
                        td.n data-label=(if runs.runs == 1 { "run" } else { "runs" }) {
                            (format_count(runs.runs))
                        }
                        @for (name, count) in columns.iter().zip(counts) {
                            td.n.zero[count == 0 && *name != "Failed"]
                                data-label=(name.to_lowercase()) {
                                (format_count(count))
                                // The versions have different shares, so only rates compare.
                                @if *name == "Failed" && count > 0 {
                                    " ("
                                    (format!("{:.1}", count as f64 * 100.0 / runs.runs.max(count) as f64))
                                    " %)"
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

struct CanaryDecisionButton {
    decision: CanaryDecision,
    /// The value in the form, and the word in the command.
    action: &'static str,
    label: &'static str,
    consequence: String,
}

/// The possible decisions: as buttons, or as commands if the token may not make them.
fn decision_buttons(request: &DashboardRequest, canary: &CanaryOut) -> Html {
    let CanaryOut {
        kind,
        mark,
        versions,
        ..
    } = canary;
    let candidate = versions.candidate_name();
    let stable = versions.stable_name();

    let promote = CanaryDecisionButton {
        decision: CanaryDecision::Promote,
        action: "promote",
        label: "Promote",
        consequence: format!("{candidate} becomes the stable version, and runs all jobs."),
    };
    let restart = CanaryDecisionButton {
        decision: CanaryDecision::Restart,
        action: "restart",
        label: "Restart",
        consequence: format!(
            "What was decided about {candidate} is forgotten. If its manifest has a ramp, that begins again."
        ),
    };
    let abort = |label| CanaryDecisionButton {
        decision: CanaryDecision::Abort,
        action: "abort",
        label,
        consequence: format!("{stable} runs all jobs again."),
    };

    let is_loaded = canary.runners_with_it > 0;
    let offered = match (canary.state, is_loaded) {
        (CanaryState::Running | CanaryState::Shadow, true) => {
            vec![promote, abort("Abort"), restart]
        }
        (CanaryState::Running | CanaryState::Shadow, false) => vec![abort("Abort")],
        (CanaryState::Aborted, true) => vec![restart],
        (CanaryState::Promoted, _) if canary.can_undo_promotion => vec![abort("Roll back")],
        (CanaryState::Promoted, true) => {
            return html! { p.dim { "To go back: " code { "hourhand handler rollback " (kind) } } };
        }
        (CanaryState::Aborted | CanaryState::Promoted, false) => Vec::new(),
    };
    let (permitted, forbidden): (Vec<_>, Vec<_>) = offered
        .into_iter()
        .partition(|button| may_decide(request.caller(), &button.decision, mark));

    html! {
        @if !permitted.is_empty() {
            form.row method="post" action=(link("/handlers", &[])) {
                (request.csrf_input())
                (hidden("kind", kind))
                (hidden("mark", mark))
                @for CanaryDecisionButton { action, label, consequence, .. } in &permitted {
                    (button_with_confirmation(&format!("{action}-{kind}"), action, label, kind.as_str(), consequence))
                }
            }
        }
        @if !forbidden.is_empty() {
            p.dim {
                "With a token of the role deploy, or in a shell: "
                @for (index, action) in forbidden.iter().map(|button| button.action).enumerate() {
                    @if index == 0 {
                        code { "hourhand handler canary " (kind) " " (action) }
                    } @else {
                        " or " code { (action) }
                    }
                }
            }
        }
    }
}

/// A button that opens a confirmation dialog, which names the action's consequence.
fn button_with_confirmation(
    id: &str,
    action: &str,
    label: &str,
    subject: &str,
    consequence: &str,
) -> Html {
    html! {
        button type="button" popovertarget=(id) { (label) "…" }
        @let action = html! { button.main name="action" value=(action) { (label) } };
        (confirmation_dialog(
            id,
            &format!("{label} {subject}?"),
            html! { p { (consequence) } },
            action,
            "Close",
        ))
    }
}
