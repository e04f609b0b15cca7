//! Installs the third-party programs that tests and benchmarks need, in parallel with compilation.
//!
//! A fresh Debian machine has none of them, and compiling takes minutes, so `apt-get` runs meanwhile on
//! another core. If everything is present, nothing runs and nothing is printed. A failed installation is
//! reported, with its reason, only by a stage that then lacks a program.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::thread::JoinHandle;

use crate::run::{self, Failure};

/// Timeout, so that a hanging mirror does not use up the time of later stages.
const INSTALL_SECONDS_MAX: &str = "600";
/// The version that the responses of the differential tests were recorded from.
pub(crate) const CONSUL_PACKAGE: &str = "consul=1.7.3";

/// The command that needs a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Test,
    Bench,
}

/// A program, the Debian package that provides it, the stages that need it, and its purpose.
type RequiredProgram = (&'static str, &'static str, &'static [Stage], &'static str);

const TEST: &[Stage] = &[Stage::Test];
const BENCH: &[Stage] = &[Stage::Bench];
const BOTH: &[Stage] = &[Stage::Test, Stage::Bench];

const PROGRAMS: &[RequiredProgram] = &[
    ("nginx", "nginx-light", BOTH, "a third-party HTTP origin, and the balancer's baseline"),
    ("h2load", "nghttp2-client", BOTH, "an independent HTTP/2 client and load generator"),
    ("curl", "curl", TEST, "a standard HTTP client for compatibility tests"),
    ("openssl", "openssl", TEST, "an independent TLS client and key generator"),
    ("age", "age", TEST, "decrypts backups independently"),
    ("pebble", "pebble", TEST, "an ACME certificate authority, with a DNS server for its validation"),
    ("ip", "iproute2", TEST, "builds the private networks of tests on several hosts"),
    ("bird", "bird2", TEST, "speaks BGP and BFD for anycast nodes, and is their router"),
    ("nft", "nftables", TEST, "loads the rules of kernel L4"),
    ("tcpdump", "tcpdump", TEST, "captures the packets of those networks"),
    ("pip3", "python3-pip", TEST, "installs the Consul client libraries for compatibility tests"),
    ("node", "nodejs", TEST, "runs the JavaScript Redis clients that the graph is tested with"),
    ("npm", "npm", TEST, "installs those clients"),
    ("wrk", "wrk", BOTH, "an independent HTTP load generator"),
    ("haproxy", "haproxy", BOTH, "a peer of the balancer, and its other baseline"),
    ("dig", "bind9-dnsutils", BOTH, "the standard DNS client for compatibility tests"),
    ("gdnsd", "gdnsd", BENCH, "the baseline for GeoDNS"),
    ("dnsperf", "dnsperf", BENCH, "an independent DNS load generator"),
    ("ngx_stream_module.so", "libnginx-mod-stream", BOTH, "an nginx module; a baseline for TCP proxying"),
    ("varnishd", "varnish", TEST, "the cache that links purges in tests"),
    ("chromium", "chromium", TEST, "the browser for web page tests"),
    ("chromedriver", "chromium-driver", TEST, "drives the browser in tests"),
    ("zoneinfo/Europe/Berlin", "tzdata", TEST, "time zones for statistics and pages"),
    ("zbarimg", "zbar-tools", TEST, "an independent reader of QR codes"),
    ("redis-server", "redis-server", BOTH, "the reference for the graph's RESP port, and its baseline"),
    ("redis-cli", "redis-tools", BOTH, "the standard Redis client for compatibility tests"),
    ("redis-benchmark", "redis-tools", BOTH, "an independent RESP load generator"),
    ("nats-server", "nats-server", BENCH, "a baseline for chat fan-out"),
    (
        "ngx_nchan_module.so",
        "libnginx-mod-nchan",
        BENCH,
        "an nginx module; the other baseline for chat fan-out",
    ),
    ("postgres", "postgresql", BOTH, "a storage backend, and the graph's baseline"),
    ("pgbouncer", "pgbouncer", TEST, "the connection pooler that the store is tested through"),
    ("patroni", "patroni", TEST, "fails the database over, with the registry as its Consul"),
    ("consul/base.py", "python3-consul", TEST, "Patroni's Consul client"),
    ("pgbackrest", "pgbackrest", TEST, "backs up and restores PostgreSQL"),
    ("strace", "strace", BENCH, "counts the store's fsync calls"),
    ("promtool", "prometheus", TEST, "validates the Prometheus alert rules"),
    ("prometheus-alertmanager", "prometheus-alertmanager", TEST, "receives the operator's alerts"),
    ("etcd", "etcd-server", BENCH, "the baseline for the registry cluster"),
];

/// Debian's directories for programs outside the usual PATH, for nginx modules, Python libraries and data.
const EXTRA_DIRS: &[&str] =
    &["/usr/sbin", "/sbin", "/usr/lib/nginx/modules", "/usr/lib/python3/dist-packages", "/usr/share"];

/// An installation in progress. [`Install::finish`] waits for it.
pub(crate) struct Install(Option<JoinHandle<Result<(), String>>>);

impl Install {
    /// Starts installing the missing programs of all stages.
    pub(crate) fn start() -> Install {
        let packages: Vec<_> = missing(BOTH).iter().map(|(_, package, ..)| *package).collect();
        Install((!packages.is_empty()).then(|| std::thread::spawn(move || install(&packages))))
    }

