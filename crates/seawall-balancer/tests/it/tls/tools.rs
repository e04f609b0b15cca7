//! Runs curl, openssl and third-party servers against loopback addresses.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

use seawall_testkit::needs;
use seawall_testkit::servers::program::Program;
use seawall_testkit::tls::Issued;
use seawall_testkit::wait::eventually_blocking;

/// A server process, which is killed on drop.
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Starts `program` and waits until it listens on `addrs`.
    pub(crate) fn start(
        program: Program,
        args: &[&str],
        env: &[(&str, &str)],
        addrs: &[SocketAddr],
    ) -> Daemon {
        let mut command = Command::new(program.find().unwrap());
        command.args(args).envs(env.iter().copied()).stdout(Stdio::null());
        let mut daemon = Daemon(command.spawn().unwrap());
        eventually_blocking(&format!("{} listens", program.name), || {
            assert_eq!(daemon.0.try_wait().unwrap(), None, "{} exited", program.name);
            addrs.iter().all(|addr| TcpStream::connect(addr).is_ok())
        });
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The keys `cert_file` and `key_file`, for an inline table.
pub(crate) fn pair(issued: &Issued) -> String {
    format!("cert_file = {:?}, key_file = {:?}", issued.cert, issued.key)
}

/// Requests `https://NAME:PORT/PATH` from `addr`, trusting only `ca`. Returns the output or the error message.
pub(crate) fn curl(
    addr: SocketAddr,
    ca: &Path,
    name: &str,
    path: &str,
    args: &[&str],
) -> Result<String, String> {
    let port = addr.port();
    let mut command = needs::command("curl");
    command.args(["-q", "-sS", "--noproxy", "*", "--max-time", "60", "--cacert", text(ca)]);
    command.args(["--resolve", &format!("{name}:{port}:{}", addr.ip())]).args(args);
    let Output { status, stdout, stderr } =
        command.arg(format!("https://{name}:{port}{path}")).output().unwrap();
    let lossy = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if status.success() { Ok(lossy(&stdout)) } else { Err(lossy(&stderr)) }
}

/// Sends one request with `openssl s_client`, and returns its report and the response.
pub(crate) fn s_client(addr: SocketAddr, args: &[&str]) -> String {
    let mut command = Command::new("timeout");
    command.args(["60", "openssl", "s_client", "-ign_eof", "-connect", &addr.to_string()]).args(args);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    // It has already exited if the handshake failed.
    drop(
        child.stdin.take().unwrap().write_all(b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n"),
    );
    String::from_utf8_lossy(&child.wait_with_output().unwrap().stdout).into_owned()
}

/// The leaf certificate that `addr` serves for `name`, in PEM. Empty if the handshake fails.
pub(crate) fn served(addr: SocketAddr, name: &str) -> String {
    let report = s_client(addr, &["-servername", name]);
    let pem = || Some(&report[report.find("-----BEGIN CERT")?..report.find("-----END CERT")?]);
    pem().map(|pem| format!("{pem}-----END CERTIFICATE-----\n")).unwrap_or_default()
}
