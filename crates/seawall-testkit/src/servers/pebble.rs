//! Pebble, Let's Encrypt's test CA, with a DNS server that resolves every name to 127.0.0.1.

use std::ffi::OsString;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;

use seawall_rig::fault::process::{Process, Spec};
use tempfile::TempDir;

use super::program::Program;
use super::{free_address, spec, temp_dir, write};
use crate::ServerError;
use crate::tls::Authority;
use crate::wait::eventually_blocking;

/// The lifetime of the certificates that it issues.
pub const LIFETIME_DAYS: u64 = 90;
/// A name that the CA refuses.
pub const BLOCKED: &str = "blocked.test";
/// No random delays, rejections or skipped validations.
const ENVIRONMENT: [(&str, &str); 3] =
    [("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")];

/// A running CA, which is killed on drop. A test declares `PEBBLE` and `CURL`.
pub struct Pebble {
    processes: Vec<Process>,
    /// Where the CA validates HTTP-01.
    pub http: SocketAddr,
    /// Where the CA validates TLS-ALPN-01.
    pub https: SocketAddr,
    /// The HTTP API that sets the DNS server's records.
    pub dns_api: SocketAddr,
    /// The root of the certificates that it issues.
    pub root: PathBuf,
    /// The address of the directory.
    pub api: SocketAddr,
    /// The issuer of the directory's own certificate.
    pub api_ca: Authority,
    dir: TempDir,
}

impl Pebble {
    /// Starts the CA and its DNS server.
    pub fn start() -> Result<Pebble, ServerError> {
        let dns = free_address()?;
        let mut pebble = Pebble::with_dns(dns)?;

        let listen = format!("-dns01={dns}");
        let management = format!("-management={}", pebble.dns_api);
        let args = [listen.as_str(), &management, "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="];
        pebble.spawn("pebble-challtestsrv", &args, &[pebble.dns_api])?;
        Ok(pebble)
    }

    /// Starts only the CA, which sends its queries to `dns`.
    pub fn with_dns(dns: SocketAddr) -> Result<Pebble, ServerError> {
        let dir = temp_dir()?;
        let file = dir.path().join("pebble.json");
        let mut pebble = Pebble {
            processes: Vec::new(),
            http: free_address()?,
            https: free_address()?,
            dns_api: free_address()?,
            root: dir.path().join("root.pem"),
            api: free_address()?,
            api_ca: Authority::new(),
            dir,
        };

        let management = free_address()?;
        let issued = pebble.api_ca.issue(&["127.0.0.1", "ca.test"]);
        let config = serde_json::json!({ "pebble": {
            "listenAddress": pebble.api, "managementListenAddress": management,
            "certificate": issued.cert, "privateKey": issued.key,
            "httpPort": pebble.http.port(), "tlsPort": pebble.https.port(),
            "certificateValidityPeriod": LIFETIME_DAYS * 86_400, "domainBlocklist": [BLOCKED],
        }});
        write(&file, &config.to_string())?;

        let config = format!("-config={}", file.display());
        pebble.spawn(
            "pebble",
            &["-strict", &config, &format!("-dnsserver={dns}")],
            &[pebble.api, management],
        )?;
        write(&pebble.root, &pebble.get(management, "/roots/0")?)?;
        Ok(pebble)
    }

    fn spawn(&mut self, name: &'static str, args: &[&str], addrs: &[SocketAddr]) -> Result<(), ServerError> {
        let command = (Program { name }.find()?, args.iter().map(OsString::from).collect());
        let env = ENVIRONMENT.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        let mut process = Process::start(&Spec { env, ..spec(name, command, self.dir.path()) })?;

        eventually_blocking(&format!("{name} listens"), || {
            process.check_alive().is_err() || addrs.iter().all(|addr| TcpStream::connect(addr).is_ok())
        });
        process.check_alive()?;
        self.processes.push(process);
        Ok(())
    }

    /// The body of a resource on one of the CA's ports.
    pub fn get(&self, addr: SocketAddr, path: &str) -> Result<String, ServerError> {
        let mut curl = crate::needs::command("curl");
        curl.args(["-q", "-fsS", "--noproxy", "*", "--max-time", "60", "--cacert"])
            .arg(self.api_ca.ca_file());
        let output =
            curl.arg(format!("https://{addr}{path}")).output().map_err(ServerError::io("run curl"))?;
        assert!(output.status.success(), "{output:?}");
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// How many orders the CA has accepted, by its own log.
    pub fn orders(&self) -> Result<usize, ServerError> {
        let log = fs::read_to_string(self.dir.path().join("pebble.stdout"));
        Ok(log.map_err(ServerError::io("read Pebble's log"))?.matches("Added order").count())
    }

    /// Kills the servers, and keeps their files.
    pub fn stop(&mut self) {
        self.processes.clear();
    }

    /// The balancer's `acme` section for this CA.
    #[must_use]
    pub fn section(&self, domains: &[&str]) -> String {
        format!(
            "[acme]\ndirectory = 'https://{}/dir'\nca_file = {:?}\naccept_terms = true\ndomains = {domains:?}",
            self.api,
            self.api_ca.ca_file()
        )
    }
}
