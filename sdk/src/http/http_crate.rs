//! Converts the types of the `http` crate, which client crates use for their transports.

use ::http::Method;
use ::http::header::HOST;

use super::{Http, HttpError, Request, Response};

impl Http {
    /// Sends a request of the `http` crate, and returns its response with the whole body. Needs the SDK's `http` feature.
    ///
    /// For a timeout, redirects or a blocking call, convert the request with `Request::try_from`, and the response with `try_into`.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[handler]
    /// async fn rename(ctx: &Context, name: String) -> anyhow::Result<u16> {
    ///     let request = http::Request::put("https://api.example.com/name").body(name)?;
    ///     let response = ctx.http().execute(request).await?;
    ///     Ok(response.status().as_u16())
    /// }
    ///
    /// let run = TestHost::new().http(|_| Answer::new(204)).run::<rename>(r#""Ada""#);
    /// assert_eq!(run.result::<u16>(), 204);
    /// assert_eq!(run.requests[0].body, b"Ada");
    /// ```
    ///
    /// # Errors
    /// As [`Request::send`].
    pub async fn execute(
        self,
        request: ::http::Request<impl Into<Vec<u8>>>,
    ) -> Result<::http::Response<Vec<u8>>, HttpError> {
        let request = Request::try_from(request)?;
        request.await?.try_into()
    }
}

/// Fails if the value of a header isn't UTF-8.
impl<B: Into<Vec<u8>>> TryFrom<::http::Request<B>> for Request {
    type Error = HttpError;

    fn try_from(request: ::http::Request<B>) -> Result<Self, HttpError> {
        let (head, body) = request.into_parts();
        let mut request = Self::new(head.method.to_string(), &head.uri.to_string());

        for (name, value) in &head.headers {
            let Ok(value) = str::from_utf8(value.as_bytes()) else {
                return Err(HttpError::Invalid(format!(
                    "the header {name}: expected UTF-8, got other bytes: percent-encode them"
                )));
            };

            // Crates that sign requests add this header, which the runner sets itself.
            let is_own_host = name == HOST
                && head
                    .uri
                    .authority()
                    .is_some_and(|authority| authority == value);
            if !is_own_host {
                request = request.header(name.as_str(), value);
            }
        }

        let body = body.into();
        let expects_body = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
        if expects_body || !body.is_empty() {
            request = request.body(body);
        }
        Ok(request)
    }
}

impl TryFrom<Response> for ::http::Response<Vec<u8>> {
    type Error = HttpError;

    fn try_from(response: Response) -> Result<Self, HttpError> {
        let mut builder = ::http::Response::builder().status(response.status());
        for (name, value) in response.headers() {
            builder = builder.header(name, value.as_bytes());
        }

        let converted = builder.body(response.into_bytes());
        converted.map_err(|error| {
            HttpError::Response(format!("the response is not valid HTTP: {error}"))
        })
    }
}
