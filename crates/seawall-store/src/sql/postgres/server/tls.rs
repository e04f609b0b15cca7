//! libpq's TLS modes and certificate files, and the driver's TLS interface on rustls.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use seawall_net::tls::{ClientOptions, Validity, database_client_config, server_end_point};
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Socket;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;

/// libpq's `sslmode`, from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl SslMode {
    pub(super) const NAMES: [(&str, SslMode); 6] = [
        ("disable", SslMode::Disable),
        ("allow", SslMode::Allow),
        ("prefer", SslMode::Prefer),
        ("require", SslMode::Require),
        ("verify-ca", SslMode::VerifyCa),
        ("verify-full", SslMode::VerifyFull),
    ];
}

/// libpq's `sslrootcert`.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Roots {
    /// `root.crt` in the default directory, if it exists.
    Default,
    File(PathBuf),
    System,
}

#[derive(Clone)]
pub(super) struct TlsSettings {
    pub(super) mode: Option<SslMode>,
    pub(super) roots: Roots,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) sends_cert: bool,
    /// Whether the host name is sent by SNI.
    pub(super) sends_name: bool,
    /// `~/.postgresql`.
    pub(super) default_dir: Option<PathBuf>,
}

impl TlsSettings {
    /// libpq's default, `prefer`, would silently send traffic across a network in clear, so it applies only on
    /// this machine.
    pub(super) fn mode_for(&self, address: IpAddr) -> SslMode {
        self.mode.unwrap_or(if is_local(address) { SslMode::Prefer } else { SslMode::Require })
    }

    /// Whether the connection string or the environment names a file.
    pub(super) fn names_files(&self) -> bool {
        matches!(self.roots, Roots::File(_)) || self.cert.is_some() || self.key.is_some()
    }

    /// Reads the certificate files. As in libpq, the server's chain is verified in every mode if there is a CA
    /// file. Unlike there, a file that is named must exist.
    pub(super) fn load(&self) -> Result<ClientConfig, String> {
        let default = |name: &str| Some(self.default_dir.as_ref()?.join(name)).filter(|file| file.exists());
        let ca_file = match &self.roots {
            Roots::Default => default("root.crt"),
            Roots::File(file) => Some(file.clone()),
            Roots::System => None,
        };
        let verifies = ca_file.is_some() || self.roots == Roots::System;
        if !verifies && self.mode >= Some(SslMode::VerifyCa) {
            return Err(
                "sslmode needs a CA and there is no ~/.postgresql/root.crt; set sslrootcert to the CA's \
                        file, or to system"
                    .to_owned(),
            );
        }
        if let Some(list) = default("root.crl").filter(|_| verifies) {
            return Err(format!("{}: certificate revocation lists are not supported", list.display()));
        }
        let cert = self.cert.clone().or_else(|| default("postgresql.crt"));
        let identity = match (cert, self.key.clone().or_else(|| default("postgresql.key"))) {
            _ if !self.sends_cert => None,
            (Some(cert), Some(key)) => Some((cert, key)),
            (Some(cert), None) => return Err(format!("{} has no key; set sslkey", cert.display())),
            (None, _) if self.key.is_some() => return Err("sslkey needs sslcert".to_owned()),
            (None, _) => None,
        };
        // Direct negotiation requires the protocol's name.
        let alpn = vec![b"postgresql".to_vec()];
        let options = ClientOptions { ca_file, identity, insecure_skip_verify: !verifies, alpn };
        let config = database_client_config(&options, self.mode == Some(SslMode::VerifyFull));
        let mut config = config.map_err(|error| error.to_string())?;
        config.enable_sni = self.sends_name;
        Ok(config)
    }
}

pub(super) fn is_local(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

/// A server's certificate chain, once it is known.
pub(super) type Presented = Arc<OnceLock<Vec<Validity>>>;

/// Performs the handshake of one connection attempt, if the driver asks for it.
#[derive(Clone, Default)]
pub(super) struct Connector {
    /// `None` for an attempt without TLS.
    target: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    has_started: Arc<AtomicBool>,
    presented: Option<Presented>,
}

impl Connector {
    pub(super) fn new(
        config: ClientConfig,
        name: ServerName<'static>,
        presented: Option<Presented>,
    ) -> Connector {
        Connector { target: Some((Arc::new(config), name)), has_started: Arc::default(), presented }
    }

    /// Whether the server agreed to TLS.
    pub(super) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = TlsStream;
    type TlsConnect = Connector;
    type Error = io::Error;

    fn make_tls_connect(&mut self, _host: &str) -> io::Result<Connector> {
        Ok(self.clone())
    }
}

impl TlsConnect<Socket> for Connector {
    type Stream = TlsStream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TlsStream>>;

    fn connect(self, socket: Socket) -> Self::Future {
        self.has_started.store(true, Ordering::Relaxed);
        Box::pin(async move {
            let (config, name) = self.target.ok_or(io::ErrorKind::Unsupported)?;
            let stream = TlsConnector::from(config).connect(name, socket).await?;
            if let Some(presented) = self.presented {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                presented.get_or_init(|| chain.iter().filter_map(|der| Validity::of(der)).collect());
            }
            Ok(TlsStream(Box::new(stream)))
        })
    }
}

/// An encrypted connection. Boxed, because an unencrypted one is a variant of the same enum in the driver.
pub(crate) struct TlsStream(Box<tokio_rustls::client::TlsStream<Socket>>);

impl TlsStream {
    /// A server that rejects the client certificate sends an alert and resets the connection. The reset can fail a
    /// write before the alert is read, but only the alert names the cause.
    fn prefer_alert<T>(&mut self, cx: &mut Context<'_>, result: io::Result<T>) -> Poll<io::Result<T>> {
        let is_reset = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
        };
        // A socket that was reset is readable, so this does not wait.
        if result.as_ref().is_err_and(is_reset)
            && let Err(alert) = ready!(Pin::new(&mut *self.0).poll_fill_buf(cx))
            && alert.kind() == io::ErrorKind::InvalidData
        {
            return Poll::Ready(Err(alert));
        }
        Poll::Ready(result)
    }
}

impl tokio_postgres::tls::TlsStream for TlsStream {
    fn channel_binding(&self) -> ChannelBinding {
        let leaf = self.0.get_ref().1.peer_certificates().and_then(<[_]>::first);
        leaf.and_then(server_end_point)
            .map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for TlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write(cx, buf));
        self.prefer_alert(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.0).poll_flush(cx));
        self.prefer_alert(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
