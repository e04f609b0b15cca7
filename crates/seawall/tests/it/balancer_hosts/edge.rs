//! Fixture for anycast and kernel L4: balancers whose responses show who served which client.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};

use seawall_rig::fault::process::{Process, ProcessError};
use seawall_testkit::hosts::Host;

use crate::harness::{HANG, binary, eventually, stdout_of};

pub(super) const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 10));
pub(super) const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10));

/// Writes the configuration of a balancer that responds on port 80 with a redirect to `/HOST/CLIENT_IP`. `rest` may
/// start with keys of `[balancer]`.
pub(super) fn configure(host: &Host, rest: &str) {
    let config = format!(
        "exposure.insecure = true
        up.drain = '10m'
        [balancer]
        workers = 1
        listen = '0.0.0.0:80'
        listener = [{{ name = 'v6', listen = '[::]:80' }}]
        route = [{{ redirect.to = '/{}/{{client_ip}}' }}]
        probe = {{ interval = '300ms', timeout = '300ms', rise = 1, fall = 2 }}
        {rest}",
        host.name()
    );
    fs::write(host.dir().join("seawall.toml"), config).unwrap();
}

/// Starts the configured balancer, and waits until it is ready.
pub(super) fn start(host: &Host) -> Process {
    try_start(host).unwrap()
}

pub(super) fn try_start(host: &Host) -> Result<Process, ProcessError> {
    let [config, data] = ["seawall.toml", "data"].map(|name| host.dir().join(name).display().to_string());
    let output = || fs::read(host.dir().join("up.stdout")).unwrap_or_default();
    let before = output();
    let mut process =
        host.start("up", binary(), &["up", "balancer", "--config", &config, "--data", &data]).unwrap();
    eventually("the balancer is ready", || output() != before || process.check_alive().is_err());
    process.check_alive().map(|()| process)
}

/// The output of `seawall balancer ARGS`.
pub(super) fn cli(host: &Host, args: &str) -> String {
    stdout_of(
        &host
            .command(binary())
            .arg("balancer")
            .args(args.split(' '))
            .current_dir(host.dir())
            .output()
            .unwrap(),
    )
}

pub(super) fn metrics(host: &Host) -> String {
    host.run("curl -sS http://127.0.0.1:8081/metrics").unwrap()
}

pub(super) fn connect(client: &Host, to: impl Into<SocketAddr>) -> TcpStream {
    let to = to.into();
    let stream = client.enter(|| TcpStream::connect_timeout(&to, HANG)).unwrap().unwrap();
    stream.set_read_timeout(Some(HANG)).unwrap();
    stream
}

/// Sends a request, and returns the name of the host that responded and the client's address as it saw it.
pub(super) fn ask(mut stream: &TcpStream) -> io::Result<(String, IpAddr)> {
    stream.write_all(b"HEAD / HTTP/1.1\r\nHost: a.test\r\n\r\n")?;
    let lines = BufReader::new(stream).lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = lines.collect::<io::Result<Vec<_>>>()?;
    let location =
        head.iter().find_map(|line| line.to_lowercase().strip_prefix("location: /").map(str::to_owned));
    let (name, client) =
        location.as_deref().and_then(|to| to.split_once('/')).ok_or(io::ErrorKind::InvalidData)?;
    Ok((name.to_owned(), client.parse().unwrap()))
}

/// Ends the processes of the hosts, since the successor of an upgrade is not the test's child.
pub(super) struct KillOnDrop<'a>(pub(super) &'a Host);

impl Drop for KillOnDrop<'_> {
    fn drop(&mut self) {
        self.0.kill().ok();
    }
}
