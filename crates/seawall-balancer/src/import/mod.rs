//! Translates an nginx configuration.
//!
//! `parse` reads the files into a tree of directives. `sockets` decides which server gets each host on each
//! listener. `classes` divides a server's requests into classes that one route can match, and `request` follows each
//! class through nginx's phases, with placeholders for what varies within it.
//!
//! ## Invariants
//!
//! A directive that no step has read is reported, so none is lost silently. A class that cannot be followed to its
//! end still gets a route, which responds with 403.

mod access;
mod cases;
mod catalog;
mod classes;
mod directive;
mod files;
mod headers;
mod initial;
mod location;
mod notes;
mod options;
mod parse;
mod pattern;
mod pools;
mod proxy;
mod real_ip;
mod render;
mod request;
mod routes;
mod scope;
mod script;
mod server;
mod sockets;
mod stream;
mod tls;
mod variables;

use std::io;
use std::path::{Path, PathBuf};

use self::directive::Directive;
pub use self::notes::{Note, Severity};
use self::pools::Pools;
use self::scope::Scope;
use self::server::Server;
use crate::config::{Config, Network, ProbeKind};

/// Directories whose files nginx includes from the directory above.
const SITE_DIRS: [&str; 4] = ["sites-enabled", "sites-available", "conf.d", "http.d"];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {}: {cause}", file.display())]
    Read { file: PathBuf, cause: io::Error },
    #[error("{place}: {problem}")]
    Syntax { place: String, problem: &'static str },
    #[error("cannot write the configuration: {0}")]
    Render(#[from] toml::ser::Error),
}

/// A translated configuration.
#[derive(Debug)]
pub struct Import {
    /// A whole configuration file.
    pub toml: String,
    /// What was not carried over, in the order in which nginx reads it.
    pub notes: Vec<Note>,
    /// What must be fixed before a balancer can use the file.
    pub problems: Vec<String>,
}

/// What the servers of an `http` or a `stream` block share.
struct Context<'a> {
    block: &'a Directive,
    /// The base of certificates and password files.
    config_dir: &'a Path,
    /// The base of document roots and logs.
    prefix: &'a Path,
    pools: &'a Pools,
    trusted_proxies: &'a [Network],
}

/// Translates `nginx.conf`, or a file that its `http` block includes. `prefix` is nginx's `-p`.
///
/// # Errors
/// Fails if the file cannot be read, or if it or a file that it includes is malformed.
pub fn nginx(file: &Path, prefix: &Path) -> Result<Import, Error> {
    let absolute =
        |path: &Path| std::path::absolute(path).map_err(|cause| Error::Read { file: path.to_owned(), cause });
    let prefix = absolute(prefix)?;
    let mut config_dir = absolute(file)?;
    config_dir.pop();
    if SITE_DIRS.iter().any(|name| config_dir.ends_with(name)) {
        config_dir.pop();
    }

    let root = parse::read(file, &config_dir)?;
    let config = translate(&root, &config_dir, &prefix);
    let notes = notes::collect(&root);
    let mut problems = config.check();
    if config.listener.is_empty() {
        problems.push("no server was imported; pass nginx.conf, or a file with a server block".to_owned());
    }
    Ok(Import { toml: render::file(&config, &notes)?, notes, problems })
}

fn translate(root: &Directive, config_dir: &Path, prefix: &Path) -> Config {
    let http = root.children("http").next().unwrap_or(root);
    let servers: Vec<Server<'_>> =
        http.children("server").map(|block| Server::new(Scope::new(http).enter(block))).collect();
    let trusted_proxies = real_ip::trusted_proxies(&servers);
    let pools = Pools::default();
    let context =
        Context { block: http, config_dir, prefix, pools: &pools, trusted_proxies: &trusted_proxies };

    let mut config = empty_config();
    options::apply_global(&context, &servers, &mut config);
    sockets::translate(&context, &servers, &mut config);
    for block in root.children("stream") {
        stream::translate(&Context { block, ..context }, &mut config);
    }

    config.pool = pools.used_by(&config);
    config.trusted_proxies = trusted_proxies;
    move_admin_port(&mut config);
    config
}

fn empty_config() -> Config {
    let mut config = Config { route: Vec::new(), ..Config::default() };
    config.main.listen = None;
    config.probe.kind = ProbeKind::None;
    config
}

/// The default admin port is also a common one for applications.
fn move_admin_port(config: &mut Config) {
    let backends = config.pool.values().flat_map(|pool| &pool.backends);
    let mut taken: Vec<u16> =
        backends.filter_map(|backend| backend.address.rsplit(':').next()?.parse().ok()).collect();
    taken.extend(config.listener.iter().map(|listener| listener.listen.port()));

    if let Some(port) = (config.admin.listen.port()..u16::MAX).find(|port| !taken.contains(port)) {
        config.admin.listen.set_port(port);
    }
}
