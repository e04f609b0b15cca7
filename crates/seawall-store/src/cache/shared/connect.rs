//! Opens a connection to a server, to the master that the sentinels name, or to a cluster. The password and the
//! certificates are read each time, so new ones need no restart.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClientBuilder;
use redis::cluster_async::ClusterConnection;
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{
    AsyncConnectionConfig, Client, ClientTlsConfig, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue,
    IntoConnectionInfo, RedisConnectionInfo, RedisError, RedisResult, TlsCertificates, TlsMode, Value,
};
use seawall_net::tls::{self, ClientOptions};
use tokio::time::timeout;

use super::problem::Problem;
use super::url::{Host, Login, Topology, Url};

/// Timeout for connecting and logging in. A cluster's nodes are tried one after another.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The idle time before the first keep-alive probe, and between probes.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The kernel drops a connection when data or probes stay unacknowledged this long, whatever the calls' timeout.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(3);
/// Cluster redirects followed per call, within the call's timeout.
const REDIRECTS_MAX: u32 = 3;

/// A cheaply cloned connection handle.
#[derive(Clone)]
pub(super) enum Connection {
    Single(MultiplexedConnection),
    Cluster(ClusterConnection),
}

impl Connection {
    pub(super) async fn call<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        match self {
            Connection::Single(connection) => command.query_async(connection).await,
            Connection::Cluster(connection) => command.query_async(connection).await,
        }
    }
}

pub(super) async fn connect(url: &Url, password_file: &Path) -> Result<Connection, Problem> {
    let unreadable = |error| Problem::new("redis.password_file cannot be read", error);
    let password = read_password(password_file).map_err(unreadable)?.or_else(|| url.login.password.clone());
    let certificates = url.tls.as_ref().map(read_certificates).transpose()?;
    let attempt = Attempt { url, login: Login { user: url.login.user.clone(), password }, certificates };
    // A server that does not know AUTH repeats its arguments.
    let passwords = [&attempt.login.password, &url.sentinel_login.password];
    attempt.run().await.map_err(|problem| problem.without(passwords.into_iter().flatten()))
}

/// An empty path gives no password.
pub(super) fn read_password(file: &Path) -> io::Result<Option<String>> {
    if file.as_os_str().is_empty() {
        return Ok(None);
    }
    Ok(Some(fs::read_to_string(file)?.trim_end().to_owned()))
}

fn read_certificates(options: &ClientOptions) -> Result<TlsCertificates, Problem> {
    const ADVICE: &str = "the certificate files of redis.url are not usable";
    tls::install_default_provider();
    // Only for its errors, which name the file and the fix. The Redis client builds its own configuration.
    tls::client_config(options).map_err(|error| Problem::new(ADVICE, error))?;
    let read = |file: &PathBuf| fs::read(file).map_err(|error| Problem::new(ADVICE, error));
    let client_tls = match &options.identity {
        Some((cert, key)) => Some(ClientTlsConfig { client_cert: read(cert)?, client_key: read(key)? }),
        None => None,
    };
    Ok(TlsCertificates { client_tls, root_cert: options.ca_file.as_ref().map(read).transpose()? })
}

/// One connection attempt, with the files' current contents.
struct Attempt<'a> {
    url: &'a Url,
    login: Login,
    certificates: Option<TlsCertificates>,
}

