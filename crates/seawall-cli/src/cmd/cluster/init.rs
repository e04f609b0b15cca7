//! `seawall cluster init`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use seawall_deploy::authority::{Authority, CA_CERTIFICATE};
use seawall_deploy::database::Databases;
use seawall_deploy::directory::{self, ADMIN_TOKEN, Manifest, Staging};
use seawall_deploy::{PostgresOptions, acme, host, names, patroni, prometheus, random_hex, regions};
use seawall_operator::regions::topology::Topology;

use super::Validity;
use super::apply::settings;
use crate::config::Config;
use crate::config::sharded::FILES_URL_KEYS;
use crate::exit::Failure;

#[derive(Args)]
pub(crate) struct InitArgs {
    /// Names or IP addresses at which the hosts reach each other; three tolerate one failure
    #[arg(value_name = "HOST", required_unless_present = "regions", value_parser = names::host)]
    hosts: Vec<String>,
    /// Instead of hosts: a file that lists regions, each with its hosts and database hosts
    #[arg(long, value_name = "FILE", conflicts_with_all = ["hosts", "postgres", "patroni", "redis"])]
    regions: Option<PathBuf>,
    /// Directory to create; it must not exist, or be empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The database of all hosts; without a password in it, PGPASSWORD is used
    #[arg(long, value_name = "URL", required_unless_present_any = ["patroni", "regions"])]
    postgres: Option<String>,
    /// Instead of --postgres: three or more hosts on which Patroni runs the database, with automatic failover
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = names::host, conflicts_with = "postgres")]
    patroni: Vec<String>,
    /// Where PostgreSQL's programs are on those hosts
    #[arg(long, value_name = "DIR", default_value = "/usr/lib/postgresql/15/bin", value_parser = patroni::bin_dir,
        conflicts_with = "postgres")]
    postgres_bin_dir: String,
    /// Where backups go: s3://BUCKET/PREFIX, or a directory that all hosts share
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,
    /// Where attachments and pictures go: s3://BUCKET/PREFIX, or a directory that all hosts share
    #[arg(long, value_name = "URL")]
    files_url: Option<String>,
    /// A Redis server, as a shared cache for links
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// The CA of the Redis server's certificate (default: the system's roots)
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_ca_file: Option<PathBuf>,
    /// The balancers serve links.DOMAIN, chat.DOMAIN, feed.DOMAIN, graph.DOMAIN, registry.DOMAIN and operator.DOMAIN
    #[arg(long, value_parser = names::domain)]
    domain: String,
    /// Serve those names on port 443 with certificates from Let's Encrypt, whose terms of service you thereby accept
    #[arg(long)]
    acme: bool,
    /// The contact address of the ACME account
    #[arg(long, value_name = "ADDRESS", requires = "acme")]
    acme_email: Option<String>,
    #[command(flatten)]
    validity: Validity,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    let topology = args.regions.as_deref().map(|file| regions::read(file, &args.domain)).transpose()?;
    let mut databases = Databases::default();
    let invalid = |flag| move |error| Failure::Usage(format!("{flag}: {error}"));
    names::check(&args.hosts)?;
    match &args.postgres {
        Some(url) => {
            databases.add_postgres(url, std::env::var("PGPASSWORD").ok()).map_err(invalid("--postgres"))?
        }
        None if topology.is_some() => {}
        None => patroni::check_hosts(&args.patroni)?,
    }
    if let Some(url) = &args.backup_url {
        databases.keys.push(("backup.url", shared_url("--backup-url", url)?));
    }
    if let Some(url) = &args.files_url {
        let url = shared_url("--files-url", url)?;
        databases.keys.extend(FILES_URL_KEYS.iter().map(|key| (key.as_str(), url.clone())));
    }
    if let Some(url) = &args.redis {
        databases.add_redis(url, args.redis_ca_file.as_deref()).map_err(invalid("--redis"))?;
    }
    if args.acme {
        databases.keys.extend(acme::keys(&args.domain, args.acme_email.as_deref(), topology.as_ref())?);
        databases.files.insert(acme::KEY_FILE.to_owned(), (random_hex()? + "\n").into_bytes());
    }
    let is_new = !args.out.exists();
    directory::create(&args.out)?;
    let _lock = directory::lock(&args.out)?;
    if fs::read_dir(&args.out).map_err(|error| Failure::cannot_read(&args.out, error))?.next().is_some() {
        return Err(Failure::Failed(format!(
            "{} is not empty; choose another directory, or use `seawall cluster add` or `seawall cluster renew`",
            args.out.display()
        )));
    }
    let written = write(args, topology.as_ref(), &mut databases);
    if written.is_err() && is_new {
        // The first error is the one to report.
        drop(fs::remove_dir(&args.out));
    }
    let expiry = written?;
    databases.warnings.iter().for_each(|warning| eprintln!("seawall: warning: {warning}"));
    match &topology {
        Some(topology) => print_region_steps(topology, &args.out),
        None => print_next_steps(args),
    }
    if args.acme {
        println!("Do step 2 first: the hosts order certificates as soon as they start.\n");
    }
    if args.files_url.is_none() && (topology.is_some() || args.hosts.len() > 1) {
        println!(
            "Uploads are refused until chat.files.url and feed.files.url name a bucket or a directory that all hosts share.\n\
             --files-url sets both.\n"
        );
    }
    println!(
        "The console is at https://operator.{domain}{port}/.\n\
         {clients} trust {ca}, and {token} has every scope.\n\
         Keep {dir} private and backed up: it holds the CA's key.\n\
         Certificates renew themselves. Before {expiry}, run: seawall cluster rotate ca --dir {dir}",
        domain = args.domain,
        port = if args.acme { "" } else { ":8443" },
        clients = if args.acme { "Clients of the hosts' other ports" } else { "Clients" },
        ca = args.out.join(CA_CERTIFICATE).display(),
        token = args.out.join(ADMIN_TOKEN).display(),
        dir = args.out.display(),
    );
    Ok(())
}

