//! Parses Redis URLs. The parameters have redis-py's names. No error repeats a part of the URL.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use seawall_net::tls::ClientOptions;

/// Default ports of Redis and Redis Sentinel.
const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

const USAGE: &str = "write \"redis://HOST:PORT\", \"redis-sentinel://HOST:PORT,HOST:PORT/NAME\" or \
                     \"redis-cluster://HOST:PORT,HOST:PORT\", with rediss for TLS and USER:PASSWORD@ before the hosts";
const ENCODE: &str = "percent-encode the special characters of the user and the password: / as %2F, ? as %3F, \
                      & as %26, % as %25, a space as %20";
const DATABASE: &str = "the database is a number, such as /0";

/// A parsed URL. Not `Debug`, because it holds passwords.
#[derive(Clone, PartialEq)]
pub(super) struct Url {
    pub(super) topology: Topology,
    pub(super) login: Login,
    pub(super) sentinel_login: Login,
    pub(super) database: u32,
    pub(super) tls: Option<ClientOptions>,
}

#[derive(Clone, PartialEq, Default)]
pub(super) struct Login {
    /// `None` is the user `default`.
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

/// The Redis deployment that the URL describes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Topology {
    /// One server.
    Single(Host),
    /// The master that the sentinels report for `name`.
    Sentinel { sentinels: Vec<Host>, name: String },
    /// Seed nodes of a Redis Cluster; any of them reports the others.
    Cluster(Vec<Host>),
}

/// A name or address, and a port.
pub(super) type Host = (String, u16);

impl Url {
    /// # Errors
    /// A message with the fix, if the URL is invalid.
    pub(super) fn parse(url: &str) -> Result<Url, &'static str> {
        let (scheme, rest) = url.split_once("://").ok_or(USAGE)?;
        let (protocol, kind) = scheme.split_once('-').unwrap_or((scheme, ""));
        let tls = match protocol {
            "redis" | "valkey" => None,
            "rediss" | "valkeys" => Some(ClientOptions::default()),
            _ => return Err(USAGE),
        };
        // Azure's keys are base64, so a password may be pasted with a slash in it.
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if url.contains(char::is_whitespace) {
            return Err(ENCODE);
        }
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        let login = Login { user: decode(user)?, password: decode(password)? };
        let (hosts, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (topology, database) = topology(kind, hosts, path)?;
        let database = if database.is_empty() { 0 } else { database.parse().map_err(|_| DATABASE)? };
        let mut url = Url { topology, login, sentinel_login: Login::default(), database, tls };
        for parameter in query.split_terminator('&') {
            let (name, value) = parameter.split_once('=').ok_or(ENCODE)?;
            url.set(name, decode(value)?.ok_or("give each parameter a value")?)?;
        }
        url.check().map(|()| url)
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), &'static str> {
        let is_sentinel = matches!(self.topology, Topology::Sentinel { .. });
        match (name, &mut self.tls) {
            ("db", _) => self.database = value.parse().map_err(|_| DATABASE)?,
            ("username", _) => self.login.user = Some(value),
            ("password", _) => self.login.password = Some(value),
            ("sentinel_username", _) if is_sentinel => self.sentinel_login.user = Some(value),
            ("sentinel_password", _) if is_sentinel => self.sentinel_login.password = Some(value),
            ("ssl_ca_certs", Some(tls)) => tls.ca_file = Some(value.into()),
            ("ssl_certfile", Some(tls)) => tls.identity.get_or_insert_default().0 = value.into(),
            ("ssl_keyfile", Some(tls)) => tls.identity.get_or_insert_default().1 = value.into(),
            ("ssl_cert_reqs", Some(tls)) => {
                tls.insecure_skip_verify = match value.to_ascii_lowercase().trim_start_matches("cert_") {
                    "required" => false,
                    "none" => true,
                    _ => return Err("ssl_cert_reqs is required or none"),
                };
            }
            (_, None) if name.starts_with("ssl") => return Err("the ssl parameters need a rediss URL"),
            _ => {
                return Err("unknown parameter; use db, username, password, ssl_ca_certs, ssl_certfile, \
                            ssl_keyfile or ssl_cert_reqs, and with Sentinel sentinel_username or sentinel_password");
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), &'static str> {
        let is_unset = |file: &PathBuf| file.as_os_str().is_empty();
        let tls = self.tls.clone().unwrap_or_default();
        if self.database != 0 && matches!(self.topology, Topology::Cluster(_)) {
            Err("Redis Cluster has only database 0")
        } else if self.sentinel_login.user.is_some() && self.sentinel_login.password.is_none() {
            Err("sentinel_username needs sentinel_password")
        } else if tls.identity.is_some_and(|(cert, key)| is_unset(&cert) || is_unset(&key)) {
            Err("give both ssl_certfile and ssl_keyfile; they may be the same file")
        } else if tls.insecure_skip_verify && tls.ca_file.is_some() {
            Err("ssl_cert_reqs=none would ignore ssl_ca_certs; remove one of them")
        } else {
            Ok(())
        }
    }
}

