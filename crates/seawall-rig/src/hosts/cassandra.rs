//! Apache Cassandra nodes, on hosts or on this machine's loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use super::host::spawn;
use super::{Certificate, Host, RigError};
use crate::fault::process::{Process, free_ports};

const SCRIPT: &str = include_str!("cassandra.sh");
/// Names the directory that holds the Maven artifact `cassandra-all` and its dependencies.
const JARS_VARIABLE: &str = "SEAWALL_CASSANDRA_JARS";
const CQL_PORT: u16 = 9042;
const GOSSIP_PORT: u16 = 7000;

/// Only catches a hang. A start takes about half a minute.
const START_TIMEOUT: Duration = Duration::from_secs(300);
const LOG_POLL_INTERVAL: Duration = Duration::from_millis(250);
const STARTED: &str = "Startup complete";
const HAS_SUPERUSER: &str = "Created default superuser role";

/// One node, with its log in `cassandra.stderr` in its directory. Dropping it kills it.
#[derive(Debug)]
pub struct Cassandra {
    command: Command,
    dir: PathBuf,
    address: SocketAddr,
    /// `None` while it is stopped.
    process: Option<Process>,
    /// Where the output of the latest start begins in the log.
    log_offset: usize,
}

/// The arguments of [`SCRIPT`].
struct Settings<'a> {
    jars: &'a Path,
    dir: &'a Path,
    address: SocketAddr,
    /// Its port is the gossip port of every node.
    seed: SocketAddr,
    token: Option<i64>,
    yaml: String,
}

impl Cassandra {
    pub const DATACENTER: &str = "datacenter1";
    /// The user of a node with TLS.
    pub const USER: &str = "cassandra";
    pub const PASSWORD: &str = "cassandra";

    /// Starts a node on each host, with equal shares of the ring, and waits until each sees all others.
    pub async fn ring(hosts: &[Host]) -> Result<Vec<Cassandra>, RigError> {
        let mut nodes = Vec::new();
        for (index, host) in (1..).zip(hosts) {
            let token = i64::MIN.wrapping_add_unsigned(u64::MAX / hosts.len() as u64 * index - 1);
            nodes.push(Cassandra::on_host(host, &hosts[0], Some(token))?);
        }
        for node in &mut nodes {
            node.wait_ready(hosts).await?;
        }
        Ok(nodes)
    }

    /// Adds a node to the ring of `seed`, and waits until it has streamed its share.
    pub async fn join(host: &Host, seed: &Host) -> Result<Cassandra, RigError> {
        let mut node = Cassandra::on_host(host, seed, None)?;
        node.wait_ready(&[]).await?;
        Ok(node)
    }

    /// Starts a single node on free loopback ports. With a certificate it requires TLS and a password.
    pub async fn local(jars: &Path, dir: &Path, tls: Option<&Certificate>) -> Result<Cassandra, RigError> {
        let ports = free_ports(2).map_err(RigError::io("find free ports"))?;
        let settings = Settings {
            jars,
            dir,
            address: (Ipv4Addr::LOCALHOST, ports[0]).into(),
            seed: (Ipv4Addr::LOCALHOST, ports[1]).into(),
            token: Some(0),
            yaml: tls.map(|certificate| security_settings(certificate, dir)).transpose()?.unwrap_or_default(),
        };

        let mut node = Cassandra::create(Command::new("bash"), &settings)?;
        node.wait_ready(&[]).await?;
        if tls.is_some() {
            node.wait_for_line(HAS_SUPERUSER).await?;
        }
        Ok(node)
    }

    fn on_host(host: &Host, seed: &Host, token: Option<i64>) -> Result<Cassandra, RigError> {
        let Some(jars) = env::var_os(JARS_VARIABLE).map(PathBuf::from).filter(|dir| dir.is_dir()) else {
            return Err(RigError::Invalid(format!(
                "Cassandra 5.0 is not installed; name the directory of its jars in {JARS_VARIABLE}"
            )));
        };
        let settings = Settings {
            jars: &jars,
            dir: host.dir(),
            address: (host.ip(), CQL_PORT).into(),
            seed: (seed.ip(), GOSSIP_PORT).into(),
            token,
            yaml: String::new(),
        };
        Cassandra::create(host.command("bash"), &settings)
    }

