//! One host: its commands, and the faults that affect all of it.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rustix::process::Signal;

use super::namespace::{Namespace, on_thread};
use super::network::Bridge;
use super::wan::Wan;
use super::{Processes, RigError, program, remove_one, wait_until};
use crate::fault::process::{Process, Spec, is_stopped};

/// Takes the path of `mount`, the hosts file and a command line. It runs in a mount namespace of that command's
/// own; entering a shared one would lose the working directory.
const WITH_HOSTS_FILE: &str = r#""$0" --no-mtab --bind "$1" /etc/hosts && shift && exec "$@""#;

/// If it sees that its child has stopped, it stops itself, even after the freeze. So it stops first and continues last.
const RUNUSER: Processes = Processes::Program("runuser");

/// The unit of CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// A host of a [`Network`](super::Network). Clones refer to the same host.
#[derive(Debug, Clone)]
pub struct Host {
    name: String,
    /// The last byte of its addresses, and the number of its port on the bridge.
    number: u8,
    dir: PathBuf,
    state: Arc<Mutex<State>>,
    bridge: Arc<Bridge>,
}

#[derive(Debug)]
struct State {
    /// Replaced by [`Host::power_on`].
    namespace: Namespace,
    /// The hosts that do not get this one's packets.
    unreachable: BTreeSet<u8>,
    /// The hosts that get its packets with a delay.
    distant: BTreeSet<u8>,
    frozen: Vec<Processes>,
}

impl Host {
    pub(super) fn new(name: &str, number: u8, bridge: &Arc<Bridge>) -> Result<Host, RigError> {
        let dir = bridge.dir.join(name);
        fs::create_dir_all(&dir).map_err(RigError::io(format!("create {}", dir.display())))?;
        let state = Arc::new(Mutex::new(State {
            namespace: Namespace::new()?,
            unreachable: BTreeSet::new(),
            distant: BTreeSet::new(),
            frozen: Vec::new(),
        }));
        let host = Host { name: name.to_owned(), number, dir, state, bridge: bridge.clone() };
        host.connect(&host.state())?;
        Ok(host)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Links a new namespace to the bridge.
    fn connect(&self, state: &State) -> Result<(), RigError> {
        let (number, namespace) = (self.number, &state.namespace);
        let peer = format!("name eth0 address {} netns {}", mac(number, false), namespace.pid());
        self.bridge
            .namespace
            .ip(&format!("link add name port{number} up master bridge0 type veth peer {peer}"))?;
        namespace.ip(&format!("address add {}/24 dev eth0", self.ip()))?;
        namespace.ip("link set dev eth0 up")?;
        namespace.ip("link set dev lo up")?;
        (1..=self.bridge.ports)
            .filter(|peer| *peer != number)
            .try_for_each(|peer| self.set_neighbour(state, peer))
    }

    /// The entry is permanent, or ARP would fail for a silent peer and senders would get EHOSTUNREACH. An
    /// unreachable peer gets this host's own MAC address: the bridge drops a frame for the port it came from.
    fn set_neighbour(&self, state: &State, peer: u8) -> Result<(), RigError> {
        let mac = match state.unreachable.contains(&peer) {
            true => mac(self.number, false),
            false => mac(peer, state.distant.contains(&peer)),
        };
        state
            .namespace
            .ip(&format!("neighbour replace {} lladdr {mac} dev eth0 nud permanent", ip(peer)))
            .map(drop)
    }

    /// The kernel can take a second to notice a new link's carrier, and drops packets until then.
    pub(super) fn wait_for_link(&self) -> Result<(), RigError> {
        wait_until(&format!("the link of {} is up", self.name), || {
            let own_end = self.state().namespace.ip("link show dev eth0")?;
            let port = self.bridge.namespace.ip(&format!("-details link show dev port{}", self.number))?;
            Ok(own_end.contains("state UP") && port.contains("state forwarding"))
        })
    }

    pub(super) fn drop_packets_to(&self, peers: &[&Host]) -> Result<(), RigError> {
        let mut state = self.state();
        state.unreachable.extend(peers.iter().map(|peer| peer.number));
        peers.iter().try_for_each(|peer| self.set_neighbour(&state, peer.number))
    }

    pub(super) fn change_delay_to(
        &self,
        peers: &[Host],
        wan: &Wan,
        change: impl Fn(Duration) -> Duration,
    ) -> Result<(), RigError> {
        let mut state = self.state();
        for peer in peers {
            if wan.change_delay(self.number, peer.number, &change).is_zero() {
                state.distant.remove(&peer.number);
            } else {
                state.distant.insert(peer.number);
            }
            self.set_neighbour(&state, peer.number)?;
        }
        Ok(())
    }

    pub(super) fn deliver_packets(&self) -> Result<(), RigError> {
        let mut state = self.state();
        let peers = std::mem::take(&mut state.unreachable);
        peers.into_iter().try_for_each(|peer| self.set_neighbour(&state, peer))
    }

    /// The name that resolves to [`Host::ip`] in every [`Host::command`].
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    #[must_use]
    pub fn ip(&self) -> Ipv4Addr {
        ip(self.number)
    }

    /// A directory for this host's files.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A command that runs on this host. So that a killed test leaves nothing running, the process is killed when
    /// the thread that spawned it ends. That does not extend to its children, or past a change of its user.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.state().namespace.command(&self.bridge.unshare);
        // As a slave, it follows the machine's mounts, and the machine does not see its own.
        command.args(["--mount", "--propagation", "slave", "/bin/sh", "-c", WITH_HOSTS_FILE]);
        command.args([&self.bridge.mount, &self.bridge.hosts_file]).arg(program);
        command
    }