/// Returns the topology and the database part of the path.
fn topology<'a>(kind: &str, hosts: &str, path: &'a str) -> Result<(Topology, &'a str), &'static str> {
    let port = if kind == "sentinel" { SENTINEL_PORT } else { PORT };
    let mut hosts = hosts.split(',').map(|text| host(text, port)).collect::<Option<Vec<_>>>().ok_or(USAGE)?;
    match kind {
        "" if hosts.len() == 1 => Ok((Topology::Single(hosts.remove(0)), path)),
        "cluster" => Ok((Topology::Cluster(hosts), path)),
        "sentinel" => {
            // A master's name may contain a slash.
            let is_numbered = |(_, last): &(&str, &str)| last.parse::<u32>().is_ok();
            let (name, database) = path.rsplit_once('/').filter(is_numbered).unwrap_or((path, ""));
            Ok((Topology::Sentinel { sentinels: hosts, name: decode(name)?.ok_or(USAGE)? }, database))
        }
        _ => Err(USAGE),
    }
}

/// `HOST`, `HOST:PORT`, `[::1]` or `[::1]:PORT`.
fn host(text: &str, port: u16) -> Option<Host> {
    let (name, rest) = match text.strip_prefix('[') {
        Some(v6) => v6.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if rest.is_empty() { port } else { rest.strip_prefix(':')?.parse().ok()? };
    (!name.is_empty()).then(|| (name.to_owned(), port))
}

/// `None` for an empty part.
fn decode(text: &str) -> Result<Option<String>, &'static str> {
    let decoded = percent_decode_str(text).decode_utf8().map_err(|_| ENCODE)?;
    Ok((!decoded.is_empty()).then(|| decoded.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(name: &str, port: u16) -> Host {
        (name.to_owned(), port)
    }

    #[test]
    fn parses_single_sentinel_and_cluster_urls() {
        let sentinels = vec![at("a", 26379), at("10.0.0.2", 7)];
        let sentinel = Topology::Sentinel { sentinels, name: "main".to_owned() };
        for (url, topology, database, has_tls) in [
            ("redis://cache.example", Topology::Single(at("cache.example", 6379)), 0, false),
            ("redis://127.0.0.1:7000/", Topology::Single(at("127.0.0.1", 7000)), 0, false),
            ("rediss://[::1]:7000/3", Topology::Single(at("::1", 7000)), 3, true),
            ("valkeys://a?db=4", Topology::Single(at("a", 6379)), 4, true),
            ("redis-sentinel://a,10.0.0.2:7/main", sentinel.clone(), 0, false),
            ("rediss-sentinel://u:p@a,10.0.0.2:7/main/2", sentinel, 2, true),
            ("rediss-cluster://a:1,b:2/0", Topology::Cluster(vec![at("a", 1), at("b", 2)]), 0, true),
        ] {
            let parsed = Url::parse(url).unwrap();
            assert_eq!(
                (parsed.topology, parsed.database, parsed.tls.is_some()),
                (topology, database, has_tls)
            );
        }
    }

    #[test]
    fn parses_users_and_passwords() {
        for (url, user, password) in [
            ("redis://a", None, None),
            ("redis://:p@a", None, Some("p")),
            ("redis://u@a", Some("u"), None),
            ("redis://u%40x:p%3F%20@a", Some("u@x"), Some("p? ")),
            ("redis://u:a/b+c@d:e=@a/1", Some("u"), Some("a/b+c@d:e=")),
            ("redis://a?username=u&password=p@q", Some("u"), Some("p@q")),
        ] {
            let Url { login, topology, .. } = Url::parse(url).unwrap();
            assert_eq!((login.user.as_deref(), login.password.as_deref()), (user, password), "{url}");
            assert_eq!(topology, Topology::Single(at("a", 6379)));
        }
    }
}
