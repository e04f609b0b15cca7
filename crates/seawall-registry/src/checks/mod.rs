//! Active checks.

mod connect;
mod outcome;
pub(crate) mod reachability;

use std::sync::Arc;

use seawall_net::host::Host;

use crate::Config;
use crate::service::Registry;

pub(crate) fn start(_registry: &Arc<Registry>, _config: &Config, _host: &Host) {}
