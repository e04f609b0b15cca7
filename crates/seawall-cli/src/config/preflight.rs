//! Finds what `seawall up` would refuse in a valid configuration: exposed addresses and unusable files.
//!
//! This is not part of loading, because the answer depends on the machine and on which systems run. A client
//! command or a reload must not fail over the files of a system that it does not use.

use std::sync::Arc;

use seawall_cluster::descriptor::FILE_ADVICE;
use seawall_net::clock::SystemClock;
use seawall_net::listeners::{Purpose, check_exposure};
use seawall_net::tls::NodeTls;

use super::node::is_set;
use super::{Config, tokens};
use crate::up::System;

/// Returns the problems that would keep `systems` from starting, each with its key.
pub(super) fn check(config: &Config, systems: &[System]) -> Vec<String> {
    let mut problems = Vec::new();
    for (key, file) in [
        ("discovery.token_file", &config.discovery.token_file),
        ("store.password_file", &config.store.password_file),
    ] {
        problems.extend(tokens(file).err().map(|error| format!("{key}: {error}; {FILE_ADVICE}")));
    }
    problems.extend(config.exposure.tokens().err().map(|error| format!("{error}; {FILE_ADVICE}")));
    let tls = config.tls.files().map(|files| NodeTls::load(files, Arc::new(SystemClock::new())));
    problems.extend(tls.iter().filter_map(|tls| Some(format!("tls: {}", tls.as_ref().err()?))));
    let servers = config.store.databases(None).unwrap_or_default();
    let unusable = servers.iter().filter_map(|server| server.check_certificates().err());
    problems.extend(unusable.map(|error| format!("store.url: {}", error.source)));
    problems.extend(config.backup.check_files());
    problems.extend(config.tracing.check_files());
    if config.sso.check().is_empty() {
        problems.extend(config.sso.load().err().map(|error| error.to_string()));
    }
    let has_tokens = is_set(&config.exposure.token_file);
    for system in systems {
        let section = system.section(config);
        for (key, addr, purpose) in section.bound_addresses() {
            // The balancer's traffic listeners and Raft have their own encryption settings.
            let uses_node_tls = purpose == Purpose::Api || matches!(system, System::Sharded(_));
            let may_expose = config.exposure.insecure || (uses_node_tls && tls.is_some());
            problems.extend(check_exposure(may_expose, has_tokens, &key, addr, purpose).err());
        }
        problems.extend(section.file_problems());
    }
    problems
}