impl Attempt<'_> {
    async fn run(&self) -> Result<Connection, Problem> {
        match &self.url.topology {
            Topology::Single(host) => {
                in_time(self.open(host, &self.login, self.url.database)).await.map(Connection::Single)
            }
            Topology::Cluster(hosts) => in_time(self.open_cluster(hosts)).await,
            Topology::Sentinel { sentinels, name } => {
                // All at once, so that a silent sentinel delays nothing.
                let mut lookups: FuturesUnordered<_> =
                    sentinels.iter().map(|sentinel| self.open_master(sentinel, name)).collect();
                let mut problems = Vec::new();
                while let Some(lookup) = lookups.next().await {
                    match lookup {
                        Ok(master) => return Ok(Connection::Single(master)),
                        Err(problem) => problems.push(problem),
                    }
                }
                Err(problems.into_iter().min_by_key(Problem::is_unreachable).unwrap_or_else(Problem::silent))
            }
        }
    }

    /// Follows Redis's guidelines for Sentinel clients: ask for the address, then confirm it with ROLE.
    async fn open_master(&self, sentinel: &Host, name: &str) -> Result<MultiplexedConnection, Problem> {
        let ask = async |login: &Login| {
            let mut connection = self.open(sentinel, login, 0).await?;
            let mut command = redis::cmd("SENTINEL");
            command
                .arg("get-master-addr-by-name")
                .arg(name)
                .query_async::<Option<Host>>(&mut connection)
                .await
        };
        let found = in_time(async {
            match ask(&self.url.sentinel_login).await {
                Err(error) if error.code() == Some("NOAUTH") => ask(&self.login).await,
                found => found,
            }
        });
        let found = found.await.map_err(|problem| problem.at("a sentinel"))?;
        let master =
            found.ok_or_else(|| Problem::new("the sentinels do not know the master's name", name))?;
        let (connection, role) = in_time(async {
            let mut connection = self.open(&master, &self.login, self.url.database).await?;
            let role: Vec<Value> = redis::cmd("ROLE").query_async(&mut connection).await?;
            Ok((connection, role))
        })
        .await?;
        match role.first() {
            Some(Value::BulkString(role)) if role == b"master" => Ok(connection),
            _ => Err(Problem::new(
                "a failover is in progress",
                "the server that a sentinel names is no master",
            )),
        }
    }

    async fn open(&self, host: &Host, login: &Login, database: u32) -> RedisResult<MultiplexedConnection> {
        let info = self.info(host, login, database)?;
        let client = match &self.certificates {
            Some(certificates) => Client::build_with_tls(info, certificates.clone())?,
            None => Client::open(info)?,
        };
        // Each call has its own timeout. Disable the client's defaults, which would override it.
        let untimed = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
        let mut connection = client.get_multiplexed_async_connection_with_config(&untimed).await?;
        // A frozen server still accepts connections.
        redis::cmd("PING").exec_async(&mut connection).await?;
        Ok(connection)
    }

    async fn open_cluster(&self, hosts: &[Host]) -> RedisResult<Connection> {
        let nodes =
            hosts.iter().map(|host| self.info(host, &self.login, 0)).collect::<Result<Vec<_>, _>>()?;
        let mut builder =
            ClusterClientBuilder::new(nodes).retries(REDIRECTS_MAX).tcp_settings(tcp_settings());
        if let Some(certificates) = &self.certificates {
            let mode = if self.skips_verification() { TlsMode::Insecure } else { TlsMode::Secure };
            builder = builder.certs(certificates.clone()).tls(mode);
        }
        let mut connection = builder.build()?.get_async_connection().await?;
        redis::cmd("PING").exec_async(&mut connection).await?;
        Ok(Connection::Cluster(connection))
    }

    fn info(&self, (host, port): &Host, login: &Login, database: u32) -> RedisResult<ConnectionInfo> {
        let (host, port, insecure) = (host.clone(), *port, self.skips_verification());
        let address = match self.url.tls {
            Some(_) => ConnectionAddr::TcpTls { host, port, insecure, tls_params: None },
            None => ConnectionAddr::Tcp(host, port),
        };
        let mut settings = RedisConnectionInfo::default().set_db(database.into());
        // CLIENT SETINFO would be one more command for the ACL rule. A cluster's client needs it, even if it is refused:
        // that is the only round trip within its timeout for connecting, without which a frozen node stalls it.
        if !matches!(self.url.topology, Topology::Cluster(_)) {
            settings = settings.set_skip_set_lib_name();
        }
        if let Some(user) = &login.user {
            settings = settings.set_username(user);
        }
        if let Some(password) = &login.password {
            settings = settings.set_password(password);
        }
        Ok(address.into_connection_info()?.set_redis_settings(settings).set_tcp_settings(tcp_settings()))
    }

    fn skips_verification(&self) -> bool {
        self.url.tls.as_ref().is_some_and(|tls| tls.insecure_skip_verify)
    }
}

async fn in_time<T>(step: impl Future<Output = Result<T, RedisError>>) -> Result<T, Problem> {
    timeout(CONNECT_TIMEOUT, step)
        .await
        .map_err(|_| Problem::silent())?
        .map_err(|error| Problem::from(&error))
}

fn tcp_settings() -> TcpSettings {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE);
    TcpSettings::default().set_keepalive(keepalive).set_user_timeout(TCP_USER_TIMEOUT)
}
