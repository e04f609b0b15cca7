//! The keys of Consul's files that configure the agent itself. A later file replaces a value and extends a list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use seawall_net::resolve::{is_host_name, with_port};
use serde_json::Value;

use super::{Cause, Object, blocks, get, is_unset, token, typed};
use crate::agent::Config;
use crate::dns::Listen;
use crate::machine::probe::host_of;

/// Consul's default ports.
const HTTP_PORT: u16 = 8500;
const DNS_PORT: u16 = 8600;
/// The blocks that have supported keys.
const BLOCKS: [&str; 6] =
    ["acl", "acl.tokens", "dns_config", "dns_config.service_ttl", "dns_config.soa", "ports"];
/// The blocks that have keys which demand TLS.
const TLS_BLOCKS: [&str; 6] =
    ["auto_encrypt", "tls", "tls.defaults", "tls.grpc", "tls.https", "tls.internal_rpc"];

/// `acl.tokens`.
#[derive(Clone, Default)]
pub(crate) struct Tokens {
    pub(crate) agent: Option<String>,
    pub(crate) default: Option<String>,
    pub(crate) dns: Option<String>,
    pub(crate) registration: Option<String>,
}

#[derive(Default)]
pub(crate) struct Settings {
    /// What applies only at the start.
    pub(crate) config: Config,
    pub(crate) node_meta: BTreeMap<String, String>,
    pub(crate) tokens: Tokens,
    /// The keys that demand TLS and are true.
    pub(crate) tls_demands: BTreeSet<String>,
    bind: Option<IpAddr>,
    local_scripts: Option<bool>,
}

