//! `--to` and `--listen`: a balancer without a configuration file.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Args;
use seawall_balancer::config::Backend;
use toml::Value;

#[derive(Args, Default)]
pub(super) struct Shortcut {
    /// Route every request to this backend: PORT, HOST:PORT, http://HOST:PORT or unix:PATH (repeatable)
    #[arg(long, value_name = "BACKEND", value_parser = backend)]
    pub(super) to: Vec<String>,
    /// The balancer's address: IP:PORT, or PORT on 127.0.0.1 (default: 127.0.0.1:8080)
    #[arg(long, value_name = "ADDR", value_parser = listen_address)]
    listen: Option<SocketAddr>,
}

impl Shortcut {
    /// The same as `--set` overrides, which every reload applies again.
    pub(super) fn settings(&self) -> Vec<String> {
        let backends = Value::from(self.to.clone());
        let route = (!self.to.is_empty()).then(|| format!("balancer.route=[{{backends={backends}}}]"));
        route.into_iter().chain(self.listen.map(|addr| format!("balancer.listen={addr}"))).collect()
    }
}

/// Parses `3000` or `:3000`.
fn bare_port(text: &str) -> Option<u16> {
    text.strip_prefix(':').unwrap_or(text).parse().ok()
}

fn backend(text: &str) -> Result<String, &'static str> {
    if text.starts_with("https://") {
        return Err("a backend with TLS needs a pool with `tls` in the configuration file");
    }
    let address = match (text.strip_prefix("http://"), bare_port(text)) {
        (Some(rest), _) => match rest.strip_suffix('/').unwrap_or(rest) {
            host if !host.contains(':') || host.ends_with(']') => format!("{host}:80"),
            authority => authority.to_owned(),
        },
        (None, Some(port)) => format!("localhost:{port}"),
        (None, None) => text.to_owned(),
    };
    if Backend::at(&address).location().is_none() {
        return Err("use PORT, HOST:PORT, http://HOST:PORT without a path, or unix:PATH");
    }
    Ok(address)
}

pub(super) fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    match bare_port(text.strip_prefix("localhost").unwrap_or(text)) {
        Some(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
        None => text.parse().map_err(|_| "use PORT or IP:PORT, such as 0.0.0.0:8080"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_of_a_backend_are_accepted() {
        for (text, expected) in [
            ("3000", Some("localhost:3000")),
            (":3000", Some("localhost:3000")),
            ("localhost:3000", Some("localhost:3000")),
            ("http://localhost:3000/", Some("localhost:3000")),
            ("http://app", Some("app:80")),
            ("http://[::1]", Some("[::1]:80")),
            ("unix:/run/app.sock", Some("unix:/run/app.sock")),
            ("https://app:443", None),
            ("http://app:3000/api", None),
            ("app", None),
            ("0", None),
            ("70000", None),
        ] {
            assert_eq!(backend(text).ok().as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn port_without_an_address_listens_on_loopback() {
        for text in ["81", ":81", "localhost:81", "127.0.0.1:81"] {
            assert_eq!(listen_address(text).unwrap().to_string(), "127.0.0.1:81");
        }
        assert!(listen_address("app:81").is_err());
    }
}
