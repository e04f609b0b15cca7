//! The typical requests of each system, and a client that repeats one of them. The `cluster` and `counts` benchmarks
//! and the allocation tests share them.

use std::net::SocketAddr;

use seawall_policy::Rng;
use seawall_testkit::servers::seawall::{Setup, System};
use serde_json::{Value, json};

use super::transport::{Transport, check_resp, encode_command, http_response_end, resp_end, wrong_response};
use super::{Options, chat, feed};
use crate::LabError;

/// The `Host` of every request. The balancer needs a route for it.
pub const HOST: &str = "localhost";
const SIDE: &str = "seawall";
const TEXT: &str = "The tide turns at six, so the boats leave the harbour an hour earlier than planned.";
const KEY: &str = "/v1/kv/bench";
const PAGE_POSTS: usize = 20;
/// A process is saturated on purpose at short distances, and always under Callgrind.
const NO_SHEDDING: &[(&str, &str)] = &[
    ("balancer.shed.steps", "[{}]"),
    ("links.shed.steps", "[{}]"),
    ("chat.shed.steps", "[{}]"),
    ("graph.shed.steps", "[{}]"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Proxy,
    PutKey,
    ReadKey,
    ReadStaleKey,
    Redirect,
    CreateLink,
    SendMessage,
    GetObject,
    /// An edge with its inverse and both counts.
    AddEdge,
    HomePage,
    Post,
}

impl Operation {
    pub const ALL: [Operation; 11] = [
        Self::Proxy,
        Self::PutKey,
        Self::ReadKey,
        Self::ReadStaleKey,
        Self::Redirect,
        Self::CreateLink,
        Self::SendMessage,
        Self::GetObject,
        Self::AddEdge,
        Self::HomePage,
        Self::Post,
    ];

    pub fn id(self) -> &'static str {
        match self {
            Self::Proxy => "balancer/request",
            Self::PutKey => "registry/put",
            Self::ReadKey => "registry/read",
            Self::ReadStaleKey => "registry/stale-read",
            Self::Redirect => "links/redirect",
            Self::CreateLink => "links/create",
            Self::SendMessage => "chat/send",
            Self::GetObject => "graph/get",
            Self::AddEdge => "graph/add",
            Self::HomePage => "feed/page",
            Self::Post => "feed/post",
        }
    }

    pub fn system(self) -> System {
        match self {
            Self::Proxy => System::Balancer,
            Self::PutKey | Self::ReadKey | Self::ReadStaleKey => System::Registry,
            Self::Redirect | Self::CreateLink => System::Links,
            Self::SendMessage => System::Chat,
            Self::GetObject | Self::AddEdge => System::Graph,
            Self::HomePage | Self::Post => System::Feed,
        }
    }

    /// A process that serves this operation, with raised rate limits.
    pub(super) fn setup(self, options: &Options) -> Setup {
        let mut systems = vec![self.system()];
        if self.system() == System::Feed {
            systems.extend([System::Graph, System::Registry]);
        }
        let settings = [chat::SETTINGS, feed::SETTINGS, NO_SHEDDING].concat();
        Setup { binary: options.seawall.clone(), systems, settings, ..Setup::default() }
    }
}

/// One connection with one request in flight.
pub struct Caller {
    operation: Operation,
    transport: Transport,
    rng: Rng,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    /// The code of its link, or the id of its channel or object.
    subject: String,
}

impl Caller {
    /// Connects, and creates what the operation needs. Each caller of an installation needs its own `number`.
    pub async fn prepare(operation: Operation, address: SocketAddr, number: u64) -> Result<Caller, LabError> {
        let transport = Transport::connect(address).await?;
        let rng = Rng::new(number);
        let mut caller = Caller { operation, transport, rng, authorization: None, subject: String::new() };
        caller.create_subject(number).await?;

        // A connection that has carried a write no longer takes the servers' path for simple requests.
        caller.transport = Transport::connect(address).await?;
        Ok(caller)
    }

    async fn create_subject(&mut self, number: u64) -> Result<(), LabError> {
        let name = format!("load{number}");
        match self.operation {
            Operation::Proxy | Operation::PutKey | Operation::CreateLink | Operation::AddEdge => {}
            Operation::ReadKey | Operation::ReadStaleKey => {
                self.call_json("PUT", KEY, json!(TEXT)).await?;
            }
            Operation::Redirect => {
                let link =
                    self.call_json("POST", "/api/v1/links", json!({"url": "https://example.org/"})).await?;
                self.subject = string(&link["code"])?;
            }
            Operation::SendMessage => {
                let bot = self
                    .call_json("POST", "/api/admin/users", json!({"username": name, "bot": true}))
                    .await?;
                let guild = json!({"name": name, "owner_id": bot["user"]["id"]});
                let guild = self.call_json("POST", "/api/admin/guilds", guild).await?;
                self.subject = string(&guild["channels"][0]["id"])?;
                self.authorization = Some(format!("Bot {}", string(&bot["token"])?));
            }
            Operation::GetObject => {
                self.subject = (number + 1).to_string();
                let command = ["OBJ.ADD", "user", "ID", &self.subject, "FIELDS", "name", &name];
                encode_command(&mut self.transport.out, &command.map(str::as_bytes));
                check_resp(SIDE, "OBJ.ADD", self.transport.read_response(resp_end).await?)?;
            }
            Operation::HomePage | Operation::Post => {
                let user =
                    self.call_json("POST", "/api/v1/users", json!({"handle": name, "name": name})).await?;
                self.authorization = Some(format!("Bearer {}", string(&user["token"])?));
            }
        }

        if self.operation == Operation::HomePage {
            for _ in 0..PAGE_POSTS {
                self.call_json("POST", "/api/v1/posts", json!({"text": TEXT})).await?;
            }
        }
        Ok(())
    }

