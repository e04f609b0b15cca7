//! An S3 service on loopback with Object Lock's rule for checksums, and the deviations of compatible services.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use md5::{Digest, Md5};
use seawall_store::objects::{Location, Objects, S3Settings};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

/// What the service does with the condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub(super) enum Conditions {
    #[default]
    Applied,
    Ignored,
    Rejected(StatusCode),
    /// `If-Match` fails for every ETag.
    NeverMatch,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) conditions: Conditions,
    /// The response to DeleteObjects, if the service lacks it.
    pub(super) bulk_delete_error: Option<StatusCode>,
    /// The next write is stored, and gets a 500.
    pub(super) loses_response: bool,
    /// Another writer stores this right after the next write.
    pub(super) overwrite: Option<Bytes>,
    /// Parts wait here for each other.
    pub(super) parts_together: Option<Arc<Barrier>>,
    pub(super) refuses_first_part: bool,
    pub(super) objects: BTreeMap<String, Bytes>,
    pub(super) parts: BTreeMap<String, Bytes>,
    pub(super) requests: Vec<Parts>,
}

pub(super) struct MockS3 {
    pub(super) settings: S3Settings,
    state: Arc<Mutex<State>>,
    _credentials: NamedTempFile,
    _server: JoinSet<()>,
}

impl MockS3 {
    pub(super) async fn start(state: State) -> MockS3 {
        let state = Arc::new(Mutex::new(state));
        let shared = state.clone();
        let handler = async move |head: Parts, body: Bytes| {
            let barrier = shared.lock().unwrap().parts_together.clone();
            if let Some(barrier) = barrier.filter(|_| head.method == "PUT") {
                barrier.wait().await;
            }
            shared.lock().unwrap().respond(&head, body)
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let credentials = NamedTempFile::new().unwrap();
        std::fs::write(&credentials, "id:secret\nsession-token\n").unwrap();
        let settings = S3Settings {
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            credentials_file: Some(credentials.path().to_owned()),
            ..S3Settings::default()
        };

        let router = Router::new().fallback(handler).layer(DefaultBodyLimit::disable());
        let mut server = JoinSet::new();
        server.spawn(async move { axum::serve(listener, router).await.unwrap() });
        MockS3 { settings, state, _credentials: credentials, _server: server }
    }

    pub(super) fn open(&self) -> Objects {
        super::open(&Location::parse("s3://bucket").unwrap(), &self.settings)
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// The methods of the requests since the last call.
    pub(super) fn take_methods(&self) -> Vec<String> {
        self.state().requests.drain(..).map(|head| head.method.to_string()).collect()
    }
}

impl State {
    fn respond(&mut self, head: &Parts, body: Bytes) -> Response {
        self.requests.push(head.clone());
        let key = head.uri.path().trim_start_matches("/bucket/").to_owned();
        let query = head.uri.query().unwrap_or_default();

        match (head.method.as_str(), query.split('=').next().unwrap()) {
            ("PUT", _) if !has_signed_checksum(&head.headers, &body) => {
                StatusCode::BAD_REQUEST.into_response()
            }
            ("PUT", "") => self.put(key, &head.headers, body),
            ("PUT", _) if self.refuses_first_part && query.starts_with("partNumber=1&") => {
                StatusCode::FORBIDDEN.into_response()
            }
            ("PUT", _) => {
                self.parts.insert(query.to_owned(), body);
                [("etag", "part")].into_response()
            }
            ("POST", "uploads") => "<Result><UploadId>1</UploadId></Result>".into_response(),
            ("POST", "uploadId") => {
                let parts: Vec<Bytes> = self.parts.values().cloned().collect();
                self.objects.insert(key, parts.concat().into());
                "<Result><ETag>whole</ETag></Result>".into_response()
            }
            ("POST", "delete") => self.delete_listed(str::from_utf8(&body).unwrap()),
            ("DELETE", _) => {
                self.objects.remove(&key);
                StatusCode::NO_CONTENT.into_response()
            }
            _ => match self.objects.get(&key) {
                Some(found) => ([("etag", checksum(found))], found.clone()).into_response(),
                None => StatusCode::NOT_FOUND.into_response(),
            },
        }
    }

    fn put(&mut self, key: String, headers: &HeaderMap, body: Bytes) -> Response {
        if let Some(status) = self.refusal(&key, headers) {
            return status.into_response();
        }

        let etag = checksum(&body);
        self.objects.insert(key, self.overwrite.take().unwrap_or(body));
        if std::mem::take(&mut self.loses_response) {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        }
        [("etag", etag)].into_response()
    }

    fn refusal(&self, key: &str, headers: &HeaderMap) -> Option<StatusCode> {
        let condition = headers.get("if-match").or(headers.get("if-none-match"))?;
        let holds = match (self.conditions, self.objects.get(key)) {
            (Conditions::Ignored, _) => true,
            (Conditions::Rejected(status), _) => return Some(status),
            (_, stored) if condition == "*" => stored.is_none(),
            (_, None) => return Some(StatusCode::NOT_FOUND),
            (Conditions::NeverMatch, _) => false,
            (Conditions::Applied, Some(stored)) => *condition == checksum(stored),
        };
        (!holds).then_some(StatusCode::PRECONDITION_FAILED)
    }

    fn delete_listed(&mut self, xml: &str) -> Response {
        if let Some(status) = self.bulk_delete_error {
            return status.into_response();
        }
        self.objects.retain(|key, _| !xml.contains(&format!("<Key>{key}</Key>")));
        xml.replace("Delete", "DeleteResult").replace("Object>", "Deleted>").into_response()
    }
}

fn checksum(body: &[u8]) -> String {
    STANDARD.encode(Md5::digest(body))
}

fn has_signed_checksum(headers: &HeaderMap, body: &[u8]) -> bool {
    headers.get("content-md5").is_some_and(|sent| *sent == checksum(body))
        && headers["authorization"].to_str().unwrap().contains("content-md5;")
}
