//! Adds `Content-MD5` to every upload. A bucket with Object Lock refuses an upload without a checksum.
//!
//! `object_store` can send only the newer `x-amz-checksum-*` headers, which several S3-compatible services reject. All
//! accept `Content-MD5`. The signature must cover it, so the request is signed again.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderName, HeaderValue, Method};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};

#[derive(Debug, Clone)]
pub(super) struct WithChecksum {
    pub(super) inner: HttpClient,
    pub(super) credentials: AwsCredentialProvider,
    pub(super) region: String,
}

impl WithChecksum {
    async fn add_checksum(&self, request: HttpRequest) -> Result<HttpRequest, HttpError> {
        let (mut head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let checksum = HeaderValue::try_from(STANDARD.encode(Md5::digest(&body))).map_err(failed)?;
        head.headers.insert("content-md5", checksum);

        // The credentials may have changed since the first signature.
        head.headers.remove("x-amz-security-token");
        let credential = self.credentials.get_credential().await.map_err(failed)?;
        let is_unsigned = head.headers.get("x-amz-content-sha256").is_some_and(|it| it == "UNSIGNED-PAYLOAD");
        let signer = AwsAuthorizer::new(&credential, "s3", &self.region).with_sign_payload(!is_unsigned);

        let mut request = HttpRequest::from_parts(head, body.into());
        signer.try_authorize(&mut request, None).map_err(failed)?;
        Ok(request)
    }
}

impl HttpConnector for WithChecksum {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for WithChecksum {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if needs_checksum(&request) {
            request = self.add_checksum(request).await?;
        }
        self.inner.execute(request).await
    }
}

/// Not if `AWS_CHECKSUM_ALGORITHM` has added one, nor for S3 Express, which signs with a session's key.
fn needs_checksum(request: &HttpRequest) -> bool {
    let exempts =
        |name: &HeaderName| name.as_str().starts_with("x-amz-checksum-") || name == "x-amz-s3session-token";
    let headers = request.headers();
    request.method() == Method::PUT && headers.contains_key(AUTHORIZATION) && !headers.keys().any(exempts)
}

pub(super) fn failed(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}
