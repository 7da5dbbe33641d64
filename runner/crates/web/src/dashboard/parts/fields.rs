//! Renders and reads form fields. After invalid input, a field keeps its text and shows the error.

use std::collections::BTreeSet;

use hourhand_core::clock;
use hourhand_core::job::Due;
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving;
use hourhand_input::job_in::when;
use hourhand_util::units;
use maud::{Markup, html};

use crate::api::Problem;
use crate::api::call::Answer;
use crate::dashboard::visit::Visit;

const SUGGESTED: usize = 500;
const DAY_MS: u64 = 86_400_000;

/// When an input gets the focus as its page or dialog opens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Autofocus {
    Always,
    OnError,
}

/// Why a form was not accepted.
pub(crate) struct Wrong {
    /// The field at fault. The error of the whole form has none.
    field: Option<&'static str>,
    problem: Problem,
}

impl Wrong {
    pub(crate) fn of(field: &'static str, problem: impl Into<Problem>) -> Self {
        Self {
            field: Some(field),
            problem: problem.into(),
        }
    }

    pub(crate) fn input(field: &'static str, error: impl ToString) -> Self {
        Self::of(field, Problem::wrong(error.to_string()))
    }
}

impl<T: Into<Problem>> From<T> for Wrong {
    fn from(problem: T) -> Self {
        Self {
            field: None,
            problem: problem.into(),
        }
    }
}

/// Renders fields with the values of the submitted form, or else with those of the URL.
pub(crate) struct Fields<'a> {
    visit: &'a Visit,
    wrong: Option<Wrong>,
}

impl<'a> Fields<'a> {
    pub(crate) fn new(visit: &'a Visit, error: Option<Wrong>) -> Self {
        let is_bound = visit.caller().is_bound();
        Self {
            visit,
            wrong: error.map(|error| Wrong {
                problem: error.problem.told(is_bound),
                ..error
            }),
        }
    }

    /// The page, with the status of the error.
    pub(crate) fn answer(&self, mut page: Answer) -> Answer {
        if let Some(error) = &self.wrong {
            page.status = error.problem.status;
        }
        page
    }

    pub(crate) fn is_wrong(&self) -> bool {
        self.wrong.is_some()
    }

    /// The error of the whole form.
    pub(crate) fn error(&self) -> Markup {
        html! { @if let Some(error) = self.error_of(None) { p.bad.whole role="alert" { (error) } } }
    }

    pub(crate) fn input(&self, name: &'static str, label: &str, hint: &str) -> Markup {
        self.line(name, label, hint, Autofocus::OnError)
    }

    fn line(&self, name: &'static str, label: &str, hint: &str, focus: Autofocus) -> Markup {
        let is_invalid = self.error_of(Some(name)).is_some();
        let has_focus = is_invalid || focus == Autofocus::Always;

        let input = html! {
            input id=(name) name=(name) value=(self.value(name))
                list=[(name == "kind").then_some("kinds")]
                maxlength="1000" autocomplete="off" autocapitalize="off" spellcheck="false"
                autofocus[has_focus]
                aria-invalid=[is_invalid.then_some("true")]
                aria-describedby=(format!("{name}-hint"));
        };
        self.field(name, label, &input, hint)
    }

    /// A choice. The first option is the default.
    pub(crate) fn select(
        &self,
        name: &'static str,
        label: &str,
        options: &[&str],
        hint: &str,
    ) -> Markup {
        let select = html! {
            select id=(name) name=(name) aria-describedby=(format!("{name}-hint")) {
                @for option in options { option selected[self.value(name) == *option] { (option) } }
            }
        };
        self.field(name, label, &select, hint)
    }

