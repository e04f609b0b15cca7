//! Test support shared by all crates. It depends on no system, so testing one crate never compiles another system.
//!
//! * [`needs!`]: declares the programs, libraries and privileges that a test needs.
//! * [`servers`]: PostgreSQL, Redis, nginx, etcd, NATS and the `seawall` binary, each on free ports in a temporary
//!   directory. Dropping the handle stops that child process and nothing else.
//! * [`free_address`], [`free_ports`]: ports that no concurrent test is given.
//! * [`clock`]: clocks that a test advances.
//! * [`http`]: a byte-level HTTP/1.1 client, which can also send malformed requests.
//! * [`host`], [`host_on`]: the environment that a system starts in.
//! * [`disk_dir`]: a temporary directory for durability tests.
//! * [`generated`]: keeps the generated pages of the manual current.
//! * [`hosts`]: several hosts on a private network, which can go silent.
//! * [`tls`], [`node`]: a certificate authority, and the certificate of a Seawall process.
//! * [`mmdb`]: small geolocation databases.
//! * [`round_trips`]: counts the round trips that an operation takes.
//! * [`text`]: awkward but ordinary text for every text field.
//! * [`wait`]: polling with a timeout.
//! * [`webdriver`], [`layout`]: a headless browser, and what must hold for every page in it.

pub mod clock;
mod error;
mod fixtures;
pub mod generated;
pub mod hosts;
pub mod http;
pub mod layout;
pub mod mmdb;
pub mod needs;
pub mod node;
pub mod round_trips;
pub mod servers;
pub mod text;
pub mod tls;
pub mod wait;
pub mod webdriver;

pub use error::ServerError;
pub use fixtures::{disk_dir, host, host_on, no_shedding};
pub use seawall_rig::fault;
pub use seawall_rig::fault::process::free_ports;
pub use servers::free_address;
