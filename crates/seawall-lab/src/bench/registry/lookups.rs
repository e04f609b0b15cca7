//! Health look-ups and DNS queries on one server: against Consul, with ACLs, and with ten times as many instances.
//!
//! Every service has ten instances on ten nodes, each with a passing check. Clients pick services at random, so no
//! response is more popular than another.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::access::{Right, Rule, RuleKind, Token};
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};
use seawall_testkit::servers::{self, Server, free_address};
use serde_json::json;
use tempfile::NamedTempFile;

use super::clients::{Dns, Http, send_all};
use super::report::{self, Finding};
use super::{RunSize, SEED};
use crate::LabError;
use crate::bench::outcome::{Outcome, UsageSnapshot, header_row};
use crate::bench::schedule::turns;
use crate::bench::targets::RegistryTargets;
use crate::bench::{InjectedFault, Options, Print, cpu};

const CLIENTS: usize = 64;
const INSTANCES_PER_SERVICE: usize = 10;
/// How often Consul is asked for its leader, 100 ms apart.
const ELECTION_POLLS: usize = 300;
const LOADER_SECRET: &str = "11111111-1111-1111-1111-111111111111";
const READER_SECRET: &str = "22222222-2222-2222-2222-222222222222";

#[derive(Clone, Copy)]
enum Lookup {
    Health,
    Dns { record_type: u8 },
}

const LOOKUPS: [(&str, Lookup); 3] = [
    ("health", Lookup::Health),
    ("DNS A", Lookup::Dns { record_type: 1 }),
    ("DNS SRV", Lookup::Dns { record_type: 33 }),
];

struct Catalog {
    name: &'static str,
    server: Server,
    dns: SocketAddr,
    services: usize,
    /// Set if every request needs a token.
    token_file: Option<NamedTempFile>,
}

