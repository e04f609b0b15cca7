//! Waits until a host may stop, or is back.

use std::time::Duration;

use clap::ValueEnum;
use seawall_net::clock::SystemClock;
pub(super) use seawall_operator::health::gate::Question;
use seawall_operator::health::{Observation, database, gate};

use super::observe::Observer;
use super::poll;
use crate::cmd::peers::PeerClient;
use crate::config::Config;
use crate::exit::Failure;
use crate::up::System;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Part {
    /// The host's Seawall processes
    Seawall,
    /// Its PostgreSQL servers
    Database,
}

/// The reasons against that are left after `timeout`. `config` is that of any Seawall host in the same region.
pub(super) fn objections(
    config: &Config,
    question: Question,
    host: &str,
    only: Option<Part>,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    // A member of the global registry runs nothing else, and its file leaves the other systems on loopback.
    let is_exposed = |system: &System| !system.ops_addr(config).ip().is_loopback();
    let systems = Vec::from_iter(System::ALL.into_iter().filter(is_exposed));
    let mut databases = config.all_databases();
    databases.retain(|database| {
        only != Some(Part::Seawall) && database.host_addresses().iter().any(|(name, _)| name == host)
    });

    let ask = async |client: &PeerClient| {
        let mut seen = Observation::default();
        let observer = Observer::new(client, config, &systems, false);
        if only != Some(Part::Database) {
            seen.cluster = observer.probe().await.cluster;
            let balancers = seen.cluster.instances_of("balancer").filter(|balancer| balancer.is_on(host));
            seen.signals = observer.read_signals(&Vec::from_iter(balancers.cloned())).await;
        }
        seen.databases = database::survey(&databases, &SystemClock::new()).await;

        // After the survey: Patroni empties `sync` before it promotes, so an earlier read could miss that.
        let has_primary = seen
            .databases
            .iter()
            .flat_map(|database| &database.servers)
            .any(|server| server.host == host && server.is_primary());
        if question == Question::MayStop && has_primary {
            seen.patroni = observer.read_patroni(host).await;
        }
        gate::objections(&seen, question, host)
    };
    poll(config, timeout, ask, Vec::is_empty)
}
