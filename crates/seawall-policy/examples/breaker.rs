//! A circuit breaker around a TCP client.
//!
//! `cargo run -p seawall-policy --example breaker`
//!
//! A server on a free port responds, goes down, and comes back. The client calls it ten times a second. The
//! breaker stops the calls during the outage and tests for recovery with single probes.

#![expect(clippy::print_stdout, reason = "examples print their output")]
#![expect(
    clippy::disallowed_methods,
    reason = "standalone users of the crate supply their own clock and threads"
)]

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use seawall_policy::breaker::{Breaker, HalfOpen, Open, Permit, Policy, RetryAt, Trip};
use seawall_policy::{Mono, Outcome};

/// Reports the permit exactly once, even if the call panics or returns early.
struct PermitGuard<'a> {
    breaker: &'a Breaker,
    permit: Option<Permit>,
    now: &'a dyn Fn() -> Mono,
}

impl PermitGuard<'_> {
    fn finish(mut self, outcome: Outcome) {
        self.report(outcome);
    }

    fn report(&mut self, outcome: Outcome) {
        let Some(permit) = self.permit.take() else { return };
        if let Some(change) = self.breaker.report(permit, outcome, (self.now)()) {
            println!(
                "{:>6.1} s  breaker: {} -> {}",
                (self.now)().0 as f64 / 1e9,
                change.from.as_str(),
                change.to.as_str()
            );
        }
    }
}

impl Drop for PermitGuard<'_> {
    fn drop(&mut self) {
        self.report(Outcome::Abandoned);
    }
}

fn main() -> io::Result<()> {
    // 3 failures within 10 s open the breaker for 1 s, then 2 s, then 4 s. One successful probe closes it.
    let breaker = Breaker::new(Policy {
        window: Duration::from_secs(10),
        trip: vec![Trip::Failures(3)],
        open: Open { for_: Duration::from_secs(1), growth: 2.0, max: Duration::from_secs(4) },
        half_open: HalfOpen { admit: 1, close_after: 1 },
        ..Policy::default()
    });
    let start = Instant::now();
    let now = || Mono(start.elapsed().as_nanos() as u64);

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let addr = listener.local_addr()?;
    let server = std::thread::spawn(move || serve(listener, addr));

    let (mut succeeded, mut failed, mut rejected) = (0, 0, 0);
    while start.elapsed() < Duration::from_secs(6) {
        match breaker.admit(now()) {
            Err(RetryAt(_)) => rejected += 1,
            Ok(permit) => {
                let guard = PermitGuard { breaker: &breaker, permit: Some(permit), now: &now };
                match call(addr) {
                    Ok(()) => {
                        succeeded += 1;
                        guard.finish(Outcome::Success);
                    }
                    Err(_) => {
                        failed += 1;
                        guard.finish(Outcome::Unreachable);
                    }
                }
            }
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    println!("succeeded {succeeded}, failed {failed}, rejected by the breaker {rejected}");
    server.join().unwrap_or(Ok(()))
}

fn call(addr: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&addr, Duration::from_millis(200))?;
    stream.set_read_timeout(Some(Duration::from_millis(200)))?;
    stream.write_all(b"ping")?;
    let mut response = [0; 4];
    stream.read_exact(&mut response)
}

/// Serves for 1 s, goes down for 2.5 s, then serves again.
fn serve(listener: TcpListener, addr: SocketAddr) -> io::Result<()> {
    serve_for(listener, Duration::from_secs(1))?;
    std::thread::sleep(Duration::from_millis(2_500));
    serve_for(TcpListener::bind(addr)?, Duration::from_secs(3))
}

fn serve_for(listener: TcpListener, duration: Duration) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let until = Instant::now() + duration;
    while Instant::now() < until {
        match listener.accept() {
            Ok((mut stream, _)) => {
                stream.set_nonblocking(false)?;
                let mut request = [0; 4];
                stream.read_exact(&mut request)?;
                stream.write_all(b"pong")?;
            }
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => std::thread::sleep(Duration::from_millis(5)),
            Err(e) => return Err(e),
        }
    }
    Ok(())
}
