//! Checks the files that a configuration names.

use std::sync::Arc;

use seawall_net::clock::SystemClock;

use crate::anycast;
use crate::config::Config;
use crate::files::{Files, TlsState};

/// Loads the files that `config` names, and returns what is wrong with them.
#[must_use]
pub fn check_files(config: &Config) -> Vec<String> {
    let tls = TlsState::new(Arc::new(SystemClock::new()));
    let mut problems = Files::load(config, &tls, &Files::default()).err().unwrap_or_default();
    problems.extend(anycast::check_files(config));
    problems
}