/// Returns the date on which the CA expires.
fn write(args: &InitArgs, topology: Option<&Topology>, databases: &mut Databases) -> Result<String, Failure> {
    let staging = Staging::new(&args.out)?;
    let root = staging.path();
    let authority = Authority::create(root, args.validity.lifetime())?;
    let (hosts, patroni) =
        topology.map_or_else(|| (args.hosts.clone(), args.patroni.clone()), regions::all_hosts);
    let manifest = Manifest {
        domain: args.domain.clone(),
        hosts,
        patroni,
        regions: topology.is_some(),
        removed: Vec::new(),
    };
    manifest.write(root)?;
    directory::write(&root.join(settings::FILE), settings::TEMPLATE)?;

    let options = PostgresOptions { bin_dir: &args.postgres_bin_dir, backup_url: args.backup_url.as_deref() };
    seawall_deploy::write_cluster(root, &authority, &manifest, topology, options, databases)?;
    let config = check(root, &manifest, topology)?;
    prometheus::write(root, &manifest.hosts, &super::metrics_ports(&config), topology)?;

    staging.commit()?;
    Ok(authority.expiry_date())
}

/// Checks that `seawall up` would accept each host's directory. Returns one host's configuration.
fn check(root: &Path, manifest: &Manifest, topology: Option<&Topology>) -> Result<Config, Failure> {
    let load = |dir: PathBuf| Config::load_for_other_host(&dir.join(host::CONFIG));
    for member in topology.map(Topology::global_members).unwrap_or_default() {
        load(root.join(regions::GLOBAL_DIRECTORY).join(&member.host))?;
    }

    let mut config = None;
    for name in &manifest.hosts {
        config = Some(load(root.join(name))?);
    }
    config.ok_or_else(|| Failure::internal("a cluster without hosts"))
}

/// Every host gets the same text, so a path must not depend on a working directory.
fn shared_url(flag: &str, text: &str) -> Result<toml::Value, Failure> {
    let is_valid = match text.strip_prefix("s3://") {
        Some(location) => {
            !location.is_empty() && !location.starts_with('/') && !location.contains(['@', '?'])
        }
        None => text.starts_with('/'),
    };
    // The value is not repeated, because it may hold credentials.
    let advice = format!("{flag}: use s3://BUCKET/PREFIX without credentials, or an absolute path");
    is_valid.then(|| text.into()).ok_or(Failure::Usage(advice))
}

fn print_next_steps(InitArgs { hosts, out, domain, acme, .. }: &InitArgs) {
    super::warn_if_even(hosts.len());
    let public = names::PUBLIC.map(|system| format!("{system}.{domain}")).join(", ");
    println!("Wrote {} for {}.\n", out.display(), hosts.join(", "));
    print_first_step(out);
    let port = if *acme { acme::HTTPS_PORT } else { 8443 };
    println!("2. Point these names at the hosts, which serve them on port {port}:\n     {public}\n");
}

fn print_region_steps(topology: &Topology, out: &Path) {
    regions::warnings(topology).iter().for_each(|warning| eprintln!("seawall: warning: {warning}"));
    let regions: Vec<&str> = topology.regions.iter().map(|region| region.name.as_str()).collect();
    println!("Wrote {} for the regions {}.\n", out.display(), regions.join(", "));
    print_first_step(out);
    println!(
        "2. Add the records in {} to your DNS. They delegate the public names to GeoDNS, on port 53.\n\
         3. Run `seawall region status` until every standby is running.\n",
        out.join(regions::geodns::DELEGATION).display()
    );
}

fn print_first_step(dir: &Path) {
    println!(
        "1. Put any settings of your own into {}, and install the hosts over ssh:\n     \
         seawall cluster apply --dir {}",
        dir.join(settings::FILE).display(),
        dir.display(),
    );
}
