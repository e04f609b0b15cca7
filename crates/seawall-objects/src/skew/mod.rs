//! Keeps S3 usable while this host's clock is wrong. S3 refuses a signature that is 15 minutes from its own time.
//!
//! As in the AWS SDKs, the `Date` of a refusal gives the service's time, and the request is signed with that and sent
//! once more. They keep an offset to the wall clock. Here the service's time advances with the monotonic clock, so a
//! further step, or the clock's correction, causes no refusal.

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use http::StatusCode;
use http::header::DATE;
use object_store::CredentialProvider;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use seawall_policy::{Clock, Mono, Wall};

use super::checksum::failed;
use super::credentials::Credentials;
use super::signature::{SIGNED_AT, TOKEN, header, sign_again, timestamp};

/// A smaller difference explains no refusal. It exceeds the 3 minutes for which retries reuse a signature.
const SKEW_MAX_MS: i64 = 4 * 60 * 1000;

pub(super) struct SkewCorrection {
    inner: HttpClient,
    credentials: Arc<Credentials>,
    region: String,
    clock: Arc<dyn Clock>,
    /// The service's time and when it was read, while this host's clock disagrees.
    reading: Mutex<Option<(Wall, Mono)>>,
}

impl SkewCorrection {
    pub(super) fn new(
        inner: HttpClient,
        credentials: Arc<Credentials>,
        region: String,
        clock: Arc<dyn Clock>,
    ) -> SkewCorrection {
        SkewCorrection { inner, credentials, region, clock, reading: Mutex::new(None) }
    }

    fn reading(&self) -> MutexGuard<'_, Option<(Wall, Mono)>> {
        self.reading.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The service's time, if the request's is known to be wrong.
    fn correction(&self, request: &HttpRequest) -> Option<Wall> {
        let mut reading = self.reading();
        let (time, read_at) = (*reading)?;
        let now = Wall(time.0 + self.clock.now().since(read_at).as_millis() as i64);
        if is_skewed(request, now) {
            return Some(now);
        }

        *reading = None;
        tracing::info!("this host's clock agrees with S3 again");
        None
    }

    fn learn(&self, time: Wall) {
        let previous = self.reading().replace((time, self.clock.now()));
        if previous.is_none() {
            tracing::warn!(s3_time = %time, "this host's clock differs from S3's; signing with S3's time");
        }
    }

    async fn sign(&self, request: &mut HttpRequest, timestamp: &str) -> Result<(), HttpError> {
        let credential = self.credentials.get_credential().await.map_err(failed)?;
        sign_again(request, &credential, &self.region, timestamp)
    }

    /// Sends the request, and once more if its credentials have expired and their source has others.
    async fn send(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.inner.execute(request.clone()).await?;
        if response.status() != StatusCode::BAD_REQUEST || !request.headers().contains_key(TOKEN) {
            return Ok(response);
        }

        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let has_expired = String::from_utf8_lossy(&body).contains("<Code>ExpiredToken<");
        if has_expired {
            self.credentials.drop_cache().map_err(failed)?;
            let mut renewed = request.clone();
            self.sign(&mut renewed, header(request, SIGNED_AT)).await?;
            if header(&renewed, TOKEN) != header(request, TOKEN) {
                return self.inner.execute(renewed).await;
            }
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl fmt::Debug for SkewCorrection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SkewCorrection").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl HttpService for SkewCorrection {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // S3 Express signs with a session's key, which `object_store` does not reveal.
        if !request.headers().contains_key(SIGNED_AT)
            || request.headers().contains_key("x-amz-s3session-token")
        {
            return self.inner.execute(request).await;
        }

        if let Some(time) = self.correction(&request) {
            self.sign(&mut request, &timestamp(time)).await?;
        }
        let mut response = self.send(&request).await?;

        if is_refusal(&response)
            && let Some(time) = service_time(&response)
            && is_skewed(&request, time)
        {
            self.learn(time);
            self.sign(&mut request, &timestamp(time)).await?;
            response = self.send(&request).await?;
        }

        // The `Date` may be from a proxy whose own clock is wrong. Keeping it would fail every later request.
        if is_refusal(&response) {
            *self.reading() = None;
        }
        Ok(response)
    }
}

/// By the status, because error codes differ between services.
fn is_refusal(response: &HttpResponse) -> bool {
    [StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&response.status())
}

fn service_time(response: &HttpResponse) -> Option<Wall> {
    let date = httpdate::parse_http_date(response.headers().get(DATE)?.to_str().ok()?).ok()?;
    Some(Wall(date.duration_since(UNIX_EPOCH).ok()?.as_millis() as i64))
}

fn is_skewed(request: &HttpRequest, now: Wall) -> bool {
    let earliest = timestamp(Wall(now.0 - SKEW_MAX_MS));
    let latest = timestamp(Wall(now.0 + SKEW_MAX_MS));
    !(earliest.as_str()..=latest.as_str()).contains(&header(request, SIGNED_AT))
}
