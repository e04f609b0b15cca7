//! Takes the place of `operator` in a build that never starts one, so that the supervisor is the same in all builds.

use std::collections::BTreeMap;
use std::future::{Pending, pending};
use std::path::Path;
use std::sync::Arc;

use seawall_cluster::Deps;
use seawall_net::host::{Endpoint, Fault, Starting};
use tokio::sync::watch;

use super::supervise::Shared;
use super::{System, Up};
use crate::config::Config;
use crate::exit::Failure;

pub(super) fn start<C>(_: &Shared, _: Deps<C>) -> Starting {
    Box::pin(async { Err(Fault::new("this build leaves out the operator")) })
}

pub(super) fn check_workers(_: &Path, _: &[System], _: &Config) -> Result<(), Failure> {
    Ok(())
}

pub(super) fn follow_foreground(
    _: &Up,
    _: &BTreeMap<System, Vec<Endpoint>>,
    _: &Arc<Config>,
    _: &Shared,
) -> Option<Pending<Failure>> {
    None
}

pub(super) fn stop_applications_if_interrupted(_: &OperatorReload, _: &Path) -> Result<(), Failure> {
    Ok(())
}

pub(super) struct OperatorReload;

impl OperatorReload {
    pub(super) fn new(_: &Config) -> OperatorReload {
        OperatorReload
    }

    pub(super) fn check_files(&self, _: &Config) -> Vec<String> {
        Vec::new()
    }

    pub(super) fn until_due(&self, _: watch::Receiver<Arc<Config>>) -> Pending<()> {
        pending()
    }

    pub(super) fn adopt_while_down(&self, _: &watch::Receiver<Arc<Config>>) {}

    pub(super) fn confirm_start(&self) {}

    pub(super) fn discard_kept(&self) {}

    pub(super) fn interrupt(&self) {}

    pub(super) fn revert(&self) -> bool {
        false
    }
}