    /// Runs a shell script on this host until its first failure, and returns its output.
    pub fn run(&self, script: &str) -> Result<String, RigError> {
        let script_with_path = format!("PATH=$PATH:/usr/sbin:/sbin\n{script}");
        program::output(script, self.command("/bin/sh").args(["-ec", &script_with_path]))
    }

    /// Starts a [`Host::command`] in the background. Its output goes to `NAME.stdout` and `NAME.stderr` in
    /// [`Host::dir`].
    pub fn start(&self, name: &str, program: impl AsRef<OsStr>, args: &[&str]) -> Result<Process, RigError> {
        spawn(name, self.command(program).args(args), self.dir())
    }

    /// Runs `work` on a thread whose sockets belong to this host, as do those of the threads that it starts.
    /// These threads have the machine's `/etc/hosts`, so they must use addresses.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, RigError> {
        on_thread(|| {
            self.state().namespace.enter()?;
            Ok(work())
        })
    }

    /// Drops every packet to and from this host, with no error on either side: its link stays up, but is
    /// detached from the bridge. Its processes keep running and can reach each other.
    pub fn silence(&self) -> Result<(), RigError> {
        self.bridge.namespace.ip(&format!("link set dev port{} nomaster", self.number)).map(drop)
    }

    /// Ends [`Host::silence`].
    pub fn restore(&self) -> Result<(), RigError> {
        self.bridge.namespace.ip(&format!("link set dev port{} master bridge0", self.number))?;
        self.wait_for_link()
    }

    /// Drops `percent` of the packets to this host and of those from it, at random. The bridge does it, so that a sender
    /// gets no error. It needs nftables.
    pub fn lose_packets(&self, percent: u8) -> Result<(), RigError> {
        if percent > 100 {
            return Err(RigError::Invalid(format!("cannot lose {percent} % of the packets")));
        }
        let port = format!("port{}", self.number);
        let chain = format!("bridge loss {port}");
        let mut rules = format!(
            "add table bridge loss; add chain {chain} {{ type filter hook forward priority 0; }}; flush chain {chain}"
        );
        if let Some(highest) = percent.checked_sub(1) {
            for direction in ["iifname", "oifname"] {
                rules +=
                    &format!("; add rule {chain} {direction} {port} numgen random mod 100 <= {highest} drop");
            }
        }
        program::output("nft", self.bridge.namespace.command(program::NFT.find()?).arg(rules)).map(drop)
    }

    /// Sends SIGKILL to all its processes and waits for them to exit. Its kernel closes their connections.
    pub fn kill(&self) -> Result<(), RigError> {
        wait_until(&format!("the processes of {} have exited", self.name), || {
            Ok(self.state().namespace.signal_all(Signal::KILL)?.is_empty())
        })
    }

    /// Silences the host and then kills its processes, so that no FIN or RST tells a peer. Data that they
    /// wrote without a sync survives, unlike on a real machine.
    pub fn power_off(&self) -> Result<(), RigError> {
        self.silence()?;
        self.kill()
    }

    /// Ends [`Host::power_off`]. As after a boot, the network stack is new: it knows no connection, and resets
    /// those that peers still use. Partitions and cuts remain.
    pub fn power_on(&self) -> Result<(), RigError> {
        let mut state = self.state();
        self.bridge.namespace.ip(&format!("link delete dev port{}", self.number))?;
        state.namespace = Namespace::new()?;
        self.connect(&state)?;
        drop(state);
        self.wait_for_link()
    }

    /// Sends SIGSTOP to all its processes and waits until they have stopped. Its kernel still accepts
    /// connections and acknowledges data.
    pub fn pause(&self) -> Result<(), RigError> {
        wait_until(&format!("the processes of {} have stopped", self.name), || {
            Ok(self.state().namespace.signal_all(Signal::STOP)?.into_iter().all(is_stopped))
        })
    }

    /// Sends SIGSTOP to these processes. Unlike [`Host::pause`], it does not wait for one that is blocked on a disk.
    pub fn freeze(&self, processes: Processes) -> Result<(), RigError> {
        let mut state = self.state();
        state.frozen.push(processes);
        self.stop(&state, processes)
    }

    /// Ends one [`Host::freeze`]. Processes that another includes stay stopped.
    pub fn thaw(&self, processes: Processes) -> Result<(), RigError> {
        let mut state = self.state();
        remove_one(&mut state.frozen, &processes);
        let is_frozen = |pid| state.frozen.iter().any(|other| other.includes(pid));
        for is_runuser in [false, true] {
            state.namespace.signal(Signal::CONT, |pid| {
                RUNUSER.includes(pid) == is_runuser && processes.includes(pid) && !is_frozen(pid)
            })?;
        }
        Ok(())
    }

    /// Sends SIGKILL to these processes, and does not wait. None sees another exit.
    pub fn kill_processes(&self, processes: Processes) -> Result<(), RigError> {
        let state = self.state();
        self.stop(&state, processes)?;
        state.namespace.signal(Signal::KILL, |pid| processes.includes(pid)).map(drop)
    }

    /// Repeats SIGSTOP until no process is new, because one may have forked meanwhile.
    fn stop(&self, state: &State, processes: Processes) -> Result<(), RigError> {
        wait_until(&format!("runuser on {} has stopped", self.name), || {
            let is_selected = |pid| RUNUSER.includes(pid) && processes.includes(pid);
            Ok(!state.namespace.signal(Signal::STOP, is_selected)?.into_iter().any(is_runnable))
        })?;

        let mut previous = Vec::new();
        wait_until(&format!("{processes:?} on {} have stopped", self.name), || {
            let signalled = state.namespace.signal(Signal::STOP, |pid| processes.includes(pid))?;
            Ok(std::mem::replace(&mut previous, signalled) == previous)
        })
    }

    /// The CPU time of its running processes and of their children that have exited.
    #[must_use]
    pub fn cpu_time(&self) -> Duration {
        let ticks = |pid: u32| {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            // After the name: utime, stime, cutime and cstime are the 12th to 15th fields.
            let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(4);
            fields.filter_map(|field| field.parse::<u32>().ok()).sum::<u32>()
        };
        TICK * self.state().namespace.pids().unwrap_or_default().into_iter().map(ticks).sum::<u32>()
    }

    /// Ends [`Host::pause`].
    pub fn resume(&self) -> Result<(), RigError> {
        self.state().namespace.signal_all(Signal::CONT).map(drop)
    }
}

/// Whether a process that has been sent SIGSTOP has yet to act on it, and is not blocked on a disk.
fn is_runnable(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.contains("State:\tR") || status.contains("State:\tS")
}

/// Starts `command` with its output in `dir`. The process may outlive the calling thread.
pub(super) fn spawn(name: &str, command: &Command, dir: &Path) -> Result<Process, RigError> {
    Ok(Process::start_on_own_thread(&Spec {
        name: name.to_owned(),
        binary: command.get_program().into(),
        args: command.get_args().map(Into::into).collect(),
        env: Vec::new(),
        dir: dir.to_owned(),
    })?)
}

fn ip(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, number)
}

/// A host's MAC address, or the alias that leads to it through the [delay](super::wan).
fn mac(number: u8, is_alias: bool) -> String {
    format!("02:00:00:00:{:02x}:{number:02x}", u8::from(is_alias))
}
