//! Canaries and releases: how a new version does, and the buttons that decide which version serves.

use hourhand_admin::operate::canaries::{CanaryOut, Decision};
use hourhand_admin::operate::releases::list::{Listing, ReleaseOut};
use hourhand_admin::operate::releases::roll_back;
use hourhand_core::names::Name;
use hourhand_handlers::canary::State;
use maud::{Markup, html};

use super::releases::{switched, version, what};
use crate::api::Problem;
use crate::api::access::tokens::Role;
use crate::api::call::Answer;
use crate::api::routes::canaries::{decide, may_decide};
use crate::dashboard::address::lead_to;
use crate::dashboard::parts::frame::note;
use crate::dashboard::parts::question::question;
use crate::dashboard::parts::text::{counted, link, number, time};
use crate::dashboard::visit::Visit;

/// The last decisions about a canary.
const EVENTS_SHOWN: usize = 5;

/// Decides about a canary, or rolls a release back. An administrator may roll back too, as that
/// brings no new code.
pub(crate) async fn act(visit: Visit) -> Result<Answer, Problem> {
    let opened = visit.store()?;
    let store = &*opened.store;
    let caller = visit.caller();
    let field = |name| visit.field(name).unwrap_or_default();

    let decision = match field("action") {
        "promote" => Some(Decision::Promote),
        "abort" => Some(Decision::Abort),
        "restart" => Some(Decision::Restart),
        "rollback" => None,
        _ => {
            return Err(Problem::wrong(
                "expected the action promote, abort, restart or rollback",
            ));
        }
    };

    let notes = if let Some(decision) = decision {
        let kind = field("kind")
            .parse::<Name>()
            .map_err(|error| Problem::wrong(error.to_string()))?;
        decide(store, caller, &kind, &decision, field("mark")).await?
    } else {
        let from = field("release")
            .parse()
            .map_err(|_| Problem::wrong("expected the number of a release"))?;
        tracing::info!(token = %caller.name, "a deploy or a rollback has begun over HTTP");
        roll_back(store, from, &caller.source(), &visit.dashboard.api.deploy).await?
    };
    opened.view.forget().await;

    if notes.is_empty() {
        return Ok(lead_to(&link("/handlers", &[("decided", field("kind"))])));
    }
    Ok(note(
        &visit,
        "Done, with notes about some runners",
        &notes.join("; "),
    ))
}

/// The confirmation of a decision.
pub(super) fn decided(canary: &CanaryOut) -> String {
    let name = canary.name();
    let versions = &canary.versions;

    match canary.state {
        State::Promoted => format!(
            "{name} is promoted: {} runs all jobs.",
            versions.candidate_name()
        ),
        State::Aborted => format!(
            "{name} is aborted: {} runs all jobs.",
            versions.stable_name()
        ),
        State::Running | State::Shadow => format!("The canary of {name} is under way."),
    }
}