    fn create(mut command: Command, settings: &Settings<'_>) -> Result<Cassandra, RigError> {
        let Settings { jars, dir, address, seed, token, yaml } = settings;
        command.args(["-c", SCRIPT, "cassandra"]).arg(jars).arg(dir.join("cassandra"));
        command.args([address.ip().to_string(), address.port().to_string()]);
        command.args([seed.port().to_string(), seed.ip().to_string()]);
        command.arg(token.map(|token| token.to_string()).unwrap_or_default()).arg(yaml);

        let mut node =
            Cassandra { command, dir: dir.to_path_buf(), address: *address, process: None, log_offset: 0 };
        node.start()?;
        Ok(node)
    }

    /// Where it serves CQL.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// `None` while it is stopped.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Starts it with its data, killing it first if it runs. It does not wait.
    pub fn start(&mut self) -> Result<(), RigError> {
        self.kill();
        self.log_offset = self.log().len();
        self.process = Some(spawn("cassandra", &self.command, &self.dir)?);
        Ok(())
    }

    /// Waits until it serves CQL and takes the nodes on `peers` to be up. Its own host may be among them.
    pub async fn wait_ready(&mut self, peers: &[Host]) -> Result<(), RigError> {
        self.wait_for_line(STARTED).await?;
        let own = self.address.ip();
        for peer in peers.iter().map(Host::ip).filter(|peer| own != *peer) {
            let line = |state| format!("/{peer}:{GOSSIP_PORT} is now {state}");
            let is_up = |log: &str| log.rfind(&line("UP")) > log.rfind(&line("DOWN"));
            self.wait_for_log(&line("UP"), is_up).await?;
        }
        Ok(())
    }

    async fn wait_for_line(&mut self, text: &str) -> Result<(), RigError> {
        self.wait_for_log(text, |log| log.contains(text)).await
    }

    /// Reads the log, because `nodetool` would start a JVM for each question.
    async fn wait_for_log(&mut self, text: &str, condition: impl Fn(&str) -> bool) -> Result<(), RigError> {
        for _ in 0..START_TIMEOUT.as_millis() / LOG_POLL_INTERVAL.as_millis() {
            let stopped = || RigError::Invalid("the Cassandra node is stopped".to_owned());
            self.process.as_mut().ok_or_else(stopped)?.check_alive()?;

            let log = self.log();
            if condition(&String::from_utf8_lossy(log.get(self.log_offset..).unwrap_or_default())) {
                return Ok(());
            }
            tokio::time::sleep(LOG_POLL_INTERVAL).await;
        }
        let what = format!("Cassandra at {} logs {text:?}", self.address);
        Err(RigError::Timeout { what, timeout: START_TIMEOUT })
    }

    fn log(&self) -> Vec<u8> {
        fs::read(self.dir.join("cassandra.stderr")).unwrap_or_default()
    }
}

/// Writes a key store into `dir`, and returns the settings that require TLS and a password.
fn security_settings(certificate: &Certificate, dir: &Path) -> Result<String, RigError> {
    let read = |path: &Path| fs::read(path).map_err(RigError::io(format!("read {}", path.display())));
    let pem = [read(&certificate.key_file)?, read(&certificate.cert_file)?].concat();
    let keystore = dir.join("keystore.pem");
    fs::write(&keystore, pem).map_err(RigError::io("write Cassandra's key store"))?;

    Ok(format!(
        "authenticator: PasswordAuthenticator\n\
         client_encryption_options: {{enabled: true, optional: false, keystore: '{}', \
         ssl_context_factory: {{class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}}}}",
        keystore.display()
    ))
}
