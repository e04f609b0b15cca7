//! Pebble, Let's Encrypt's test CA, with a DNS server that resolves every name to 127.0.0.1.

use std::net::SocketAddr;
use std::path::PathBuf;

use seawall_testkit::free_address;
use seawall_testkit::servers::program::Program;
use seawall_testkit::tls::Authority;

use crate::tls::tools::{Daemon, curl, text};

const PEBBLE: Program = Program { name: "pebble" };
const DNS: Program = Program { name: "pebble-challtestsrv" };
pub(super) const LIFETIME_DAYS: u64 = 90;
/// A name that the CA refuses.
pub(super) const BLOCKED: &str = "blocked.test";

pub(super) struct Pebble {
    daemons: Vec<Daemon>,
    /// Where the CA validates HTTP-01 and TLS-ALPN-01.
    pub(super) http: SocketAddr,
    pub(super) https: SocketAddr,
    /// The root of the certificates that it issues.
    pub(super) root: PathBuf,
    api: SocketAddr,
    api_ca: Authority,
    _dir: tempfile::TempDir,
}

impl Pebble {
    pub(super) fn start() -> Pebble {
        let [api, management, dns, dns_management, http, https] = [(); 6].map(|()| free_address().unwrap());
        let (api_ca, dir) = (Authority::new(), tempfile::tempdir().unwrap());
        let (issued, file) = (api_ca.issue(&["127.0.0.1", "ca.test"]), dir.path().join("pebble.json"));
        let config = serde_json::json!({ "pebble": {
            "listenAddress": api, "managementListenAddress": management,
            "certificate": issued.cert, "privateKey": issued.key,
            "httpPort": http.port(), "tlsPort": https.port(),
            "certificateValidityPeriod": LIFETIME_DAYS * 86_400, "domainBlocklist": [BLOCKED],
        }});
        std::fs::write(&file, config.to_string()).unwrap();
        let listen = [format!("-dns01={dns}"), format!("-management={dns_management}")];
        let dns_args = [&listen[0], &listen[1], "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="];
        let args = ["-strict", "-config", text(&file), "-dnsserver", &dns.to_string()];
        // No random delays, rejections or skipped validations.
        let env = [("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0"), ("PEBBLE_AUTHZREUSE", "0")];
        let daemons = vec![
            Daemon::start(DNS, &dns_args, &[], &[dns_management]),
            Daemon::start(PEBBLE, &args, &env, &[api, management]),
        ];
        let root = dir.path().join("root.pem");
        curl(management, api_ca.ca_file(), "ca.test", "/roots/0", &["-o", text(&root)]).unwrap();
        Pebble { daemons, http, https, root, api, api_ca, _dir: dir }
    }

    pub(super) fn stop(&mut self) {
        self.daemons.clear();
    }

    /// The `acme` section for this CA.
    pub(super) fn section(&self, domains: &[&str]) -> String {
        let (api, ca_file) = (self.api, self.api_ca.ca_file());
        format!(
            "[acme]\ndirectory = 'https://{api}/dir'\nca_file = {ca_file:?}\naccept_terms = true\ndomains = {domains:?}"
        )
    }
}
