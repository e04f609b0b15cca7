//! Clients that keep a DNS answer for its whole TTL, as a resolver does, and open a new connection for every request.
//!
//! Their caches expire at evenly spread times, so one of them always renews just before the answer changes.

use std::cell::{Cell, RefCell};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use seawall_policy::Mono;
use seawall_rig::Endpoint;
use seawall_rig::fault::process::Process;
use seawall_rig::hosts::Host;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use super::POLL_INTERVAL;
use super::api::get;
use super::datacenter_loss::WEB_PORT;
use crate::scenario::traffic::Traffic;
use crate::scenario::{DrillError, RunContext};

pub(super) const TTL: Duration = Duration::from_secs(5);
/// Above every target.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(20);
const NAME: &str = "www.drill.test";
const CLIENTS: u32 = 20;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The clients have moved once none has reached anything else for this long.
const STEADY: Duration = Duration::from_secs(1);

pub(in crate::scenario) struct Answer {
    /// The last of its addresses.
    pub(in crate::scenario) address: Ipv4Addr,
    pub(super) addresses: u8,
    pub(in crate::scenario) ttl: Duration,
}

/// Asks `server` for the A records of `name`, and waits half a second.
pub(in crate::scenario) async fn resolve(server: SocketAddr, name: &str) -> Option<Answer> {
    timeout(REQUEST_TIMEOUT, resolve_without_timeout(server, name)).await.ok()?
}

pub(super) async fn resolve_without_timeout(server: SocketAddr, name: &str) -> Option<Answer> {
    let mut query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0".to_vec();
    for label in name.split('.') {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend(b"\0\0\x01\0\x01");
    let (socket, mut buffer) = (UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await.ok()?, [0; 512]);
    socket.send_to(&query, server).await.ok()?;
    let length = socket.recv(&mut buffer).await.ok()?;
    // With answers and no further record, an address is at the end.
    let [0, addresses @ 1..=u8::MAX, 0, 0, 0, 0] = buffer[6..12] else { return None };
    let record = buffer[..length].last_chunk::<10>()?;
    let (ttl, address) = (u32::from_be_bytes(*record.first_chunk()?), *record.last_chunk::<4>()?);
    Some(Answer { address: address.into(), addresses, ttl: Duration::from_secs(ttl.into()) })
}

/// Starts the clients' name server. `balancer` and `regions` are TOML: keys of `[balancer]`, and GeoDNS's regions.
pub(super) fn start_name_server(
    ctx: &RunContext,
    host: &Host,
    balancer: &str,
    regions: &str,
) -> Result<Process, DrillError> {
    let keys = format!(
        "route = []
        {balancer}
        [balancer.geodns]
        listen = ['0.0.0.0:53']
        ttl = '{}s'
        region = [{regions}]
        zone = [{{ name = 'drill.test', nameservers = ['ns.other.test'], geo_names = ['{NAME}'] }}]",
        TTL.as_secs()
    );
    start_balancer(ctx, host, &keys)
}

/// Starts a balancer without TLS, with these keys of `[balancer]`.
pub(super) fn start_balancer(ctx: &RunContext, host: &Host, keys: &str) -> Result<Process, DrillError> {
    let (file, data) = (host.dir().join("seawall.toml"), host.dir().join("data"));
    let config = format!("exposure.insecure = true\n[balancer]\n{keys}");
    fs::write(&file, config).map_err(DrillError::setup("write the configuration"))?;
    let args = ["up", "balancer", "--config", &file.to_string_lossy(), "--data", &data.to_string_lossy()];
    Ok(host.start("seawall", &ctx.options.binary, &args)?)
}

pub(super) struct Clients<'a> {
    pub(super) ctx: &'a RunContext,
    server: SocketAddr,
    /// The backend that each client's requests reach, and since when.
    reached: RefCell<[(Option<Ipv4Addr>, Mono); CLIENTS as usize]>,
    pub(super) failed: Cell<u32>,
    pub(super) last_failure: Cell<Mono>,
    /// The address that a request went to and the backend that responded, for each since it was last emptied.
    pub(super) served: RefCell<Vec<(Ipv4Addr, Ipv4Addr)>>,
}

impl<'a> Clients<'a> {
    pub(super) fn new(ctx: &'a RunContext, name_server: &Host) -> Clients<'a> {
        Clients {
            ctx,
            server: (name_server.ip(), 53).into(),
            reached: RefCell::new([(None, ctx.clock.now()); CLIENTS as usize]),
            failed: Cell::new(0),
            last_failure: Cell::new(ctx.clock.now()),
            served: RefCell::default(),
        }
    }

    /// Sends requests until `script` ends.
    pub(super) async fn during<T>(&self, script: impl Future<Output = T>) -> T {
        tokio::select! {
            result = script => result,
            _ = join_all((0..CLIENTS).map(|number| self.run(number))) => unreachable!("clients never stop"),
        }
    }

    async fn run(&self, number: u32) {
        // Until the server responds, and with its full TTL, so that the caches stay spread.
        while resolve(self.server, NAME).await.is_none_or(|answer| answer.ttl < TTL) {
            sleep(POLL_INTERVAL).await;
        }
        sleep(TTL * number / CLIENTS).await;
        let (mut address, mut expiry) = (None, Mono(0));
        loop {
            let now = self.ctx.clock.now();
            if now >= expiry {
                let answer = resolve(self.server, NAME).await;
                (address, expiry) =
                    answer.map_or((None, now), |answer| (Some(answer.address), now + answer.ttl));
            }
            let backend = request(address).await;
            self.served.borrow_mut().extend(address.zip(backend));
            if backend.is_none() {
                self.failed.set(self.failed.get() + 1);
                self.last_failure.set(self.ctx.clock.now());
            }
            if self.reached.borrow()[number as usize].0 != backend {
                self.reached.borrow_mut()[number as usize] = (backend, self.ctx.clock.now());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The time from `start` until every client steadily reaches one of `backends`.
    pub(super) async fn time_until(&self, backends: &[&Host], start: Mono) -> Option<Duration> {
        while self.ctx.clock.now().since(start) < WAIT_MAX {
            sleep(POLL_INTERVAL).await;
            let reached = *self.reached.borrow();
            let last = reached.iter().map(|(_, since)| *since).max()?;
            let have_moved =
                reached.iter().all(|(address, _)| backends.iter().any(|b| *address == Some(b.ip())));
            if have_moved && self.ctx.clock.now().since(last) >= STEADY {
                return Some(last.since(start));
            }
        }
        None
    }
}

/// The backend that responds on a new connection to `address`.
async fn request(address: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
    let endpoint = Endpoint::from(SocketAddr::from((address?, WEB_PORT))).with_host(NAME);
    let response = Traffic::connect(endpoint).send(get("/"), REQUEST_TIMEOUT).await.ok()?;
    str::from_utf8(response.body()).ok()?.parse().ok()
}
