//! The drill's client: new connections at a steady rate, and requests on open ones.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Below the 1 s after which a SYN is sent again, so that a lost one is a failure.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Together about 200 connections per second.
const THREADS: usize = 4;
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Tally {
    pub(super) attempts: usize,
    /// Refused or timed out.
    pub(super) not_connected: usize,
    /// Connected, but got no response.
    pub(super) broken: usize,
}

pub(super) fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(READ_TIMEOUT)).map(|()| stream)
}

/// Whether a request gets the redirect with which the drill's balancers respond.
pub(super) fn is_served(mut stream: &TcpStream) -> bool {
    if stream.write_all(b"HEAD / HTTP/1.1\r\nHost: drill\r\n\r\n").is_err() {
        return false;
    }
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    lines.next().is_some_and(|status| status.starts_with("HTTP/1.1 302")) && lines.any(|line| line.is_empty())
}

/// Runs `work` while other threads open connections to `to`, each for one request, without retries.
pub(super) fn under_load<T>(to: SocketAddr, work: impl FnOnce() -> T) -> (T, Tally) {
    let is_done = AtomicBool::new(false);
    let send = || {
        let mut tally = Tally::default();
        while !is_done.load(Ordering::Relaxed) {
            tally.attempts += 1;
            match connect(to) {
                Ok(stream) => tally.broken += usize::from(!is_served(&stream)),
                Err(_) => tally.not_connected += 1,
            }
            thread::sleep(PAUSE);
        }
        tally
    };
    thread::scope(|scope| {
        let threads = [(); THREADS].map(|()| scope.spawn(send));
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let mut sum = Tally::default();
        for thread in threads {
            let tally = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            sum.attempts += tally.attempts;
            sum.not_connected += tally.not_connected;
            sum.broken += tally.broken;
        }
        (result, sum)
    })
}
