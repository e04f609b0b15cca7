//! Opens a TCP connection to a check's target, and tells the target's failures from the checker's.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use seawall_net::probe::Failure;
use seawall_policy::probe::CheckResult;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, oneshot};

use super::outcome::Outcome;

/// Concurrent name lookups in this process. Each takes a thread.
const LOOKUPS_MAX: usize = 256;
/// Addresses of one name that are tried.
const ADDRESSES_MAX: usize = 4;

/// Connects to `host:port`. The caller enforces `timeout`, which is only divided among the name's addresses here.
pub(super) async fn connect(address: &str, timeout: Duration) -> Result<TcpStream, Outcome> {
    let addrs = resolve(address).await?;
    let share = timeout / addrs.len().max(1) as u32;
    let mut failure = Outcome::inconclusive(format!("lookup {address}: no address"));
    for (number, addr) in (1..).zip(&addrs) {
        let limit = if number == addrs.len() { timeout } else { share };
        let error = match tokio::time::timeout(limit, TcpStream::connect(addr)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => ErrorKind::TimedOut.into(),
        };
        if failure.status.is_none() {
            failure = classify(*addr, &error);
        }
    }
    Err(failure)
}

/// The output is worded as Consul's.
fn classify(addr: SocketAddr, error: &io::Error) -> Outcome {
    let output = match error.kind() {
        ErrorKind::TimedOut => format!("dial tcp {addr}: i/o timeout"),
        ErrorKind::ConnectionRefused => format!("dial tcp {addr}: connect: connection refused"),
        _ => format!("dial tcp {addr}: connect: {error}"),
    };
    // On a routed network, a dead target's route is withdrawn or prohibited.
    let has_no_route = matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::PermissionDenied);
    if !has_no_route && Failure::from_io("", error).result == CheckResult::Unknown {
        return Outcome::inconclusive(output);
    }
    Outcome::critical(output)
}

/// Looks the name up on every run: with a cached address, a target that has moved would fail its check.
async fn resolve(address: &str) -> Result<Vec<SocketAddr>, Outcome> {
    static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);
    let loopback =
        |port: u16| Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    if let Ok(addr) = address.parse::<SocketAddr>() {
        // Go programs report `[::]` for a listener on all addresses, of either family.
        return if addr.ip() == Ipv6Addr::UNSPECIFIED { loopback(addr.port()) } else { Ok(vec![addr]) };
    }
    if let Some(port) = address.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return loopback(port);
    }
    let describe = |error: &dyn std::fmt::Display| format!("dial tcp: lookup {address}: {error}");
    let local = |error: &dyn std::fmt::Display| Outcome::inconclusive(describe(error));
    let permit = LOOKUPS.try_acquire().map_err(|_| local(&"too many lookups are waiting"))?;
    let (name, (sender, receiver)) = (address.to_owned(), oneshot::channel());
    // Not a runtime's blocking thread: a lookup cannot be cancelled, and would hold up its shutdown.
    let lookup = move || {
        drop(sender.send(name.to_socket_addrs()));
        drop(permit);
    };
    std::thread::Builder::new().name("resolve".into()).spawn(lookup).map_err(|error| local(&error))?;
    match receiver.await.map_err(|error| local(&error))? {
        Ok(addrs) => Ok(addrs.take(ADDRESSES_MAX).collect()),
        // Without a free file descriptor, the system's resolver may report that the name does not exist.
        Err(error) => Err(match TcpSocket::new_v4() {
            Ok(_) => Outcome::critical(describe(&error)),
            Err(error) => local(&error),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_checkers_own_errors_are_inconclusive() {
        const EMFILE: i32 = 24;
        for (error, is_conclusive) in [
            (ErrorKind::ConnectionRefused.into(), true),
            (ErrorKind::NetworkUnreachable.into(), true),
            (ErrorKind::AddrNotAvailable.into(), false),
            (io::Error::from_raw_os_error(EMFILE), false),
        ] {
            let outcome = classify((Ipv4Addr::LOCALHOST, 1).into(), &error);
            assert_eq!(outcome.status.is_some(), is_conclusive, "{error}");
        }
    }
}
