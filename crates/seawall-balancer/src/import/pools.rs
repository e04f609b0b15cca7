//! `upstream`, and the pools that routes and listeners refer to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroU32;

use super::Context;
use super::directive::{Directive, Refused};
use super::variables::header_of;
use crate::config::{Algorithm, Backend, Config, HashKey, Pool};

/// Leaves room for a number within the limit on names.
const NAME_LEN_MAX: usize = 56;

#[derive(Default)]
pub(super) struct Pools(RefCell<BTreeMap<String, Pool>>);

impl Pools {
    /// Returns its name. An upstream that is used with different settings becomes several pools, except that
    /// one with `max_conns` keeps its longest connect timeout, since each pool would count for itself.
    pub(super) fn add(&self, authority: &str, mut pool: Pool) -> String {
        let base = name(authority);
        let mut pools = self.0.borrow_mut();
        if pool.limits_backends()
            && let Some(first) = pools.get_mut(&base)
            && first.backends == pool.backends
        {
            let timeouts = first.connect_timeout.into_iter().chain(pool.connect_timeout);
            pool.connect_timeout = timeouts.max_by_key(|timeout| timeout.0);
            first.connect_timeout = pool.connect_timeout;
        }

        let mut name = base.clone();
        let mut number = 1;
        while pools.get(&name).is_some_and(|other| *other != pool) {
            number += 1;
            name = format!("{base}-{number}");
        }

        pools.insert(name.clone(), pool);
        name
    }

    pub(super) fn used_by(&self, config: &Config) -> BTreeMap<String, Pool> {
        let pools = self.0.borrow();
        let routed = config.route.iter().filter_map(|route| route.pool.as_ref());
        let services =
            config.route.iter().filter_map(|route| route.forward_auth.as_ref()).map(|auth| &auth.pool);
        let streams = config.listener.iter().filter_map(|listener| listener.pool.as_ref());
        routed
            .chain(services)
            .chain(streams)
            .filter_map(|name| Some((name.clone(), pools.get(name)?.clone())))
            .collect()
    }
}

/// A name for a pool or a listener that is also a bare key in TOML.
pub(super) fn name(text: &str) -> String {
    let words: Vec<&str> = text
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| !word.is_empty())
        .collect();
    words.join("-").chars().take(NAME_LEN_MAX).collect()
}

/// The upstream that `authority` names, or else that one address.
pub(super) fn backends(
    context: &Context<'_>,
    pass: &Directive,
    authority: &str,
    default_port: u16,
) -> Result<Pool, Refused> {
    let Some(upstream) =
        context.block.children("upstream").find(|upstream| upstream.arg(0).eq_ignore_ascii_case(authority))
    else {
        return Ok(Pool { backends: vec![backend(pass, authority, default_port)?], ..Pool::default() });
    };

    let mut pool = Pool { algorithm: Algorithm::RoundRobin, ..Pool::default() };
    for server in upstream.children("server").filter(|server| !server.has("down")) {
        let member = member(server)?;
        match pool.backends.iter_mut().find(|other| other.address == member.address) {
            Some(other) => other.weight = other.weight.saturating_add(member.weight),
            None => pool.backends.push(member),
        }
    }
    // nginx has no queue.
    pool.queue_max = pool.limits_backends().then_some(0);

    for directive in &upstream.block {
        pool.algorithm = match directive.name.as_str() {
            "least_conn" => Algorithm::LeastConnections,
            "random" => Algorithm::P2c,
            "ip_hash" | "hash" => {
                pool.hash_on = Some(hash_key(directive));
                pool.hash_bound = 0.0;
                Algorithm::Hash
            }
            _ => continue,
        };
        directive.is_read.set(true);
    }
    Ok(pool)
}

fn backend(directive: &Directive, address: &str, default_port: u16) -> Result<Backend, Refused> {
    let has_port = address.contains(':') && !address.ends_with(']');
    let mut address = if has_port { address.to_owned() } else { format!("{address}:{default_port}") };
    // Linux connects that address to loopback.
    if let Some(port) = address.strip_prefix("0.0.0.0:") {
        address = format!("127.0.0.1:{port}");
    }
    Some(Backend::at(address))
        .filter(|backend| backend.location().is_some())
        .ok_or_else(|| directive.invalid())
}

fn member(server: &Directive) -> Result<Backend, Refused> {
    let mut member = backend(server, server.arg(0), 80)?;
    for parameter in server.words().into_iter().skip(1) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        let number = || value.parse::<u32>().map_err(|_| server.invalid());
        match name {
            "weight" => member.weight = number()?,
            "max_conns" => member.in_flight_max = NonZeroU32::new(number()?),
            "backup" => member.backup = true,
            "resolve" => {}
            "max_fails" | "fail_timeout" => {
                server.differs("the pool's breaker replaces max_fails and fail_timeout")
            }
            _ => server.differs(format!("{name} is not carried over")),
        }
    }
    Ok(member)
}

fn hash_key(directive: &Directive) -> HashKey {
    let key = directive.arg(0);
    let named = |prefix: &str| key.strip_prefix(prefix).filter(|name| !name.contains('$')).map(str::to_owned);
    match key {
        "" | "$remote_addr" | "$binary_remote_addr" => HashKey::Client,
        "$uri" | "$request_uri" => HashKey::Path,
        _ => header_of(key, "$http_")
            .map(HashKey::Header)
            .or_else(|| named("$cookie_").map(HashKey::Cookie))
            .or_else(|| named("$arg_").map(HashKey::Query))
            .unwrap_or_else(|| {
                directive.differs("the client's address is hashed instead");
                HashKey::Client
            }),
    }
}