    /// The same user with the same subject, on another connection.
    pub(super) async fn duplicate(&mut self, address: SocketAddr) -> Result<Caller, LabError> {
        Ok(Caller {
            operation: self.operation,
            transport: Transport::connect(address).await?,
            rng: Rng::new(self.rng.next_u64()),
            authorization: self.authorization.clone(),
            subject: self.subject.clone(),
        })
    }

    /// [`Operation::SendMessage`] with a text of the caller's choice.
    pub(super) async fn send_message(&mut self, content: &str) -> Result<(), LabError> {
        let path = format!("/api/v10/channels/{}/messages", self.subject);
        self.call_json("POST", &path, json!({"content": content})).await.map(drop)
    }

    pub(super) async fn call(&mut self) -> Result<(), LabError> {
        self.encode();
        self.exchange().await
    }

    /// Builds the next request.
    pub fn encode(&mut self) {
        match self.operation {
            Operation::Proxy => self.encode_http("GET", "/", None),
            Operation::PutKey => self.encode_http("PUT", KEY, Some(json!(TEXT))),
            Operation::ReadKey => self.encode_http("GET", KEY, None),
            Operation::ReadStaleKey => self.encode_http("GET", &format!("{KEY}?stale"), None),
            Operation::Redirect => self.encode_http("GET", &format!("/{}", self.subject), None),
            Operation::CreateLink => {
                let url = format!("https://example.org/articles/{}", self.rng.next_u64());
                self.encode_http("POST", "/api/v1/links", Some(json!({"url": url})));
            }
            Operation::SendMessage => {
                let path = format!("/api/v10/channels/{}/messages", self.subject);
                self.encode_http("POST", &path, Some(json!({"content": TEXT})));
            }
            Operation::GetObject => {
                encode_command(&mut self.transport.out, &[b"OBJ.GET", self.subject.as_bytes()])
            }
            Operation::AddEdge => {
                let from = self.rng.below(1 << 63).to_string();
                let to = self.rng.below(1 << 63).to_string();
                encode_command(
                    &mut self.transport.out,
                    &["ASSOC.ADD", &from, "follows", &to].map(str::as_bytes),
                );
            }
            Operation::HomePage => self.encode_http("GET", &format!("/api/v1/home?limit={PAGE_POSTS}"), None),
            Operation::Post => self.encode_http("POST", "/api/v1/posts", Some(json!({"text": TEXT}))),
        }
    }

    /// Sends that request and checks its response, without allocating.
    pub async fn exchange(&mut self) -> Result<(), LabError> {
        let expected = match self.operation {
            Operation::GetObject => "*6",
            Operation::AddEdge => ":1",
            Operation::Redirect => "HTTP/1.1 302",
            Operation::CreateLink | Operation::Post => "HTTP/1.1 201",
            _ => "HTTP/1.1 200",
        };
        let find_end = if self.operation.system() == System::Graph { resp_end } else { http_response_end };
        let response = self.transport.read_response(find_end).await?;
        if !response.starts_with(expected.as_bytes()) {
            return Err(wrong_response(SIDE, self.operation.id(), response, expected));
        }
        Ok(())
    }

    fn encode_http(&mut self, method: &str, path: &str, body: Option<Value>) {
        let mut request = format!("{method} {path} HTTP/1.1\r\nhost: {HOST}\r\n");
        if let Some(authorization) = &self.authorization {
            request += &format!("authorization: {authorization}\r\n");
        }
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        if !body.is_empty() {
            request += &format!("content-type: application/json\r\ncontent-length: {}\r\n", body.len());
        }
        request.extend(["\r\n", &body]);
        self.transport.out.extend_from_slice(request.as_bytes());
    }

    async fn call_json(&mut self, method: &str, path: &str, body: Value) -> Result<Value, LabError> {
        self.encode_http(method, path, Some(body));
        let response = String::from_utf8_lossy(self.transport.read_response(http_response_end).await?);
        let parts = response.split_once("\r\n\r\n").filter(|(head, _)| head.starts_with("HTTP/1.1 2"));
        let body = parts.and_then(|(_, body)| serde_json::from_str(body).ok());
        body.ok_or_else(|| LabError::wrong_response(SIDE, path, response.to_string(), "2xx with JSON"))
    }
}

fn string(value: &Value) -> Result<String, LabError> {
    value
        .as_str()
        .map(str::to_owned)
        .ok_or_else(|| LabError::parse("a string in a response", value.to_string()))
}
