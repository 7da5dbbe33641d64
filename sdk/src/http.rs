//! HTTP requests of a handler.
//!
//! The runner sends them, and only to the hosts that the manifest grants (`[allow] http`).

#[cfg(target_family = "wasm")]
pub(crate) mod async_host;
mod error;
#[cfg(target_family = "wasm")]
mod exchange;
#[cfg(feature = "http")]
mod http_crate;
mod redirect;
mod request;
mod response;
mod url;

pub use error::HttpError;
#[cfg(target_family = "wasm")]
pub(crate) use exchange::exchange;
pub(crate) use request::OutgoingRequest;
pub use request::Request;
#[cfg(not(target_family = "wasm"))]
pub(crate) use request::is_token;
pub use response::Response;
pub(crate) use url::Url;

use crate::Context;

/// Sends HTTP requests: [`Context::http`].
///
/// ```
/// use hourhand_sdk::prelude::*;
///
/// #[derive(Deserialize)]
/// struct Order {
///     state: String,
/// }
///
/// #[handler]
/// fn order_state(ctx: &Context, order_id: u64) -> Result<String, Failure> {
///     let response = ctx
///         .http()
///         .get(format!("https://orders.example.com/{order_id}"))
///         .header("accept", "application/json")
///         .timeout(seconds(5))
///         .send()?;
///     match response.status() {
///         404 => Err(Failure::permanent("no such order")),
///         429 => Err(Failure::retry("the shop is busy").after(ctx.retry_delay(response.retry_after()))),
///         _ => Ok(response.error_unless_success()?.json::<Order>()?.state),
///     }
/// }
///
/// let host = TestHost::new().http(|request| match request.url.as_str() {
///     "https://orders.example.com/7" => Answer::new(200).body(r#"{"state":"paid"}"#),
///     _ => Answer::new(404),
/// });
/// let run = host.run::<order_state>("7");
/// assert_eq!(run.result::<String>(), "paid");
/// assert_eq!(run.requests[0].method, "GET");
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Http(());

impl Context {
    /// An HTTP client for the hosts that the manifest grants.
    pub fn http(&self) -> Http {
        Http(())
    }
}

impl Http {
    /// A request with the method GET.
    pub fn get(&self, url: impl AsRef<str>) -> Request {
        self.request("GET", url)
    }

    /// A request with the method POST.
    pub fn post(&self, url: impl AsRef<str>) -> Request {
        self.request("POST", url)
    }

    /// A request with the method PUT.
    pub fn put(&self, url: impl AsRef<str>) -> Request {
        self.request("PUT", url)
    }

    /// A request with the method PATCH.
    pub fn patch(&self, url: impl AsRef<str>) -> Request {
        self.request("PATCH", url)
    }

    /// A request with the method DELETE.
    pub fn delete(&self, url: impl AsRef<str>) -> Request {
        self.request("DELETE", url)
    }

    /// A request with the method HEAD.
    pub fn head(&self, url: impl AsRef<str>) -> Request {
        self.request("HEAD", url)
    }

    /// A request with any method, which is sent as written. The URL begins with `https://` or
    /// `http://`.
    pub fn request(&self, method: impl Into<String>, url: impl AsRef<str>) -> Request {
        Request::new(method.into(), url.as_ref())
    }
}
