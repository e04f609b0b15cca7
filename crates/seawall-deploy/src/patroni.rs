//! The directories of the database hosts, on which Patroni runs PostgreSQL with the cluster's registry as its Consul.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use seawall_net::access::Token;
use seawall_net::resolve::with_port;
use seawall_operator::regions::topology::names::MEMBER_LEN_MAX;
use seawall_operator::regions::topology::{PATRONI_NAMESPACE, Topology};
use seawall_store::limits::CONNECTIONS_DEFAULT;
use toml::Table;

use crate::authority::{Authority, CA_CERTIFICATE};
use crate::database::Databases;
use crate::directory::{self, Manifest};
use crate::error::Error;
use crate::new_cluster::{NewCluster, PostgresOptions};
use crate::{host, names, relay};

const TEMPLATE: &str = include_str!("templates/patroni.yml");
const BOOTSTRAP: &str = include_str!("templates/bootstrap.yml");
pub const ARCHIVE_GET_NAME: &str = "archive-get.sh";
pub const ARCHIVE_GET: &str = include_str!("templates/archive-get.sh");
pub const CATCH_UP: &str = include_str!("templates/catch-up.py");
const FAILOVER: &str = include_str!("templates/failover.yml");
const RENEWER_UNIT_NAME: &str = "seawall-renew.service";
const RENEWER_UNIT: &str = include_str!("templates/seawall-renew.service");

/// In the operator's directory: the parent of the database hosts' directories, and `USER:PASSWORD` for the REST API.
pub const DIRECTORY: &str = "patroni";
pub const CREDENTIALS: &str = "patroni.credentials";
pub const CERTIFICATE: &str = "server.pem";
/// The database hosts, one per line, for `seawall cluster restore`.
pub const MEMBERS: &str = "members";

pub const SCOPE: &str = "seawall";
pub const PORT: u16 = 5432;
pub const API_PORT: u16 = 8008;
const API_USER: &str = "patroni";
/// Enough for nine hosts with the default `store.connections_max`.
const CONNECTIONS_MIN: usize = 200;
/// A primary, and two standbys so that one is left to confirm commits after a failover.
pub const HOSTS_MIN: usize = 3;

/// What `seawall backup setup` expects of a server, and the way back from the archive for a standby that fell behind.
const ARCHIVE: &str = r#"        archive_mode: "on"
        archive_command: "{pgbackrest} archive-push %p"
        archive_timeout: 60
      recovery_conf:
        restore_command: {restore_command}
"#;

/// 4 s is what remains of the 30 s in which writes return. Patroni would not promote after a failure.
const PRE_PROMOTE: &str = r#"  # Fetches WAL that only another standby has, so that commits need not wait until that one is rewound.
  # WAL from the last 5 s means a switchover, which does not need that.
  pre_promote: "/bin/sh -c 'find {data_dir}/pg_wal/ -maxdepth 1 -type f -newermt -5seconds | grep -q .
    || timeout 4 /usr/bin/python3 -I /etc/patroni/catch-up.py || true'"
"#;

/// How to reach the REST API of a cluster's Patroni.
pub struct Api {
    /// `https://HOST:PORT` of each member.
    pub urls: Vec<String>,
    pub ca_file: PathBuf,
    pub credentials_file: PathBuf,
}

