//! The bridge, the hosts' names, and the faults between hosts.

use std::fs::{self, OpenOptions, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use seawall_policy::Clock;
use tempfile::TempDir;

use super::namespace::Namespace;
use super::program::{self, MOUNT, UNSHARE};
use super::wan::Wan;
use super::{Host, LinkFault, Region, RigError};

/// The addresses of a /24 network.
const HOSTS_MAX: usize = 254;

/// Hosts on a private bridge. It is removed once it and its hosts are dropped and their processes have exited.
#[derive(Debug, Clone)]
pub struct Network {
    pub(super) bridge: Arc<Bridge>,
    hosts: Vec<Host>,
}

/// What the hosts of a network share.
#[derive(Debug)]
pub(super) struct Bridge {
    pub(super) namespace: Namespace,
    /// The number of hosts.
    pub(super) ports: u8,
    /// What the hosts see as `/etc/hosts`.
    pub(super) hosts_file: PathBuf,
    pub(super) unshare: PathBuf,
    pub(super) mount: PathBuf,
    pub(super) dir: PathBuf,
    /// Started by the first delay.
    wan: Mutex<Option<Wan>>,
    is_separated: AtomicBool,
    _temporary: Option<TempDir>,
}

impl Network {
    /// Creates one host for each name, at 10.0.0.1, 10.0.0.2 and so on, with directories that are removed afterwards.
    pub fn create(names: &[&str]) -> Result<Network, RigError> {
        let dir = tempfile::Builder::new().prefix("seawall-rig-").tempdir();
        let dir = dir.map_err(RigError::io("create a temporary directory"))?;
        Network::build(dir.path().to_owned(), Some(dir), names).map_err(RigError::or_needs_root)
    }

    /// Like [`Network::create`], with the hosts' directories under `dir`, where they stay.
    pub fn create_in(dir: &Path, names: &[&str]) -> Result<Network, RigError> {
        let dir = std::path::absolute(dir).map_err(RigError::io(format!("locate {}", dir.display())))?;
        Network::build(dir, None, names).map_err(RigError::or_needs_root)
    }

    fn build(dir: PathBuf, _temporary: Option<TempDir>, names: &[&str]) -> Result<Network, RigError> {
        if !(1..=HOSTS_MAX).contains(&names.len()) {
            return Err(RigError::Invalid(format!(
                "a network has 1 to {HOSTS_MAX} hosts, not {}",
                names.len()
            )));
        }
        for (index, name) in names.iter().enumerate() {
            check_name(name)?;
            if names[..index].contains(name) {
                return Err(RigError::Invalid(format!("two hosts are named {name:?}")));
            }
        }
        let namespace = Namespace::new()?;
        namespace.ip("link add name bridge0 up type bridge")?;
        // No host's directory can have this name.
        let hosts_file = dir.join(".hosts");
        fs::create_dir_all(&dir)
            .and_then(|()| fs::write(&hosts_file, "127.0.0.1 localhost\n"))
            .and_then(|()| fs::set_permissions(&hosts_file, Permissions::from_mode(0o644)))
            .map_err(RigError::io(format!("write {}", hosts_file.display())))?;
        let (unshare, mount, ports) = (UNSHARE.find()?, MOUNT.find()?, names.len() as u8);
        let bridge = Arc::new(Bridge {
            namespace,
            ports,
            hosts_file,
            unshare,
            mount,
            dir,
            wan: Mutex::default(),
            is_separated: AtomicBool::new(false),
            _temporary,
        });
        let hosts = names.iter().zip(1..=ports).map(|(name, number)| Host::new(name, number, &bridge));
        let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
        let network = Network { bridge, hosts };
        for host in &network.hosts {
            network.add_name(host.name(), host)?;
            host.wait_for_link()?;
        }
        // A container may allow namespaces but no mounts. That must not look like a failure of the first server.
        program::output("mount /etc/hosts", &mut network.hosts[0].command("true"))?;
        Ok(network)
    }

    /// The hosts, in the order of their names.
    #[must_use]
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Makes `name` resolve to `host` in every [`Host::command`], including those that are running.
    pub fn add_name(&self, name: &str, host: &Host) -> Result<(), RigError> {
        check_name(name)?;
        // Appended in place, because a bind mount would not follow a replaced file.
        let file = OpenOptions::new().append(true).open(&self.bridge.hosts_file);
        file.and_then(|mut file| file.write_all(format!("{} {name}\n", host.ip()).as_bytes()))
            .map_err(RigError::io("add a name to the hosts file"))
    }

    /// Delays every packet from one region to another by `delay`, so a round trip takes twice that. A host in no
    /// region is close to all. It can be called once, and needs a kernel with VXLAN.
    pub fn separate(
        &self,
        regions: &[Region],
        delay: Duration,
        clock: Arc<dyn Clock>,
    ) -> Result<(), RigError> {
        let mut hosts: Vec<_> = regions.iter().flat_map(Region::hosts).map(Host::ip).collect();
        hosts.sort();
        if hosts.windows(2).any(|pair| pair[0] == pair[1])
            || self.bridge.is_separated.swap(true, Ordering::Relaxed)
        {
            return Err(RigError::Invalid(
                "a network is separated once, and a host is in one region".to_owned(),
            ));
        }
        for (index, region) in regions.iter().enumerate() {
            let others = regions[..index].iter().chain(&regions[index + 1..]);
            let distant: Vec<&Host> = others.flat_map(Region::hosts).collect();
            drop(LinkFault::delay(self, &region.hosts(), &distant, delay, clock.clone())?);
        }
        Ok(())
    }

    pub(super) fn wan(&self, clock: Arc<dyn Clock>) -> Result<Wan, RigError> {
        let mut wan = self.bridge.wan.lock();
        match &*wan {
            Some(wan) => Ok(wan.clone()),
            None => Ok(wan.insert(Wan::start(&self.bridge.namespace, clock)?).clone()),
        }
    }

    /// Partitions `region` from the `others`. Hosts in none of them, such as the clients', still reach all.
    pub fn isolate(&self, region: &Region, others: &[&Region]) -> Result<(), RigError> {
        others.iter().try_for_each(|other| self.partition(&region.hosts(), &other.hosts()))
    }

    /// Drops every packet between the two sets, with no error on either side. Other hosts still reach both.
    pub fn partition(&self, left: &[&Host], right: &[&Host]) -> Result<(), RigError> {
        self.cut(left, right)?;
        self.cut(right, left)
    }

    /// Drops every packet from one set to the other, with no error. Packets in the other direction arrive.
    pub fn cut(&self, from: &[&Host], to: &[&Host]) -> Result<(), RigError> {
        if let Some(host) = from.iter().find(|host| to.iter().any(|other| other.ip() == host.ip())) {
            return Err(RigError::Invalid(format!("{} cannot be on both sides of a cut", host.name())));
        }
        from.iter().try_for_each(|host| host.drop_packets_to(to))
    }

    /// Ends every partition and cut.
    pub fn heal(&self) -> Result<(), RigError> {
        self.hosts.iter().try_for_each(Host::deliver_packets)
    }
}

fn check_name(name: &str) -> Result<(), RigError> {
    let is_valid = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    is_valid.then_some(()).ok_or_else(|| RigError::Invalid(format!("{name:?} is not a host name")))
}
