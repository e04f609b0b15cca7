//! `seawall cluster renew`.

use std::path::Path;

use clap::Args;
use seawall_deploy::authority::Authority;
use seawall_deploy::directory::{self, Manifest, Staging};
use seawall_deploy::{host, names, patroni, regions};

use super::{Existing, Validity};
use crate::exit::Failure;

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

pub(super) fn run(args: &RenewArgs) -> Result<(), Failure> {
    let dir = &args.existing.dir;
    let _lock = directory::lock(dir)?;
    // Its error explains a wrong directory.
    Manifest::read(dir)?;
    let authority = Authority::open(dir, args.validity.lifetime())?;
    issue(dir, &args.hosts, &authority)?;

    let end = authority.expiry_date();
    if authority.allows_renewal() {
        println!("Issued certificates that renew themselves until {end}.");
    } else {
        println!(
            "Issued certificates, valid until {end}. After `seawall cluster rotate ca` they renew themselves."
        );
    }
    println!(
        "Send them with `seawall cluster apply --dir {}`, or copy each host's .pem files and reload Patroni.",
        dir.display()
    );
    Ok(())
}

/// Replaces the certificates of `hosts` in `dir`, or those of all hosts if it is empty.
pub(super) fn issue(dir: &Path, hosts: &[String], authority: &Authority) -> Result<(), Failure> {
    let manifest = Manifest::read(dir)?;
    let members = manifest.topology(dir)?.map(|topology| topology.global_members()).unwrap_or_default();
    let members: Vec<String> = members.into_iter().map(|member| member.host).collect();

    let mut known = [&manifest.hosts[..], &manifest.patroni, &members].concat();
    known.sort();
    known.dedup();
    if let Some(unknown) = hosts.iter().find(|host| !known.contains(host)) {
        let known = known.join(", ");
        return Err(Failure::Usage(format!("{unknown} is not a host of this cluster; it has {known}")));
    }

    let is_chosen = |host: &&String| hosts.is_empty() || hosts.contains(host);
    let staging = Staging::new(dir)?;
    for host in manifest.hosts.iter().filter(is_chosen) {
        host::write_certificates(&staging.directory(host)?, host, &manifest.domain, authority)?;
    }
    for host in manifest.patroni.iter().filter(is_chosen) {
        patroni::write_certificate(staging.path(), host, authority)?;
    }
    for host in members.iter().filter(is_chosen) {
        let dir = staging.directory(&format!("{}/{host}", regions::GLOBAL_DIRECTORY))?;
        host::write_node_certificate(&dir, host, authority)?;
    }
    Ok(staging.commit()?)
}