    /// The field `kind`. It suggests the kinds that runners serve, as far as the viewer may use
    /// them.
    pub(crate) async fn kind(&self, hint: &str) -> Markup {
        let caller = self.visit.caller();
        let mut kinds = BTreeSet::<Name>::new();
        if let Ok(opened) = self.visit.store()
            && let Ok(snapshot) = opened.view.look().await
        {
            if !caller.is_bound() {
                let runners = serving(&snapshot.sessions, snapshot.counts.now_ms);
                kinds.extend(runners.flat_map(|info| &info.kinds).cloned());
            } else {
                let queues = snapshot
                    .counts
                    .queues
                    .iter()
                    .filter(|counts| caller.may_use_queue(&counts.queue));
                kinds.extend(queues.flat_map(|counts| &counts.kinds).cloned());
            }
        }

        html! {
            (self.input("kind", "Kind", hint))
            datalist #kinds {
                @for kind in caller.kinds.as_ref().unwrap_or(&kinds).iter().take(SUGGESTED) {
                    option value=(kind) {}
                }
            }
        }
    }

    /// The text area for the field `payload`.
    pub(crate) fn payload(&self) -> Markup {
        let is_invalid = self.error_of(Some("payload")).is_some();
        let area = html! {
            // The browser drops the first line end.
            textarea #payload name="payload" rows="5" spellcheck="false" autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby="payload-hint" {
                    "\n" (self.value("payload"))
                }
        };
        html! {
            div.whole {
                (self.field(
                    "payload",
                    "Payload",
                    &area,
                    "JSON or any text. The handler gets it as it is.",
                ))
            }
        }
    }

    /// The input for the field `due`, with tomorrow's date as an example.
    pub(crate) fn due(&self, hint_suffix: &str, focus: Autofocus) -> Markup {
        let tomorrow = units::rfc3339(clock::wall_ms() + DAY_MS);
        let day = tomorrow.get(..10).unwrap_or_default();
        let hint = format!(
            "A delay such as 10m, or a time with its zone: {day} 09:00 UTC, or {day} 09:00 +01:00. {hint_suffix}"
        );
        html! { div.whole { (self.line("due", "Due", &hint, focus)) } }
    }

    fn field(&self, name: &'static str, label: &str, control: &Markup, hint: &str) -> Markup {
        html! {
            div {
                label for=(name) { (label) }
                (control)
                div id=(format!("{name}-hint")) {
                    @if let Some(error) = self.error_of(Some(name)) {
                        p.bad role="alert" { (error) }
                    }
                    small.dim { (hint) }
                }
            }
        }
    }

    fn value(&self, name: &'static str) -> &str {
        self.visit
            .field(name)
            .or_else(|| self.visit.query.text(name))
            .unwrap_or_default()
    }

    fn error_of(&self, field: Option<&str>) -> Option<&str> {
        let error = self.wrong.as_ref()?;
        (error.field == field).then_some(error.problem.detail.as_str())
    }
}

/// What was typed into a field, without spaces around it; `None` if it is empty.
pub(crate) fn typed<'a>(visit: &'a Visit, name: &'static str) -> Option<&'a str> {
    visit
        .field(name)
        .map(str::trim)
        .filter(|text| !text.is_empty())
}

/// Browsers send each line end as CR LF.
pub(crate) fn payload(visit: &Visit) -> String {
    visit
        .field("payload")
        .unwrap_or_default()
        .replace("\r\n", "\n")
}

/// A delay, or a time with its offset. A page shows times in the browser's zone or in UTC, so a
/// time without one is wrong.
pub(crate) fn due(visit: &Visit) -> Result<Option<Due>, Wrong> {
    let Some(text) = typed(visit, "due") else {
        return Ok(None);
    };

    // Rewrites the error's example into the format of the field's hint.
    let as_hinted = |error: String| {
        error
            .replacen("2026-12-01T09:00:00Z", "2026-12-01 09:00 UTC", 1)
            .replace("Z for UTC", "UTC")
    };
    when(text, clock::wall_ms())
        .map(Some)
        .map_err(|error| Wrong::input("due", as_hinted(error)))
}

/// Checks the fields `queue` and `kind` against the viewer's bounds.
pub(crate) fn check_bounds(visit: &Visit, queue: &Name, kind: &Name) -> Result<(), Wrong> {
    let caller = visit.caller();
    caller
        .check_kind(kind)
        .map_err(|problem| Wrong::of("kind", problem))?;
    caller
        .check_queue(queue)
        .map_err(|problem| Wrong::of("queue", problem))
}
