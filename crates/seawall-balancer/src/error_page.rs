//! The HTML pages that replace the balancer's own 502, 503 and 504 for browsers.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use seawall_proxy::{Reply, Request};

use crate::config::Config;
use crate::pool::Pool;

/// Room for inline styles and a logo. A page is also what an overloaded balancer sends, so it must stay cheap.
const PAGE_BYTES_MAX: u64 = 256 * 1024;
/// For the errors that have no `Retry-After` of their own: one health check interval.
const RETRY_AFTER: &str = "1";

#[derive(Default)]
pub struct ErrorPages {
    default: PathBuf,
    by_path: HashMap<PathBuf, Bytes>,
}

impl ErrorPages {
    /// Reads the pages that `config` names, and blocks meanwhile. One that cannot be used adds an error, and
    /// stays as in `previous`.
    pub(crate) fn load(config: &Config, previous: &ErrorPages, errors: &mut Vec<String>) -> ErrorPages {
        let mut by_path = HashMap::new();
        for (pool, path) in paths(config) {
            if by_path.contains_key(path) {
                continue;
            }
            if let Some(page) = previous.by_path.get(path) {
                by_path.insert(path.clone(), page.clone());
            }
            match read(path) {
                Ok(page) => drop(by_path.insert(path.clone(), page)),
                Err(error) => errors.push(format!(
                    "balancer.{}error_page: cannot use {}: {error}; name an HTML file of at most {} KiB",
                    pool.map(|name| format!("pool.{name}.")).unwrap_or_default(),
                    path.display(),
                    PAGE_BYTES_MAX / 1024
                )),
            }
        }
        ErrorPages { default: config.error_page.clone(), by_path }
    }

    /// Whether there are pages and the client accepts one.
    pub(crate) fn are_wanted(&self, request: &Request) -> bool {
        !self.by_path.is_empty() && accepts_html(request)
    }

    /// Replaces the body of a 502, 503 or 504 with the pool's page, or else the balancer's.
    pub(crate) fn apply(&self, pool: Option<&Pool>, reply: &mut Reply) {
        let path = pool.and_then(|pool| pool.settings.own.error_page.as_ref()).unwrap_or(&self.default);
        if let (502..=504, Some(page)) = (reply.status.as_u16(), self.by_path.get(path)) {
            reply.body = page.clone();
            reply.fields.set("content-type", "text/html; charset=utf-8");
            reply.fields.set("cache-control", "no-store");
            if !reply.fields.contains("retry-after") {
                reply.fields.push("retry-after", RETRY_AFTER);
            }
        }
    }
}

/// Whether the client asks for HTML by name. `*/*` is what API clients send.
pub(crate) fn accepts_html(request: &Request) -> bool {
    let is_html = |range: &[u8]| {
        let mut parts = range.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let is_refusal = |part: &[u8]| match part {
            [b'q' | b'Q', b'=', weight @ ..] => weight.iter().all(|byte| b"0.".contains(byte)),
            _ => false,
        };
        parts.next().is_some_and(|name| name.eq_ignore_ascii_case(b"text/html")) && !parts.any(is_refusal)
    };
    request.fields.list("accept").any(is_html)
}

/// Every configured page, with the name of its pool.
pub(crate) fn paths(config: &Config) -> impl Iterator<Item = (Option<&String>, &PathBuf)> {
    let pools = config.pool.iter().filter_map(|(name, pool)| Some((Some(name), pool.error_page.as_ref()?)));
    pools.chain([(None, &config.error_page)]).filter(|(_, path)| !path.as_os_str().is_empty())
}

fn read(path: &Path) -> io::Result<Bytes> {
    // Opening a named pipe would block until it has a writer.
    if !path.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut page = Vec::new();
    if File::open(path)?.take(PAGE_BYTES_MAX + 1).read_to_end(&mut page)? as u64 > PAGE_BYTES_MAX {
        return Err(io::Error::other("it is too large"));
    }
    Ok(page.into())
}
