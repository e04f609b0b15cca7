//! The HTTPS client that talks to the CA. An order is about ten requests, so each has its own connection.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER, USER_AGENT};
use http::uri::PathAndQuery;
use http::{HeaderMap, Request, Uri};
use http_body_util::BodyExt;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use seawall_net::host::chain;
use seawall_net::http_connection::HttpConnection;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

/// From resolving the name to the end of the response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest response is a certificate chain of a few KiB.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

pub(super) type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct Client {
    tls: Arc<ClientConfig>,
    /// In seconds. `instant-acme` does not report the header with an error.
    retry_after: Arc<AtomicU64>,
    has_connected: Arc<AtomicBool>,
    response: Arc<Mutex<Option<(HeaderMap, Bytes)>>>,
}

impl Client {
    pub(super) fn new(tls: Arc<ClientConfig>) -> Client {
        Client { tls, retry_after: Arc::default(), has_connected: Arc::default(), response: Arc::default() }
    }

    /// Whether any request may have reached the CA.
    pub(super) fn has_connected(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    /// The `Retry-After` of the last response, or zero.
    pub(super) fn retry_after(&self) -> Duration {
        Duration::from_secs(self.retry_after.load(Ordering::Relaxed))
    }

    /// The headers and the body of the last response.
    pub(super) fn take_response(&self) -> Option<(HeaderMap, Bytes)> {
        self.response.lock().take()
    }

    /// Reads a resource that needs no account.
    pub(super) async fn get_json(&self, url: &str) -> Result<serde_json::Value, BoxError> {
        let request = Request::get(url).header(USER_AGENT, "seawall").body(BodyWrapper::default())?;
        let BytesResponse { parts, mut body } = self.request(request).await?;
        if !parts.status.is_success() {
            return Err(format!("{url}: status {}", parts.status).into());
        }
        Ok(serde_json::from_slice(&body.into_bytes().await?)?)
    }

    async fn send(self, mut request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, BoxError> {
        let url = request.uri().clone();
        let authority = url.authority().filter(|_| url.scheme_str() == Some("https"));
        let authority = authority.ok_or("not an https URL")?;
        request.headers_mut().insert(HOST, authority.as_str().parse()?);
        *request.uri_mut() =
            Uri::from(url.path_and_query().cloned().unwrap_or(PathAndQuery::from_static("/")));

        let host = authority.host().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned())?;
        let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(443))).await?;
        stream.set_nodelay(true)?;
        let stream = TlsConnector::from(self.tls).connect(name, stream).await.map_err(|error| {
            format!(
                "TLS handshake failed: {error}; for a private CA, set ca_file in [balancer.acme] to its root"
            )
        })?;
        self.has_connected.store(true, Ordering::Relaxed);

        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect().await?.to_bytes());
        let mut connection = HttpConnection::new(stream).await?;
        let (parts, body) = connection.call(request, RESPONSE_BYTES_MAX).await?.into_parts();

        let seconds = parts.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        self.retry_after.store(seconds.unwrap_or(0), Ordering::Relaxed);
        if parts.status.as_u16() >= 400 && !body.trim_ascii_start().starts_with(b"{") {
            return Err(format!("status {} without an ACME error", parts.status).into());
        }
        *self.response.lock() = Some((parts.headers.clone(), body.clone()));
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let (client, url) = (self.clone(), request.uri().clone());
        Box::pin(async move {
            let reason = match timeout(REQUEST_TIMEOUT, client.send(request)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) => chain(&*error),
                Err(_) => format!("no response within {REQUEST_TIMEOUT:?}"),
            };
            Err(Error::Other(format!("{url}: {reason}").into()))
        })
    }
}

#[cfg(test)]
mod tests {
    use seawall_net::clock::SystemClock;
    use seawall_net::tls::{self, Certificate, Certificates, ClientOptions, ServerOptions, TicketKeys};
    use seawall_testkit::tls::Authority;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// Requests from a server with a certificate for `name`. Returns the `Retry-After`, or the error.
    async fn fetch(name: &str, status: &str, body: &str) -> Result<Duration, String> {
        let (ca, certificates) = (Authority::new(), Arc::new(Certificates::default()));
        let issued = ca.issue(&[name]);
        certificates.replace(vec![Certificate::load(&issued.cert, &issued.key).unwrap()]);
        let tickets = TicketKeys::random(Arc::new(SystemClock::new()));
        let options = ServerOptions { certificates, tickets, client_auth: None, alpn: Vec::new() };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let serve = async {
            let acceptor = TlsAcceptor::from(tls::server_config(&options).unwrap());
            let mut stream = acceptor.accept(listener.accept().await?.0).await?;
            assert_ne!(stream.read(&mut [0; 1024]).await?, 0);
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await?;
            stream.shutdown().await
        };
        let options = ClientOptions { ca_file: Some(ca.ca_file().to_owned()), ..ClientOptions::default() };
        let client = Client::new(tls::client_config(&options).unwrap());
        let request = Request::get(format!("https://{}/", listener.local_addr().unwrap()));
        let (_, result) = tokio::join!(serve, client.request(request.body(BodyWrapper::default()).unwrap()));
        result.map(|_| client.retry_after()).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn retry_after_of_a_rate_limit_is_recorded() {
        let result = fetch("127.0.0.1", "429 Too Many Requests\r\nretry-after: 7200", "{}").await;
        assert_eq!(result, Ok(Duration::from_secs(7200)));
    }

    #[tokio::test]
    async fn unusable_responses_are_errors_with_url_and_cause() {
        for (name, status, body, cause) in [
            ("other.test", "200 OK", "{}".to_owned(), "not valid for name"),
            ("other.test", "200 OK", "{}".to_owned(), "set ca_file"),
            ("127.0.0.1", "200 OK", " ".repeat(RESPONSE_BYTES_MAX + 1), "length limit"),
            ("127.0.0.1", "502 Bad Gateway", "<html>".to_owned(), "status 502"),
        ] {
            let error = fetch(name, status, &body).await.unwrap_err();
            assert!(error.starts_with("https://127.0.0.1:") && error.contains(cause), "{error}");
        }
    }
}
