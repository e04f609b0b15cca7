//! The directories of the database hosts, on which Patroni runs PostgreSQL with the cluster's registry as its Consul.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use seawall_net::access::Token;
use seawall_net::resolve::with_port;
use toml::Table;

use super::authority::{Authority, CA_CERTIFICATE};
use super::database::Databases;
use super::directory::{self, Manifest};
use super::{host, names};
use crate::config::Config;
use crate::exit::Failure;

const TEMPLATE: &str = include_str!("patroni.yml");

/// In the operator's directory: the parent of the database hosts' directories, and `USER:PASSWORD` for the REST API.
pub(super) const DIRECTORY: &str = "patroni";
const CREDENTIALS: &str = "patroni.credentials";
pub(super) const CERTIFICATE: &str = "server.pem";

const NAMESPACE: &str = "patroni";
const SCOPE: &str = "seawall";
const DATA_DIR: &str = "/var/lib/postgresql/seawall";
const PORT: u16 = 5432;
const API_PORT: u16 = 8008;
const API_USER: &str = "patroni";
/// Enough for nine hosts with the default `store.connections_max`.
const CONNECTIONS_MIN: usize = 200;
/// A primary, and two standbys so that one is left to confirm commits after a failover.
const HOSTS_MIN: usize = 3;
/// A member's name is its `application_name`, which PostgreSQL truncates to this length.
const NAME_LEN_MAX: usize = 63;

/// What `seawall backup setup` expects of a server, and the way back from the archive for a standby that fell behind.
const ARCHIVE: &str = r#"        archive_mode: "on"
        archive_command: "{pgbackrest} archive-push %p"
        archive_timeout: 60
      recovery_conf:
        restore_command: '{pgbackrest} archive-get %f "%p"'
"#;
const PGBACKREST: &str = "pgbackrest --config=/var/lib/pgbackrest/seawall/pgbackrest.conf --stanza=seawall";

/// How to reach the REST API of a cluster's Patroni.
pub(crate) struct Api {
    /// `https://HOST:PORT` of each member.
    pub(crate) urls: Vec<String>,
    pub(crate) ca_file: PathBuf,
    pub(crate) credentials_file: PathBuf,
}

impl Api {
    /// Of the cluster that `seawall cluster init` wrote to `dir`.
    pub(crate) fn of_cluster(dir: &Path) -> Result<Api, Failure> {
        let hosts = Manifest::read(dir)?.patroni;
        if hosts.is_empty() {
            return Err(Failure::Usage(
                "this cluster was created without --patroni; pass Patroni's --addr".into(),
            ));
        }
        Ok(Api {
            urls: hosts.iter().map(|host| format!("https://{}", with_port(host, API_PORT))).collect(),
            ca_file: dir.join(CA_CERTIFICATE),
            credentials_file: dir.join(CREDENTIALS),
        })
    }
}

/// It becomes part of a command line.
pub(super) fn bin_dir(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    (text.starts_with('/') && is_plain)
        .then(|| text.trim_end_matches('/').to_owned())
        .ok_or_else(|| "use an absolute path without spaces or quotes".to_owned())
}

pub(super) fn check_hosts(hosts: &[String]) -> Result<(), Failure> {
    if hosts.len() < HOSTS_MIN {
        return Err(Failure::Usage(format!(
            "--patroni needs at least {HOSTS_MIN} hosts, separated by commas, because commits need a standby after a failover too"
        )));
    }
    if let Some(long) = hosts.iter().find(|host| host.len() > NAME_LEN_MAX) {
        return Err(Failure::Usage(format!("--patroni: {long} is longer than {NAME_LEN_MAX} characters")));
    }
    names::check(hosts)
}

/// The database hosts of a new cluster.
pub(super) struct Patroni<'a> {
    pub(super) manifest: &'a Manifest,
    pub(super) bin_dir: &'a str,
    pub(super) backup_url: Option<&'a str>,
}

