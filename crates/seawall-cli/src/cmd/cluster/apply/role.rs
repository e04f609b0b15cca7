//! What a host should have: for each of its roles, files and systemd units.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use seawall_deploy::{host, patroni, regions};

pub(super) const UNIT_DIR: &str = "/etc/systemd/system";
/// Lets the unit write to the directories for backups and uploads.
pub(super) const DIRECTORIES_DROP_IN: &str = "seawall.service.d/directories.conf";
/// Keeps a unit restarting after failures. It applies to a running one at once.
pub(super) const RESTART_DROP_IN: &str = "00-restart.conf";
/// Starts Patroni through `seawall cluster gate`. One that runs needs no restart.
pub(super) const GATE_DROP_IN: &str = "00-gate.conf";
/// Their names and contents. Python loads the first when Patroni starts, and that imports the others.
pub(super) const PATRONI_MODULES: [(&str, &str); 3] = [
    ("sitecustomize.py", include_str!("sitecustomize.py")),
    ("seawall_copies.py", include_str!("seawall_copies.py")),
    ("seawall_settings.py", include_str!("seawall_settings.py")),
];

/// Contents by name or path.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// In the order of a rollout. Seawall must know all database hosts before a switchover can choose one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Global,
    Seawall,
    Database,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Global => "global",
            Kind::Seawall => "seawall",
            Kind::Database => "database",
        }
    }

    /// Where the files are in the operator's directory.
    pub(super) fn source(self, root: &Path, host: &str) -> PathBuf {
        match self {
            Kind::Global => root.join(regions::GLOBAL_DIRECTORY).join(host),
            Kind::Seawall => root.join(host),
            Kind::Database => root.join(patroni::DIRECTORY).join(host),
        }
    }

    /// Where they are on the host.
    pub(super) fn dir(self) -> &'static str {
        match self {
            Kind::Global => "/etc/seawall-global",
            Kind::Seawall => "/etc/seawall",
            Kind::Database => "/etc/patroni",
        }
    }

    pub(super) fn owner(self) -> &'static str {
        if self == Kind::Database { "postgres" } else { "seawall" }
    }

    pub(super) fn path(self, name: &str) -> String {
        let is_unit = name.ends_with(".service") || name.contains(".service.d/");
        format!("{}/{name}", if is_unit { UNIT_DIR } else { self.dir() })
    }

    pub(super) fn config(self) -> String {
        self.path(host::CONFIG)
    }
}

pub(super) struct Host {
    pub(super) name: String,
    pub(super) roles: Vec<Role>,
    /// The Seawall hosts of its region, which can tell whether its database servers are healthy.
    pub(super) observers: Vec<String>,
    /// The database hosts of its region.
    pub(super) databases: Vec<String>,
}

pub(super) struct Role {
    pub(super) kind: Kind,
    /// By path on the host.
    pub(super) files: Files,
    /// The same as they are in the operator's directory, which is what an installation by hand has copied.
    pub(super) originals: Files,
    /// In the order in which they start.
    pub(super) units: Vec<Unit>,
    pub(super) servers: Vec<Server>,
    /// The directories for backups and uploads.
    pub(super) shared_dirs: Vec<String>,
}

pub(super) struct Unit {
    pub(super) name: String,
    pub(super) purpose: Purpose,
}

#[derive(PartialEq, Eq)]
pub(super) enum Purpose {
    /// `seawall up`.
    Seawall,
    /// With the path of its configuration.
    Patroni(String),
    /// It starts only once its server archives.
    Backup { config: String, data_dir: String },
    /// It can restart without an effect on clients.
    Helper,
}

impl Unit {
    pub(super) fn serves_clients(&self) -> bool {
        matches!(self.purpose, Purpose::Seawall | Purpose::Patroni(_))
    }

    pub(super) fn is_backup(&self) -> bool {
        matches!(self.purpose, Purpose::Backup { .. })
    }
}

/// A PostgreSQL server.
pub(super) struct Server {
    /// Of its Patroni.
    pub(super) unit: String,
    pub(super) config: String,
    pub(super) data_dir: String,
    pub(super) bin_dir: String,
    pub(super) port: String,
}
