//! Sends object_store's requests through the runner.

use hourhand_sdk::http::Http;
use http::HeaderValue;
use http::header::ACCEPT_ENCODING;
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct RunnerTransport(pub(crate) Http);

impl HttpConnector for RunnerTransport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(*self))
    }
}

#[async_trait::async_trait]
impl HttpService for RunnerTransport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();

        // Otherwise the runner would decompress an object that is stored with gzip.
        head.headers
            .insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));

        match self.0.execute(http::Request::from_parts(head, body)).await {
            Ok(response) => Ok(response.map(Into::into)),
            Err(error) => Err(HttpError::new(HttpErrorKind::Unknown, error)),
        }
    }
}
