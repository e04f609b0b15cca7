//! `seawall cluster init|add|renew`: writes and maintains the directory from which a cluster's hosts are installed.
//!
//! ```text
//! DIR/            stays with the operator: the CA's key, the admin token, the list of hosts
//! DIR/HOST/       is copied to that host: its configuration, certificates and secrets
//! ```

mod add;
mod authority;
mod database;
mod directory;
mod host;
mod init;
mod names;
mod prometheus;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};

use self::authority::Authority;
use self::directory::{Manifest, Staging};
use crate::exit::Failure;

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Write a directory for each host, with its configuration, certificates from a new CA, and tokens
    #[command(after_help = "  seawall cluster init --out cluster --domain example.org \\\n    \
        --postgres 'postgres://seawall@db.example.org/seawall?sslmode=verify-full&sslrootcert=db-ca.pem' \\\n    \
        sw1.example.org sw2.example.org sw3.example.org")]
    Init(init::InitArgs),
    /// Write the directory of one more host, and make the running hosts accept its token
    Add(add::AddArgs),
    /// Issue new certificates from the cluster's CA
    Renew(RenewArgs),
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
    }
    .map(|()| ExitCode::SUCCESS)
}

fn renew(args: &RenewArgs) -> Result<(), Failure> {
    let dir = &args.existing.dir;
    let _lock = directory::lock(dir)?;
    let manifest = Manifest::read(dir)?;
    let hosts = if args.hosts.is_empty() { &manifest.hosts } else { &args.hosts };
    if let Some(unknown) = hosts.iter().find(|host| !manifest.hosts.contains(host)) {
        let known = manifest.hosts.join(", ");
        return Err(Failure::Usage(format!("{unknown} is not a host of this cluster; it has {known}")));
    }
    let authority = Authority::open(dir, args.validity.days)?;
    let staging = Staging::new(dir)?;
    for host in hosts {
        host::write_certificates(&staging.directory(host)?, host, &manifest.domain, &authority)?;
    }
    staging.commit()?;
    println!(
        "Issued certificates for {}, valid until {}.\n\n\
         Copy {} and {} from {} to each host. A running process loads them within seconds.",
        hosts.join(", "),
        authority.expiry_date(),
        host::NODE_CERTIFICATE,
        host::BALANCER_CERTIFICATE,
        dir.join("HOST").display(),
    );
    Ok(())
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