impl Api {
    /// Of the cluster that `seawall cluster init` wrote to `dir`.
    pub fn of_cluster(dir: &Path) -> Result<Api, Error> {
        let Manifest { patroni: hosts, regions, .. } = Manifest::read(dir)?;
        if regions {
            return Err(Error::Usage(format!(
                "this cluster has regions, and so several Patroni clusters; pass --addr https://PRIMARY:PORT \
                 --ca-file {CA_CERTIFICATE} --credentials-file {CREDENTIALS}, or use `seawall region failover`"
            )));
        }
        if hosts.is_empty() {
            return Err(Error::Usage(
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
pub fn bin_dir(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@".contains(c));
    (text.starts_with('/') && is_plain)
        .then(|| text.trim_end_matches('/').to_owned())
        .ok_or_else(|| "use an absolute path without spaces or quotes".to_owned())
}

pub fn check_hosts(hosts: &[String]) -> Result<(), Error> {
    if hosts.len() < HOSTS_MIN {
        return Err(Error::Usage(format!(
            "--patroni needs at least {HOSTS_MIN} hosts, separated by commas, because commits need a standby after a failover too"
        )));
    }
    if let Some(long) = hosts.iter().find(|host| host.len() > MEMBER_LEN_MAX) {
        return Err(Error::Usage(format!("--patroni: {long} is longer than {MEMBER_LEN_MAX} characters")));
    }
    names::check(hosts)
}

/// What the database hosts of a new cluster have in common.
pub(crate) struct Patroni<'a> {
    root: &'a Path,
    authority: &'a Authority,
    pub(crate) bin_dir: &'a str,
    backup_url: Option<&'a str>,
    /// Of Seawall's role.
    password: String,
    /// The placeholders that are the same in every file.
    values: Vec<(&'static str, String)>,
    /// Each host's registry token.
    secrets: BTreeMap<&'a str, String>,
    /// Their lines of `tokens.jsonl`.
    pub(crate) tokens: String,
}

/// One PostgreSQL server and its Patroni.
pub(crate) struct Server<'a> {
    pub(crate) host: &'a str,
    pub(crate) scope: &'a str,
    /// Of the data directory and of pgBackRest's stanza.
    pub(crate) data_name: &'a str,
    pub(crate) port: u16,
    pub(crate) api_port: u16,
    /// `None` for a server that may not create its cluster. Otherwise the text for `bootstrap.dcs`, and further lines
    /// for its `postgresql.parameters`.
    pub(crate) bootstrap: Option<(&'a str, &'a str)>,
    /// Further lines for `postgresql`.
    pub(crate) postgresql_lines: &'a str,
    /// The names of Patroni's configuration and of that for `seawall backup`.
    pub(crate) files: [&'a str; 2],
}

impl<'a> Patroni<'a> {
    /// Creates the secrets.
    pub(crate) fn new(cluster: &NewCluster<'a>) -> Result<Patroni<'a>, Error> {
        let NewCluster { root, authority, manifest, options, .. } = *cluster;
        let mut secrets = BTreeMap::new();
        let mut tokens = String::new();
        for host in &manifest.patroni {
            let (secret, token) = new_token(host, manifest.regions)?;
            secrets.insert(host.as_str(), secret);
            tokens += &token.to_line();
        }

        let api_password = crate::random_hex()?;
        directory::write(&root.join(CREDENTIALS), format!("{API_USER}:{api_password}\n"))?;
        // One host's share is left for operators, backups and upgrades.
        let connections = CONNECTIONS_MIN.max((pools(manifest) + 1) * CONNECTIONS_DEFAULT);
        let values = vec![
            ("namespace", PATRONI_NAMESPACE.to_owned()),
            ("api_user", API_USER.to_owned()),
            ("api_password", api_password),
            ("connections", connections.to_string()),
            ("bin_dir", options.bin_dir.to_owned()),
            ("replication_password", crate::random_hex()?),
            ("rewind_password", crate::random_hex()?),
        ];
        let PostgresOptions { bin_dir, backup_url } = options;
        Ok(Patroni {
            root,
            authority,
            bin_dir,
            backup_url,
            password: crate::random_hex()?,
            values,
            secrets,
            tokens,
        })
    }

    /// Points `databases` at one database for each of `ports`, on all of `hosts`.
    pub(crate) fn add_to(
        &self,
        databases: &mut Databases,
        hosts: &[String],
        ports: &[u16],
    ) -> Result<(), Error> {
        let url = |port: &u16| {
            let addresses = hosts.iter().map(|host| with_port(host, *port)).collect::<Vec<_>>().join(",");
            format!("postgres://seawall@{addresses}/seawall?sslmode=verify-full&sslrootcert={CA_CERTIFICATE}")
        };
        let urls: Vec<String> = ports.iter().map(url).collect();
        databases.add_own_postgres(&urls, self.password.clone()).map_err(Error::Internal)
    }

    /// Writes the files that all servers on `host` share, and returns their directory.
    pub(crate) fn write_host(&self, host: &str) -> Result<PathBuf, Error> {
        let dir = write_certificate(self.root, host, self.authority)?;
        let sql = format!(
            "-- Keeps the password out of the log if a statement fails.\nSET log_min_error_statement = panic;\n\
             CREATE ROLE seawall LOGIN PASSWORD '{}';\nCREATE DATABASE seawall OWNER seawall;\n",
            self.password
        );
        directory::write(&dir.join("bootstrap.sql"), sql)?;
        if self.backup_url.is_some() {
            directory::write(&dir.join(ARCHIVE_GET_NAME), ARCHIVE_GET)?;
        }
        directory::write_public(&dir.join(CA_CERTIFICATE), self.authority.certificate()).map(|()| dir)
    }

    pub(crate) fn write_server(&self, server: &Server<'_>) -> Result<(), Error> {
        let Server { host, data_name, port, api_port, files: [config, backup], .. } = *server;
        let (failover, parameters) = server.bootstrap.unwrap_or_default();
        let archive = if self.backup_url.is_some() { ARCHIVE } else { "" };
        let more = format!("{parameters}{archive}");
        let (data_dir, work_dir) =
            (format!("/var/lib/postgresql/{data_name}"), format!("/var/lib/pgbackrest/{data_name}"));
        let bootstrap = server.bootstrap.map_or(String::new(), |_| format!("{BOOTSTRAP}\n"));
        let own = [
            // These replace whole lines.
            ("{bootstrap}\n", bootstrap.as_str()),
            ("{failover}\n", failover),
            ("{more}\n", &more),
            ("{clone}\n", server.postgresql_lines),
        ]
        .iter()
        .fold(TEMPLATE.to_owned(), |text, (line, lines)| text.replace(line, lines));
        let own = fill(
            &own,
            &[
                (
                    "pgbackrest",
                    format!("pgbackrest --config={work_dir}/pgbackrest.conf --stanza={data_name}"),
                ),
                (
                    "restore_command",
                    restore_command(&Path::new(&work_dir).join("pgbackrest.conf"), data_name),
                ),
                ("scope", server.scope.into()),
                ("api_port", api_port.to_string()),
                ("port", port.to_string()),
                ("data_dir", data_dir.clone()),
                ("host", host.into()),
                ("token", self.secrets[host].clone()),
                ("any_address", any_address(host).into()),
                ("api_address", with_port(host, api_port)),
                ("address", with_port(host, port)),
            ],
        );
        let dir = self.root.join(DIRECTORY).join(host);
        directory::write(&dir.join(config), fill(&own, &self.values))?;
        let Some(url) = self.backup_url else { return Ok(()) };
        let mut table = backup_keys(data_name, &data_dir)?;
        host::set(&mut table, "backup.url", url)?;
        write_backup_config(&dir.join(backup), table, host)
    }
}

/// The way back for a standby that fell behind, as YAML. `config` is pgBackRest's.
pub fn restore_command(config: &Path, stanza: &str) -> String {
    format!("'/bin/sh /etc/patroni/{ARCHIVE_GET_NAME} {} {stanza} %f \"%p\"'", config.display())
}

/// Updates a file of release 0.2.0, whose `pg_basebackup` used a slot and so could act as the synchronous standby.
pub fn copy_without_slot(file: &mut Vec<u8>) {
    let Ok(text) = str::from_utf8(file) else { return };
    let mut text = text.replace("--checkpoint=fast && exit", "--checkpoint=fast --no-slot && exit");
    // Further options are the user's, and would not fit into a list.
    if text.contains("  basebackup:\n    checkpoint: fast\n") && !text.contains("checkpoint: fast\n   ") {
        text = text.replace("\n    checkpoint: fast\n", "\n    - checkpoint: fast\n    - no-slot\n");
    }
    *file = text.into_bytes();
}

/// `[backup.postgres]` for the server with this stanza.
pub fn backup_keys(stanza: &str, data_dir: &str) -> Result<Table, Error> {
    let mut table = Table::new();
    host::set(&mut table, "backup.postgres.data_dir", data_dir)?;
    if stanza != SCOPE {
        host::set(&mut table, "backup.postgres.stanza", stanza)?;
        host::set(&mut table, "backup.postgres.work_dir", format!("/var/lib/pgbackrest/{stanza}"))?;
    }
    Ok(table)
}

/// Writes the directories of a cluster without regions, points `databases` at them, and returns their tokens' lines.
pub(crate) fn write(cluster: &NewCluster<'_>, databases: &mut Databases) -> Result<String, Error> {
    let Manifest { hosts: registries, patroni: hosts, .. } = cluster.manifest;
    let patroni = Patroni::new(cluster)?;
    patroni.add_to(databases, hosts, &[PORT])?;
    for host in hosts {
        let dir = patroni.write_host(host)?;
        directory::write(&dir.join(MEMBERS), hosts.join("\n") + "\n")?;
        directory::write(&dir.join("catch-up.py"), CATCH_UP)?;
        relay::write_files(&dir, host, registries, seawall_registry::Config::default().listen.port())?;
        patroni.write_server(&Server {
            host,
            scope: SCOPE,
            data_name: SCOPE,
            port: PORT,
            api_port: API_PORT,
            bootstrap: Some((FAILOVER, "")),
            postgresql_lines: PRE_PROMOTE,
            files: ["config.yml", "backup.toml"],
        })?;
    }
    Ok(patroni.tokens)
}

/// Returns a database host's registry token and its stored form.
pub fn new_token(name: &str, has_regions: bool) -> Result<(String, Token), Error> {
    let scopes = if has_regions { String::new() } else { format!("{SCOPE}/") };
    host::new_token(&token_name(name), &[&format!("registry:write:key:{PATRONI_NAMESPACE}/{scopes}")])
}

pub fn token_name(name: &str) -> String {
    format!("patroni-{}", host::plain_name(name))
}

/// The names of a host's Patroni configurations, in the order of the databases.
pub fn config_files(topology: Option<&Topology>) -> Vec<String> {
    let Some(topology) = topology else { return vec!["config.yml".to_owned()] };
    topology.databases().iter().map(|database| format!("{}.yml", database.name)).collect()
}

/// The unit of Debian's package that reads one of those files.
pub fn unit(file: &str, has_regions: bool) -> String {
    if has_regions {
        format!("patroni@{}.service", file.trim_end_matches(".yml"))
    } else {
        "patroni.service".to_owned()
    }
}

/// How many times `store.connections_max` the hosts can open to a primary. Regions add a quarter: beside its pool, each
/// process then has connections for standby reads and to measure the lag.
pub fn pools(manifest: &Manifest) -> usize {
    let hosts = manifest.hosts.len();
    if manifest.regions { hosts + hosts.div_ceil(4) } else { hosts }
}

pub fn any_address(host: &str) -> &'static str {
    if host.parse::<Ipv6Addr>().is_ok() { "[::]" } else { "0.0.0.0" }
}

pub fn write_backup_config(file: &Path, mut table: Table, name: &str) -> Result<(), Error> {
    host::set(&mut table, "backup.host", format!("{DIRECTORY}-{}", host::plain_name(name)))?;
    let text = toml::to_string(&table).map_err(Error::internal)?;
    directory::write(file, format!("# `seawall backup` on {name}.\n\n{text}"))
}

pub(crate) fn fill(template: &str, values: &[(&str, String)]) -> String {
    values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(&format!("{{{name}}}"), value))
}

/// Issues the certificate of PostgreSQL and the REST API, and returns the host's directory. It lacks the peer name,
/// so a database host cannot pass for one of Seawall's.
pub fn write_certificate(root: &Path, name: &str, authority: &Authority) -> Result<PathBuf, Error> {
    let dir = root.join(DIRECTORY).join(name);
    directory::create(&dir)?;
    directory::write(&dir.join(RENEWER_UNIT_NAME), RENEWER_UNIT)?;
    let certificate = authority.issue(name, vec![name.to_owned()], &[ServerAuth])?;
    directory::write(&dir.join(CERTIFICATE), certificate).map(|()| dir)
}
