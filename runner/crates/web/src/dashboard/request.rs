//! The checked request that each page receives: its session, query and form.

use std::sync::Arc;

use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::capped;
use hourhand_store::JobRef;
use http::Uri;
use maud::Html;

use super::DashboardState;
use super::address::{parameter, redirect_to};
use super::form::{ShownItemFingerprint, SubmittedForm};
use super::parts::badges::NavigationBadges;
use super::parts::text::link;
use crate::api::access::sign_in::BrowserSession;
use crate::api::access::tokens::{ApiCaller, TokenRole};
use crate::api::call::BufferedHttpResponse;
use crate::api::query::QueryParams;
use crate::api::{ApiError, StoreWithCaches};
use crate::dashboard::parts::markup::hidden;

/// The parameter with the result of an action. It is signed, so that no link can put words on a page.
pub(super) const NOTICE_PARAM: &str = "done";
/// Escaped, a notice must fit the limits of proxies.
const NOTICE_BYTES_MAX: usize = 800;

/// A request from a browser that is signed in.
pub(super) struct DashboardRequest {
    pub(super) dashboard: Arc<DashboardState>,
    pub(super) session: BrowserSession,
    pub(super) path: &'static str,
    pub(super) query: QueryParams,
    pub(super) uri: Uri,
    pub(super) form: SubmittedForm,
    pub(super) badges: NavigationBadges,
}

impl DashboardRequest {
    /// The hidden input with the CSRF token, for every form that changes something.
    pub(super) fn csrf_input(&self) -> Html {
        hidden("form", &self.session.form_key)
    }

    /// The answer to an action: a redirect to the page with this path and query, which then shows the notice.
    pub(super) fn redirect_with_notice(
        &self,
        path: &str,
        query: &[(&str, &str)],
        notice: &str,
    ) -> BufferedHttpResponse {
        let notice = capped(notice.to_owned(), NOTICE_BYTES_MAX);
        let signed = self.session.sign(NOTICE_PARAM, &notice);
        redirect_to(&link(path, &[query, &[(NOTICE_PARAM, &signed)]].concat()))
    }

    /// The result of the action that has led to this page.
    pub(super) fn notice(&self) -> Option<String> {
        let signed = parameter(&self.uri, NOTICE_PARAM)?;
        self.session
            .verify(NOTICE_PARAM, &signed)
            .map(str::to_owned)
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

    /// Whether the buttons that cancel or reschedule jobs are shown.
    pub(super) fn may_cancel(&self) -> bool {
        self.caller().has_role(TokenRole::Cancel)
    }

    pub(super) fn store(&self) -> Result<Arc<StoreWithCaches>, ApiError> {
        self.dashboard.api.store()
    }

    /// A field of the form; the first if there are several.
    pub(super) fn field(&self, name: &'static str) -> Option<&str> {
        self.form.values(name).next()
    }

    /// # Errors
    /// When it is not valid, or the caller may not use it.
    pub(super) fn parse_allowed_queue(&self, text: &str) -> Result<Name, ApiError> {
        let queue: Name = text.parse().map_err(ApiError::bad_request)?;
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
        self.form.values("seen").any(|seen| seen == fingerprint.0)
    }

    /// # Errors
    /// When it is not valid, or the caller may not use the queue.
    pub(super) fn parse_allowed_job(&self, queue: &str, id: &str) -> Result<JobRef, ApiError> {
        let id = JobId::new(id).map_err(ApiError::bad_request)?;
        Ok(JobRef {
            queue: self.parse_allowed_queue(queue)?,
            id,
        })
    }
}
