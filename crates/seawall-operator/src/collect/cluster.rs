//! The state of the cluster, as this operator last saw it.

use std::net::SocketAddr;

use seawall_net::degradation::Report;
use seawall_policy::Wall;
use serde::Serialize;

#[derive(Debug, Clone, Default)]
pub struct Cluster {
    /// Sorted by system, host and port.
    pub instances: Vec<Instance>,
    /// The registry's members, sorted by name. Empty while there is an `error`.
    pub members: Vec<Member>,
    /// Why instances may be missing: the registry cannot be read, or has not been read yet.
    pub error: Option<String>,
}

/// One system in one process.
#[derive(Debug, Clone, Default)]
pub struct Instance {
    /// As on the command line, such as `links`.
    pub system: &'static str,
    /// A name if one is known, otherwise an IP address.
    pub host: String,
    /// `IP:PORT`, or `HOST:PORT` while the name does not resolve. Its series have this as their `instance` label.
    pub address: String,
    /// The port with `/-/ready`. `None` while the name does not resolve.
    pub addr: Option<SocketAddr>,
    pub health: Health,
    /// The state that it reports, or why it is down.
    pub state: String,
    pub version: Option<String>,
    pub restarts: Option<u64>,
    /// `None` if the system has no degradation levels, or if they cannot be read.
    pub degradation: Option<Report>,
    /// Why they cannot be read.
    pub degradation_error: Option<String>,
    /// Whether its checks pass in the registry. `None` if it is not registered, or that is unknown.
    pub is_passing: Option<bool>,
    /// When it last responded.
    pub last_seen: Option<Wall>,
    /// Whether it may get this process's token: TLS or the configuration vouches for its address.
    pub is_trusted: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Health {
    /// Not probed yet.
    #[default]
    Unknown,
    Ready,
    /// Serving, with a loss of function.
    Degraded,
    /// Responding, but starting or unable to serve.
    NotReady,
    Draining,
    /// Not responding.
    Down,
}

/// A server of the registry.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Member {
    pub name: String,
    #[serde(skip)]
    pub host: String,
    /// Of its Raft port.
    pub address: String,
    pub alive: bool,
    pub voter: bool,
    pub leader: bool,
}

impl Cluster {
    pub fn instances_of<'a>(&'a self, system: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.instances.iter().filter(move |instance| instance.system == system)
    }

    /// The instance with this [`Instance::address`].
    pub fn instance(&self, address: &str) -> Option<&Instance> {
        self.instances.iter().find(|instance| instance.address == address)
    }
}

impl Instance {
    /// Whether it serves through another process.
    pub fn is_standby(&self) -> bool {
        self.health != Health::Down && self.state.starts_with("standby")
    }

    pub fn is_active(&self) -> bool {
        self.health.is_serving() && !self.is_standby()
    }

    pub fn is_up(&self) -> bool {
        self.health.is_serving() || self.is_standby()
    }

    /// Whether it has been probed, and is not up.
    pub fn has_failed(&self) -> bool {
        self.health != Health::Unknown && !self.is_up()
    }

    /// Whether it responds with more than a verdict.
    pub fn shows_details(&self) -> bool {
        self.health != Health::Down && self.version.is_some()
    }

    /// `host` is a name or an IP address.
    pub fn is_on(&self, host: &str) -> bool {
        self.host == host || self.addr.is_some_and(|addr| host.parse() == Ok(addr.ip()))
    }

    /// The reason for the highest active degradation level.
    pub fn degradation_reason(&self) -> Option<&str> {
        let report = self.degradation.as_ref()?;
        let level = report.levels.iter().find(|level| level.active && level.level == report.level)?;
        Some(&level.reason)
    }
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Unknown => "unknown",
            Health::Ready => "ready",
            Health::Degraded => "degraded",
            Health::NotReady => "not ready",
            Health::Draining => "draining",
            Health::Down => "down",
        }
    }

    /// Whether the instance takes requests.
    pub fn is_serving(self) -> bool {
        matches!(self, Health::Ready | Health::Degraded)
    }
}

impl Member {
    pub fn is_on(&self, host: &str) -> bool {
        self.host == host || self.name == host
    }

    pub fn role(&self) -> &'static str {
        match self {
            Member { alive: false, .. } => "failed",
            Member { leader: true, .. } => "leader",
            Member { voter: true, .. } => "follower",
            _ => "learner",
        }
    }
}
