//! The workload of `seawall load URL`: one HTTP request, repeated.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, Request, Uri, header};
use http_body_util::Full;
use seawall_net::transport::Connector;
use seawall_policy::Clock;
use seawall_rig::client::Client;

use super::{Call, CallFuture, Failure, Operation, Plan, Report, Schedule, Stop, Workload};

#[derive(Debug, Clone)]
pub struct RepeatedRequest {
    pub target: SocketAddr,
    pub connector: Connector,
    request: Request<()>,
    body: Bytes,
    timeout: Duration,
}

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The URL is not of the form `http://host[:port]/path`.
    #[error("{0:?} is not an http:// address")]
    Url(String),
    /// The host name did not resolve.
    #[error("cannot resolve {host}")]
    Resolve {
        host: String,
        #[source]
        source: Option<std::io::Error>,
    },
}

impl RepeatedRequest {
    /// Builds the workload and resolves the host once. A request succeeds if it gets a status below 400
    /// within `timeout`. A `Host` header overrides the URL's host.
    ///
    /// # Errors
    /// If the URL is not `http://` or its host does not resolve.
    pub fn new(
        method: Method,
        url: &str,
        headers: Vec<(HeaderName, HeaderValue)>,
        body: Bytes,
        timeout: Duration,
    ) -> Result<RepeatedRequest, RequestError> {
        let invalid_url = || RequestError::Url(url.to_owned());
        let uri: Uri = url.parse().map_err(|_| invalid_url())?;
        let authority =
            uri.authority().filter(|_| uri.scheme_str() == Some("http")).ok_or_else(invalid_url)?;
        let hostname = authority.host().trim_start_matches('[').trim_end_matches(']');
        let host = format!("{}:{}", authority.host(), uri.port_u16().unwrap_or(80));
        let mut addrs = (hostname, uri.port_u16().unwrap_or(80))
            .to_socket_addrs()
            .map_err(|source| RequestError::Resolve { host: host.clone(), source: Some(source) })?;
        let target = addrs.next().ok_or(RequestError::Resolve { host, source: None })?;
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, authority.as_str())
            .body(())
            .map_err(|_| invalid_url())?;
        for (name, value) in headers {
            request.headers_mut().insert(name, value);
        }
        Ok(RepeatedRequest { target, connector: Connector::default(), request, body, timeout })
    }
}

impl Workload for RepeatedRequest {
    fn operations(&self) -> Vec<Operation> {
        vec![Operation { name: "request", weight: 1 }]
    }

    fn call<'a>(&'a self, _operation: usize, _call: Call, client: &'a mut Client) -> CallFuture<'a> {
        Box::pin(async move {
            let request = self.request.clone().map(|()| Full::new(self.body.clone()));
            match client.send(request, self.timeout).await {
                Ok(response) if response.status().as_u16() < 400 => Ok(()),
                Ok(response) => Err(Failure::Status(response.status().as_u16())),
                Err(error) => Err(Failure::from(&error)),
            }
        })
    }
}

/// Sends `request` on `schedule` from a dedicated runtime, and blocks until done.
///
/// # Errors
/// If the runtime cannot be created.
pub fn measure(
    request: RepeatedRequest,
    schedule: Schedule,
    in_flight_max: usize,
    clock: Arc<dyn Clock>,
) -> std::io::Result<Report> {
    let target = seawall_rig::Endpoint::new(request.target, request.connector.clone());
    let plan = Plan { schedule, target, in_flight_max, connect_timeout: request.timeout };
    crate::block_on(super::run(&plan, Arc::new(request), clock, Stop::never()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<RepeatedRequest, RequestError> {
        RepeatedRequest::new(Method::GET, url, Vec::new(), Bytes::new(), Duration::from_secs(1))
    }

    #[test]
    fn splits_url_into_target_host_and_path() {
        let r = parse("http://127.0.0.1:8080/a?b=c").unwrap();
        assert_eq!(r.target, "127.0.0.1:8080".parse().unwrap());
        assert_eq!(
            (r.request.uri().to_string().as_str(), &r.request.headers()["host"]),
            ("/a?b=c", &HeaderValue::from_static("127.0.0.1:8080"))
        );
        assert_eq!(parse("http://[::1]/").unwrap().target, "[::1]:80".parse().unwrap());
    }

    #[test]
    fn rejects_non_http_urls() {
        for url in ["", "example.com", "https://127.0.0.1/", "ftp://127.0.0.1/", "http:///x"] {
            assert!(matches!(parse(url), Err(RequestError::Url(_))), "{url}");
        }
    }
}
