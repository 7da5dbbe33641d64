//! The checked request that each page receives: its session, query and form.

use std::sync::Arc;

use hourhand_core::names::{JobId, Name};
use hourhand_store::JobRef;
use http::Uri;
use maud::{Html, html};

use super::DashboardState;
use super::address::redirect_to_another_runner;
use super::form::{ShownItemFingerprint, SubmittedForm};
use super::parts::badges::NavigationBadges;
use crate::api::access::sign_in::BrowserSession;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::call::BufferedHttpResponse;
use crate::api::query::QueryParams;
use crate::api::{ApiError, StoreWithCaches};

/// A request from a browser that is signed in.
pub(super) struct DashboardRequest {
    pub(super) dashboard: Arc<DashboardState>,
    pub(super) session: BrowserSession,
    pub(super) query: QueryParams,
    pub(super) uri: Uri,
    pub(super) form: SubmittedForm,
    pub(super) badges: NavigationBadges,
}

impl DashboardRequest {
    /// The hidden input with the CSRF token, for every form that changes something.
    pub(super) fn csrf_input(&self) -> Html {
        html! { input type="hidden" name="form" value=(self.session.csrf_token); }
    }

    pub(super) fn caller(&self) -> &ApiCaller {
        &self.session.caller
    }

    /// Rejects a bound token, for a page about the whole fleet.
    pub(super) fn check_unbound(&self) -> Result<(), ApiError> {
        if self.caller().is_bound() {
            return Err(ApiError::forbidden(
                "this page is about all queues, and the token is bound to some",
            ));
        }
        Ok(())
    }

    /// Whether the buttons that change something are shown.
    pub(super) fn may_change(&self) -> bool {
        self.caller().has_role(TokenRole::Admin)
    }

    /// For a request about something that another runner has in its memory. `None` when the load
    /// balancer, if there is one, has had enough tries to pick that runner.
    pub(super) fn redirect_to_another_runner(&self) -> Option<BufferedHttpResponse> {
        redirect_to_another_runner(&self.uri)
    }

    pub(super) fn store(&self) -> Result<Arc<StoreWithCaches>, ApiError> {
        self.dashboard.api.store()
    }

    /// A field of the form; the first if there are several.
    pub(super) fn field(&self, name: &'static str) -> Option<&str> {
        self.fields(name).next()
    }

    pub(super) fn fields(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.form.values(name)
    }

    /// # Errors
    /// When it is not valid, or the caller may not use it.
    pub(super) fn parse_allowed_queue(&self, text: &str) -> Result<Name, ApiError> {
        let queue: Name = text
            .parse()
            .map_err(|error| ApiError::bad_request(format!("{error}")))?;
        self.caller().check_queue(&queue)?;
        Ok(queue)
    }

    /// The job that the query names.
    ///
    /// # Errors
    /// When it names none, or the caller may not use its queue.
    pub(super) fn requested_job(&self) -> Result<JobRef, ApiError> {
        let text = |name| self.query.text(name).unwrap_or_default();
        self.parse_allowed_job(text("queue"), text("id"))
    }

    /// Whether the page of the form showed this job or schedule as it is now.
    pub(super) fn has_fingerprint(&self, fingerprint: &ShownItemFingerprint) -> bool {
        self.form.has_fingerprint(fingerprint)
    }

    /// # Errors
    /// When it is not valid, or the caller may not use the queue.
    pub(super) fn parse_allowed_job(&self, queue: &str, id: &str) -> Result<JobRef, ApiError> {
        let id = JobId::new(id).map_err(|error| ApiError::bad_request(error.to_string()))?;
        Ok(JobRef {
            queue: self.parse_allowed_queue(queue)?,
            id,
        })
    }
}
