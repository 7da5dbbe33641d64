//! Renders and reads form fields. After invalid input, a field keeps its text and shows the error.

use std::collections::BTreeSet;

use hourhand_core::clock;
use hourhand_core::job::DueTime;
use hourhand_core::names::Name;
use hourhand_fleet::liveness::serving_runners;
use hourhand_input::job_in::parse_time_or_delay;
use hourhand_util::units;
use maud::{Html, html};

use crate::api::ApiError;
use crate::api::call::BufferedHttpResponse;
use crate::dashboard::request::DashboardRequest;

const SUGGESTED_KINDS_MAX: usize = 500;
const DAY_MS: u64 = 86_400_000;

/// When an input gets the focus as its page or dialog opens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Autofocus {
    Always,
    OnError,
}

/// Why a form was not accepted.
pub(crate) struct FormError {
    /// The field at fault. The error of the whole form has none.
    field: Option<&'static str>,
    problem: ApiError,
}

impl FormError {
    pub(crate) fn in_field(field: &'static str, problem: impl Into<ApiError>) -> Self {
        Self {
            field: Some(field),
            problem: problem.into(),
        }
    }

    pub(crate) fn invalid_input(field: &'static str, error: impl ToString) -> Self {
        Self::in_field(field, ApiError::bad_request(error))
    }
}

impl<T: Into<ApiError>> From<T> for FormError {
    fn from(problem: T) -> Self {
        Self {
            field: None,
            problem: problem.into(),
        }
    }
}

/// Renders fields with the values of the submitted form, or else with those of the URL.
pub(crate) struct FormFieldRenderer<'a> {
    request: &'a DashboardRequest,
    error: Option<FormError>,
}

impl<'a> FormFieldRenderer<'a> {
    pub(crate) fn new(request: &'a DashboardRequest, error: Option<FormError>) -> Self {
        let is_bound = request.caller().is_bound();
        Self {
            request,
            error: error.map(|error| FormError {
                problem: error.problem.redacted_if_bound(is_bound),
                ..error
            }),
        }
    }

    /// The page, with the status of the error.
    pub(crate) fn with_error_status(&self, mut page: BufferedHttpResponse) -> BufferedHttpResponse {
        if let Some(error) = &self.error {
            page.status = error.problem.status;
        }
        page
    }

    pub(crate) fn has_error(&self) -> bool {
        self.error.is_some()
    }

    /// The error of the whole form.
    pub(crate) fn form_error(&self) -> Html {
        html! { @if let Some(error) = self.error_for(None) { p.bad.whole role="alert" { (error) } } }
    }

    pub(crate) fn input(&self, name: &'static str, label: &str, hint: &str) -> Html {
        self.text_input(name, label, hint, Autofocus::OnError)
    }

    fn text_input(&self, name: &'static str, label: &str, hint: &str, focus: Autofocus) -> Html {
        let is_invalid = self.error_for(Some(name)).is_some();
        let has_focus = is_invalid || focus == Autofocus::Always;

        let input = html! {
            input id=(name) name=(name) value=(self.value(name))
                list=[(name == "kind").then_some("kinds")]
                maxlength="1000" autocomplete="off" autocapitalize="off" spellcheck="false"
                autofocus[has_focus]
                aria-invalid=[is_invalid.then_some("true")]
                aria-describedby=(format!("{name}-hint"));
        };
        self.labelled(name, label, &input, hint)
    }

    /// A choice. The first option is the default.
    pub(crate) fn select(
        &self,
        name: &'static str,
        label: &str,
        options: &[&str],
        hint: &str,
    ) -> Html {
        let select = html! {
            select id=(name) name=(name) aria-describedby=(format!("{name}-hint")) {
                @for option in options { option selected[self.value(name) == *option] { (option) } }
            }
        };
        self.labelled(name, label, &select, hint)
    }