/// The current release, with a button or a command to roll it back.
pub(super) fn release(visit: &Visit, listing: &Listing, now_ms: u64) -> Markup {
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
            "Release " (current.number) " is the " (what(current)) " by " (current.by) ", at "
            (switched(current, now_ms)) "."
        }
        @if let Some(to) = listing.rollback_to {
            @if visit.may_change() || visit.caller().may(Role::Deploy) {
                form.more method="post" action=(link("/handlers", &[])) {
                    (visit.form_key())
                    input type="hidden" name="release" value=(current.number);
                    (asking(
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
pub(super) fn canary(
    visit: &Visit,
    canary: &CanaryOut,
    releases: &[ReleaseOut],
    now_ms: u64,
) -> Markup {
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
    let candidate = version(releases, &canary.kind, &versions.candidate_name());
    let stable = version(releases, &canary.kind, &versions.stable_name());

    html! {
        li id=(format!("canary-{}", canary.kind)) {
            h3 {
                (canary.name()) ": "
                @match state {
                    State::Running => {
                        (percent) " % of the jobs"
                        @if *steps > 1 { ", step " (step) " of " (steps) }
                    }
                    State::Shadow => "shadow",
                    State::Aborted => span.late { "aborted" },
                    State::Promoted => "promoted",
                }
            }
            @if *state == State::Running {
                progress max="100" value=(percent) aria-label="Share of the candidate" {}
            }
            p.dim {
                "Since " (time(canary.since_ms, now_ms)) ". Candidate " (candidate) " beside "
                (stable)
                ", on " (runners_with_it) " of " (counted(*runners as u64, "runner")) "."
            }
            @if let Some(shadow) = canary.shadow_line() { p { (shadow) } }
            @if *state == State::Running || canary.runs.iter().any(|runs| runs.runs > 0) {
                (compared(canary))
            }
            ul.dim {
                @for event in canary.events.iter().rev().take(EVENTS_SHOWN) {
                    li {
                        (time(event.at_ms, now_ms)) " " (event.event) " at " (event.percent) " %: "
                        (event.why)
                    }
                }
            }
            (buttons(visit, canary))
        }
    }
}

/// The first attempts of both versions in this step.
fn compared(canary: &CanaryOut) -> Markup {
    let columns = ["Failed", "Slow", "Much memory", "Snoozed", "Unfinished"];
    html! {
        table.cards {
            thead {
                tr {
                    th scope="col" { "Version" }
                    th.n scope="col" { "Runs" }
                    @for name in columns { th.n scope="col" { (name) } }
                }
            }
            tbody {
                @for runs in &canary.runs {
                    @let counts =
                        [runs.failed, runs.slow, runs.fat, runs.snoozed, runs.unfinished];
                    tr {
                        th scope="row" { @if runs.is_candidate { "Candidate" } @else { "Stable" } }
                        td.n data-label=(if runs.runs == 1 { "run" } else { "runs" }) {
                            (number(runs.runs))
                        }
                        @for (name, count) in columns.iter().zip(counts) {
                            td.n.zero[count == 0 && *name != "Failed"]
                                data-label=(name.to_lowercase()) {
                                (number(count))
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
    decision: Decision,
    /// The value in the form, and the word in the command.
    action: &'static str,
    label: &'static str,
    consequence: String,
}

/// The possible decisions: as buttons, or as commands if the token may not make them.
fn buttons(visit: &Visit, canary: &CanaryOut) -> Markup {
    let CanaryOut {
        kind,
        mark,
        versions,
        ..
    } = canary;
    let candidate = versions.candidate_name();
    let stable = versions.stable_name();

    let promote = CanaryDecisionButton {
        decision: Decision::Promote,
        action: "promote",
        label: "Promote",
        consequence: format!("{candidate} becomes the stable version, and runs all jobs."),
    };
    let restart = CanaryDecisionButton {
        decision: Decision::Restart,
        action: "restart",
        label: "Restart",
        consequence: format!(
            "What was decided about {candidate} is forgotten. If its manifest has a ramp, that begins again."
        ),
    };
    let abort = |label| CanaryDecisionButton {
        decision: Decision::Abort,
        action: "abort",
        label,
        consequence: format!("{stable} runs all jobs again."),
    };

    let is_loaded = canary.runners_with_it > 0;
    let offered = match (canary.state, is_loaded) {
        (State::Running | State::Shadow, true) => vec![promote, abort("Abort"), restart],
        (State::Running | State::Shadow, false) => vec![abort("Abort")],
        (State::Aborted, true) => vec![restart],
        (State::Promoted, _) if canary.can_withdraw => vec![abort("Roll back")],
        (State::Promoted, true) => {
            return html! { p.dim { "To go back: " code { "hourhand handler rollback " (kind) } } };
        }
        (State::Aborted | State::Promoted, false) => Vec::new(),
    };
    let (permitted, forbidden): (Vec<_>, Vec<_>) = offered
        .into_iter()
        .partition(|button| may_decide(visit.caller(), &button.decision, mark));

    html! {
        @if !permitted.is_empty() {
            form.row method="post" action=(link("/handlers", &[])) {
                (visit.form_key())
                input type="hidden" name="kind" value=(kind);
                input type="hidden" name="mark" value=(mark);
                @for CanaryDecisionButton { action, label, consequence, .. } in &permitted {
                    (asking(&format!("{action}-{kind}"), action, label, kind.as_str(), consequence))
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
fn asking(id: &str, action: &str, label: &str, subject: &str, consequence: &str) -> Markup {
    html! {
        button type="button" popovertarget=(id) { (label) "…" }
        @let action = html! { button.main name="action" value=(action) { (label) } };
        (question(
            id,
            &format!("{label} {subject}?"),
            html! { p { (consequence) } },
            action,
            "Close",
        ))
    }
}
