//! Keeps BIRD's configuration loaded, and reads the state of its sessions, through its control socket.
//!
//! Announcing does not depend on this: a BIRD that starts later finds the file and the lease.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use seawall_net::host::Host;
use seawall_policy::Mono;

use super::Control;
use super::api::Session;
use super::bird_config::{self, Rendered, VERSION_SYMBOL, protocol_name};
use crate::config::{Anycast, Neighbor};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const TIMEOUT: Duration = Duration::from_secs(1);
/// All replies on one connection.
const REPLY_BYTES_MAX: u64 = 1024 * 1024;
/// How long BIRD may run another configuration before this one is loaded again. During a binary upgrade the other is
/// the successor's, and this process stops sooner.
const RELOAD_INTERVAL: Duration = Duration::from_secs(15);

pub(super) struct Monitor {
    target: Arc<(Anycast, Rendered)>,
    control: Arc<Control>,
    host: Host,
    /// When this process last loaded its configuration or saw it in use.
    loaded: Option<Mono>,
}

impl Monitor {
    pub(super) fn new(config: &Anycast, control: Arc<Control>, host: &Host) -> Result<Monitor, String> {
        let target = Arc::new((config.clone(), bird_config::render(config)?));
        Ok(Monitor { target, control, host: host.clone(), loaded: None })
    }

    pub(super) async fn run(mut self) {
        let mut load_error = None;
        loop {
            let (target, now) = (self.target.clone(), self.host.clock.now());
            let may_load = self.loaded.is_none_or(|at| now.since(at) >= RELOAD_INTERVAL);
            let polled = self.host.tasks.blocking(move || poll(&target.0, &target.1, may_load)).await;
            match polled.unwrap_or_else(|panic| Err(panic.to_string())) {
                Ok((sessions, loaded)) => {
                    if let Some(result) = loaded {
                        (self.loaded, load_error) = (Some(now), result.err());
                    } else if load_error.is_none() {
                        load_error = Some("BIRD runs another configuration".to_owned());
                    }
                    self.control.set_sessions(Some(sessions), load_error.clone());
                }
                Err(error) => self.control.set_sessions(None, Some(error)),
            }
            // The other process may have changed it during a binary upgrade. After an error the last value stands.
            drop(self.control.load().await);
            if !self.host.tasks.sleep(POLL_INTERVAL).await {
                return;
            }
        }
    }
}

/// The sessions, and whether BIRD runs `rendered`: `None` if it does not, and no load was tried.
type Polled = (Vec<Session>, Option<Result<(), String>>);

fn poll(config: &Anycast, rendered: &Rendered, may_load: bool) -> Result<Polled, String> {
    let poll = || -> io::Result<Polled> {
        let mut bird = Client::connect(&config.bird_socket)?;
        let loaded = match bird.runs(rendered)? {
            true => Some(Ok(())),
            false if may_load => Some(bird.load(rendered, &config.bird_config)),
            false => None,
        };
        let protocols = bird.call("show protocols")?.map_err(io::Error::other)?;
        // An error means that BFD is not running.
        let bfd = bird.call("show bfd sessions")?.unwrap_or_default();
        Ok((config.neighbor.iter().map(|neighbor| session(neighbor, &protocols, &bfd)).collect(), loaded))
    };
    poll().map_err(|error| format!("cannot query BIRD at {}: {error}", config.bird_socket.display()))
}

/// Finds a neighbor in BIRD's tables, whose rows are `NAME BGP TABLE STATE SINCE INFO` and `IP INTERFACE STATE`.
fn session(neighbor: &Neighbor, protocols: &[String], bfd: &[String]) -> Session {
    let (name, address) = (protocol_name(neighbor.address), neighbor.address);
    let row = protocols.iter().find(|row| row.split(' ').next() == Some(&name));
    let info = row.map(|row| {
        let words = row.split_whitespace().skip(4).skip_while(|word| word.starts_with(char::is_numeric));
        words.collect::<Vec<_>>().join(" ").to_lowercase()
    });
    let row = bfd.iter().find(|row| row.split(' ').next().and_then(|ip| ip.parse().ok()) == Some(address));
    let state = row.and_then(|row| row.split_whitespace().nth(2)).unwrap_or("down");
    Session {
        address,
        bgp: info.filter(|info| !info.is_empty()).unwrap_or_else(|| "down".to_owned()),
        bfd: neighbor.has_bfd().then(|| state.to_lowercase()),
    }
}

/// A reply's lines, or BIRD's error message.
type Reply = Result<Vec<String>, String>;

struct Client(BufReader<io::Take<UnixStream>>);

impl Client {
    fn connect(path: &Path) -> io::Result<Client> {
        let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let stream = UnixStream::from(socket);
        stream.set_read_timeout(Some(TIMEOUT))?;
        // Before connecting, which blocks once the backlog of a frozen BIRD is full.
        stream.set_write_timeout(Some(TIMEOUT))?;
        connect(&stream, &SocketAddrUnix::new(path)?)?;
        let mut client = Client(BufReader::new(stream.take(REPLY_BYTES_MAX)));
        client.read_reply()?.map_err(io::Error::other)?;
        Ok(client)
    }

    fn runs(&mut self, rendered: &Rendered) -> io::Result<bool> {
        Ok(self.call(&format!("eval {VERSION_SYMBOL}"))? == Ok(vec![rendered.version.to_string()]))
    }

    fn load(&mut self, rendered: &Rendered, path: &Path) -> Result<(), String> {
        rendered.write(path)?;
        let failed = |error: io::Error| format!("cannot reconfigure BIRD: {error}");
        let reply = self.call("configure").map_err(failed)?;
        reply.map_err(|error| format!("BIRD rejected its configuration: {error}"))?;
        let is_loaded = self.runs(rendered).map_err(failed)?;
        is_loaded.then_some(()).ok_or_else(|| format!("bird.conf does not include {}", path.display()))
    }

    fn call(&mut self, command: &str) -> io::Result<Reply> {
        self.0.get_mut().get_mut().write_all(format!("{command}\n").as_bytes())?;
        self.read_reply()
    }

    /// A line starts with a four-digit code and `-`, or with a space to repeat the code. The last one has a space
    /// after its code, and codes from 8000 are errors.
    fn read_reply(&mut self) -> io::Result<Reply> {
        let mut lines = Vec::new();
        for line in self.0.by_ref().lines() {
            let line = line?;
            let coded = line.split_at_checked(5).filter(|_| line.starts_with(char::is_numeric));
            let (code, text) = coded.unwrap_or(("", &line));
            lines.push(text.trim().to_owned());
            if code.ends_with(' ') {
                return Ok(if code >= "8000" { Err(text.to_owned()) } else { Ok(lines) });
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}
