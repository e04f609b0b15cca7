//! `seawall cluster init`.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use seawall_net::random;
use seawall_net::tls::PEER_NAME;
use toml::Table;

use super::authority::{Authority, CA_CERTIFICATE};
use super::database::Databases;
use super::directory::{self, ADMIN_TOKEN, METRICS_TOKEN, Manifest, Staging};
use super::{Validity, host, names, prometheus};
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
    #[arg(long, value_name = "URL")]
    postgres: String,
    /// A Redis server, as a shared cache for links
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
    /// The CA of the Redis server's certificate (default: the system's roots)
    #[arg(long, value_name = "FILE", requires = "redis")]
    redis_ca_file: Option<PathBuf>,
    /// The balancers serve links.DOMAIN, chat.DOMAIN, feed.DOMAIN, graph.DOMAIN and registry.DOMAIN
    #[arg(long, value_parser = names::domain)]
    domain: String,
    #[command(flatten)]
    validity: Validity,
}

pub(super) fn run(args: &InitArgs) -> Result<(), Failure> {
    names::check(&args.hosts)?;
    let mut databases = Databases::default();
    let invalid = |flag| move |error| Failure::Usage(format!("{flag}: {error}"));
    databases
        .add_postgres(&args.postgres, std::env::var("PGPASSWORD").ok())
        .map_err(invalid("--postgres"))?;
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
    let written = write(args, &databases);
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
fn write(args: &InitArgs, databases: &Databases) -> Result<String, Failure> {
    let InitArgs { hosts, domain, .. } = args;
    let staging = Staging::new(&args.out)?;
    let root = staging.path();
    let authority = Authority::create(root, args.validity.days)?;
    Manifest { domain: domain.clone(), hosts: hosts.clone() }.write(root)?;

    let mut tokens = host::write_token(&root.join(ADMIN_TOKEN), "admin", &["all:admin"])?.to_line();
    tokens += &host::write_token(&root.join(METRICS_TOKEN), "metrics", &["all:metrics"])?.to_line();
    for name in hosts {
        tokens += &host::write_own_token(&staging.directory(name)?, name)?.to_line();
    }
    let template = TEMPLATE.replace("{domain}", domain).replace("{peer_name}", PEER_NAME);
    let mut shared: Table = template.parse().map_err(Failure::internal)?;
    for (key, value) in &databases.keys {
        host::set(&mut shared, key, value.as_str())?;
    }
    let mut secrets = databases.files.clone();
    secrets.insert(host::TOKENS.into(), tokens.into());
    secrets.insert("raft.key".into(), random_key()?.into());
    secrets.insert("ticket.key".into(), random_key()?.into());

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

/// 256 bits in hexadecimal, as a line.
fn random_key() -> Result<String, Failure> {
    let bytes = random::bytes::<32>().map_err(|error| Failure::Failed(error.to_string()))?;
    Ok(bytes.iter().map(|byte| format!("{byte:02x}")).chain(["\n".to_owned()]).collect())
}

fn print_next_steps(InitArgs { hosts, out, domain, .. }: &InitArgs, expiry: &str) {
    let public = names::PUBLIC.map(|system| format!("{system}.{domain}")).join(", ");
    println!("Wrote {} for {}.\n", out.display(), hosts.join(", "));
    print_start_steps(out, "HOST", &hosts[0]);
    println!(
        "4. Point these names at the hosts, which serve them on port 8443:\n     {public}\n\n\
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
