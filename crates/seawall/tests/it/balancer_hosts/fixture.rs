//! Balancers, backends and clients on the hosts of a private network. All traffic is verified TLS.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};

use seawall_rig::fault::process::Process;
use seawall_testkit::hosts::Host;
use seawall_testkit::servers::program::NGINX;
use seawall_testkit::tls::Authority;
use serde_json::Value;

use crate::harness::{HANG, binary, eventually};

/// The admin port, on each balancer's own loopback.
const ADMIN: &str = "127.0.0.1:9000";

/// Writes a file in the host's directory and returns its path.
pub(super) fn write(host: &Host, name: &str, text: &str) -> String {
    let path = host.dir().join(name);
    fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

pub(super) fn read(host: &Host, name: &str) -> String {
    fs::read_to_string(host.dir().join(name)).unwrap()
}

/// Starts `seawall up SYSTEM`, which logs to `up.stderr`.
pub(super) fn up(host: &Host, system: &str, config: &str) -> Process {
    let (config, data) = (write(host, "seawall.toml", config), host.dir().join("data"));
    host.start("up", binary(), &["up", system, "--config", &config, "--data", data.to_str().unwrap()])
        .unwrap()
}

/// The response bodies, or the error if a request fails or has a status of 400 or above.
pub(super) fn curl(from: &Host, args: &[&str]) -> Result<String, String> {
    let mut curl = from.command("curl");
    curl.args(["-sS", "--fail", "--fail-early", "--noproxy", "*", "--max-time", &HANG.as_secs().to_string()]);
    let output = curl.args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

pub(super) fn admin(balancer: &Host, path: &str) -> Value {
    serde_json::from_str(&curl(balancer, &[&format!("http://{ADMIN}{path}")]).unwrap()).unwrap()
}

/// Starts servers with certificates from one authority, and clients that trust it.
pub(super) struct Deployment(Authority);

impl Deployment {
    pub(super) fn new() -> Deployment {
        Deployment(Authority::new())
    }

    pub(super) fn ca_file(&self) -> &str {
        self.0.ca_file().to_str().unwrap()
    }

    /// Starts a balancer with HTTPS on port 443. `config` continues the `[balancer]` section.
    pub(super) fn balancer(&self, host: &Host, config: &str) -> Process {
        let (ip, issued) = (host.ip(), self.0.issue(&[&host.ip().to_string()]));
        let (cert, key) = (issued.cert.display(), issued.key.display());
        let config = format!(
            "[balancer]\nworkers = 1\nadmin.listen = '{ADMIN}'\n{config}
            [[balancer.listener]]\nname = 'https'\nlisten = '{ip}:443'\nprotocol = 'https'
            [[balancer.certificate]]\ncert_file = '{cert}'\nkey_file = '{key}'"
        );
        serving(up(host, "balancer", &config), || curl(host, &[&format!("http://{ADMIN}/-/ready")]))
    }

    /// Starts nginx with HTTP/1.1 and HTTP/2 on port 443. It responds with a line that holds the host's name,
    /// except that a response below `/idle/` starts and then stays open without data.
    pub(super) fn backend(&self, host: &Host) -> Process {
        let (name, dir, issued) =
            (host.name(), host.dir().display(), self.0.issue(&[&host.ip().to_string()]));
        let (cert, key) = (issued.cert.display(), issued.key.display());
        let idle = UnixListener::bind(host.dir().join("idle.sock")).unwrap();
        std::thread::spawn(move || {
            for peer in idle.incoming().flatten() {
                std::thread::spawn(move || drop(respond_and_idle(&peer)));
            }
        });
        let temp_paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temp_paths = temp_paths.map(|kind| format!("{kind}_temp_path {dir}/{kind};")).concat();
        let config = format!(
            "daemon off; master_process off; pid {dir}/nginx.pid; events {{}}
            http {{ access_log off; {temp_paths} server {{
                listen 443 ssl http2; ssl_certificate {cert}; ssl_certificate_key {key};
                location / {{ return 200 '{name}\\n'; }}
                location /idle/ {{
                    proxy_pass http://unix:{dir}/idle.sock; proxy_buffering off; proxy_read_timeout 1h;
                    proxy_set_header Upgrade $http_upgrade;
                }}
            }} }}"
        );
        let args = ["-e", "stderr", "-c", &write(host, "nginx.conf", &config)];
        serving(host.start("nginx", NGINX.find().unwrap(), &args).unwrap(), || self.get(host, host, "/"))
    }

    /// `path` may hold a range such as `[1-4]`, for several requests on one connection.
    pub(super) fn get(&self, from: &Host, to: &Host, path: &str) -> Result<String, String> {
        curl(from, &["--cacert", self.ca_file(), &format!("https://{}{path}", to.ip())])
    }

    /// Sends `request` with `openssl s_client`, which runs until the server closes. It prints to `NAME.stdout`.
    pub(super) fn open(&self, from: &Host, name: &str, to: &str, request: &str, options: &[&str]) -> Process {
        let script = r#"exec openssl s_client -ign_eof -verify_return_error "$@" < "$0""#;
        let request = write(from, &format!("{name}.stdin"), request);
        let args = ["-c", script, &request, "-CAfile", self.ca_file(), "-connect", to];
        from.start(name, "sh", &[&args, options].concat()).unwrap()
    }
}

/// Waits until `request` succeeds.
pub(super) fn serving(mut server: Process, request: impl Fn() -> Result<String, String>) -> Process {
    eventually("the server responds", || {
        server.check_alive().unwrap();
        request().is_ok()
    });
    server
}

fn respond_and_idle(mut peer: &UnixStream) -> io::Result<u64> {
    let (mut reader, mut head) = (BufReader::new(peer), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let start = if head.contains("Upgrade: websocket") {
        "101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket"
    } else {
        "200 OK\r\nContent-Type: text/event-stream"
    };
    peer.write_all(format!("HTTP/1.1 {start}\r\n\r\nfirst message\n").as_bytes())?;
    io::copy(&mut reader, &mut io::sink())
}
