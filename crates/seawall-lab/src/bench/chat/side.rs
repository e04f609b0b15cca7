//! Starts each side of the chat benchmark and defines how clients subscribe and publish to it.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use seawall_rig::Client;
use serde_json::{Value, json};

use super::clients::ClientPool;
use super::handshake::SubscribeProtocol;
use super::publisher::PublishEndpoint;
use super::ring::RingServer;
use super::rounds::WINDOW;
use super::scanner::Scanner;
use crate::LabError;
use crate::bench::cpu::{self, CpuTime};
use crate::bench::{InjectedFault, Options};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};
use seawall_testkit::servers::{Server, nats, nchan, nginx};

/// Bot users that the sessions are spread over. Many sessions per token is typical of a sharded bot.
const BOTS: usize = 8;
/// Timeout for one setup request.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Smallest frame that counts as a message. Heartbeat acknowledgements are shorter.
const MESSAGE_MIN: u64 = 200;

/// Raised limits for the benchmark: users open a thousand sessions at once, and one token sends thousands of
/// messages per second.
pub(crate) const SETTINGS: &[(&str, &str)] = &[
    ("chat.identify_max", "1000000"),
    ("chat.rates.global.rate", "1000000/s"),
    ("chat.rates.global.burst", "65535"),
    ("chat.rates.messages.rate", "1000000/s"),
    ("chat.rates.messages.burst", "65535"),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SideKind {
    Ours,
    Nats,
    Nchan,
    Ring,
}

#[derive(Debug)]
pub(super) struct Side {
    pub name: &'static str,
    protocol: SubscribeProtocol,
    endpoint: PublishEndpoint,
    /// A channel without subscribers.
    unsubscribed_endpoint: Option<PublishEndpoint>,
    scanner: Scanner,
    servers: Vec<Server>,
    ring: Option<RingServer>,
}

impl Side {
    pub(super) async fn start(kind: SideKind, options: &Options, cores: Cores) -> Result<Side, LabError> {
        let is_slowed = kind == SideKind::Ours && options.injects(InjectedFault::SlowServer);
        match kind {
            SideKind::Ours if options.injects(InjectedFault::Itself) => {
                nats_server("second nats-server", is_slowed, cores).await
            }
            SideKind::Ours => seawall(options, is_slowed, cores).await,
            SideKind::Nats => nats_server("nats-server", false, cores).await,
            SideKind::Nchan => {
                let server = nchan::start(cores.server).await?;
                let address = server.address();
                Ok(Side {
                    name: "nchan",
                    protocol: SubscribeProtocol::Path { address, path: "/sub" },
                    endpoint: PublishEndpoint::Nchan { address, connections: WINDOW as usize },
                    unsubscribed_endpoint: None,
                    scanner: Scanner::frames(MESSAGE_MIN),
                    servers: vec![server],
                    ring: None,
                })
            }
            SideKind::Ring => {
                let ring = RingServer::start(cores.server)?;
                Ok(Side {
                    name: "bare ring",
                    protocol: SubscribeProtocol::Path { address: ring.subscribers, path: "/" },
                    endpoint: PublishEndpoint::Ring { address: ring.publishers },
                    unsubscribed_endpoint: None,
                    scanner: Scanner::frames(MESSAGE_MIN),
                    servers: Vec::new(),
                    ring: Some(ring),
                })
            }
        }
    }

    /// Connects `count` subscribers and creates the publisher.
    pub(super) fn connect_clients(&self, count: usize) -> Result<ClientPool, LabError> {
        ClientPool::connect(&self.protocol, count, &self.scanner, self.endpoint.clone())
    }

    /// A pool that publishes durable messages without subscribers, or `None` if the side does not persist
    /// messages.
    pub(super) fn publisher_only(&self) -> Option<Result<ClientPool, LabError>> {
        self.unsubscribed_endpoint
            .clone()
            .map(|endpoint| ClientPool::connect(&self.protocol, 0, &self.scanner, endpoint))
    }

    /// Whether messages are on disk before delivery, which is true only of our side.
    pub(super) fn is_durable(&self) -> bool {
        self.unsubscribed_endpoint.is_some()
    }

    /// CPU time so far.
    pub(super) fn cpu_time(&self) -> Result<CpuTime, LabError> {
        let servers: CpuTime =
            self.servers.iter().map(|server| cpu::process_time(server.pid())).sum::<Result<_, _>>()?;
        match self.ring.as_ref().and_then(RingServer::thread_id) {
            Some(thread) => Ok(servers + cpu::thread_time(thread)?),
            None => Ok(servers),
        }
    }

    /// Resident memory of the side's processes, in bytes.
    pub(super) fn resident_bytes(&self) -> Result<u64, LabError> {
        cpu::total_resident_bytes(&self.servers)
    }

    /// The main process id, for attaching a profiler during the run.
    pub(super) fn pid(&self) -> Option<u32> {
        self.servers.first().map(Server::pid)
    }
}

async fn nats_server(name: &'static str, is_slowed: bool, cores: Cores) -> Result<Side, LabError> {
    let (server, clients) = nats::start(cores.server).await?;
    let mut address = server.address();
    let mut servers = vec![server];
    if is_slowed {
        address = add_proxy_hop(address, &mut servers, cores).await?;
    }
    Ok(Side {
        name,
        protocol: SubscribeProtocol::Subject { address },
        endpoint: PublishEndpoint::Nats { address: clients },
        unsubscribed_endpoint: None,
        scanner: Scanner::nats(),
        servers,
        ring: None,
    })
}

/// Puts a proxy in front of a side and counts the proxy's resource usage towards it.
async fn add_proxy_hop(
    to: SocketAddr,
    servers: &mut Vec<Server>,
    cores: Cores,
) -> Result<SocketAddr, LabError> {
    let hop = nginx::start(nginx::Role::Tunnel { to }, cores.server).await?;
    let address = hop.address();
    servers.push(hop);
    Ok(address)
}

async fn seawall(options: &Options, is_slowed: bool, cores: Cores) -> Result<Side, LabError> {
    let setup = options.setup(&[System::Chat], SETTINGS, cores);
    let mut servers = vec![Seawall::start(&setup).await?.into_server()];
    let mut address = servers[0].address();
    let fixture = Fixture::create(address).await?;
    if is_slowed {
        address = add_proxy_hop(address, &mut servers, cores).await?;
    }
    let endpoint = |channel: &str, token: &str| PublishEndpoint::Chat {
        address,
        channel: channel.to_owned(),
        token: token.to_owned(),
        connections: WINDOW as usize,
    };
    Ok(Side {
        name: "seawall chat",
        endpoint: endpoint(&fixture.channel, &fixture.tokens[0]),
        unsubscribed_endpoint: Some(endpoint(&fixture.quiet.0, &fixture.quiet.1)),
        protocol: SubscribeProtocol::Session { address, tokens: fixture.tokens },
        scanner: Scanner::frames(MESSAGE_MIN),
        servers,
        ring: None,
    })
}

/// A guild of bots, and a second guild without subscribers.
struct Fixture {
    tokens: Vec<String>,
    channel: String,
    /// The second guild's channel and the token of its only member.
    quiet: (String, String),
}

impl Fixture {
    async fn create(address: SocketAddr) -> Result<Fixture, LabError> {
        let mut admin = AdminClient(Client::new(address, CALL_TIMEOUT));
        let (mut ids, mut tokens) = (Vec::new(), Vec::new());
        for i in 0..=BOTS {
            let user = json!({ "username": format!("load{i}"), "bot": true });
            let created = admin.call("POST", "/api/admin/users", &user).await?;
            ids.push(json_string(&created["user"]["id"])?);
            tokens.push(json_string(&created["token"])?);
        }
        // The last user is the quiet guild's only member.
        let (quiet_owner, token) = (ids.pop().unwrap_or_default(), tokens.pop().unwrap_or_default());
        let quiet = admin.create_guild("quiet", &quiet_owner).await?.1;
        let (guild, channel) = admin.create_guild("loud", &ids[0]).await?;
        for id in &ids[1..] {
            admin.call("PUT", &format!("/api/admin/guilds/{guild}/members/{id}"), &json!({})).await?;
        }
        Ok(Fixture { tokens, channel, quiet: (quiet, token) })
    }
}

struct AdminClient(Client);

impl AdminClient {
    /// Creates a guild and returns its id and that of its first text channel.
    async fn create_guild(&mut self, name: &str, owner: &str) -> Result<(String, String), LabError> {
        let created =
            self.call("POST", "/api/admin/guilds", &json!({ "name": name, "owner_id": owner })).await?;
        let channels = created["channels"].as_array().map(Vec::as_slice).unwrap_or_default();
        let channel = channels.iter().find(|channel| channel["type"] == 0);
        let channel_id = channel.map_or(&Value::Null, |channel| &channel["id"]);
        Ok((json_string(&created["id"])?, json_string(channel_id)?))
    }

    async fn call(&mut self, method: &str, path: &str, body: &Value) -> Result<Value, LabError> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "localhost")
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body.to_string())))
            .map_err(|error| LabError::parse("a request", error.to_string()))?;
        let response = self.0.send(request, CALL_TIMEOUT).await;
        let response =
            response.map_err(|error| LabError::parse("an admin API response", error.to_string()))?;
        let text = String::from_utf8_lossy(response.body());
        if !response.status().is_success() {
            let actual = format!("{path}: {} {text}", response.status());
            return Err(LabError::parse("an admin API response (expected 2xx)", actual));
        }
        Ok(serde_json::from_str(&text).unwrap_or_default())
    }
}

fn json_string(value: &Value) -> Result<String, LabError> {
    let text = value.as_str().map(str::to_owned);
    text.ok_or_else(|| LabError::parse("a string in an admin API response", value.to_string()))
}