    /// The field `kind`. It suggests the kinds that runners serve, as far as the viewer may use
    /// them.
    pub(crate) async fn kind_input(&self, hint: &str) -> Html {
        let caller = self.request.caller();
        let mut kinds = BTreeSet::<Name>::new();
        if let Ok(backend) = self.request.store()
            && let Ok(snapshot) = backend.stats_cache.look().await
        {
            if !caller.is_bound() {
                let runners = serving_runners(&snapshot.sessions, snapshot.counts.now_ms);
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
                @for kind in caller.kinds.as_ref().unwrap_or(&kinds).iter().take(SUGGESTED_KINDS_MAX) {
                    option value=(kind) {}
                }
            }
        }
    }

    /// The text area for the field `payload`.
    pub(crate) fn payload_input(&self) -> Html {
        let is_invalid = self.error_for(Some("payload")).is_some();
        let area = html! {
            // The browser drops the first line end.
            textarea #payload name="payload" rows="5" spellcheck="false" autofocus[is_invalid]
                aria-invalid=[is_invalid.then_some("true")] aria-describedby="payload-hint" {
                    "\n" (self.value("payload"))
                }
        };
        html! {
            div.whole {
                (self.labelled(
                    "payload",
                    "Payload",
                    &area,
                    "JSON or any text. The handler gets it as it is.",
                ))
            }
        }
    }

    /// The input for the field `due`, with tomorrow's date as an example.
    pub(crate) fn due_input(&self, hint_suffix: &str, focus: Autofocus) -> Html {
        let tomorrow = units::rfc3339(clock::wall_ms() + DAY_MS);
        let day = tomorrow.get(..10).unwrap_or_default();
        let hint = format!(
            "A delay such as 10m, or a time with its zone: {day} 09:00 UTC, or {day} 09:00 +01:00. {hint_suffix}"
        );
        html! { div.whole { (self.text_input("due", "Due", &hint, focus)) } }
    }

    fn labelled(&self, name: &'static str, label: &str, control: &Html, hint: &str) -> Html {
        html! {
            div {
                label for=(name) { (label) }
                (control)
                div id=(format!("{name}-hint")) {
                    @if let Some(error) = self.error_for(Some(name)) {
                        p.bad role="alert" { (error) }
                    }
                    small.dim { (hint) }
                }
            }
        }
    }

    fn value(&self, name: &'static str) -> &str {
        self.request
            .field(name)
            .or_else(|| self.request.query.text(name))
            .unwrap_or_default()
    }

    fn error_for(&self, field: Option<&str>) -> Option<&str> {
        let error = self.error.as_ref()?;
        (error.field == field).then_some(error.problem.detail.as_str())
    }
}

/// What was typed into a field, without spaces around it; `None` if it is empty.
pub(crate) fn trimmed_field<'a>(
    request: &'a DashboardRequest,
    name: &'static str,
) -> Option<&'a str> {
    request
        .field(name)
        .map(str::trim)
        .filter(|text| !text.is_empty())
}

/// Browsers send each line end as CR LF.
pub(crate) fn read_payload(request: &DashboardRequest) -> String {
    request
        .field("payload")
        .unwrap_or_default()
        .replace("\r\n", "\n")
}

/// A delay, or a time with its offset. A page shows times in the browser's zone or in UTC, so a
/// time without one is wrong.
pub(crate) fn parse_due(request: &DashboardRequest) -> Result<Option<DueTime>, FormError> {
    let Some(text) = trimmed_field(request, "due") else {
        return Ok(None);
    };

    // Rewrites the error's example into the format of the field's hint.
    let as_hinted = |error: String| {
        error
            .replacen("2026-12-01T09:00:00Z", "2026-12-01 09:00 UTC", 1)
            .replace("Z for UTC", "UTC")
    };
    parse_time_or_delay(text, clock::wall_ms())
        .map(Some)
        .map_err(|error| FormError::invalid_input("due", as_hinted(error.to_string())))
}

/// Checks the fields `queue` and `kind` against the viewer's bounds.
pub(crate) fn check_bounds(
    request: &DashboardRequest,
    queue: &Name,
    kind: &Name,
) -> Result<(), FormError> {
    let caller = request.caller();
    caller
        .check_kind(kind)
        .map_err(|problem| FormError::in_field("kind", problem))?;
    caller
        .check_queue(queue)
        .map_err(|problem| FormError::in_field("queue", problem))
}
