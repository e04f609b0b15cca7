//! Starts nginx and HAProxy with a test's own configuration.

use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};

use seawall_testkit::servers::program::{NGINX, Program};
use tempfile::TempDir;

use crate::fixture::wait_until;

pub(crate) const HAPROXY: Program = Program { name: "haproxy" };

/// A running server. Dropping it kills the process.
pub(crate) struct Peer {
    pub(crate) addr: SocketAddr,
    child: Child,
    _dir: TempDir,
}

impl Peer {
    /// `options` are those of `listen`, and `server` is the rest of the server block.
    pub(crate) fn nginx(addr: SocketAddr, options: &str, server: &str) -> Peer {
        Peer::nginx_with(addr, &format!("server {{ listen {addr} {options}; {server} }}"))
    }

    /// `http` is the content of the `http` block, with a server that listens on `addr`.
    pub(crate) fn nginx_with(addr: SocketAddr, http: &str) -> Peer {
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|n| format!("{n}_temp_path {n};"));
        let config = format!(
            "daemon off; master_process off; pid pid; error_log stderr emerg; events {{}}
             http {{ access_log off; {} {http} }}",
            paths.concat()
        );
        Peer::start(NGINX, &["-e", "stderr", "-p", ".", "-c", "config"], &config, addr)
    }

    pub(crate) fn haproxy(addr: SocketAddr, backend: SocketAddr) -> Peer {
        let config = format!(
            "global\n nbthread 1\n maxconn 100\nlisten proxy\n mode http\n option http-server-close\n \
             timeout connect 10s\n timeout client 10s\n timeout server 10s\n bind {addr}\n server origin {backend}\n"
        );
        Peer::start(HAPROXY, &["-db", "-f", "config"], &config, addr)
    }

    fn start(program: Program, args: &[&str], config: &str, addr: SocketAddr) -> Peer {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("config"), config).unwrap();
        let mut command = Command::new(program.find().unwrap());
        let child = command.args(args).current_dir(&dir).stdout(Stdio::null()).spawn().unwrap();
        let peer = Peer { addr, child, _dir: dir };
        wait_until(&format!("{} listens", program.name), || TcpStream::connect(addr).is_ok());
        peer
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// Runs a program that must succeed, and returns its standard output and error.
pub(crate) fn run(program: Program, args: &[&str]) -> String {
    let output = Command::new(program.find().unwrap()).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{} {args:?}: {text}", program.name);
    text
}
