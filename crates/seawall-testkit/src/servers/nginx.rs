//! Starts Debian's nginx as a redirector, origin, proxy or cache.
//!
//! It runs in the foreground as a single worker with no master, so that process accounts for all CPU time and
//! killing it leaves nothing behind. Access logs and the keep-alive request limit are off, so that the
//! benchmark baseline runs at its best.

use std::fmt::Write;
use std::net::SocketAddr;
use std::path::Path;

use super::program::{NGINX, pinned};
use super::{Server, free_address, temp_dir, write};
use crate::ServerError;

/// The origin's response body: 16 bytes, so that a benchmark measures requests, not copying.
pub const ORIGIN_BODY: &str = "sixteen bytes ok";

/// Connections kept open to an upstream.
const UPSTREAM_KEEPALIVE: usize = 512;

/// What this nginx does.
#[derive(Debug, Clone, Copy)]
pub enum Role<'a> {
    /// Responds to everything with a `301` to one URL: the cheapest possible redirect.
    Redirect { to: &'a str },
    /// Responds to each path with a `302` to its target. nginx ignores case here, so paths must differ in
    /// more than case.
    Map {
        /// Path (with its `/`) and target.
        links: &'a [(String, String)],
    },
    /// Responds to everything with [`ORIGIN_BODY`].
    Origin,
    /// Serves the files in a directory.
    Files { root: &'a Path },
    /// Proxies everything to one upstream over keep-alive connections.
    Proxy { to: SocketAddr },
    /// Like `Files`, but keeps them open. For small files, one write with the head is cheaper than `sendfile`.
    CachedFiles { root: &'a Path, sendfile: bool },
    /// Like `Proxy`, and compresses at nginx's default level, its fastest.
    Gzip { to: SocketAddr },
    /// A shared cache in front of one upstream, like a CDN. It honours `Cache-Control` and marks hits with
    /// `X-Cache: HIT`.
    Cdn { to: SocketAddr },
    /// A proxy for WebSockets, which stay open.
    Tunnel { to: SocketAddr },
}

/// Starts nginx on a free port, pinned to `core` if given, and waits until it is ready.
pub async fn start(role: Role<'_>, core: Option<u32>) -> Result<Server, ServerError> {
    let binary = NGINX.find()?;
    let address = free_address()?;
    let dir = temp_dir()?;
    let file = dir.path().join("nginx.conf");
    write(&file, &configuration(role, address, dir.path()))?;
    // `-e` also sends errors from before the configuration is read to stderr.
    let args = ["-e".into(), "stderr".into(), "-p".into(), dir.path().into(), "-c".into(), file.into()];
    Server::start("nginx", pinned(&binary, args.to_vec(), core), dir, address, &[address]).await
}

fn configuration(role: Role<'_>, address: SocketAddr, dir: &Path) -> String {
    let dir = dir.display();
    // Each tunnelled client uses two connections.
    let connections = if matches!(role, Role::Tunnel { .. }) { 32_768 } else { 1024 };
    let (http, location) = match role {
        Role::Redirect { to } => (String::new(), format!("return 301 {to};")),
        Role::Map { links } => (map(links), "return 302 $target;".to_owned()),
        Role::Origin => (String::new(), format!("return 200 \"{ORIGIN_BODY}\";")),
        Role::CachedFiles { root, sendfile: false } => (String::new(), format!("root {};", root.display())),
        Role::Files { root } | Role::CachedFiles { root, sendfile: true } => {
            ("sendfile on;".to_owned(), format!("root {};", root.display()))
        }
        Role::Proxy { to } | Role::Gzip { to } => (
            format!(
                "upstream backend {{ server {to}; keepalive {UPSTREAM_KEEPALIVE}; keepalive_requests 1000000000; }}"
            ),
            // nginx reuses upstream connections only with HTTP/1.1 and no Connection header.
            "proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection \"\";".to_owned(),
        ),
        Role::Cdn { to } => (
            format!("proxy_cache_path {dir}/cache keys_zone=cdn:1m;"),
            format!(
                "proxy_pass http://{to}; proxy_cache cdn; add_header X-Cache $upstream_cache_status always;"
            ),
        ),
        Role::Tunnel { to } => (
            format!(
                "map $http_upgrade $connection_upgrade {{ default upgrade; '' ''; }}\n  \
                 upstream backend {{ server {to}; keepalive {UPSTREAM_KEEPALIVE}; keepalive_requests 1000000000; }}"
            ),
            "proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; \
             proxy_set_header Connection $connection_upgrade; proxy_read_timeout 1h;"
                .to_owned(),
        ),
    };
    let tuning = match role {
        Role::CachedFiles { .. } => "open_file_cache max=1000; tcp_nopush on;",
        Role::Gzip { .. } => {
            "gzip on; gzip_types *; gzip_vary on; proxy_buffer_size 64k; proxy_buffers 4 64k;"
        }
        _ => "",
    };
    format!(
        "daemon off;
master_process off;
pid {dir}/pid;
error_log stderr error;
events {{ worker_connections {connections}; }}
http {{
  access_log off;
  keepalive_requests 1000000000;
  client_body_temp_path {dir}/body;
  proxy_temp_path {dir}/proxy;
  fastcgi_temp_path {dir}/fastcgi;
  uwsgi_temp_path {dir}/uwsgi;
  scgi_temp_path {dir}/scgi;
  {http}
  {tuning}
  server {{
    listen {address};
    location = /-/ready {{ return 200; }}
    location / {{ {location} }}
  }}
}}
"
    )
}

fn map(links: &[(String, String)]) -> String {
    // Twice the entries rounded up: nginx looks for the smallest table that fits, up to this size.
    let size = (links.len() * 2).next_power_of_two().max(1024);
    let mut text = format!("map_hash_max_size {size}; map_hash_bucket_size 256;\n  map $uri $target {{\n");
    for (path, target) in links {
        // Writing to a String does not fail.
        let _ = writeln!(text, "    \"{path}\" \"{target}\";");
    }
    text.push_str("  }");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(role: Role<'_>) -> String {
        configuration(role, "127.0.0.1:80".parse().unwrap(), Path::new("/tmp/x"))
    }

    #[test]
    fn map_contains_every_path_once() {
        let links: Vec<_> =
            (0..2_000).map(|i| (format!("/c{i}"), format!("https://example.org/{i}"))).collect();
        let text = text(Role::Map { links: &links });
        assert!(text.contains("map_hash_max_size 4096;"), "{text}");
        assert_eq!(text.matches("https://example.org/").count(), links.len());
        assert!(text.contains("\"/c7\" \"https://example.org/7\";"));
    }

    #[test]
    fn proxy_uses_keep_alive_on_both_sides() {
        let text = text(Role::Proxy { to: "127.0.0.1:81".parse().unwrap() });
        assert_eq!(text.matches("keepalive_requests 1000000000;").count(), 2);
        assert!(text.contains("keepalive 512;") && text.contains("proxy_http_version 1.1;"));
    }

    #[test]
    fn origin_body_is_sixteen_bytes() {
        assert_eq!(ORIGIN_BODY.len(), 16);
    }
}
