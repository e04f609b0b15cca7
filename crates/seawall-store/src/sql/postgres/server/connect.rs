//! Connects to one host: resolves its name, then tries each address with and without TLS as `sslmode` says.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::Ordering;

use seawall_net::host::chain;
use tokio::net::lookup_host;
use tokio::time::timeout;
use tokio_postgres::config::SslMode as DriverMode;
use tokio_postgres::{Client, Config};
use tokio_rustls::rustls::pki_types::ServerName;

use super::error::{NO_PASSWORD, WRONG_PASSWORD, tls_error};
use super::settings::Host;
use super::tls::{Connector, SslMode, is_local};
use super::{Connection, Server, ServerError, ServerErrorKind};

pub(super) type Connected = Result<(Client, Connection), ServerError>;

impl Server {
    pub(super) async fn connect_host(&self, host: &Host) -> Connected {
        let mut passwords = self.passwords(host)?.into_iter().peekable();
        loop {
            match self.log_in(host, passwords.next()).await {
                Err(error) if error.advice == WRONG_PASSWORD && passwords.peek().is_some() => {}
                result => return result,
            }
        }
    }

    async fn log_in(&self, host: &Host, password: Option<String>) -> Connected {
        let mut config = self.settings.driver.clone();
        config.port(host.port).target_session_attrs(self.target);
        if let Some(password) = password {
            config.password(password);
        }
        if host.address.is_none() && host.name.starts_with('/') {
            // libpq ignores `sslmode` on a Unix socket.
            return self.in_time(self.connect_clear(config.host_path(&host.name))).await;
        }
        let mut errors = Vec::new();
        for address in self.in_time(self.resolve(host)).await? {
            match self.connect_address(config.clone(), host, address).await {
                Ok(connected) => return Ok(connected),
                Err(error) => errors.push(error),
            }
        }
        Err(self.most_informative(errors))
    }

    fn passwords(&self, host: &Host) -> Result<Vec<String>, ServerError> {
        let found = self.settings.passwords.find(host, &self.settings.driver);
        found.map_err(|detail| self.refused("the password file is not usable", detail))
    }

    pub(super) fn unusable_certificates(&self, detail: String) -> ServerError {
        self.refused("the certificate files of store.url are not usable", detail)
    }

    /// A frozen server accepts connections but never responds; the next host may have replaced it.
    async fn in_time<T>(&self, step: impl Future<Output = Result<T, ServerError>>) -> Result<T, ServerError> {
        timeout(self.settings.connect_timeout, step).await.unwrap_or_else(|_| Err(self.no_response()))
    }

    /// Not cached: providers fail over by changing a DNS record.
    async fn resolve(&self, host: &Host) -> Result<Vec<IpAddr>, ServerError> {
        if let Some(address) = host.address {
            return Ok(vec![address]);
        }
        let found = lookup_host((host.name.as_str(), host.port)).await.map_err(|error| {
            self.error(
                ServerErrorKind::NoResponse,
                "its host name does not resolve; check store.url",
                error.into(),
            )
        })?;
        Ok(found.map(|address| address.ip()).collect())
    }

    async fn connect_address(&self, mut config: Config, host: &Host, address: IpAddr) -> Connected {
        config.hostaddr(address).host(address.to_string());
        let mode = self.settings.tls.mode_for(address);
        let connector = match self.connector(host, address, mode)? {
            Some(connector) => connector,
            None => {
                let connected = self.in_time(self.connect_clear(&mut config)).await;
                return connected.inspect(|_| self.warn_if_clear_by_fallback(address, mode));
            }
        };

        let mut login = pin!(self.negotiate(config, &connector, address, mode));
        let mut result = timeout(self.settings.connect_timeout, &mut login).await;
        if result.is_err() && connector.has_started() {
            result = timeout(self.settings.slow_login_grace, login).await;
        }
        result.unwrap_or_else(|_| Err(self.no_response()))
    }

    async fn negotiate(
        &self,
        mut config: Config,
        connector: &Connector,
        address: IpAddr,
        mode: SslMode,
    ) -> Connected {
        let first = match mode {
            SslMode::Allow => DriverMode::Disable,
            SslMode::Prefer => DriverMode::Prefer,
            _ => DriverMode::Require,
        };
        let first_error = match config.ssl_mode(first).connect(connector.clone()).await {
            Ok(connected) if connector.has_started() => return Ok(connected),
            Ok(connected) => {
                self.warn_if_clear_by_fallback(address, mode);
                return Ok(connected);
            }
            Err(error) => error,
        };
        // Class 28 is a rejected login, which may depend on the encryption.
        let may_differ = first_error.code().is_some_and(|code| code.code().starts_with("28"))
            || tls_error(&first_error).is_some();
        let (second, label) = match mode {
            SslMode::Allow if may_differ => (DriverMode::Prefer, "with TLS"),
            SslMode::Prefer if may_differ && connector.has_started() => (DriverMode::Disable, "without TLS"),
            _ => return Err(self.login_error(first_error)),
        };
        match config.ssl_mode(second).connect(connector.clone()).await {
            Ok(connected) => {
                if second == DriverMode::Disable || !connector.has_started() {
                    self.warn_if_clear_by_fallback(address, mode);
                }
                Ok(connected)
            }
            Err(second_error) => {
                let (first, second) = (chain(&first_error), chain(&second_error));
                let mut error = self.login_error(first_error);
                if first != second {
                    error.source = format!("{first}; {label}: {second}").into();
                }
                Err(error)
            }
        }
    }

    /// `None` if TLS is off, or is optional and a file in `~/.postgresql` prevents it.
    fn connector(
        &self,
        host: &Host,
        address: IpAddr,
        mode: SslMode,
    ) -> Result<Option<Connector>, ServerError> {
        if mode == SslMode::Disable {
            return Ok(None);
        }
        let name = match ServerName::try_from(host.name.clone()) {
            Ok(name) => name,
            Err(_) if mode < SslMode::VerifyFull => address.into(),
            Err(error) => return Err(self.refused("no certificate can match its host name", error)),
        };
        match self.settings.tls.load() {
            Ok(config) => Ok(Some(Connector::new(config, name, self.presented.clone()))),
            Err(_) if mode < SslMode::Require && !self.settings.tls.names_files() => Ok(None),
            Err(detail) => Err(self.unusable_certificates(detail)),
        }
    }

    async fn connect_clear(&self, config: &mut Config) -> Connected {
        config
            .ssl_mode(DriverMode::Disable)
            .ssl_negotiation(tokio_postgres::config::SslNegotiation::Postgres);
        config.connect(Connector::default()).await.map_err(|error| self.login_error(error))
    }

    fn login_error(&self, error: tokio_postgres::Error) -> ServerError {
        let mut error = self.classify(error);
        if let Some(file) = self.settings.passwords.exposed_passfile().filter(|_| error.advice == NO_PASSWORD)
        {
            error.source =
                format!("{} is ignored because others can access it; chmod it to 600", file.display()).into();
        }
        error
    }

    fn warn_if_clear_by_fallback(&self, address: IpAddr, mode: SslMode) {
        if mode != SslMode::Disable && !is_local(address) && !self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(server = %self, "postgresql connection is not encrypted, which its sslmode allows");
        }
    }
}
