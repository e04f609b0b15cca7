//! The multi-host rig ([`seawall_drill::rig`]) for tests, which skip without root.

use std::fs::OpenOptions;
use std::io::{self, Write};

use seawall_drill::rig::RigError;
pub use seawall_drill::rig::{Capture, Host, Network, Patroni, Postgres, Redis, Relay};

/// Creates a network with one host for each name, at 10.0.0.1, 10.0.0.2 and so on.
///
/// Without the privilege (root, or `CAP_SYS_ADMIN` and `CAP_NET_ADMIN`), it records that the calling test is
/// skipped and returns `None`.
///
/// # Panics
/// On any other failure.
#[must_use]
pub fn network<const N: usize>(names: [&str; N]) -> Option<[Host; N]> {
    rig(names).map(|(_, hosts)| hosts)
}

/// Like [`network`], and also returns the [`Network`], for partitions, further names and captures.
#[must_use]
pub fn rig<const N: usize>(names: [&str; N]) -> Option<(Network, [Host; N])> {
    match Network::create(&names) {
        Ok(network) => {
            let hosts = std::array::from_fn(|index| network.hosts()[index].clone());
            Some((network, hosts))
        }
        Err(error @ RigError::NeedsRoot { .. }) => {
            record_skip(&error.to_string());
            None
        }
        Err(error) => panic!("cannot create the network: {error} ({error:?})"),
    }
}

/// Reports that the calling test is skipped: to `cargo xtask test`, or the terminal under another runner. A test's thread has the test's name.
///
/// # Panics
/// If the record cannot be written.
pub fn record_skip(reason: &str) {
    let line = format!("SKIPPED {}: {reason}\n", std::thread::current().name().unwrap_or("unnamed"));
    let written = match std::env::var_os("SEAWALL_SKIPS") {
        Some(path) => {
            let file = OpenOptions::new().create(true).append(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes()))
        }
        None => io::stderr().write_all(line.as_bytes()),
    };
    written.expect("record the skip");
}