impl Patroni<'_> {
    /// Writes their directories under `root`, and points `databases` at them. Returns their registry token.
    pub(super) fn write(
        &self,
        root: &Path,
        authority: &Authority,
        databases: &mut Databases,
    ) -> Result<Token, Failure> {
        let Manifest { hosts: registries, patroni: hosts, .. } = self.manifest;
        let scope = format!("registry:write:key:{NAMESPACE}/{SCOPE}/").parse().map_err(Failure::Internal)?;
        let (secret, token) = Token::generate("patroni", vec![scope]).map_err(Failure::internal)?;
        let (password, api_password) = (super::random_hex()?, super::random_hex()?);
        directory::write(&root.join(CREDENTIALS), format!("{API_USER}:{api_password}\n"))?;

        let addresses: Vec<String> = hosts.iter().map(|host| with_port(host, PORT)).collect();
        let url = format!(
            "postgres://seawall@{}/seawall?sslmode=verify-full&sslrootcert={CA_CERTIFICATE}",
            addresses.join(",")
        );
        databases.add_own_postgres(url, password.clone()).map_err(Failure::Internal)?;

        let defaults = Config::default();
        // One host's share is left for operators, backups and upgrades.
        let connections = CONNECTIONS_MIN.max((registries.len() + 1) * defaults.store.connections_max);
        let shared = fill(
            TEMPLATE,
            &[
                ("archive", if self.backup_url.is_some() { ARCHIVE } else { "" }),
                ("pgbackrest", PGBACKREST),
                ("scope", SCOPE),
                ("namespace", NAMESPACE),
                ("token", &secret),
                ("api_port", &API_PORT.to_string()),
                ("api_user", API_USER),
                ("api_password", &api_password),
                ("port", &PORT.to_string()),
                ("connections", &connections.to_string()),
                ("data_dir", DATA_DIR),
                ("bin_dir", self.bin_dir),
                ("replication_password", &super::random_hex()?),
                ("rewind_password", &super::random_hex()?),
            ],
        );
        let bootstrap = format!(
            "-- Keeps the password out of the log if a statement fails.\nSET log_min_error_statement = panic;\n\
             CREATE ROLE seawall LOGIN PASSWORD '{password}';\nCREATE DATABASE seawall OWNER seawall;\n"
        );
        for (name, in_turn) in hosts.iter().zip(registries.iter().cycle()) {
            // A host that has a registry uses its own, so that no other host's loss cuts it off.
            let registry = if registries.contains(name) { name } else { in_turn };
            let own = [
                ("host", name.as_str()),
                ("registry", &with_port(registry, defaults.registry.listen.port())),
                ("any_address", if name.parse::<Ipv6Addr>().is_ok() { "[::]" } else { "0.0.0.0" }),
                ("api_address", &with_port(name, API_PORT)),
                ("address", &with_port(name, PORT)),
            ];
            let dir = write_certificate(root, name, authority)?;
            directory::write(&dir.join("config.yml"), fill(&shared, &own))?;
            directory::write(&dir.join("bootstrap.sql"), &bootstrap)?;
            directory::write_public(&dir.join(CA_CERTIFICATE), authority.certificate())?;
            if let Some(url) = self.backup_url {
                write_backup_config(&dir, name, url)?;
            }
        }
        Ok(token)
    }
}

fn fill(template: &str, values: &[(&str, &str)]) -> String {
    values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(&format!("{{{name}}}"), value))
}

/// Issues the certificate of PostgreSQL and the REST API, and returns the host's directory. It lacks the peer name,
/// so a database host cannot pass for one of Seawall's.
pub(super) fn write_certificate(root: &Path, name: &str, authority: &Authority) -> Result<PathBuf, Failure> {
    let dir = root.join(DIRECTORY).join(name);
    directory::create(&dir)?;
    let certificate = authority.issue(name, vec![name.to_owned()], &[ServerAuth])?;
    directory::write(&dir.join(CERTIFICATE), certificate).map(|()| dir)
}

/// The configuration for `seawall backup` on a database host.
fn write_backup_config(dir: &Path, name: &str, url: &str) -> Result<(), Failure> {
    let mut table = Table::new();
    host::set(&mut table, "backup.url", url)?;
    host::set(&mut table, "backup.host", format!("{DIRECTORY}-{}", host::plain_name(name)))?;
    host::set(&mut table, "backup.postgres.data_dir", DATA_DIR)?;
    let text = toml::to_string(&table).map_err(Failure::internal)?;
    directory::write(&dir.join("backup.toml"), format!("# `seawall backup` on {name}.\n\n{text}"))
}
