//! Redis on a host, as a provider offers it: TLS only, with a password.

use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};

use super::host::spawn;
use super::program::REDIS;
use super::{Authority, Host, RigError, random_hex, wait_until};
use crate::fault::process::Process;

const PORT: u16 = 6379;

/// A server on port 6379 of its host, with its log in `redis.stdout` in the host's directory. It saves nothing.
/// Dropping it kills it.
pub struct Redis {
    host: Host,
    /// `None` while it is stopped.
    process: Option<Process>,
    outages: usize,
    config: PathBuf,
    password: String,
    ca_file: PathBuf,
}

impl Redis {
    /// Creates and starts a server, with further lines for `redis.conf`.
    pub fn create(host: &Host, settings: &[&str]) -> Result<Redis, RigError> {
        REDIS.find()?;
        let dir = host.dir().join("redis");
        fs::create_dir_all(&dir).map_err(RigError::io(format!("create {}", dir.display())))?;
        let authority = Authority::create(&host.dir().join("redis-ca.pem"))?;
        let certificate = authority.issue(&[host.name(), &host.ip().to_string()], &dir)?;
        let (config, password) = (dir.join("redis.conf"), random_hex()?);
        let text = format!(
            "bind 0.0.0.0\nport 0\ntls-port {PORT}\ntls-cert-file \"{}\"\ntls-key-file \"{}\"\ntls-auth-clients no\n\
             requirepass {password}\nsave \"\"\ndir \"{}\"\n{}\n",
            certificate.cert_file.display(),
            certificate.key_file.display(),
            dir.display(),
            settings.join("\n")
        );
        fs::write(&config, text).map_err(RigError::io("write redis.conf"))?;
        let ca_file = authority.ca_file().to_owned();
        let mut server = Redis { host: host.clone(), process: None, outages: 0, config, password, ca_file };
        server.start()?;
        Ok(server)
    }

    /// The `rediss://` URL, with the password.
    #[must_use]
    pub fn url(&self) -> String {
        format!("rediss://default:{}@{}:{PORT}", self.password, self.host.name())
    }

    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    /// The CA of its certificate, which is valid for the host's name and address.
    #[must_use]
    pub fn ca_file(&self) -> &Path {
        &self.ca_file
    }

    /// Starts it empty, killing it first if it runs, and waits until it accepts connections.
    pub fn start(&mut self) -> Result<(), RigError> {
        self.kill();
        let mut command = self.host.command(REDIS.find()?);
        let process = self.process.insert(spawn("redis", command.arg(&self.config), self.host.dir())?);
        wait_until("Redis accepts connections", || {
            process.check_alive()?;
            self.host.enter(|| TcpStream::connect((Ipv4Addr::LOCALHOST, PORT)).is_ok())
        })
    }

    /// Kills it. It starts again when the last of overlapping outages ends.
    pub fn begin_outage(&mut self) {
        self.outages += 1;
        self.kill();
    }

    pub fn end_outage(&mut self) -> Result<(), RigError> {
        self.outages = self.outages.saturating_sub(1);
        if self.outages == 0 { self.start() } else { Ok(()) }
    }

    pub fn kill(&mut self) {
        self.process = None;
    }
}
