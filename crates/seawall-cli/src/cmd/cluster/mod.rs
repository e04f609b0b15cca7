//! `seawall cluster init|add|renew`: writes and maintains the directory from which a cluster's hosts are installed.
//!
//! ```text
//! DIR/               stays with the operator: the CA's key, the admin token, the list of hosts
//! DIR/HOST/          is copied to that host: its configuration, certificates and secrets
//! DIR/patroni/HOST/  is copied to that database host
//! DIR/global/HOST/   is copied to that member of the global registry, with regions
//! ```

mod add;
mod authority;
mod database;
mod directory;
mod host;
mod init;
mod names;
mod new_cluster;
mod patroni;
mod prometheus;
mod regions;
pub(crate) mod restore;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use seawall_net::random;

use self::authority::Authority;
use self::directory::{Manifest, Staging};
pub(crate) use self::patroni::Api as PatroniApi;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Write a directory for each host, with its configuration, certificates from a new CA, and tokens
    #[command(after_help = "  seawall cluster init --out cluster --domain example.org \\\n    \
        --postgres 'postgres://seawall@db.example.org/seawall?sslmode=verify-full&sslrootcert=db-ca.pem' \\\n    \
        sw1.example.org sw2.example.org sw3.example.org\n  \
        seawall cluster init --out cluster --domain example.org --regions regions.toml")]
    Init(Box<init::InitArgs>),
    /// Write the directory of one more host, and make the running hosts accept its token
    Add(add::AddArgs),
    /// Issue new certificates from the cluster's CA
    Renew(RenewArgs),
    /// Restore this host's part of a lost cluster: PostgreSQL, the registry, or both
    ///
    /// Run it as root on every host, with the same options, before you start any. If interrupted, run it again.
    #[command(after_help = "  seawall cluster restore --until 2026-11-20T14:03:07Z")]
    Restore(restore::RestoreArgs),
}

#[derive(Args)]
pub(crate) struct RenewArgs {
    /// Hosts whose certificates to renew (default: all)
    #[arg(value_name = "HOST", value_parser = names::host)]
    hosts: Vec<String>,
    #[command(flatten)]
    existing: Existing,
    #[command(flatten)]
    validity: Validity,
}

#[derive(Args)]
struct Existing {
    /// The directory that `seawall cluster init` wrote
    #[arg(long, alias = "out", value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

#[derive(Args)]
struct Validity {
    /// Days until the certificates expire; Apple's clients refuse more than 825
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=824))]
    days: u32,
}

pub(crate) fn run(verb: Verb) -> Result<ExitCode, Failure> {
    match verb {
        Verb::Init(args) => init::run(&args),
        Verb::Add(args) => add::run(&args),
        Verb::Renew(args) => renew(&args),
        Verb::Restore(args) => restore::run(&args),
    }
    .map(|()| ExitCode::SUCCESS)
}

fn renew(args: &RenewArgs) -> Result<(), Failure> {
    let dir = &args.existing.dir;
    let _lock = directory::lock(dir)?;
    let manifest = Manifest::read(dir)?;
    let members = manifest.topology(dir)?.map(|topology| topology.global_members()).unwrap_or_default();
    let members: Vec<String> = members.into_iter().map(|member| member.host).collect();
    let mut known = manifest.hosts.clone();
    for host in manifest.patroni.iter().chain(&members) {
        known.extend((!known.contains(host)).then(|| host.clone()));
    }
    if let Some(unknown) = args.hosts.iter().find(|host| !known.contains(host)) {
        let known = known.join(", ");
        return Err(Failure::Usage(format!("{unknown} is not a host of this cluster; it has {known}")));
    }
    let [hosts, database_hosts, members] = [&manifest.hosts, &manifest.patroni, &members].map(|all| {
        all.iter()
            .filter(|host| args.hosts.is_empty() || args.hosts.contains(host))
            .cloned()
            .collect::<Vec<_>>()
    });
    let authority = Authority::open(dir, args.validity.days)?;
    let staging = Staging::new(dir)?;
    for host in &hosts {
        host::write_certificates(&staging.directory(host)?, host, &manifest.domain, &authority)?;
    }
    for host in &database_hosts {
        patroni::write_certificate(staging.path(), host, &authority)?;
    }
    for host in &members {
        let dir = staging.directory(&format!("{}/{host}", regions::GLOBAL_DIRECTORY))?;
        host::write_node_certificate(&dir, host, &authority)?;
    }
    staging.commit()?;
    if !hosts.is_empty() {
        println!(
            "Issued certificates for {}, valid until {}.\n\n\
             Copy {} and {} from {} to each host. A running process loads them within seconds.",
            hosts.join(", "),
            authority.expiry_date(),
            host::NODE_CERTIFICATE,
            host::BALANCER_CERTIFICATE,
            dir.join("HOST").display(),
        );
    }
    if !database_hosts.is_empty() {
        println!(
            "Issued database certificates for {}, valid until {}.\n\n\
             Copy {} to /etc/patroni on each of them, and run: systemctl reload {}",
            database_hosts.join(", "),
            authority.expiry_date(),
            dir.join(patroni::DIRECTORY).join("HOST").join(patroni::CERTIFICATE).display(),
            if manifest.regions { "'patroni@*'" } else { "patroni" },
        );
    }
    if !members.is_empty() {
        println!(
            "Issued the global registry's certificates for {}.\n\nCopy {} to /etc/seawall-global on each of them.",
            members.join(", "),
            dir.join(regions::GLOBAL_DIRECTORY).join("HOST").join(host::NODE_CERTIFICATE).display(),
        );
    }
    Ok(())
}

/// 256 random bits in hexadecimal, which needs no quoting in a URL, in YAML or in SQL.
fn random_hex() -> Result<String, Failure> {
    let bytes = random::bytes::<32>().map_err(|error| Failure::Failed(error.to_string()))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
}

/// Raft needs a majority, so an even number of voters tolerates no more failures than one voter fewer.
fn warn_if_even(hosts: usize) {
    if hosts.is_multiple_of(2) {
        eprintln!(
            "seawall: warning: {hosts} hosts tolerate no more failures than {} ({}); use an odd number",
            hosts - 1,
            (hosts - 1) / 2
        );
    }
}