impl Settings {
    /// Sets the keys of `config` that have their default value.
    pub(crate) fn fill(&self, config: &mut Config) {
        let mut found = self.config.clone();
        found.advertise = found.advertise.or(self.bind);
        found.script_checks = self.local_scripts.unwrap_or(found.script_checks);

        let default = Config::default();
        // "auto" would turn DNS off along with the default HTTP port.
        if config.listen == default.listen
            && found.listen != default.listen
            && found.dns.listen == Listen::Auto
        {
            found.dns.listen = Listen::Address((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }

        macro_rules! fill {
            ($($($field:ident).+),+) => {$(
                if config.$($field).+ == default.$($field).+ {
                    config.$($field).+ = found.$($field).+;
                }
            )+};
        }
        fill!(servers, listen, advertise, node_name, datacenter, script_checks);
        fill!(dns.listen, dns.domain, dns.service_ttl, dns.node_ttl, dns.negative_ttl);
        fill!(dns.only_passing, dns.answers_max, dns.recursors, dns.recursor_timeout);
    }

    /// Returns a warning for each key that does not have its full effect.
    pub(super) fn add(&mut self, prefix: &str, block: Object) -> Result<Vec<String>, Cause> {
        let mut warnings = Vec::new();
        for (name, value) in block.into_iter().filter(|(_, value)| !is_unset(value)) {
            let key = format!("{prefix}{}", name.to_ascii_lowercase());
            if BLOCKS.contains(&key.as_str()) || TLS_BLOCKS.contains(&key.as_str()) {
                for inner in blocks(&key, value)? {
                    warnings.extend(self.add(&format!("{key}."), inner)?);
                }
            } else if !self.set(&key, value)? {
                warnings.push(format!("`{key}` {}", advice(&key)));
            }
        }
        Ok(warnings)
    }

    /// Returns whether the key is supported with this value.
    fn set(&mut self, key: &str, value: Value) -> Result<bool, Cause> {
        let config = &mut self.config;
        match key {
            "datacenter" => config.datacenter = text(key, value)?.to_ascii_lowercase(),
            "node_name" => config.node_name = text(key, value)?,
            "node_meta" => {
                for (name, value) in blocks(key, value)?.into_iter().flatten() {
                    let value = text(&format!("{key}.{name}"), value)?;
                    self.node_meta.insert(name, value);
                }
            }
            "server" => return Ok(!flag(key, value)?),
            "enable_local_script_checks" => self.local_scripts = Some(flag(key, value)?),
            "enable_script_checks" => {
                config.script_checks = flag(key, value)?;
                return Ok(!config.script_checks);
            }

            "acl.tokens.agent" | "acl_agent_token" => self.tokens.agent = Some(token(key, value)?),
            "acl.tokens.default" | "acl_token" => self.tokens.default = Some(token(key, value)?),
            "acl.tokens.dns" => self.tokens.dns = Some(token(key, value)?),
            "acl.tokens.config_file_service_registration" => {
                self.tokens.registration = Some(token(key, value)?)
            }

            "domain" => config.dns.domain = text(key, value)?,
            "dns_config.only_passing" => config.dns.only_passing = flag(key, value)?,
            "dns_config.a_record_limit" => config.dns.answers_max = typed(key, "a number", value)?,
            "dns_config.node_ttl" => config.dns.node_ttl = ttl(key, value)?,
            "dns_config.service_ttl.*" => config.dns.service_ttl = ttl(key, value)?,
            "dns_config.soa.min_ttl" => {
                config.dns.negative_ttl = Duration::from_secs(typed(key, "a number", value)?)
            }
            "dns_config.recursor_timeout" => config.dns.recursor_timeout = duration(key, value)?,

            _ if demands_tls(key) => {
                if flag(key, value)? {
                    self.tls_demands.insert(key.to_owned());
                    return Ok(false);
                }
                self.tls_demands.remove(key);
            }
            _ if is_misspelt_definition(key, &value) => {
                return Err(Cause::Invalid(format!("unknown key `{key}`; use `service` or `check`")));
            }
            _ => return self.set_address(key, value),
        }
        Ok(true)
    }

    /// Address templates and cloud auto-join are not supported.
    fn set_address(&mut self, key: &str, value: Value) -> Result<bool, Cause> {
        let config = &mut self.config;
        Ok(match key {
            "retry_join" | "start_join" => extend(&mut config.servers, key, value, server)?,
            "recursors" => extend(&mut config.dns.recursors, key, value, recursor)?,
            "advertise_addr" | "bind_addr" => {
                let ip = text(key, value)?.trim_matches(['[', ']']).parse::<IpAddr>().ok();
                let target = if key == "bind_addr" { &mut self.bind } else { &mut config.advertise };
                *target = ip.filter(|ip| !ip.is_unspecified());
                ip.is_some()
            }
            "client_addr" => value == "127.0.0.1",
            "ports.http" => {
                let address = loopback(key, value)?;
                config.listen = address.unwrap_or(config.listen);
                address.is_some()
            }
            "ports.dns" => {
                config.dns.listen = loopback(key, value)?.map_or(Listen::Off, Listen::Address);
                true
            }
            _ => false,
        })
    }
}

fn demands_tls(key: &str) -> bool {
    key == "auto_encrypt.tls"
        || key.starts_with("verify_")
        || (key.starts_with("tls.") && key.contains(".verify_"))
}

/// With only a warning, a reload would deregister the service.
fn is_misspelt_definition(key: &str, value: &Value) -> bool {
    let first = value.get(0).unwrap_or(value).as_object();
    !matches!(key, "watches" | "segments") && first.is_some_and(|block| get(block, "name").is_some())
}

fn advice(key: &str) -> &'static str {
    match key {
        "enable_script_checks" => "applies only to these files: the API never accepts a script",
        "retry_join" | "start_join" => {
            "is supported only with host names and IP addresses; set agent.servers"
        }
        "recursors" => "is supported only with IP addresses",
        "advertise_addr" | "bind_addr" => "is supported only with an IP address; set up.advertise",
        "client_addr" | "addresses" => "is not supported; set agent.listen and agent.dns.listen",
        "ports.http" => "cannot turn the port off; it speaks TLS if [tls] is set",
        "server" | "bootstrap" | "bootstrap_expect" => {
            "is not supported; `seawall up registry` runs a server"
        }
        "data_dir" => "is not supported; use --data",
        "log_level" => "is not supported; set log.level",
        "watches" => "is not supported; use `seawall registry watch`",
        "connect" | "peering" => "is not supported: there is no service mesh",
        _ if key.contains("verify_incoming") => {
            "is not supported; with [tls], a client certificate is optional and tokens control access"
        }
        _ if demands_tls(key) || key.starts_with("tls.") => "has no effect; only [tls] configures TLS",
        "ca_file" | "cert_file" | "key_file" | "encrypt" | "ports.https" => {
            "is not supported; traffic is encrypted only if [tls] is set"
        }
        "acl.enabled" | "acl.default_policy" => "has no effect here; the servers decide what needs a token",
        "acl.enable_token_persistence" => {
            "is not supported; copy the tokens from acl-tokens.json in Consul's data_dir to `acl.tokens`"
        }
        _ => "is not supported",
    }
}

/// Returns whether every entry could be converted.
fn extend(
    list: &mut Vec<String>,
    key: &str,
    value: Value,
    convert: fn(&str) -> Option<String>,
) -> Result<bool, Cause> {
    let mut is_complete = true;
    for entry in typed::<Vec<String>>(key, "a list of strings", value)? {
        let converted = convert(&entry);
        is_complete &= converted.is_some();
        if let Some(new) = converted.filter(|new| !list.contains(new)) {
            list.push(new);
        }
    }
    Ok(is_complete)
}

/// A port in the entry is that of Consul's gossip.
fn server(entry: &str) -> Option<String> {
    let hosts = [entry.trim_matches(['[', ']']), host_of(entry)];
    let host = hosts.into_iter().find(|host| host.parse::<IpAddr>().is_ok() || is_host_name(host))?;
    Some(with_port(host, HTTP_PORT))
}

fn recursor(entry: &str) -> Option<String> {
    (entry.parse::<IpAddr>().is_ok() || entry.parse::<SocketAddr>().is_ok()).then(|| entry.to_owned())
}

/// `None` if the port is turned off.
fn loopback(key: &str, port: Value) -> Result<Option<SocketAddr>, Cause> {
    if port.as_i64().is_some_and(|port| port <= 0) {
        return Ok(None);
    }
    Ok(Some(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), typed(key, "a port number", port)?)))
}

fn text(key: &str, value: Value) -> Result<String, Cause> {
    typed(key, "a string", value)
}

fn flag(key: &str, value: Value) -> Result<bool, Cause> {
    typed(key, "true or false", value)
}

fn duration(key: &str, value: Value) -> Result<Duration, Cause> {
    seawall_policy::duration::parse(&text(key, value)?)
        .map_err(|_| Cause::Invalid(format!("`{key}` must be a duration like \"10s\"")))
}

/// DNS counts whole seconds.
fn ttl(key: &str, value: Value) -> Result<Duration, Cause> {
    Ok(Duration::from_secs(duration(key, value)?.as_secs()))
}
