//! `seawall cluster add`.
//!
//! The new host's directory starts as a copy of the first host's, so it has the operator's later changes too. The
//! running hosts need no new file: they already trust the CA and share the Raft key, and they read the new token's
//! hash from the registry.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use http::Method;
use seawall_net::access::Token;
use seawall_operator::regions::topology;
use toml::Table;

use super::authority::Authority;
use super::directory::{self, ADMIN_TOKEN, Manifest, Staging};
use super::{Existing, Validity, host, init, names, prometheus, regions};
use crate::cmd::http::bearer_from_file;
use crate::cmd::peers::{self, PeerClient};
use crate::config::Config;
use crate::exit::Failure;

/// Longer than the 7 s that the registry waits for a leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
pub(crate) struct AddArgs {
    /// Name or IP address at which the other hosts reach the new one
    #[arg(value_parser = names::host)]
    host: String,
    /// The region that it joins, in a cluster with regions
    #[arg(long)]
    region: Option<String>,
    #[command(flatten)]
    existing: Existing,
    /// File with a token that may write the registry's shared tokens (default: DIR/admin.token)
    #[arg(long, value_name = "FILE")]
    token_file: Option<std::path::PathBuf>,
    /// Do not contact the cluster; each host then needs a new copy of its tokens.jsonl
    #[arg(long, conflicts_with = "token_file")]
    offline: bool,
    #[command(flatten)]
    validity: Validity,
}

pub(super) fn run(args: &AddArgs) -> Result<(), Failure> {
    let (dir, name) = (&args.existing.dir, &args.host);
    let _lock = directory::lock(dir)?;
    let mut manifest = Manifest::read(dir)?;
    let (old_hosts, old_topology) = (manifest.hosts.clone(), manifest.topology(dir)?);
    manifest.hosts.push(name.clone());
    let (topology, peers) = match (&old_topology, &args.region) {
        (Some(old), region) => regions::with_host(old, region.as_deref(), name, &manifest.domain)
            .map(|(topology, peers)| (Some(topology), peers))?,
        (None, None) => (None, manifest.hosts.clone()),
        (None, Some(_)) => return Err(Failure::Usage("this cluster was created without --regions".into())),
    };
    names::check(&peers)?;
    if dir.join(name).exists() {
        return Err(Failure::Failed(format!("{} exists; move it away first", dir.join(name).display())));
    }
    let authority = Authority::open(dir, args.validity.days)?;
    let staging = Staging::new(dir)?;
    let (model, new) = (dir.join(&peers[0]), staging.directory(name)?);
    copy_shared_files(&model, &new)?;
    host::write_certificates(&new, name, &manifest.domain, &authority)?;
    let token = host::write_own_token(&new, name, manifest.regions)?;
    let members = topology.iter().flat_map(|topology| topology.global_members());
    let members: Vec<_> =
        members.map(|member| format!("{}/{}", regions::GLOBAL_DIRECTORY, member.host)).collect();
    for (from, to) in old_hosts.iter().chain(&members).map(|old| (old, old)).chain([(&peers[0], name)]) {
        let known = directory::read(&dir.join(from).join(host::TOKENS))?;
        let file = staging.directory(to)?.join(host::TOKENS);
        directory::write(&file, format!("{}\n{}", known.trim_end(), token.to_line()))?;
    }
    let file = model.join(host::CONFIG);
    let shared = directory::read(&file)?.parse::<Table>();
    let mut shared = shared.map_err(|error| Failure::cannot_read(&file, error.message()))?;
    if let Some(topology) = &topology {
        regions::write_for_added_host(&staging, topology, &manifest, name, &mut shared)?;
    }
    let config = host::write_config(&new, &shared, name, &peers)?;
    prometheus::write(staging.path(), &manifest.hosts, &config, topology.as_ref())?;
    manifest.write(staging.path())?;
    if !args.offline {
        let token_file = args.token_file.clone().unwrap_or_else(|| dir.join(ADMIN_TOKEN));
        let port = config.registry.listen.port();
        for (hosts, port) in
            old_topology.as_ref().map_or_else(|| vec![(old_hosts, port)], regions::registries)
        {
            share(&token, &config, (&hosts, port), &token_file)?;
        }
    }
    staging.commit()?;

    super::warn_if_even(peers.len());
    println!("Wrote {}.", dir.join(name).display());
    if args.offline {
        println!(
            "First copy {} to each of the other hosts.\n",
            dir.join("HOST").join(host::TOKENS).display()
        );
    } else {
        println!("The running hosts accept its token.\n");
    }
    init::print_start_steps(dir, name, name);
    if let Some(topology) = &topology {
        regions::print_steps_for_added_host(topology, dir, name, args.offline);
    }
    Ok(())
}

/// Leaves out subdirectories, which may hold a host's data.
fn copy_shared_files(from: &Path, to: &Path) -> Result<(), Failure> {
    let own = [
        host::CONFIG,
        host::NODE_CERTIFICATE,
        host::BALANCER_CERTIFICATE,
        host::OWN_TOKEN,
        host::TOKENS,
        topology::FILE,
    ];
    for entry in fs::read_dir(from).map_err(|error| Failure::cannot_read(from, error))? {
        let entry = entry.map_err(|error| Failure::cannot_read(from, error))?;
        let (file, name) = (entry.path(), entry.file_name());
        if file.is_file() && !own.iter().any(|own| name == *own) {
            fs::copy(&file, to.join(name)).map_err(|error| Failure::cannot_read(&file, error))?;
        }
    }
    Ok(())
}

/// Stores the token's hash in the registry, through the first of `hosts` that accepts it.
fn share(
    token: &Token,
    config: &Config,
    (hosts, port): (&[String], u16),
    token_file: &Path,
) -> Result<(), Failure> {
    let admin = bearer_from_file(token_file)?;
    let path = format!("/v1/kv/{}{}", seawall_cluster::tokens::PREFIX, token.sha256);
    let put = async |client: &PeerClient, host: &str| {
        let addr = SocketAddr::new(client.resolve(host).await?[0], port);
        let response = client.call(addr, (Method::PUT, &path), Some(&admin), token.to_line().into()).await?;
        peers::success(response).map_err(|error| format!("{host}: {error}"))
    };
    peers::run(config, REQUEST_TIMEOUT, async |client| {
        let mut errors = Vec::new();
        for host in hosts {
            match put(client, host).await {
                Ok(_) => return Ok(()),
                Err(error) => errors.push(error),
            }
        }
        Err(Failure::Failed(format!(
            "cannot store the new host's token in the registry, so nothing was written; start the cluster, or pass \
             --offline\n  {}",
            errors.join("\n  ")
        )))
    })?
}
