//! Health look-ups and DNS queries on one server: against Consul, and with ten times as many instances.
//!
//! Every service has ten instances on ten nodes, each with a passing check. Clients pick services at random, so no
//! response is more popular than another.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::try_join_all;
use seawall_net::clock::SystemClock;
use seawall_policy::{Clock, Rng};
use seawall_testkit::servers::program::Cores;
use seawall_testkit::servers::seawall::{Seawall, System};
use seawall_testkit::servers::{self, Server, free_address};
use serde_json::json;

use super::clients::{Dns, Http, send_all};
use super::report::{self, Finding};
use super::{RunSize, SEED};
use crate::LabError;
use crate::bench::outcome::{Outcome, UsageSnapshot, header_row};
use crate::bench::targets::RegistryTargets;
use crate::bench::{InjectedFault, Options, Print, cpu};

const CLIENTS: usize = 64;
const INSTANCES_PER_SERVICE: usize = 10;
/// How often Consul is asked for its leader, 100 ms apart.
const ELECTION_POLLS: usize = 300;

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
        Catalog::ours(options, cores, services).await?,
        Catalog::ours(options, cores, services / 10).await?,
        Catalog::consul(cores, services / 10).await?,
    ];
    for side in &sides {
        side.fill().await?;
    }
    print(&header_row(""));
    let mut findings = Vec::new();
    for (name, lookup) in LOOKUPS {
        let mut rounds: [Vec<Outcome>; 3] = Default::default();
        for _ in 0..options.rounds + u32::from(options.full) {
            for (side, rounds) in sides.iter().zip(&mut rounds) {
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

/// Registers through the agent API, because only its checks have TTLs. Then fills the response cache.
async fn peak_with_leases(options: &Options, cores: Cores, services: usize) -> Result<u64, LabError> {
    let server = Catalog::ours(options, cores, services).await?.server;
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
    async fn ours(options: &Options, cores: Cores, services: usize) -> Result<Catalog, LabError> {
        // One instance more than the default allows: the server's own.
        let mut setup = options.setup(&[System::Registry], &[("registry.instances_max", "100001")], cores);
        let dns = free_address()?;
        setup.sections = format!("\n[registry.dns]\nlisten = \"{dns}\"\n");
        Ok(Catalog {
            name: "seawall registry",
            server: Seawall::start(&setup).await?.into_server(),
            dns,
            services,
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
        Ok(Catalog { name: "Consul", server, dns, services })
    }

    async fn fill(&self) -> Result<(), LabError> {
        let register = |number: usize| {
            let (node, service) =
                (number / INSTANCES_PER_SERVICE, instance(number, self.services, "Service"));
            let id = &service["ID"];
            let body = json!({
                "Node": format!("node-{node}"),
                "Address": Ipv4Addr::from(0x7f10_0000 + node as u32),
                "Check": {"CheckID": id, "ServiceID": id, "Name": "alive", "Status": "passing"},
                "Service": service,
            });
            ("/v1/catalog/register".to_owned(), body.to_string())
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
                        let response = http.call("GET", &health_path(service), "").await?;
                        memchr::memmem::find_iter(response, b"\"Checks\":[").count()
                    }
                    Lookup::Dns { record_type } => {
                        dns.query(&format!("service-{service}.service.consul"), record_type).await?
                    }
                };
                if found != INSTANCES_PER_SERVICE {
                    let actual = format!("{found} instances");
                    return Err(LabError::wrong_response(self.name, "a look-up", actual, "ten"));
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