    /// Waits, then checks that `stage` has what it needs.
    pub(crate) fn finish(self, stage: Stage) -> Result<(), Failure> {
        let outcome = self.wait();
        let absent = missing(&[stage]);
        if absent.is_empty() {
            return Ok(());
        }
        let reason = outcome.err().unwrap_or_else(|| "the installed packages do not provide them".to_owned());
        Err(Failure::new(missing_message(&absent, &reason)))
    }

    /// Waits without checking; later stages report what they lack.
    pub(crate) fn wait(self) -> Result<(), String> {
        match self.0.map(JoinHandle::join) {
            None => Ok(()),
            Some(Ok(outcome)) => outcome,
            Some(Err(_)) => Err("the installation panicked".to_owned()),
        }
    }
}

/// The programs that one of `stages` needs and that are not installed.
fn missing(stages: &[Stage]) -> Vec<&'static RequiredProgram> {
    let needed = PROGRAMS.iter().filter(|(_, _, needed_by, _)| stages.iter().any(|s| needed_by.contains(s)));
    needed.filter(|(program, ..)| !is_installed(program)).collect()
}

fn missing_message(absent: &[&RequiredProgram], reason: &str) -> String {
    let mut text = format!("cannot install missing programs: {reason}");
    for (program, package, _, purpose) in absent {
        text.push_str(&format!("\n  {program} ({purpose}): apt-get install {package}"));
    }
    text
}

/// Searches PATH, [`EXTRA_DIRS`] and PostgreSQL's per-version directories.
fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let versions = Path::new("/usr/lib/postgresql").read_dir().into_iter().flatten().flatten();
    std::env::split_paths(&path)
        .chain(EXTRA_DIRS.iter().map(Into::into))
        .chain(versions.map(|version| version.path().join("bin")))
        .any(|dir| dir.join(program).is_file())
}

/// Installs conda-forge's `package` under the target directory unless it is there, and returns the path of `program`.
pub(crate) fn from_conda(program: &str, package: &str) -> Result<PathBuf, Failure> {
    let prefix = run::target_dir().join(program);
    let binary = prefix.join("bin").join(program);
    if !binary.exists() {
        let mut create = run::command("timeout");
        create.args([
            INSTALL_SECONDS_MAX,
            "micromamba",
            "create",
            "--yes",
            "--quiet",
            "--channel",
            "conda-forge",
        ]);
        run::checked(create.args([package, "--prefix"]).arg(prefix))?;
    }
    Ok(binary)
}

/// The S3 service for tests, which Debian lacks. `None` without micromamba: the tests then look in PATH, or skip.
pub(crate) fn seaweedfs() -> Result<Option<PathBuf>, Failure> {
    match std::env::var_os("SEAWALL_WEED") {
        Some(binary) => Ok(Some(binary.into())),
        None if is_installed("weed") || !is_installed("micromamba") => Ok(None),
        None => from_conda("weed", "seaweedfs=4.18").map(Some),
    }
}

/// Consul, for its command-line client. `None` without micromamba, as for [`seaweedfs`].
pub(crate) fn consul_cli() -> Result<Option<PathBuf>, Failure> {
    match std::env::var_os("SEAWALL_CONSUL_CLI") {
        Some(binary) => Ok(Some(binary.into())),
        None if is_installed("micromamba") => from_conda("consul", CONSUL_PACKAGE).map(Some),
        None => Ok(None),
    }
}

/// Installs `package` unless `program` is there, for a tool that only one command needs.
pub(crate) fn require(program: &str, package: &str) -> Result<(), Failure> {
    if is_installed(program) {
        return Ok(());
    }
    install(&[package])
        .map_err(|reason| Failure::new(format!("{program} is missing ({reason}): apt-get install {package}")))
}

fn install(packages: &[&str]) -> Result<(), String> {
    if std::fs::metadata("/proc/self").map(|metadata| metadata.uid()).ok() != Some(0) {
        return Err("only root may install packages".to_owned());
    }
    // Machines created from an image often have missing or stale package lists.
    if !has_package_lists() || apt_get("install", packages).is_err() {
        apt_get("update", &[])?;
        apt_get("install", packages)?;
    }
    Ok(())
}

fn has_package_lists() -> bool {
    let Ok(lists) = Path::new("/var/lib/apt/lists").read_dir() else { return false };
    lists.flatten().any(|entry| entry.file_name().to_string_lossy().contains("_Packages"))
}

fn apt_get(verb: &str, packages: &[&str]) -> Result<(), String> {
    let mut command = run::command("timeout");
    command.args([INSTALL_SECONDS_MAX, "apt-get", "-q", "-y"]).stdin(Stdio::null());
    // A freshly booted machine may be running its own upgrades.
    command.args(["-o", "DPkg::Lock::Timeout=120", verb]);
    if verb == "install" {
        command.arg("--no-install-recommends").args(packages);
    }
    // No prompts, and no services started: tests start their own on free ports.
    command.env("DEBIAN_FRONTEND", "noninteractive").env("RUNLEVEL", "1");
    let output = command.output().map_err(|e| format!("cannot run apt-get: {e}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let last = stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no reason given");
    Err(format!("`{}`: {}: {last}", run::display(&command), output.status))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_whether_program_is_installed() {
        assert!(is_installed("sh"));
        assert!(!is_installed("no-such-program-here"));
    }

    #[test]
    fn missing_program_message_names_package_and_purpose() {
        let text = missing_message(&[&PROGRAMS[0]], "only root may install packages");
        assert!(text.contains("only root") && text.contains("apt-get install nginx-light"), "{text}");
        assert!(text.contains("baseline"), "{text}");
    }

    #[test]
    fn waiting_without_installation_succeeds() {
        assert!(Install(None).wait().is_ok());
    }
}