pub(super) async fn run(
    targets: &RegistryTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Vec<Finding>, LabError> {
    let RunSize { keys: instances, duration } = RunSize::from_options(options);
    let services = instances / INSTANCES_PER_SERVICE;
    print(&format!(
        "look-ups: one server against Consul, with {} instances; then ours with {instances}; {CLIENTS} clients",
        instances / 10
    ));
    let sides = [
        Catalog::ours(options, cores, services, None).await?,
        Catalog::ours(options, cores, services / 10, None).await?,
        Catalog::consul(cores, services / 10).await?,
    ];
    for side in &sides {
        side.fill().await?;
    }
    print(&header_row(""));
    let mut findings = Vec::new();
    for (name, lookup) in LOOKUPS {
        let mut rounds: [Vec<Outcome>; 3] = Default::default();
        for round in 0..options.rounds + u32::from(options.full) {
            for (side, rounds) in turns(round, sides.iter().zip(&mut rounds)) {
                rounds.push(side.round(lookup, duration).await?);
            }
        }
        if options.injects(InjectedFault::SlowServer) {
            rounds[..2].iter_mut().flatten().for_each(|outcome| outcome.operations /= 2);
        }
        // In a full run, the first round is a warm-up.
        let [large, small, consul] = rounds.each_ref().map(|rounds| &rounds[usize::from(options.full)..]);
        let target = if matches!(lookup, Lookup::Health) { &targets.health } else { &targets.dns };
        findings.push(report::comparison(name, target, [(name, small), ("Consul", consul)], options, print));
        let id = format!("{name}/growth");
        let name = format!("{name}, {instances} instances");
        findings.push(report::comparison(
            &id,
            &targets.flat,
            [(&name, large), ("a tenth", small)],
            options,
            print,
        ));
    }
    findings.push(with_acls(&sides[1], targets, options, cores, print).await?);
    drop(sides);
    let peak = peak_with_leases(options, cores, services).await?;
    findings.push(report::peak(
        "instances",
        &format!("{instances} instances"),
        peak,
        &targets.instances,
        options,
        print,
    ));
    Ok(findings)
}

async fn with_acls(
    open: &Catalog,
    targets: &RegistryTargets,
    options: &Options,
    cores: Cores,
    print: Print<'_>,
) -> Result<Finding, LabError> {
    let secured = Catalog::ours(options, cores, open.services, Some(token_file()?)).await?;
    secured.fill().await?;

    let duration = RunSize::from_options(options).duration;
    let mut rounds: [Vec<Outcome>; 2] = Default::default();
    for round in 0..options.rounds + u32::from(options.full) {
        for (side, rounds) in turns(round, [&secured, open].into_iter().zip(&mut rounds)) {
            rounds.push(side.round(Lookup::Health, duration).await?);
        }
    }

    let [with, without] = rounds.each_ref().map(|rounds| &rounds[usize::from(options.full)..]);
    Ok(report::comparison(
        "health/acl",
        &targets.acl,
        [("health with ACLs", with), ("without", without)],
        options,
        print,
    ))
}

/// One of the reader's denies hides the first instance of each service, so every response is filtered.
fn token_file() -> Result<NamedTempFile, LabError> {
    let mut rules = Vec::new();
    for kind in [RuleKind::Key, RuleKind::Node, RuleKind::Service, RuleKind::Session] {
        rules.push(Rule::prefix(kind, "", Right::Read));
        rules.extend(('a'..='x').map(|letter| Rule::prefix(kind, &format!("{letter}-private"), Right::Deny)));
    }
    let mut reader = Token::new("reader", READER_SECRET, Vec::new());
    reader.rules = Some(rules.into_iter().collect());

    let file = NamedTempFile::new().map_err(LabError::io("create a token file"))?;
    std::fs::write(&file, reader.to_line() + LOADER_SECRET).map_err(LabError::io("write a token file"))?;
    Ok(file)
}

/// Registers through the agent API, because only its checks have TTLs. Then fills the response cache.
async fn peak_with_leases(options: &Options, cores: Cores, services: usize) -> Result<u64, LabError> {
    let server = Catalog::ours(options, cores, services, None).await?.server;
    let register = |number: usize| {
        let mut service = instance(number, services, "Name");
        service["Check"] = json!({"TTL": "1h", "Status": "passing", "DeregisterCriticalServiceAfter": "1h"});
        ("/v1/agent/service/register".to_owned(), service.to_string())
    };
    send_all(server.address(), "PUT", services * INSTANCES_PER_SERVICE, register).await?;
    send_all(server.address(), "GET", services, |service| (health_path(service), String::new())).await?;
    cpu::peak_resident_bytes(server.pid())
}

fn instance(number: usize, services: usize, name_field: &str) -> serde_json::Value {
    json!({
        "ID": format!("instance-{number}"),
        name_field: format!("service-{}", number % services),
        "Address": Ipv4Addr::from(0x7f01_0000 + number as u32),
        "Port": 8080,
        "Tags": ["v1", "primary"],
        "Meta": {"zone": format!("zone-{}", number % 3)},
    })
}

fn health_path(service: usize) -> String {
    format!("/v1/health/service/service-{service}?passing&stale")
}

impl Catalog {
    async fn ours(
        options: &Options,
        cores: Cores,
        services: usize,
        token_file: Option<NamedTempFile>,
    ) -> Result<Catalog, LabError> {
        // One instance more than the default allows: the server's own.
        let mut setup = options.setup(&[System::Registry], &[("registry.instances_max", "100001")], cores);
        let dns = free_address()?;
        setup.sections = format!("\n[registry.dns]\nlisten = \"{dns}\"\n");
        if let Some(file) = &token_file {
            let path = file.path().display();
            setup.sections += &format!("\n[exposure]\nanonymous_reads = false\ntoken_file = \"{path}\"\n");
        }
        Ok(Catalog {
            name: "seawall registry",
            server: Seawall::start(&setup).await?.into_server(),
            dns,
            services,
            token_file,
        })
    }

    async fn consul(cores: Cores, services: usize) -> Result<Catalog, LabError> {
        let binary = servers::program::CONSUL.find()?;
        let (server, dns) = servers::consul::start(&binary, cores.server).await?;
        let mut http = Http::open(server.address()).await?;
        for _ in 0..ELECTION_POLLS {
            if http.call("GET", "/v1/catalog/services", "").await.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(Catalog { name: "Consul", server, dns, services, token_file: None })
    }

    fn with_token(&self, path: String, secret: &str) -> String {
        let separator = if path.contains('?') { '&' } else { '?' };
        if self.token_file.is_some() { format!("{path}{separator}token={secret}") } else { path }
    }

    async fn fill(&self) -> Result<(), LabError> {
        let register = |number: usize| {
            let (node, service) =
                (number / INSTANCES_PER_SERVICE, instance(number, self.services, "Service"));
            let id = &service["ID"];
            let is_hidden = self.token_file.is_some() && number < self.services;
            let prefix = if is_hidden { "n-private" } else { "node" };
            let body = json!({
                "Node": format!("{prefix}-{node}"),
                "Address": Ipv4Addr::from(0x7f10_0000 + node as u32),
                "Check": {"CheckID": id, "ServiceID": id, "Name": "alive", "Status": "passing"},
                "Service": service,
            });
            (self.with_token("/v1/catalog/register".to_owned(), LOADER_SECRET), body.to_string())
        };
        send_all(self.server.address(), "PUT", self.services * INSTANCES_PER_SERVICE, register).await
    }

    async fn round(&self, lookup: Lookup, duration: Duration) -> Result<Outcome, LabError> {
        let (clock, pid) = (SystemClock::new(), self.server.pid());
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            clients.push((Http::open(self.server.address()).await?, Dns::open(self.dns).await?));
        }
        let (latencies, rng) = (RefCell::new(Vec::new()), RefCell::new(Rng::new(SEED ^ clock.now().0)));
        let (start, deadline) =
            (UsageSnapshot::now(&clock, cpu::process_time(pid)?)?, clock.now() + duration);
        let workers = clients.iter_mut().map(async |(http, dns)| {
            while let Some(sent_at) = Some(clock.now()).filter(|now| *now < deadline) {
                let service = rng.borrow_mut().below(self.services as u64) as usize;
                let found = match lookup {
                    Lookup::Health => {
                        let path = self.with_token(health_path(service), READER_SECRET);
                        let response = http.call("GET", &path, "").await?;
                        memchr::memmem::find_iter(response, b"\"Checks\":[").count()
                    }
                    Lookup::Dns { record_type } => {
                        dns.query(&format!("service-{service}.service.consul"), record_type).await?
                    }
                };
                let hidden = usize::from(self.token_file.is_some());
                if found + hidden != INSTANCES_PER_SERVICE {
                    let actual = format!("{found} instances");
                    return Err(LabError::wrong_response(self.name, "a look-up", actual, "all visible ones"));
                }
                latencies.borrow_mut().push(u32::try_from(clock.now().0 - sent_at.0).unwrap_or(u32::MAX));
            }
            Ok(())
        });
        try_join_all(workers).await?;
        start.outcome(
            &UsageSnapshot::now(&clock, cpu::process_time(pid)?)?,
            self.name,
            latencies.into_inner(),
        )
    }
}
