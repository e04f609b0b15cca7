//! The systems that this binary can run.

use std::sync::Arc;

use clap::ValueEnum;
use clap::builder::PossibleValue;
use seawall_cluster::descriptor::{ShardedSystem, SystemConfig};
use seawall_cluster::{Deps, Settings};
use seawall_net::host::{Host, Starting};
use seawall_net::systems::{AGENT, BALANCER, Descriptor, OPERATOR, REGISTRY, SHARDED};
use seawall_store::Files;
use tokio::sync::watch;

use crate::config::{Config, IS_BUILT};

/// A system. The ready table lists them in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Operator,
    Registry,
    Agent,
    Balancer,
    /// An index into [`SHARDED`].
    Sharded(usize),
}

impl ValueEnum for System {
    fn value_variants<'a>() -> &'a [System] {
        static VARIANTS: [System; SHARDED.len() + 4] =
            with_sharded(&[System::Operator, System::Registry, System::Agent, System::Balancer]);
        &VARIANTS
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        Some(PossibleValue::new(self.name()).help(self.descriptor().summary).hide(!self.is_built()))
    }
}

const fn with_sharded<const N: usize>(first: &[System]) -> [System; N] {
    let mut systems = [System::Operator; N];
    let mut index = 0;
    while index < N {
        systems[index] =
            if index < first.len() { first[index] } else { System::Sharded(index - first.len()) };
        index += 1;
    }
    systems
}

impl System {
    /// All systems but the agent, which takes the place of the registry.
    pub(crate) const ALL: [System; SHARDED.len() + 3] =
        with_sharded(&[System::Operator, System::Registry, System::Balancer]);

    /// Those of [`System::ALL`] that this build has. They run by default.
    pub(crate) fn built() -> Vec<System> {
        System::ALL.into_iter().filter(|system| system.is_built()).collect()
    }

    pub(crate) fn is_built(self) -> bool {
        match self {
            System::Operator => cfg!(feature = "operator"),
            System::Registry | System::Agent | System::Balancer => true,
            System::Sharded(index) => IS_BUILT[index],
        }
    }

    /// Shutdown order. Systems in the same group stop concurrently.
    pub(super) fn stop_order() -> [Vec<System>; 5] {
        let mut callers = vec![System::Operator];
        let mut backends = Vec::new();
        for (index, system) in SHARDED.iter().enumerate() {
            let group = if system.is_backend { &mut backends } else { &mut callers };
            group.push(System::Sharded(index));
        }
        [callers, backends, vec![System::Balancer], vec![System::Agent], vec![System::Registry]]
    }

    pub(crate) fn descriptor(self) -> &'static Descriptor {
        match self {
            System::Operator => &OPERATOR,
            System::Registry => &REGISTRY,
            System::Agent => &AGENT,
            System::Balancer => &BALANCER,
            System::Sharded(index) => &SHARDED[index],
        }
    }

    pub(crate) fn section(self, config: &Config) -> &dyn SystemConfig {
        match self {
            System::Operator => &config.operator,
            System::Registry => &config.registry,
            System::Agent => &config.agent,
            System::Balancer => &config.balancer,
            System::Sharded(index) => config.sharded_sections()[index],
        }
    }

    /// The name used on the command line, in metrics and in logs.
    pub(crate) fn name(self) -> &'static str {
        self.descriptor().name
    }

    /// Whether the system stores its own data in the data directory.
    pub(super) fn stores_data(self) -> bool {
        self.descriptor().stores_data
    }

    /// The address of the system's operational endpoints, such as `/-/ready`.
    pub(crate) fn ops_addr(self, config: &Config) -> std::net::SocketAddr {
        self.section(config).ops_addr()
    }
}

/// What a system starts with.
pub(crate) struct Start {
    pub(super) system: System,
    pub(super) host: Host,
    pub(super) files: Files,
    pub(super) discovery: Settings,
    pub(super) live_config: watch::Receiver<Arc<Config>>,
}

impl Start {
    pub(crate) fn sharded<C>(self, section: fn(&Config) -> C) -> Starting
    where
        C: ShardedSystem + PartialEq + Send + Sync + 'static,
    {
        let current = section(&self.live_config.borrow());
        current.start(self.deps(section))
    }

    /// Builds a system's dependencies. The system sees only its own section of the live configuration.
    pub(super) fn deps<C: PartialEq + Send + Sync + 'static>(
        self,
        section: impl Fn(&Config) -> C + Send + 'static,
    ) -> Deps<C> {
        let Start { system, host, files, discovery, mut live_config } = self;
        let initial = Arc::new(section(&live_config.borrow_and_update()));
        let (config_tx, config) = watch::channel(initial);
        host.tasks.critical("config", async move {
            while live_config.changed().await.is_ok() {
                let next = section(&live_config.borrow_and_update());
                config_tx.send_if_modified(|current| {
                    // For the balancer, an unchanged file still ends a rollback and retries a rejected change.
                    // The agent reads its configuration directory again.
                    let changed = **current != next || matches!(system, System::Balancer | System::Agent);
                    if changed {
                        *current = Arc::new(next);
                    }
                    changed
                });
            }
        });
        Deps { host, files, discovery, config }
    }
}
