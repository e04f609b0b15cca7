//! Finds the registry that a process trusts with its shared tokens, and in which a registry registers its API.
//!
//! The default of `discovery.registry` may be another program, such as the Consul that this registry replaces.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use seawall_cluster::Settings;

use super::System;
use crate::config::Config;

/// `discovery`, but with the process's own registry or agent if `discovery.registry` is not set. The other systems
/// keep the default, on which existing configurations rely.
pub(super) fn settings(config: &Config, systems: &[System], discovery: &Settings) -> Settings {
    let mut settings = discovery.clone();
    let Some(own) = address_apart(config, systems) else { return settings };
    if config.origin.sets_registry {
        let is_default = config.discovery.registry == Config::default().discovery.registry;
        if is_default && config.exposure.shared_tokens && config.registry.cluster.join.is_empty() {
            tracing::warn!(
                %own,
                "shared tokens come from the registry in discovery.registry, which is not this process's; remove the \
                 key to use its own"
            );
        }
        return settings;
    }
    let has_clients =
        systems.iter().any(|system| !matches!(system, System::Registry | System::Agent | System::Operator));
    if has_clients {
        tracing::warn!(
            %own,
            "the other systems use the registry at 127.0.0.1:8500, which is not this process's; set discovery.registry"
        );
    }
    if own.port() == 0 && config.exposure.shared_tokens {
        tracing::warn!("shared tokens need a registry with a fixed port; set one, or discovery.registry");
    }
    settings.config.registry = vec![own];
    settings
}

/// Where the process reaches its registry or agent, unless that is the default of `discovery.registry`.
pub(super) fn address_apart(config: &Config, systems: &[System]) -> Option<SocketAddr> {
    let system = [System::Registry, System::Agent].into_iter().find(|system| systems.contains(system))?;
    let (mut own, default) = (system.ops_addr(config), seawall_registry::Config::default().listen);
    if own.ip().is_unspecified() {
        let is_v4 = own.is_ipv4() || own.port() == default.port();
        own.set_ip(if is_v4 { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    (own != default).then_some(own)
}
