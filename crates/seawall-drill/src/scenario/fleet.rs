//! Starts and inspects the Seawall processes of a drill.
//!
//! This module holds all that the drills on one host assume about the binary: the `seawall up` command line,
//! configuration keys, the links HTTP API, and how the registry and balancer report health. If a drill
//! suddenly measures nonsense, look here first.
//!
//! A [`Fleet`] runs the registry and the balancer, in one process or two, and several links processes that
//! share one data directory and thus one set of SQLite files. All listen on free ports of 127.0.0.1.

mod balanced;
mod cached;
mod proxied;
mod registries;
mod scaled;
mod shared_cache;

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use seawall_rig::client::Client;
use seawall_rig::fault::process::{POLL_INTERVAL, Process, Spec, free_ports};
use serde_json::Value as Json;
use tokio::time::sleep;

use super::common::ACK_BEFORE_COMMIT;
use super::{DrillError, Mechanism, RunContext};
pub(super) use balanced::{Balanced, Layout, poll};
pub(super) use cached::{CachedLinks, STORE_PERMITS};
pub(super) use proxied::ProxiedFeed;
pub(super) use registries::{ClusterOptions, Fault, RegistryCluster};
pub(super) use scaled::ScaledLinks;
pub(super) use shared_cache::SharedCacheLinks;

/// Timeout for a process to become ready and for the fleet to serve. Not a target: it is generous, and only
/// keeps a broken build from hanging the drill.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

const REAP_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for one health query to the registry or balancer.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The running fleet. Dropping it kills every process.
pub(super) struct Fleet {
    balancer: SocketAddr,
    /// Queried separately from the balancer, because either may detect a failure first.
    registry: Client,
    admin: Client,
    /// The links processes.
    members: Vec<Member>,
    /// The first process runs the registry and the last the balancer; they may be the same.
    front: Vec<Member>,
}

/// One process and the address of its readiness endpoint.
pub(super) struct Member {
    address: SocketAddr,
    spec: Spec,
    process: Process,
}

#[derive(Default)]
pub(super) struct FleetOptions<'a> {
    /// Runs the registry in its own process, so that it can be killed without the balancer.
    pub(super) separate_registry: bool,
    /// `--set` arguments for every links process.
    pub(super) links_set: &'a [&'a str],
}

/// Which links processes the balancer and the registry consider healthy; `None` if one did not respond.
#[derive(Default)]
pub(super) struct HealthViews {
    pub(super) balancer: Option<Vec<bool>>,
    pub(super) registry: Option<Vec<bool>>,
}

/// Which component detected a failure, and when.
pub(super) struct Detection {
    pub(super) at: Mono,
    pub(super) by: &'static str,
}

impl Fleet {
    /// Starts the registry, the balancer and three links processes (two with `--quick`). Returns once
    /// requests reach links through the balancer and the registry lists all of them.
    pub(super) async fn start(ctx: &RunContext) -> Result<Fleet, DrillError> {
        Fleet::start_with(ctx, &FleetOptions::default()).await
    }

