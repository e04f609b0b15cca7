//! Locates third-party programs and pins processes to CPU cores.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::ServerError;
use crate::needs::{Need, assert_declared};

/// A third-party program of the base system or of a [`Need`].
#[derive(Debug, Clone, Copy)]
pub struct Program {
    pub name: &'static str,
}

/// The web server used as a benchmark baseline.
pub const NGINX: Program = Program { name: "nginx" };
/// nginx's module for proxying TCP.
pub const NGINX_STREAM: Program = Program { name: "ngx_stream_module.so" };
/// An HTTP cache that can be purged.
pub const VARNISH: Program = Program { name: "varnishd" };
/// The balancer's other baseline.
pub const HAPROXY: Program = Program { name: "haproxy" };
/// The load generator for TLS and HTTP/2.
pub const H2LOAD: Program = Program { name: "h2load" };
/// The baseline for GeoDNS.
pub const GDNSD: Program = Program { name: "gdnsd" };
/// The load generator for DNS.
pub const DNSPERF: Program = Program { name: "dnsperf" };
/// The standard DNS client.
pub const DIG: Program = Program { name: "dig" };
/// A publish/subscribe server with WebSocket support.
pub const NATS: Program = Program { name: "nats-server" };
/// A publish/subscribe module for nginx. It is a library, but is located like a program.
pub const NCHAN: Program = Program { name: "ngx_nchan_module.so" };
/// A cache that speaks RESP.
pub const REDIS: Program = Program { name: "redis-server" };
/// The Redis command-line client.
pub const REDIS_CLI: Program = Program { name: "redis-cli" };
/// The registry's baseline, and its command-line client.
pub const CONSUL: Program = Program { name: "consul" };
/// The database.
pub const POSTGRES: Program = Program { name: "postgres" };
/// The backup tool that `seawall backup` runs for PostgreSQL.
pub const PGBACKREST: Program = Program { name: "pgbackrest" };
/// A key-value store replicated with Raft.
pub const ETCD: Program = Program { name: "etcd" };
/// Creates a PostgreSQL data directory.
pub(crate) const INITDB: Program = Program { name: "initdb" };
/// PostgreSQL's command-line client.
pub(crate) const PSQL: Program = Program { name: "psql" };
/// Copies the data directory of a running PostgreSQL server.
pub(crate) const BASEBACKUP: Program = Program { name: "pg_basebackup" };
/// Runs a program as another user. Always installed on Debian.
pub(crate) const SETPRIV: Program = Program { name: "setpriv" };
/// The load generator.
pub const WRK: Program = Program { name: "wrk" };
/// Decodes QR codes.
pub const ZBARIMG: Program = Program { name: "zbarimg" };
/// Pins a process to a core. Always installed on Debian; pinning is skipped without it.
const TASKSET: Program = Program { name: "taskset" };

impl Program {
    /// Finds the program on the machine or in the cache.
    ///
    /// # Panics
    /// If the calling test has not declared it with [`needs!`](crate::needs!).
    pub fn find(self) -> Result<PathBuf, ServerError> {
        if let Some(need) = Need::providing(self.name) {
            assert_declared(need);
        }
        seawall_needs::find(self.name).ok_or_else(|| self.not_installed())
    }

    fn not_installed(self) -> ServerError {
        let package = match Need::providing(self.name) {
            Some(need) if need.debian_packages().is_empty() => need.cached_packages().join(" "),
            Some(need) => need.debian_packages().join(" "),
            None => "part of the base system".to_owned(),
        };
        ServerError::NotInstalled { program: self.name, package }
    }
}

/// Separate cores for the server and the load, so that they do not compete for CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Cores {
    /// The core of the server under test; `None` leaves it unpinned.
    pub server: Option<u32>,
    /// The core of everything else: load generator and origin.
    pub load: Option<u32>,
}

impl Cores {
    /// The first two cores this process may use. No pinning if there are fewer, or without `taskset`.
    #[must_use]
    pub fn separate() -> Cores {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        match (cores_allowed(&status).as_slice(), TASKSET.find()) {
            ([server, load, ..], Ok(_)) => Cores { server: Some(*server), load: Some(*load) },
            _ => Cores::default(),
        }
    }

    /// Describes the pinning for a report.
    #[must_use]
    pub fn describe(self) -> String {
        match self {
            Cores { server: Some(server), load: Some(load) } => {
                format!("servers on core {server}, load on core {load}")
            }
            _ => "NOT pinned to cores (fewer than two, or no taskset): servers and load compete for CPU"
                .to_owned(),
        }
    }
}

/// Wraps a command to run on `core`. `taskset` execs, so the process id stays the same.
pub fn pinned(binary: &Path, args: Vec<OsString>, core: Option<u32>) -> (PathBuf, Vec<OsString>) {
    match (core, TASKSET.find()) {
        (Some(core), Ok(taskset)) => {
            let prefix = ["-c".into(), core.to_string().into(), binary.as_os_str().to_owned()];
            (taskset, prefix.into_iter().chain(args).collect())
        }
        _ => (binary.to_owned(), args),
    }
}

/// Pins the calling thread to `core`, if given and possible. Otherwise measurements show more variance.
pub fn pin_current_thread(core: Option<u32>) {
    let (Some(core), Ok(taskset), Ok(thread_path)) =
        (core, TASKSET.find(), fs::read_link("/proc/thread-self"))
    else {
        return;
    };
    // The link leads to PID/task/TID.
    let Some(thread) = thread_path.file_name() else { return };
    let _ = Command::new(taskset).args(["-p", "-c", &core.to_string()]).arg(thread).output();
}

/// The cores in the line `Cpus_allowed_list: 0-3,8` of `/proc/PID/status`.
fn cores_allowed(status: &str) -> Vec<u32> {
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap_or_default();
    list.trim()
        .split(',')
        .filter_map(|range| {
            let (low, high) = range.split_once('-').unwrap_or((range, range));
            Some(low.parse::<u32>().ok()?..=high.parse::<u32>().ok()?)
        })
        .flatten()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_error_names_its_package() {
        assert_eq!(DIG.not_installed().to_string(), "dig is not installed; its package is bind9-dnsutils");
        assert!(Program { name: "no-such-program" }.find().is_err());
        let shell = Program { name: "sh" };
        assert!(shell.find().unwrap().is_absolute());
    }

    #[test]
    fn parses_the_kernel_cpu_list_format() {
        for (list, cores) in [
            ("0-1", &[0, 1][..]),
            ("0-2,7,10-11", &[0, 1, 2, 7, 10, 11]),
            ("3", &[3]),
            ("", &[]),
            ("what", &[]),
        ] {
            let status = format!("Name:\tbench\nCpus_allowed_list:\t{list}\nMems_allowed:\t1\n");
            assert_eq!(cores_allowed(&status), cores, "{list}");
        }
    }

    #[test]
    fn command_is_unchanged_without_a_core() {
        let (program, args) = pinned(Path::new("/bin/true"), vec!["x".into()], None);
        assert_eq!((program, args), ("/bin/true".into(), vec!["x".into()]));
    }

    #[test]
    fn pinned_command_runs_through_taskset() {
        let (program, args) = pinned(Path::new("/bin/true"), vec!["x".into()], Some(1));
        assert!(program.ends_with("taskset"));
        assert_eq!(args, ["-c", "1", "/bin/true", "x"]);
    }
}
