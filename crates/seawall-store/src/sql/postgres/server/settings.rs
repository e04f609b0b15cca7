//! The meaning of libpq's connection parameters and of their environment variables.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, SslNegotiation};

use super::UrlError;
use super::conninfo::{self, Parameters};
use super::password::Passwords;
use super::tls::{Roots, SslMode, TlsSettings};
use crate::limits;

/// An overloaded server whose logins are all abandoned does their work again and again, and never recovers.
const SLOW_LOGIN_GRACE: Duration = Duration::from_secs(8);

const PORT: u16 = 5432;
/// libpq's socket directory is chosen when it is built: the first by Debian and Red Hat, the second by default.
pub(super) const SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];
/// The idle time before the first keep-alive probe, and between probes.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The kernel drops a connection when data or probes stay unacknowledged this long. One lost probe is tolerated.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);

/// libpq's parameters, each with its environment variable if it has one.
const PARAMETERS: [(&str, &str); 41] = [
    ("application_name", "PGAPPNAME"),
    ("channel_binding", "PGCHANNELBINDING"),
    ("client_encoding", "PGCLIENTENCODING"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("dbname", "PGDATABASE"),
    ("fallback_application_name", ""),
    ("gssdelegation", "PGGSSDELEGATION"),
    ("gssencmode", "PGGSSENCMODE"),
    ("gsslib", "PGGSSLIB"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("krbsrvname", "PGKRBSRVNAME"),
    ("load_balance_hosts", "PGLOADBALANCEHOSTS"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", ""),
    ("port", "PGPORT"),
    ("replication", ""),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcompression", "PGSSLCOMPRESSION"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslpassword", ""),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
];

/// Parameters with the values that describe what is done anyway. Other values are refused.
const FIXED: [(&str, &[&str]); 7] = [
    ("client_encoding", &["UTF8", "UTF-8", "unicode"]),
    ("gssdelegation", &["0"]),
    ("gssencmode", &["disable", "prefer"]),
    // There is one primary, whatever the order in which the hosts are tried.
    ("load_balance_hosts", &["disable", "random"]),
    ("ssl_max_protocol_version", &["TLSv1.3"]),
    ("ssl_min_protocol_version", &["TLSv1.2", "TLSv1.1", "TLSv1"]),
    ("sslcompression", &["0"]),
];

/// Looks up an environment variable.
pub(super) type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Everything that a connection string and the environment say.
#[derive(Clone)]
pub(super) struct Settings {
    /// At least one, in the order of the URL.
    pub(super) hosts: Vec<Host>,
    /// The settings that the driver applies itself, without host, password and TLS mode.
    pub(super) driver: Config,
    /// For each address of each host.
    pub(super) connect_timeout: Duration,
    /// Further time for a login whose server has agreed to TLS, and so is slow but not gone.
    pub(super) slow_login_grace: Duration,
    pub(super) tls: TlsSettings,
    pub(super) passwords: Passwords,
}

#[derive(Clone)]
pub(super) struct Host {
    /// A host name, an IP address, or the directory of a Unix socket.
    pub(super) name: String,
    /// The address to use instead of resolving the name.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Settings {
    pub(super) fn parse(text: &str, password: Option<&str>, env: Env<'_>) -> Result<Settings, UrlError> {
        let given = conninfo::parse(text, |name| PARAMETERS.iter().any(|(known, _)| *known == name))?;
        let mut rest = Remaining::new(given, env);
        let home = env("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
        let hosts = hosts(&mut rest)?;
        let mut driver = session(&mut rest)?;
        keepalives(&mut rest, &mut driver)?;
        let tls = tls(&mut rest, &mut driver, home.as_deref())?;
        let connect_seconds = rest.number("connect_timeout")?;
        let slow_login_grace = if connect_seconds.is_some() { Duration::ZERO } else { SLOW_LOGIN_GRACE };
        let connect_timeout = match connect_seconds {
            None => limits::CONNECT_TIME_MAX,
            Some(0) => Duration::MAX,
            // libpq's minimum.
            Some(seconds) => Duration::from_secs(seconds.max(2).into()),
        };
        let passwords = Passwords {
            inline: rest.take("password"),
            file: None,
            fallback: password.map(str::to_owned).or_else(|| env("PGPASSWORD").filter(|p| !p.is_empty())),
            passfile: rest.take("passfile").map(PathBuf::from).or_else(|| Some(home?.join(".pgpass"))),
        };
        rest.refuse_unsupported()?;
        Ok(Settings { hosts, driver, connect_timeout, slow_login_grace, tls, passwords })
    }
}

/// The parameters that have not been interpreted yet. What is left in the end is refused.
struct Remaining {
    values: Parameters,
    /// The parameters that came from the environment, with their variables.
    from_env: Vec<(&'static str, &'static str)>,
}

impl Remaining {
    fn new(mut values: Parameters, env: Env<'_>) -> Remaining {
        let mut from_env = Vec::new();
        for (name, variable) in PARAMETERS {
            if !variable.is_empty()
                && !values.contains_key(name)
                && let Some(value) = env(variable)
            {
                values.insert(name.to_owned(), value);
                from_env.push((name, variable));
            }
        }
        // An empty value selects the default, and hides the variable.
        values.retain(|_, value| !value.is_empty());
        if !values.contains_key("sslmode") && env("PGREQUIRESSL").is_some_and(|value| value.starts_with('1'))
        {
            values.insert("sslmode".to_owned(), "require".to_owned());
        }
        Remaining { values, from_env }
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.values.remove(name)
    }

    fn list(&mut self, name: &str) -> Vec<String> {
        self.take(name).map(|list| list.split(',').map(str::to_owned).collect()).unwrap_or_default()
    }

    /// A negative number counts as 0, as in libpq.
    fn number(&mut self, name: &str) -> Result<Option<u32>, UrlError> {
        let parsed = self.take(name).map(|text| text.trim().parse::<i32>()).transpose();
        Ok(parsed.map_err(|_| self.error(name, "use a whole number"))?.map(|n| n.max(0).unsigned_abs()))
    }

    fn choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, UrlError> {
        let Some(value) = self.take(name) else { return Ok(None) };
        let names: Vec<&str> = choices.iter().map(|(choice, _)| *choice).collect();
        let found = choices.iter().find(|(choice, _)| *choice == value).map(|(_, meaning)| Some(*meaning));
        found.ok_or_else(|| self.error(name, &format!("use one of {}", names.join(", "))))
    }

    fn refuse_unsupported(mut self) -> Result<(), UrlError> {
        for (name, accepted) in FIXED {
            if self.take(name).is_some_and(|value| !accepted.iter().any(|a| a.eq_ignore_ascii_case(&value))) {
                return Err(self.error(name, &format!("this value is not supported; use {}", accepted[0])));
            }
        }
        self.values.keys().next().map_or(Ok(()), |name| Err(self.error(name, "not supported; remove it")))
    }

    fn error(&self, name: &str, advice: &str) -> UrlError {
        let name = match self.from_env.iter().find(|(parameter, _)| *parameter == name) {
            Some((_, variable)) => format!("{name} (from {variable})"),
            None => name.to_owned(),
        };
        UrlError::Parameter { name, advice: advice.to_owned() }
    }
}

fn hosts(rest: &mut Remaining) -> Result<Vec<Host>, UrlError> {
    let [names, addresses, ports] = ["host", "hostaddr", "port"].map(|name| rest.list(name));
    if !names.is_empty() && !addresses.is_empty() && names.len() != addresses.len() {
        return Err(rest.error("hostaddr", "give one address for each host"));
    }
    let count = names.len().max(addresses.len()).max(1);
    if ports.len() > 1 && ports.len() != count {
        return Err(rest.error("port", "give one port, or one for each host"));
    }
    let item = |list: &[String], index: usize| list.get(index).filter(|item| !item.is_empty()).cloned();
    let host = |index: usize| {
        let port =
            match item(&ports, if ports.len() == 1 { 0 } else { index }).map(|port| port.trim().parse()) {
                None => PORT,
                Some(Ok(port @ 1..)) => port,
                Some(_) => return Err(rest.error("port", "use a number from 1 to 65535")),
            };
        let address = item(&addresses, index);
        let name = item(&names, index)
            .or(address.clone())
            .unwrap_or_else(|| SOCKET_DIRS[usize::from(!Path::new(SOCKET_DIRS[0]).is_dir())].to_owned());
        if name.starts_with('@') {
            return Err(rest.error("host", "abstract Unix sockets are not supported; use a directory"));
        }
        let address = address.map(|address| address.parse()).transpose();
        Ok(Host { name, address: address.map_err(|_| rest.error("hostaddr", "use an IP address"))?, port })
    };
    (0..count).map(host).collect()
}

/// The parameters of the startup message and the login.
fn session(rest: &mut Remaining) -> Result<Config, UrlError> {
    let mut driver = Config::new();
    if let Some(user) = rest.take("user") {
        driver.user(user);
    }
    if let Some(database) = rest.take("dbname") {
        driver.dbname(database);
    }
    if let Some(options) = rest.take("options") {
        driver.options(options);
    }
    let application = rest.take("application_name").or(rest.take("fallback_application_name"));
    driver.application_name(application.as_deref().unwrap_or("seawall"));
    let bindings = [
        ("disable", ChannelBinding::Disable),
        ("prefer", ChannelBinding::Prefer),
        ("require", ChannelBinding::Require),
    ];
    driver.channel_binding(rest.choice("channel_binding", &bindings)?.unwrap_or(ChannelBinding::Prefer));
    // The store writes, so it picks a writable server under each of these.
    match rest.take("target_session_attrs").as_deref() {
        None | Some("any" | "read-write" | "primary") => Ok(driver),
        Some(_) => Err(UrlError::ReadOnly),
    }
}

/// In each of these parameters, 0 selects the kernel's default.
fn keepalives(rest: &mut Remaining, driver: &mut Config) -> Result<(), UrlError> {
    let seconds = |n: Option<u32>| n.map_or(KEEPALIVE, |n| Duration::from_secs(n.into()));
    driver.keepalives(rest.number("keepalives")? != Some(0));
    let (idle, interval) = (rest.number("keepalives_idle")?, rest.number("keepalives_interval")?);
    if idle != Some(0) {
        driver.keepalives_idle(seconds(idle));
    }
    if interval != Some(0) {
        driver.keepalives_interval(seconds(interval));
    }
    let count = rest.number("keepalives_count")?;
    if let Some(count @ 1..) = count {
        driver.keepalives_retries(count);
    }
    // The kernel ignores the count when there is a user timeout.
    let default = count.is_none().then_some(TCP_USER_TIMEOUT);
    let timeout = rest.number("tcp_user_timeout")?.map(|millis| Duration::from_millis(millis.into()));
    if let Some(timeout) = timeout.or(default) {
        driver.tcp_user_timeout(timeout);
    }
    Ok(())
}

fn tls(rest: &mut Remaining, driver: &mut Config, home: Option<&Path>) -> Result<TlsSettings, UrlError> {
    let mut mode = rest.choice("sslmode", &SslMode::NAMES)?;
    let roots = match rest.take("sslrootcert") {
        Some(system) if system == "system" => Roots::System,
        Some(file) => Roots::File(file.into()),
        None => Roots::Default,
    };
    // Anyone can get a certificate from a public CA, so only the name proves anything.
    if roots == Roots::System && *mode.get_or_insert(SslMode::VerifyFull) != SslMode::VerifyFull {
        return Err(rest.error("sslmode", "sslrootcert=system needs verify-full"));
    }
    if rest.choice("sslnegotiation", &[("postgres", false), ("direct", true)])? == Some(true) {
        if *mode.get_or_insert(SslMode::Require) < SslMode::Require {
            return Err(
                rest.error("sslmode", "sslnegotiation=direct needs require, verify-ca or verify-full")
            );
        }
        driver.ssl_negotiation(SslNegotiation::Direct);
    }
    Ok(TlsSettings {
        mode,
        roots,
        cert: rest.take("sslcert").map(PathBuf::from),
        key: rest.take("sslkey").map(PathBuf::from),
        sends_cert: rest.choice("sslcertmode", &[("allow", true), ("disable", false)])?.unwrap_or(true),
        sends_name: rest.choice("sslsni", &[("1", true), ("0", false)])?.unwrap_or(true),
        default_dir: home.map(|home| home.join(".postgresql")),
    })
}
