//! TLS from the balancer to nginx.

use std::net::SocketAddr;

use seawall_testkit::free_address;
use seawall_testkit::needs;
use seawall_testkit::servers::program::NGINX;
use seawall_testkit::tls::Authority;
use seawall_testkit::wait::eventually_blocking;

use super::tools::{Daemon, pair, text};
use crate::fixture::Fixture;

/// Serves `origin.test`, and responds with what it knows about the connection.
struct Origin {
    _nginx: Daemon,
    addr: SocketAddr,
    ca: Authority,
    _dir: tempfile::TempDir,
}

impl Origin {
    fn start(listen_options: &str) -> Origin {
        let (ca, temp, addr) = (Authority::new(), tempfile::tempdir().unwrap(), free_address().unwrap());
        let (dir, issued, file) =
            (text(temp.path()), ca.issue(&["origin.test"]), temp.path().join("nginx.conf"));
        let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|kind| format!("{kind}_temp_path {dir};"));
        let config = format!(
            "daemon off; master_process off; pid {dir}/pid; error_log stderr error; events {{}}
             http {{ access_log off; {} server {{
               listen {addr} ssl {listen_options}; ssl_protocols TLSv1.2 TLSv1.3;
               ssl_certificate {:?}; ssl_certificate_key {:?};
               ssl_client_certificate {:?}; ssl_verify_client optional;
               return 200 '$server_protocol sni=$ssl_server_name client=$ssl_client_s_dn n=$connection_requests';
             }} }}",
            temp_paths.concat(),
            issued.cert,
            issued.key,
            ca.ca_file(),
        );
        std::fs::write(&file, config).unwrap();
        let nginx = Daemon::start(NGINX, &["-e", "stderr", "-p", dir, "-c", text(&file)], &[], &[addr]);
        Origin { _nginx: nginx, addr, ca, _dir: temp }
    }

    fn balancer(&self, protocol: &str, tls: &str) -> Fixture {
        Fixture::from_toml(&format!(
            "connect_timeout = '30s'
             backend_keepalive = '1m'
             route = [{{ host = '*', pool = 'origin' }}]
             pool.origin = {{ backends = ['{}'], protocol = '{protocol}', tls = {{ {tls} }} }}",
            self.addr
        ))
    }

    fn trusted(&self) -> String {
        format!("ca_file = {:?}, server_name = 'origin.test'", self.ca.ca_file())
    }
}

#[test]
fn backend_gets_server_name_client_certificate_and_reused_connections() {
    needs!(NGINX);
    let origin = Origin::start("http2");
    let with_identity = format!("{}, {}", origin.trusted(), pair(&origin.ca.issue(&["balancer"])));
    for (protocol, tls, expected) in [
        ("http1", origin.trusted(), "HTTP/1.1 sni=origin.test client="),
        ("http1", with_identity.clone(), "HTTP/1.1 sni=origin.test client=CN=balancer"),
        ("http2", with_identity, "HTTP/2.0 sni=origin.test client=CN=balancer"),
        ("http1", "insecure_skip_verify = true".to_owned(), "HTTP/1.1 sni= client="),
    ] {
        let fixture = origin.balancer(protocol, &tls);
        for n in 1..=3 {
            assert_eq!(fixture.get("/").into_text(), format!("{expected} n={n}"));
        }
    }
}

#[test]
fn failed_backend_handshake_gives_502_and_names_the_cause() {
    needs!(NGINX);
    let (origin, other_ca) = (Origin::start(""), Authority::new());
    for (protocol, tls, cause) in [
        (
            "http1",
            format!("ca_file = {:?}, server_name = 'origin.test'", other_ca.ca_file()),
            "UnknownIssuer",
        ),
        ("http1", origin.trusted().replace("origin.test", "wrong.test"), "not valid for name \"wrong.test\""),
        ("http2", origin.trusted(), "TLS handshake failed"),
    ] {
        let fixture = origin.balancer(protocol, &tls);
        assert_eq!(fixture.get("/").status, 502, "{cause}");
        eventually_blocking(&format!("last_fault has {cause:?}"), || {
            fixture.pools()[0].backends[0].last_fault.as_ref().is_some_and(|fault| fault.contains(cause))
        });
    }
}
