//! Several hosts on a private network, for testing promises about several machines.
//!
//! Each host is a network namespace with its own loopback, ports and address, and a veth link to a bridge. The
//! bridge has a namespace of its own and no route leads out, so the machine's network is never touched and tests
//! run in parallel. Hosts share the file system, including Unix sockets: give each its own [`Host::dir`].

mod namespace;

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use seawall_drill::fault::process::{Process, Spec};
use tempfile::TempDir;

use self::namespace::Namespace;
use crate::ServerError;
use crate::wait::eventually_blocking;

/// The addresses of a /24 network.
const HOSTS_MAX: usize = 254;

/// Creates a network with one host for each name, at 10.0.0.1, 10.0.0.2 and so on.
///
/// Without the privilege (root, or `CAP_SYS_ADMIN` and `CAP_NET_ADMIN`), it records that the calling test is
/// skipped and returns `None`.
///
/// # Panics
/// On any other failure.
#[must_use]
pub fn network<const N: usize>(names: [&str; N]) -> Option<[Host; N]> {
    const { assert!(N <= HOSTS_MAX) };
    match create(&names) {
        Ok(hosts) => Some(hosts.try_into().expect("one host for each name")),
        Err(ServerError::Failed { name, output, .. }) if output.contains("Operation not permitted") => {
            record_skip(&format!("network namespaces need root: {name}: {}", output.replace('\n', " ")));
            None
        }
        Err(error) => panic!("cannot create the network: {error} ({error:?})"),
    }
}

fn create(names: &[&str]) -> Result<Vec<Host>, ServerError> {
    let bridge = Arc::new(Namespace::new()?);
    bridge.ip("link add name bridge0 up type bridge")?;
    let hosts = names.iter().zip(1..=u8::MAX).map(|(name, number)| Host::new(name, number, &bridge));
    let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
    for host in &hosts {
        // Otherwise ARP would fail for a silent host, and its peers would get EHOSTUNREACH.
        for peer in hosts.iter().filter(|peer| peer.number != host.number) {
            let (ip, mac) = (peer.ip(), mac(peer.number));
            host.namespace.ip(&format!("neighbour replace {ip} lladdr {mac} dev eth0 nud permanent"))?;
        }
        host.wait_for_link();
    }
    Ok(hosts)
}

fn mac(number: u8) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

/// Tells `cargo xtask test`, or the terminal under another runner. A test's thread has the test's name.
fn record_skip(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("unnamed"));
    let written = match std::env::var_os("SEAWALL_SKIPS") {
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes()))
        }
        None => io::stderr().write_all(line.as_bytes()),
    };
    written.expect("record the skip");
}

/// One host of a [`network`]. It is removed once it is dropped and its processes have exited.
#[derive(Debug)]
pub struct Host {
    name: String,
    /// The last byte of its addresses, and the number of its port on the bridge.
    number: u8,
    namespace: Namespace,
    bridge: Arc<Namespace>,
    dir: TempDir,
}

impl Host {
    fn new(name: &str, number: u8, bridge: &Arc<Namespace>) -> Result<Host, ServerError> {
        let (namespace, dir) = (Namespace::new()?, crate::servers::temp_dir()?);
        let host = Host { name: name.to_owned(), number, namespace, bridge: bridge.clone(), dir };
        let peer = format!("name eth0 address {} netns {}", mac(number), host.namespace.pid());
        bridge.ip(&format!("link add name port{number} up master bridge0 type veth peer {peer}"))?;
        host.namespace.ip(&format!("address add {}/24 dev eth0", host.ip()))?;
        host.namespace.ip("link set dev eth0 up")?;
        host.namespace.ip("link set dev lo up")?;
        Ok(host)
    }

    /// The kernel can take a second to notice a new link's carrier, and drops packets until then.
    fn wait_for_link(&self) {
        let shows = |namespace: &Namespace, device: &str, state: &str| {
            namespace.ip(&format!("-details link show dev {device}")).is_ok_and(|text| text.contains(state))
        };
        eventually_blocking(&format!("the link of {} is up", self.name), || {
            shows(&self.namespace, "eth0", "state UP")
                && shows(&self.bridge, &format!("port{}", self.number), "state forwarding")
        });
    }

    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[must_use]
    pub fn ip(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self.number)
    }

    /// A temporary directory for this host's files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A command that runs on this host. So that a killed test leaves nothing running, the process is killed when
    /// the thread that spawned it ends. That does not extend to its children, or past a change of its user.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.namespace.command(program)
    }

    /// Starts a [`Host::command`] in the background. Its output goes to `NAME.stdout` and `NAME.stderr` in
    /// [`Host::dir`].
    pub fn start(
        &self,
        name: &str,
        program: impl AsRef<OsStr>,
        args: &[&str],
    ) -> Result<Process, ServerError> {
        let mut command = self.command(program);
        command.args(args);
        Ok(Process::start(&Spec {
            name: name.to_owned(),
            binary: command.get_program().into(),
            args: command.get_args().map(Into::into).collect(),
            env: Vec::new(),
            dir: self.dir().to_owned(),
        })?)
    }

    /// Drops every packet to and from this host, with no error on either side: its link stays up, but is
    /// detached from the bridge. Its processes keep running and can reach each other.
    pub fn silence(&self) -> Result<(), ServerError> {
        self.bridge.ip(&format!("link set dev port{} nomaster", self.number)).map(drop)
    }

    /// Ends [`Host::silence`].
    pub fn restore(&self) -> Result<(), ServerError> {
        self.bridge.ip(&format!("link set dev port{} master bridge0", self.number))?;
        self.wait_for_link();
        Ok(())
    }
}
