//! Finds the API server and sends it requests.

use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Uri};
use seawall_net::endpoint::Endpoint;
use seawall_net::host::{Host, chain};
use seawall_net::resolve::with_port;
use seawall_net::tls::ClientOptions;
use seawall_store::outbox::read_secret;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use super::slices::Slices;
use super::{Pod, Service};

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on a response, and on one event of a watch. It holds about 40,000 endpoints.
pub(super) const BODY_MAX: usize = 16 << 20;
const MESSAGE_CHARS_MAX: usize = 300;

/// How to reach the API server. The default is the service account of the pod that this process runs in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Access {
    /// The API server's URL. Empty in a pod.
    pub url: String,
    /// A file with a bearer token.
    pub token_file: Option<PathBuf>,
    /// The CAs to trust. Without it, the pod's, or with a `url` the system's.
    pub ca_file: Option<PathBuf>,
}

impl Access {
    /// Each problem as `KEY: advice`. It reads no files.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.url.is_empty() {
            return problems;
        }

        let url = Uri::try_from(&self.url).unwrap_or_default();
        let has_user = url.authority().is_some_and(|authority| authority.as_str().contains('@'));
        if has_user || !matches!(url.scheme_str(), Some("http" | "https")) {
            problems.push("url: use the API server's URL, without a user name".to_owned());
        }
        if self.token_file.is_none() {
            problems.push("token_file: set it together with url".to_owned());
        }
        problems
    }
}

/// Why the API gave no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ApiError {
    /// The settings, or the files that they name, cannot be used.
    #[error("{0}")]
    Settings(String),
    /// No complete response arrived.
    #[error("cannot reach the Kubernetes API: {0}")]
    Unreachable(String),
    /// The server responded with an error.
    #[error("the Kubernetes API returned {status}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The server's explanation.
        message: String,
    },
    /// The response is not an object of this kind.
    #[error("the response is not a Kubernetes {0} object")]
    Unexpected(&'static str),
    /// The Service lacks the port.
    #[error("the Service has no port named {wanted:?}; add one of {found:?} to its name, as in NAME:PORT")]
    NoSuchPort {
        /// The name that was looked for.
        wanted: String,
        /// The names of its ports.
        found: Vec<String>,
    },
}

impl ApiError {
    /// `body` is a Status object, if it comes from Kubernetes itself.
    pub(super) fn refused(status: u16, body: &Value) -> ApiError {
        let message = body["message"].as_str().unwrap_or("no message");
        ApiError::Refused { status, message: message.chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    pub(super) fn timed_out(limit: Duration) -> ApiError {
        ApiError::Unreachable(format!("no complete response within {limit:?}"))
    }
}

/// A client of one API server.
pub struct Api {
    endpoint: Endpoint,
    /// The path of the URL, which a proxy in front of the server may have.
    prefix: String,
    token_file: PathBuf,
    namespace: String,
    pub(super) host: Host,
}

impl Api {
    /// Creates a client, without sending a request. An empty `namespace` is the pod's, or with a URL `default`.
    ///
    /// # Errors
    /// There is no URL and this is not a pod with a service account, or the CAs cannot be loaded.
    pub fn new(access: &Access, namespace: &str, host: &Host) -> Result<Api, ApiError> {
        let account = Path::new(SERVICE_ACCOUNT);
        let Access { mut url, token_file, mut ca_file } = access.clone();
        let mut namespace = namespace.to_owned();
        if url.is_empty() {
            url = url_in_pod()
                .ok_or_else(|| ApiError::Settings("this is not a pod; set url and token_file".to_owned()))?;
            ca_file.get_or_insert(account.join("ca.crt"));
            if namespace.is_empty() {
                namespace = read_secret(&account.join("namespace")).map_err(|error| {
                    ApiError::Settings(format!("{error}; set automountServiceAccountToken in the pod"))
                })?;
            }
        }

        let options = ClientOptions { ca_file, ..ClientOptions::default() };
        let endpoint = Endpoint::new(&url, options, host.clock.clone(), host.tasks.clone());
        Ok(Api {
            endpoint: endpoint.map_err(|fault| ApiError::Settings(chain(&fault)))?,
            prefix: Uri::try_from(url).unwrap_or_default().path().trim_end_matches('/').to_owned(),
            token_file: token_file.unwrap_or_else(|| account.join("token")),
            namespace: if namespace.is_empty() { "default".to_owned() } else { namespace },
            host: host.clone(),
        })
    }

    /// The namespace of objects that name none.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Sends a request and returns the object in the response, or null if that is not JSON.
    ///
    /// # Errors
    /// No complete response within 10 s, or a status other than 2xx.
    pub async fn call(&self, method: Method, path: &str, body: Bytes) -> Result<Value, ApiError> {
        let exchange = async { read_json(self.open(method, path, body).await?).await };
        timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| ApiError::timed_out(REQUEST_TIMEOUT))?
    }

    /// The pods behind `service`, whatever their state, sorted by address.
    ///
    /// # Errors
    /// As [`Api::call`], or the Service lacks the port.
    pub async fn pods(&self, service: &Service) -> Result<Vec<Pod>, ApiError> {
        self.slices(service).await?.pods(service.port.as_deref())
    }

    pub(super) async fn slices(&self, service: &Service) -> Result<Slices, ApiError> {
        let path = service.slices_path(&self.namespace);
        Slices::from_list(&self.call(Method::GET, &path, Bytes::new()).await?)
    }

    /// Returns the body of a successful response as it arrives. The caller sets the time limit.
    pub(super) async fn open(&self, method: Method, path: &str, body: Bytes) -> Result<Body, ApiError> {
        if self.host.node().is_isolated {
            return Err(ApiError::Settings("a copy of a backup sends nothing".to_owned()));
        }

        // The kubelet replaces a service account's token while the pod runs.
        let file = self.token_file.clone();
        let token = self.host.tasks.blocking(move || read_secret(&file)).await;
        let token = token.unwrap_or_else(|panic| Err(panic.to_string())).map_err(ApiError::Settings)?;
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.prefix))
            .header(AUTHORIZATION, format!("Bearer {token}"))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| ApiError::Settings(format!("cannot build the request: {error}")))?;

        let response =
            self.endpoint.open(request).await.map_err(|error| ApiError::Unreachable(error.reason))?;
        let status = response.status();
        let body = Body::new(response.into_body());
        if status.is_success() {
            return Ok(body);
        }
        Err(ApiError::refused(status.as_u16(), &read_json(body).await.unwrap_or_default()))
    }
}

fn url_in_pod() -> Option<String> {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").ok()?;
    let port = std::env::var("KUBERNETES_SERVICE_PORT").ok()?.parse().ok()?;
    Some(format!("https://{}", with_port(&host, port)))
}

async fn read_json(body: Body) -> Result<Value, ApiError> {
    let bytes = to_bytes(body, BODY_MAX).await.map_err(|error| ApiError::Unreachable(error.to_string()))?;
    Ok(serde_json::from_slice(&bytes).unwrap_or_default())
}
