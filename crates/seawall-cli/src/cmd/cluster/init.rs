//! `seawall cluster init`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use seawall_net::tls::PEER_NAME;
use toml::Table;

use super::authority::{Authority, CA_CERTIFICATE};
use super::database::Databases;
use super::directory::{self, ADMIN_TOKEN, METRICS_TOKEN, Manifest, Staging};
use super::patroni::{self, Patroni};
use super::{Validity, host, names, prometheus, random_hex};
use crate::exit::Failure;

const TEMPLATE: &str = include_str!("template.toml");
// A symbolic link to the packages' unit: `cargo package` includes only files inside the crate.
const UNIT: &str = include_str!("seawall.service");

#[derive(Args)]
pub(crate) struct InitArgs {
    /// Names or IP addresses at which the hosts reach each other; three tolerate one failure
    #[arg(value_name = "HOST", required = true, value_parser = names::host)]
    hosts: Vec<String>,
    /// Directory to create; it must not exist, or be empty
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The database of all hosts; without a password in it, PGPASSWORD is used
    #[arg(long, value_name = "URL", required_unless_present = "patroni")]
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
    /// A Redis server, as a shared cache for links
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// The CA of the Redis server's certificate (default: the system's roots)
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_ca_file: Option<PathBuf>,
    /// The balancers serve links.DOMAIN, chat.DOMAIN, feed.DOMAIN, graph.DOMAIN, registry.DOMAIN and operator.DOMAIN
    #[arg(long, value_parser = names::domain)]
    domain: String,
    #[command(flatten)]
    validity: Validity,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    names::check(&args.hosts)?;
    let mut databases = Databases::default();
    let invalid = |flag| move |error| Failure::Usage(format!("{flag}: {error}"));
    match &args.postgres {
        Some(url) => {
            databases.add_postgres(url, std::env::var("PGPASSWORD").ok()).map_err(invalid("--postgres"))?
        }
        None => patroni::check_hosts(&args.patroni)?,
    }
    if let Some(url) = &args.backup_url {
        databases.keys.push(("backup.url", backup_url(url)?));
    }
    if let Some(url) = &args.redis {
        databases.add_redis(url, args.redis_ca_file.as_deref()).map_err(invalid("--redis"))?;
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
    let written = write(args, &mut databases);
    if written.is_err() && is_new {
        // The first error is the one to report.
        drop(fs::remove_dir(&args.out));
    }
    let expiry = written?;
    databases.warnings.iter().for_each(|warning| eprintln!("seawall: warning: {warning}"));
    super::warn_if_even(args.hosts.len());
    print_next_steps(args, &expiry);
    Ok(())
}

/// Returns the date on which the certificates expire.
fn write(args: &InitArgs, databases: &mut Databases) -> Result<String, Failure> {
    let InitArgs { hosts, domain, .. } = args;
    let staging = Staging::new(&args.out)?;
    let root = staging.path();
    let authority = Authority::create(root, args.validity.days)?;
    let manifest = Manifest { domain: domain.clone(), hosts: hosts.clone(), patroni: args.patroni.clone() };
    manifest.write(root)?;

    let mut tokens = host::write_token(&root.join(ADMIN_TOKEN), "admin", &["all:admin"])?.to_line();
    tokens += &host::write_token(&root.join(METRICS_TOKEN), "metrics", &["all:metrics"])?.to_line();
    for name in hosts {
        tokens += &host::write_own_token(&staging.directory(name)?, name)?.to_line();
    }
    if !args.patroni.is_empty() {
        let (bin_dir, backup_url) = (&args.postgres_bin_dir, args.backup_url.as_deref());
        tokens += &Patroni { manifest: &manifest, bin_dir, backup_url }
            .write(root, &authority, databases)?
            .to_line();
    }
    let template = TEMPLATE.replace("{domain}", domain).replace("{peer_name}", PEER_NAME);
    let mut shared: Table = template.parse().map_err(Failure::internal)?;
    for (key, value) in &databases.keys {
        host::set(&mut shared, key, value.as_str())?;
    }
    let mut secrets = databases.files.clone();
    secrets.insert(host::TOKENS.into(), tokens.into());
    secrets.insert("raft.key".into(), (random_hex()? + "\n").into());
    secrets.insert("ticket.key".into(), (random_hex()? + "\n").into());

    for name in hosts {
        let dir = root.join(name);
        secrets.iter().try_for_each(|(file, contents)| directory::write(&dir.join(file), contents))?;
        directory::write_public(&dir.join(CA_CERTIFICATE), authority.certificate())?;
        directory::write_public(&dir.join("seawall.service"), UNIT)?;
        host::write_certificates(&dir, name, domain, &authority)?;
        let config = host::write_config(&dir, &shared, name, hosts)?;
        if *name == hosts[0] {
            prometheus::write(root, hosts, &config)?;
        }
    }
    staging.commit().map(|()| authority.expiry_date())
}

/// Every host gets the same text, so a path must not depend on a working directory.
fn backup_url(text: &str) -> Result<String, Failure> {
    let is_valid = match text.strip_prefix("s3://") {
        Some(location) => {
            !location.is_empty() && !location.starts_with('/') && !location.contains(['@', '?'])
        }
        None => text.starts_with('/'),
    };
    // The value is not repeated, because it may hold credentials.
    let advice = "--backup-url: use s3://BUCKET/PREFIX without credentials, or an absolute path";
    is_valid.then(|| text.to_owned()).ok_or_else(|| Failure::Usage(advice.to_owned()))
}

fn print_next_steps(InitArgs { hosts, out, domain, patroni, backup_url, .. }: &InitArgs, expiry: &str) {
    let public = names::PUBLIC.map(|system| format!("{system}.{domain}")).join(", ");
    println!("Wrote {} for {}.\n", out.display(), hosts.join(", "));
    if !patroni.is_empty() {
        println!(
            "On each of {}, copy {} to /etc/patroni, owned by postgres, and start Patroni.\n\
             It creates the database once Seawall's hosts are up.",
            patroni.join(", "),
            out.join(patroni::DIRECTORY).join("HOST").display(),
        );
        if backup_url.is_some() {
            println!(
                "Then run there, or WAL fills the disk: seawall backup setup --config /etc/patroni/backup.toml"
            );
        }
        println!();
    }
    print_start_steps(out, "HOST", &hosts[0]);
    println!(
        "4. Point these names at the hosts, which serve them on port 8443:\n     {public}\n\n\
         The console is at https://operator.{domain}:8443/.\n\
         Clients trust {ca}, and {token} has every scope.\n\
         Keep {dir} private and backed up: it holds the CA's key.\n\
         Before {expiry}, run: seawall cluster renew --dir {dir}",
        ca = out.join(CA_CERTIFICATE).display(),
        token = out.join(ADMIN_TOKEN).display(),
        dir = out.display(),
    );
}

/// How to start `host`, and to check the result with the configuration of `any_host`.
pub(super) fn print_start_steps(dir: &Path, host: &str, any_host: &str) {
    println!(
        "1. Copy {} to /etc/seawall on {host}.\n\
         2. Start it there, with the seawall.service in that directory or with:\n     \
              seawall up --config /etc/seawall/seawall.toml --data /var/lib/seawall\n\
         3. Check the cluster:\n     \
              seawall status --config {}",
        dir.join(host).display(),
        dir.join(any_host).join(host::CONFIG).display(),
    );
}
