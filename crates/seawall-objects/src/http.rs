//! Carries `object_store`'s requests over our HTTP client, so that the binary has one HTTP and one TLS stack.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::stream;
use http::header::{HOST, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use seawall_net::client::{Client, ClientError, Payload, ResponseBody};
use seawall_net::tasks::Tasks;
use seawall_net::tls;
use seawall_net::transport::Connector;
use seawall_policy::{Clock, Outcome};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;

use super::upload::PARTS_IN_FLIGHT_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a response to begin, or for its next piece.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// The slowest upload that does not time out.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 64 << 10;
/// Addresses of one host name that are tried for a request.
const ADDRESSES_MAX: usize = 4;

#[derive(Clone)]
pub(super) struct Transport {
    ca_file: Option<PathBuf>,
    clock: Arc<dyn Clock>,
    tasks: Tasks,
    /// By host name; `None` is without TLS. There are two at most: the service, and the source of credentials.
    clients: Arc<Mutex<HashMap<Option<String>, Client>>>,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl Transport {
    pub(super) fn new(ca_file: Option<PathBuf>, clock: Arc<dyn Clock>, tasks: Tasks) -> Transport {
        Transport { ca_file, clock, tasks, clients: Arc::default() }
    }

    fn client(&self, tls_host: Option<String>) -> io::Result<Client> {
        let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(client) = clients.get(&tls_host) {
            return Ok(client.clone());
        }
        let connector = match &tls_host {
            None => Connector::default(),
            Some(host) => {
                let options = tls::ClientOptions { ca_file: self.ca_file.clone(), ..Default::default() };
                let config = tls::client_config(&options).map_err(io::Error::other)?;
                Connector::tls(config, ServerName::try_from(host.clone()).map_err(io::Error::other)?)
            }
        };
        let client = Client::with_connector(self.clock.clone(), self.tasks.clone(), connector);
        Ok(clients.entry(tls_host).or_insert(client).clone())
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let invalid = |error: io::Error| HttpError::new(HttpErrorKind::Unknown, error);
        let (mut head, body) = request.into_parts();
        let uri = std::mem::take(&mut head.uri);
        let (Some(authority), Some(path)) = (uri.authority(), uri.path_and_query()) else {
            return Err(invalid(ErrorKind::InvalidInput.into()));
        };
        head.uri = path.clone().into();
        let host_header =
            HeaderValue::from_str(authority.as_str()).map_err(|e| invalid(io::Error::other(e)))?;
        head.headers.entry(HOST).or_insert(host_header);

        let is_tls = uri.scheme_str() == Some("https");
        let host = authority.host().trim_matches(['[', ']']);
        let client = self.client(is_tls.then(|| host.to_owned())).map_err(invalid)?;
        let port = authority.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let addresses = tokio::net::lookup_host((host, port)).await;
        let addresses = addresses.map_err(|error| HttpError::new(HttpErrorKind::Connect, error))?;

        let body = body.collect().await?.to_bytes();
        // The parts of an upload share the link.
        let is_part = uri.query().is_some_and(|query| query.contains("partNumber="));
        let bytes = body.len() * if is_part { PARTS_IN_FLIGHT_MAX } else { 1 };
        let time_max = SILENCE_MAX + Duration::from_secs(bytes as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let mut payload = Payload::Kept(body);
        let mut last = invalid(ErrorKind::AddrNotAvailable.into());
        for address in addresses.take(ADDRESSES_MAX) {
            match client.send(address, head.clone(), &mut payload, CONNECT_TIMEOUT, time_max).await {
                Ok(response) => return Ok(with_timeouts(response)),
                Err(error) if !error.may_fail_over => return Err(classify(error, &head.headers)),
                Err(error) => last = classify(error, &head.headers),
            }
        }
        Err(last)
    }
}

/// The kind decides whether `object_store` retries.
fn classify(error: ClientError, headers: &HeaderMap) -> HttpError {
    let kind = match error.outcome {
        _ if error.may_fail_over => HttpErrorKind::Connect,
        // It would not repeat a conditional write. That is safe here, because `put_if` recognises its own contents.
        _ if headers.contains_key(IF_MATCH) || headers.contains_key(IF_NONE_MATCH) => HttpErrorKind::Request,
        Outcome::Timeout => HttpErrorKind::Timeout,
        _ => HttpErrorKind::Interrupted,
    };
    HttpError::new(kind, error)
}

fn with_timeouts(response: Response<ResponseBody>) -> HttpResponse {
    response.map(|body| {
        let frames = stream::unfold(body, async |mut body| {
            let frame = match timeout(SILENCE_MAX, body.frame()).await {
                Ok(frame) => frame?.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error)),
                Err(elapsed) => Err(HttpError::new(HttpErrorKind::Timeout, elapsed)),
            };
            Some((frame, body))
        });
        // `object_store` polls an empty body again after its end.
        HttpResponseBody::new(StreamBody::new(futures_util::StreamExt::fuse(frames)))
    })
}