    pub(super) async fn start_with(
        ctx: &RunContext,
        options: &FleetOptions<'_>,
    ) -> Result<Fleet, DrillError> {
        let links = if ctx.options.quick { 2 } else { 3 };
        let ports = free_ports(3 + links).map_err(DrillError::setup("find free ports"))?;
        let address = |i: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[i]));
        let (registry, balancer, admin) = (address(0), address(1), address(2));

        let config = format!(
            "[registry]\nlisten = \"{registry}\"\ncluster = {{ listen = \"127.0.0.1:0\" }}\n\n[balancer]\nlisten = \"{balancer}\"\n\n\
             [balancer.admin]\nlisten = \"{admin}\"\n\n[discovery]\nregistry = [\"{registry}\"]\n"
        );
        let processes: &[(&str, &[&str], SocketAddr)] = match options.separate_registry {
            true => &[("registry", &["registry"], registry), ("balancer", &["balancer"], admin)],
            false => &[("front", &["registry", "balancer"], admin)],
        };
        let disabled = DisableArgs::new(&ctx.options.without);
        let mut front = Vec::new();
        for (name, systems, address) in processes {
            let spec = spec(ctx, name, systems, &format!("{name}-data"), &config, &disabled.front)?;
            front.push(Member::start(*address, spec)?);
        }
        front[0].process.wait_ready(registry, READY_TIMEOUT).await?;
        for member in &mut front {
            member.wait_ready().await?;
        }

        let links_set = [options.links_set, &disabled.links].concat();
        let mut members = Vec::new();
        for n in 0..links {
            let address = address(3 + n);
            let config =
                format!("[links]\nlisten = \"{address}\"\n\n[discovery]\nregistry = [\"{registry}\"]\n");
            let spec = spec(ctx, &format!("links-{n}"), &["links"], "links-data", &config, &links_set)?;
            members.push(Member::start(address, spec)?);
        }
        for member in &mut members {
            member.wait_ready().await?;
        }
        let connect = |to| Client::new(to, QUERY_TIMEOUT);
        let mut fleet =
            Fleet { balancer, registry: connect(registry), admin: connect(admin), members, front };
        fleet.wait_serving().await?;
        Ok(fleet)
    }

    /// The address that clients connect to.
    pub(super) fn balancer(&self) -> SocketAddr {
        self.balancer
    }

    /// The address of one links process.
    pub(super) fn address(&self, member: usize) -> SocketAddr {
        self.members[member].address
    }

    /// The number of links processes.
    pub(super) fn size(&self) -> usize {
        self.members.len()
    }

    /// Sends SIGKILL without waiting. [`Fleet::restart`] reaps the process.
    pub(super) fn kill(&mut self, member: usize) -> Result<(), DrillError> {
        self.members[member].kill()
    }

    /// Restarts a killed process with the same address and data, and waits until it is ready.
    pub(super) async fn restart(&mut self, member: usize) -> Result<(), DrillError> {
        self.members[member].restart().await
    }

    /// Kills the registry's process and waits for it to exit.
    pub(super) async fn kill_registry(&mut self) -> Result<(), DrillError> {
        let registry = &mut self.front[0].process;
        registry.kill()?;
        registry.wait_exit(REAP_TIMEOUT).await?;
        Ok(())
    }

    /// Restarts the registry with the same address and data, without waiting for readiness.
    pub(super) async fn start_registry(&mut self) -> Result<(), DrillError> {
        self.front[0].respawn().await
    }

    /// Queries the balancer and the registry for the health of each links process.
    ///
    /// # Errors
    /// If a links process has exited, since reporting it as unhealthy would then be correct.
    pub(super) async fn health_views(&mut self) -> Result<HealthViews, DrillError> {
        for member in &mut self.members {
            member.process.check_alive()?;
        }
        let registry = get_json(&mut self.registry, PASSING).await;
        let balancer = get_json(&mut self.admin, BACKENDS).await;
        let per_member = |response: Option<Json>, view: fn(&Json, SocketAddr) -> bool| {
            response.map(|json| self.members.iter().map(|member| view(&json, member.address)).collect())
        };
        Ok(HealthViews {
            balancer: per_member(balancer, is_healthy),
            registry: per_member(registry, is_listed),
        })
    }

    /// Waits until the registry or balancer reports `member` as unhealthy; `None` on timeout.
    pub(super) async fn wait_for_detection(
        &mut self,
        member: usize,
        timeout: Duration,
        clock: &dyn Clock,
    ) -> Option<Detection> {
        let started = clock.now();
        while clock.now().since(started) < timeout {
            if self.balancer_reports_healthy(member).await == Some(false) {
                return Some(Detection { at: clock.now(), by: "balancer" });
            }
            if self.registry_lists(member).await == Some(false) {
                return Some(Detection { at: clock.now(), by: "registry" });
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Waits until the registry lists every member and a request through the balancer reaches links.
    pub(super) async fn wait_serving(&mut self) -> Result<(), DrillError> {
        let mut waiting_for = "the balancer did not reach links".to_owned();
        let waiting = async {
            let mut client = Client::new(self.balancer, QUERY_TIMEOUT);
            // Links returns 404 for an unknown code; a balancer without a backend returns 5xx.
            let is_not_found = |response: http::Response<_>| response.status() == 404;
            while !client.send(wire::follow("drill-none"), QUERY_TIMEOUT).await.is_ok_and(is_not_found) {
                sleep(POLL_INTERVAL).await;
            }
            for member in 0..self.members.len() {
                waiting_for = format!("the registry did not list {}", self.members[member].address);
                while self.registry_lists(member).await != Some(true) {
                    sleep(POLL_INTERVAL).await;
                }
                waiting_for =
                    format!("the balancer did not report {} as healthy", self.members[member].address);
                while self.balancer_reports_healthy(member).await != Some(true) {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        let waited = tokio::time::timeout(READY_TIMEOUT, waiting).await;
        waited.map_err(|_| DrillError::not_serving(waiting_for, READY_TIMEOUT))
    }

    async fn registry_lists(&mut self, member: usize) -> Option<bool> {
        let json = get_json(&mut self.registry, PASSING).await?;
        Some(is_listed(&json, self.members[member].address))
    }

    async fn balancer_reports_healthy(&mut self, member: usize) -> Option<bool> {
        let json = get_json(&mut self.admin, BACKENDS).await?;
        Some(is_healthy(&json, self.members[member].address))
    }
}

impl Member {
    fn start(address: SocketAddr, spec: Spec) -> Result<Member, DrillError> {
        let process = Process::start(&spec)?;
        Ok(Member { address, spec, process })
    }

    async fn start_ready(address: SocketAddr, spec: Spec) -> Result<Member, DrillError> {
        let mut member = Member::start(address, spec)?;
        member.wait_ready().await?;
        Ok(member)
    }

    /// Starts chat with rate limits that no drill reaches, and waits until it is ready.
    pub(super) async fn start_chat(ctx: &RunContext, address: SocketAddr) -> Result<Member, DrillError> {
        let config = no_registry()? + &format!("[chat]\nlisten = \"{address}\"\n");
        let mut spec = spec(ctx, "chat", &["chat"], "chat-data", &config, CHAT_SET)?;
        for failpoint in DisableArgs::new(&ctx.options.without).chat_failpoints {
            spec.args.extend(["--failpoint".into(), failpoint.into()]);
        }
        Member::start_ready(address, spec).await
    }

    /// Starts the graph with four databases, so that most associations span two, and waits until it is ready.
    pub(super) async fn start_graph(
        ctx: &RunContext,
        http: SocketAddr,
        resp: SocketAddr,
    ) -> Result<Member, DrillError> {
        let config =
            no_registry()? + &format!("[graph]\nlisten = \"{http}\"\nresp_listen = \"{resp}\"\nshards = 4\n");
        let mut spec = spec(ctx, "graph", &["graph"], "graph-data", &config, &[])?;
        for failpoint in DisableArgs::new(&ctx.options.without).graph_failpoints {
            spec.args.extend(["--failpoint".into(), failpoint.into()]);
        }
        Member::start_ready(http, spec).await
    }

    /// Sends SIGKILL without waiting.
    pub(super) fn kill(&mut self) -> Result<(), DrillError> {
        Ok(self.process.kill()?)
    }

    /// Restarts a killed process and waits until it is ready.
    pub(super) async fn restart(&mut self) -> Result<(), DrillError> {
        self.respawn().await?;
        self.wait_ready().await
    }

    /// Reaps a killed process and starts it with the same address and data.
    async fn respawn(&mut self) -> Result<(), DrillError> {
        self.process.wait_exit(REAP_TIMEOUT).await?;
        self.process = Process::start(&self.spec)?;
        Ok(())
    }

    async fn wait_ready(&mut self) -> Result<(), DrillError> {
        Ok(self.process.wait_ready(self.address, READY_TIMEOUT).await?)
    }
}

/// A registry, a graph and a feed, each in its own process.
pub(super) struct FeedFleet {
    _registry: Member,
    graph: Member,
    feed: Member,
}

/// Which processes of a [`FeedFleet`] to kill.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    Graph,
    Feed,
    Both,
}

impl FeedFleet {
    /// Starts the processes and returns the feed's address once it is ready.
    pub(super) async fn start(ctx: &RunContext) -> Result<(FeedFleet, SocketAddr), DrillError> {
        let [registry, http, resp, feed, ranker] = free_addresses()?;
        let config = format!(
            "[registry]\nlisten = \"{registry}\"\ncluster = {{ listen = \"127.0.0.1:0\" }}\n\n[discovery]\nregistry = [\"{registry}\"]\n\n\
             [graph]\nlisten = \"{http}\"\nresp_listen = \"{resp}\"\n\n\
             [feed]\nlisten = \"{feed}\"\nranker_listen = \"{ranker}\"\n"
        );
        let start = async |name: &str, address, set: &[&str]| {
            Member::start_ready(address, spec(ctx, name, &[name], &format!("{name}-data"), &config, set)?)
                .await
        };
        let _registry = start("registry", registry, &[]).await?;
        let graph = start("graph", http, &[]).await?;
        Ok((FeedFleet { _registry, graph, feed: start("feed", feed, FEED_SET).await? }, feed))
    }

    /// Kills the victims, restarts them on the same data, and waits until they are ready.
    pub(super) async fn kill(&mut self, victim: Victim) -> Result<(), DrillError> {
        let is_victim = |target| victim == Victim::Both || victim == target;
        let all = [(is_victim(Victim::Graph), &mut self.graph), (is_victim(Victim::Feed), &mut self.feed)];
        let mut victims: Vec<&mut Member> =
            all.into_iter().filter(|(is_victim, _)| *is_victim).map(|(_, member)| member).collect();
        for member in &mut victims {
            member.process.kill()?;
        }
        for member in &mut victims {
            member.respawn().await?;
        }
        for member in victims {
            member.wait_ready().await?;
        }
        Ok(())
    }
}

/// A few authors write a lot, and must never be rate limited or shed.
const FEED_SET: &[&str] =
    &["feed.write_rate.rate=60000/m", "feed.write_rate.burst=60000", "feed.shed.steps=[{}]"];

/// A few writers write a lot, and all sessions reconnect at once.
pub(super) const CHAT_SET: &[&str] = &[
    "chat.rates.global.rate=10000/s",
    "chat.rates.global.burst=10000",
    "chat.rates.messages.rate=10000/s",
    "chat.rates.messages.burst=10000",
    "chat.rates.changes.rate=10000/s",
    "chat.rates.changes.burst=10000",
    "chat.rates.reads.rate=10000/s",
    "chat.rates.reads.burst=10000",
];

/// Arguments that disable mechanisms.
#[derive(Default)]
struct DisableArgs {
    /// `--set` for the registry and balancer.
    front: Vec<&'static str>,
    /// `--set` for every links process.
    links: Vec<&'static str>,
    /// `--failpoint` for chat.
    chat_failpoints: Vec<&'static str>,
    /// `--failpoint` for the graph.
    graph_failpoints: Vec<&'static str>,
}

impl DisableArgs {
    fn new(without: &[Mechanism]) -> DisableArgs {
        let mut disabled = DisableArgs::default();
        for mechanism in without {
            match mechanism {
                Mechanism::Retry => disabled.front.extend([
                    "balancer.retry.attempts=1",
                    "balancer.retry_connect.attempts=1",
                    "balancer.retry_timeout.attempts=1",
                ]),
                // With the minimum stale_max, the cached list is dropped after the first failed query.
                Mechanism::Cache => {
                    disabled
                        .front
                        .extend(["discovery.when_unreachable=fail-closed", "discovery.stale_max=1s"]);
                }
                // A single shedding step that admits every priority while permits last.
                Mechanism::Shed => disabled.links.push("links.shed.steps=[{}]"),
                Mechanism::Bulkhead => disabled.links.push("links.store_in_flight_max=100000"),
                Mechanism::Journal => disabled.chat_failpoints.push("no-journal"),
                Mechanism::Repair => disabled.graph_failpoints.push("no-repair"),
                // Handled by `RegistryCluster` or by the scenario.
                Mechanism::Fsync
                | Mechanism::Gossip
                | Mechanism::Election
                | Mechanism::Preservation
                | Mechanism::Spare
                | Mechanism::Recovery
                | Mechanism::Autoscaling
                | Mechanism::Backup => {}
                // Handled in the feed's degradation policy.
                Mechanism::Degradation | Mechanism::Grace => {}
                // Handled by the balancer's scenarios.
                Mechanism::Balancing
                | Mechanism::Timeout
                | Mechanism::Reload
                | Mechanism::Validation
                | Mechanism::Handover => {}
                // Handled by the scenarios on several hosts.
                Mechanism::Fallback => {}
                Mechanism::Consistency
                | Mechanism::Reconnect
                | Mechanism::Probe
                | Mechanism::Fence
                | Mechanism::Failover
                | Mechanism::Isolation
                | Mechanism::Bfd
                | Mechanism::Withdrawal
                | Mechanism::Maglev
                | Mechanism::Hold
                | Mechanism::Adaptation
                | Mechanism::Revocation
                | Mechanism::Synchronous => {}
            }
        }
        disabled
    }
}

/// Distinct free addresses on 127.0.0.1.
pub(super) fn free_addresses<const N: usize>() -> Result<[SocketAddr; N], DrillError> {
    let ports = free_ports(N).map_err(DrillError::setup("find free ports"))?;
    Ok(std::array::from_fn(|i| SocketAddr::from((Ipv4Addr::LOCALHOST, ports[i]))))
}

/// A `[discovery]` section with an address where nothing listens. At the default address the process would register
/// with this machine's real registry, and get real traffic.
fn no_registry() -> Result<String, DrillError> {
    let [unused] = free_addresses()?;
    Ok(format!("[discovery]\nregistry = [\"{unused}\"]\n\n"))
}

/// The command line and configuration of one process.
pub(super) fn spec(
    ctx: &RunContext,
    name: &str,
    systems: &[&str],
    data: &str,
    config: &str,
    set: &[&str],
) -> Result<Spec, DrillError> {
    let config_path: PathBuf = ctx.dir.join(format!("{name}.toml"));
    fs::create_dir_all(&ctx.dir)
        .and_then(|()| fs::write(&config_path, config))
        .map_err(DrillError::setup("write a configuration file"))?;
    let mut args: Vec<OsString> = vec!["up".into()];
    args.extend(systems.iter().map(OsString::from));
    args.extend(["--data".into(), ctx.dir.join(data).into()]);
    args.extend(["--config".into(), config_path.into()]);
    for pair in set {
        args.extend(["--set".into(), pair.into()]);
    }
    // The registry has this failpoint too, but must keep working in a drill of another system.
    let uses_store = systems.iter().any(|system| matches!(*system, "links" | "graph" | "feed"));
    if let Some(failpoint) =
        ctx.options.failpoint.as_deref().filter(|failpoint| uses_store || *failpoint != ACK_BEFORE_COMMIT)
    {
        args.extend(["--failpoint".into(), failpoint.into()]);
    }
    Ok(Spec {
        name: name.to_owned(),
        binary: ctx.options.binary.clone(),
        args,
        env: Vec::new(),
        dir: ctx.dir.clone(),
    })
}

/// The registry's list of healthy links instances.
const PASSING: &str = "/v1/health/service/links?passing";

/// The balancer's list of backends.
const BACKENDS: &str = "/backends";

async fn get_json(client: &mut Client, path: &str) -> Option<Json> {
    let response = client.send(wire::get(path, &client.addr().to_string()), QUERY_TIMEOUT).await.ok()?;
    serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success())
}

/// Consul's shape: `[{"Service": {"Address": …, "Port": …}}]`.
fn is_listed(json: &Json, member: SocketAddr) -> bool {
    let has_port = |entry: &&Json| entry["Service"]["Port"].as_u64() == Some(u64::from(member.port()));
    json.as_array().is_some_and(|entries| entries.iter().find(has_port).is_some())
}

/// Whether the balancer has the member in a pool and considers it healthy.
fn is_healthy(json: &Json, member: SocketAddr) -> bool {
    find_health(json, &member.to_string()).unwrap_or(false)
}

/// Finds the object anywhere in `json` that contains `address` as a string, and reads its `"healthy": bool`
/// or its textual state. `None` if the address is absent.
pub(super) fn find_health(json: &Json, address: &str) -> Option<bool> {
    match json {
        Json::Array(items) => items.iter().find_map(|item| find_health(item, address)),
        Json::Object(fields) if fields.values().any(|value| value.as_str() == Some(address)) => {
            let states = ["state", "status", "health"].iter().filter_map(|key| fields.get(*key)?.as_str());
            let is_bad =
                |state: &str| !matches!(state.to_lowercase().as_str(), "healthy" | "passing" | "up" | "ok");
            let is_flagged = fields.get("healthy").is_some_and(|healthy| *healthy == Json::Bool(false));
            Some(!is_flagged && !states.into_iter().any(is_bad))
        }
        Json::Object(fields) => fields.values().find_map(|value| find_health(value, address)),
        _ => None,
    }
}

/// Requests and responses of the links HTTP API.
pub(super) mod wire {
    use bytes::Bytes;
    use http::{Method, Request, Response, header};
    use http_body_util::Full;
    use serde_json::{Value as Json, json};

    use crate::load::Failure;

    /// The host that the balancer routes to links by default.
    pub(crate) const HOST: &str = "links.localhost";

    fn request(
        method: Method,
        path: &str,
        host: &str,
        key: Option<&str>,
        body: Bytes,
    ) -> Request<Full<Bytes>> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = method;
        let headers = request.headers_mut();
        if let Ok(host) = host.parse() {
            headers.insert(header::HOST, host);
        }
        if let Some(key) = key.and_then(|key| key.parse().ok()) {
            headers.insert("idempotency-key", key);
            headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
        }
        match path.parse() {
            Ok(uri) => *request.uri_mut() = uri,
            Err(_) => unreachable!("drill paths and validated codes form a valid URI: {path:?}"),
        }
        request
    }

    pub(crate) fn get(path: &str, host: &str) -> Request<Full<Bytes>> {
        request(Method::GET, path, host, None, Bytes::new())
    }

    pub(crate) fn create(key: &str, url: &str) -> Request<Full<Bytes>> {
        let body = json!({ "url": url }).to_string();
        request(Method::POST, "/api/v1/links", HOST, Some(key), body.into())
    }

    /// Parses the code of a created link. A retry with the same key returns the same code, with 200 or 201.
    pub(crate) fn parse_created(response: &Response<Bytes>) -> Result<String, Failure> {
        if !matches!(response.status().as_u16(), 200 | 201) {
            return Err(Failure::Status(response.status().as_u16()));
        }
        let json: Json = serde_json::from_slice(response.body()).unwrap_or_default();
        let code = json["code"].as_str().filter(|code| {
            !code.is_empty() && code.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
        });
        code.map(str::to_owned).ok_or(Failure::WrongResponse("created without a code"))
    }

    pub(crate) fn block(code: &str) -> Request<Full<Bytes>> {
        let body = json!({ "verdict": "blocked", "reason": "drill" }).to_string();
        request(Method::PUT, &format!("/api/v1/links/{code}/review"), HOST, None, body.into())
    }

    pub(crate) fn follow(code: &str) -> Request<Full<Bytes>> {
        request(Method::GET, &format!("/{code}"), HOST, None, Bytes::new())
    }

    /// Parses a redirect's target; `None` if the link does not exist.
    pub(crate) fn parse_redirect(response: &Response<Bytes>) -> Result<Option<&str>, Failure> {
        match response.status().as_u16() {
            302 => {
                let location = response.headers().get(header::LOCATION).and_then(|l| l.to_str().ok());
                location.map(Some).ok_or(Failure::WrongResponse("redirect without a location"))
            }
            404 | 410 => Ok(None),
            other => Err(Failure::Status(other)),
        }
    }

    pub(crate) fn list(limit: usize) -> Request<Full<Bytes>> {
        get(&format!("/api/v1/links?limit={limit}"), HOST)
    }

    /// An error response.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct Rejection {
        pub(crate) status: u16,
        /// The API error code; empty if the body is not a Seawall error.
        pub(crate) code: String,
        pub(crate) has_retry_after: bool,
    }

    /// Checks a list response without parsing the page: parsing hundreds of large pages per second would take
    /// CPU from the servers.
    pub(crate) fn check_listed(response: &Response<Bytes>) -> Result<(), Rejection> {
        let status = response.status().as_u16();
        if status == 200 {
            return Ok(());
        }
        let json: Json = serde_json::from_slice(response.body()).unwrap_or_default();
        let code = json["error"]["code"].as_str().unwrap_or_default().to_owned();
        Err(Rejection { status, code, has_retry_after: response.headers().contains_key(header::RETRY_AFTER) })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn registry_listing_is_matched_by_port() {
        let json =
            json!([{"Node": {}, "Service": {"Service": "links", "Address": "127.0.0.1", "Port": 7010}}]);
        assert!(is_listed(&json, "127.0.0.1:7010".parse().unwrap()));
        assert!(!is_listed(&json, "127.0.0.1:7011".parse().unwrap()));
        assert!(!is_listed(&json!([]), "127.0.0.1:7010".parse().unwrap()));
    }

    #[test]
    fn backend_health_is_read_from_flag_or_state() {
        let json = json!({"services": [{"name": "links", "backends": [
            {"address": "127.0.0.1:1", "healthy": true, "in_flight": 0},
            {"address": "127.0.0.1:2", "healthy": false},
            {"address": "127.0.0.1:3", "state": "Up"},
            {"address": "127.0.0.1:4", "state": "ejected"},
        ]}]});
        let addresses = ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4", "127.0.0.1:5"];
        assert_eq!(
            addresses.map(|address| find_health(&json, address)),
            [Some(true), Some(false), Some(true), Some(false), None]
        );
    }

    #[test]
    fn mechanisms_are_disabled_through_configuration() {
        let none = DisableArgs::new(&[]);
        assert!(none.front.is_empty() && none.links.is_empty());
        let disabled = DisableArgs::new(&[Mechanism::Retry, Mechanism::Cache, Mechanism::Shed]);
        assert_eq!((disabled.front.len(), disabled.links.len()), (5, 1));
        assert!(disabled.front.iter().chain(&disabled.links).all(|pair| pair.contains('=')));
    }

    #[test]
    fn links_responses_are_parsed_strictly() {
        let response = |status: u16, body: &'static str| {
            http::Response::builder().status(status).body(bytes::Bytes::from_static(body.as_bytes())).unwrap()
        };
        assert_eq!(wire::parse_created(&response(201, r#"{"code":"abc123"}"#)).unwrap(), "abc123");
        assert!(wire::parse_created(&response(201, "{}")).is_err());
        assert!(wire::parse_created(&response(503, r#"{"code":"abc123"}"#)).is_err());
        assert_eq!(wire::parse_redirect(&response(404, "")), Ok(None));
        assert!(wire::parse_redirect(&response(302, "")).is_err());
        assert!(wire::parse_redirect(&response(200, "")).is_err());
        assert_eq!(wire::check_listed(&response(200, r#"{"links":[]}"#)), Ok(()));
        let rejection = wire::check_listed(&response(503, r#"{"error":{"code":"shed"}}"#)).unwrap_err();
        assert_eq!(
            (rejection.status, rejection.code.as_str(), rejection.has_retry_after),
            (503, "shed", false)
        );
        assert_eq!(wire::check_listed(&response(502, "")).unwrap_err().code, "");
    }
}
