//! Runs the added instances of one of Seawall's systems as processes on the operators' hosts.
//!
//! The lease holder starts processes on its own host. To remove one it marks it as retired in the group's record, and
//! the operator on that process's host drains it. So the processes of an earlier holder keep serving after the lease
//! has moved, and are the first to go. Instances that no operator started are counted but never stopped.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::time::Duration;

use super::supervisor::Supervisor;
use super::table::{Entry, Spec};
use crate::collect::Health;
use crate::scaling::config::Group;
use crate::scaling::members::Member;
use crate::scaling::record::{self, GroupRecord, Started};

pub(in crate::scaling) struct Local {
    name: String,
    group: Group,
    drain: Duration,
    supervisor: Supervisor,
    /// The group's running processes on this host, as of the last [`Local::sync`].
    own: Vec<Entry>,
}

impl Local {
    pub(super) fn new(name: &str, group: &Group, supervisor: Supervisor) -> Local {
        let drain = group.bounded_policy().drain;
        Local { name: name.to_owned(), group: group.clone(), drain, supervisor, own: Vec::new() }
    }

    fn service(&self) -> &str {
        self.group.service(&self.name)
    }

    fn is_own(&self, process: &Started) -> bool {
        self.own.iter().any(|entry| entry.spec.id == process.id)
    }

    /// Brings this host in line with the record, and adds to the record what it lacks. Returns whether it did add.
    pub(in crate::scaling) async fn sync(&mut self, record: &mut GroupRecord) -> Result<bool, String> {
        self.own = self.supervisor.list().await?;
        self.own.retain(|entry| entry.spec.group == self.name && !entry.has_exited);
        self.drain_retired(record).await?;
        let known = record.processes.len();
        for Entry { spec, .. } in self.own.iter().filter(|entry| !entry.is_stopping) {
            if !record.processes.iter().any(|process| process.id == spec.id) {
                record.processes.push(Started { id: spec.id.clone(), addr: spec.addr, is_retired: false });
            }
        }
        Ok(record.processes.len() > known)
    }

    /// An instance that is down does not count, so that it is replaced. One of this host's does for as long as it
    /// runs, so that no fault makes processes pile up.
    pub(in crate::scaling) fn count(&self, members: &[Member]) -> usize {
        let is_other = |member: &&Member| !self.own.iter().any(|entry| member.is_at(entry.spec.addr));
        let others = members.iter().filter(is_other).filter(|member| member.health != Health::Down);
        others.count() + self.own.iter().filter(|entry| !entry.is_stopping).count()
    }

    fn exists(&self, process: &Started, members: &[Member]) -> bool {
        self.is_own(process) || members.iter().any(|m| m.is_at(process.addr) && m.health != Health::Down)
    }

    /// Drops the processes that have ended. Call it only between changes.
    pub(in crate::scaling) fn prune(&self, record: &mut GroupRecord, members: &[Member]) {
        record.processes.retain(|process| self.exists(process, members));
    }

    /// Whether a retired process is still there.
    pub(in crate::scaling) fn is_draining(&self, record: &GroupRecord, members: &[Member]) -> bool {
        record.processes.iter().any(|process| process.is_retired && self.exists(process, members))
    }

    /// The error, if one of `started` is no longer running.
    pub(in crate::scaling) fn check_running(&self, started: &[Started]) -> Result<(), String> {
        let log = self.supervisor.table.log_file(&self.name);
        match started.iter().find(|process| !self.is_own(process)) {
            Some(process) => Err(format!("the process for {} exited; see {}", process.addr, log.display())),
            None => Ok(()),
        }
    }

    /// Marks up to `count` processes as retired: other hosts' first, then the newest. Returns how many.
    pub(in crate::scaling) fn retire(&self, record: &mut GroupRecord, count: u32) -> u32 {
        let mut candidates: Vec<_> =
            record.processes.iter_mut().filter(|process| !process.is_retired).collect();
        candidates.sort_by_key(|process| !self.is_own(process));
        let chosen = candidates.into_iter().rev().take(count as usize);
        chosen.map(|process| process.is_retired = true).count() as u32
    }

    pub(in crate::scaling) async fn drain_retired(&self, record: &GroupRecord) -> Result<(), String> {
        let is_retired =
            |entry: &&Entry| record.processes.iter().any(|p| p.is_retired && p.id == entry.spec.id);
        self.supervisor.drain(self.own.iter().filter(is_retired).cloned().collect()).await
    }

    /// Starts `count` processes on free ports.
    pub(in crate::scaling) async fn start(&self, count: u32) -> Result<Vec<Started>, String> {
        let (launch, service) = (&self.supervisor.launch, self.service());
        let is_own_port = |(key, _): &(&str, IpAddr)| key.split('.').next() == Some(service);
        let mut ports: Vec<_> = launch.ports.iter().copied().filter(is_own_port).collect();
        let node = self.supervisor.context.host.node();
        if ports.is_empty() {
            ports.push(("", node.advertise.unwrap_or(Ipv4Addr::LOCALHOST.into())));
        }
        let addrs =
            free_addresses(ports.iter().map(|(_, ip)| *ip).cycle().take(ports.len() * count as usize))?;
        let mut started = Vec::new();
        for addrs in addrs.chunks(ports.len()) {
            let mut command: Vec<OsString> = Vec::new();
            if self.group.command.is_empty() {
                command.extend([launch.binary.clone().into(), "up".into(), service.into()]);
                command.extend(launch.args.iter().chain(&launch.up_args).cloned());
                command.extend(
                    ports.iter().zip(addrs).map(|((key, _), addr)| format!("--set={key}={addr}").into()),
                );
            }
            let port = addrs[0].port().to_string();
            command.extend(self.group.command.iter().map(|word| word.replace("{port}", &port).into()));
            let (id, addr, group) = (record::new_id()?, node.advertised(addrs[0]), self.name.clone());
            let spec = Spec::system(id.clone(), group, addr, self.drain);
            let environment = std::env::vars_os().collect();
            self.supervisor.start(spec, command, environment).await?;
            started.push(Started { id, addr, is_retired: false });
        }
        Ok(started)
    }
}

/// A distinct free port on each address. If another program takes one first, that process exits and the change fails.
fn free_addresses(ips: impl Iterator<Item = IpAddr>) -> Result<Vec<SocketAddr>, String> {
    let sockets: std::io::Result<Vec<_>> = ips.map(|ip| TcpListener::bind((ip, 0))).collect();
    let addrs = sockets.and_then(|sockets| sockets.iter().map(TcpListener::local_addr).collect());
    addrs.map_err(|error| format!("cannot find a free port: {error}"))
}
