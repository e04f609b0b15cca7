//! Repeats the import until the process is stopped.
//!
//! Each pass compares both sides in full, so it needs no position to resume from after an outage or a restart.

use std::pin::pin;
use std::process::ExitCode;

use futures_util::FutureExt as _;
use seawall_policy::duration;
use tokio::time::sleep;

use super::{Consul, Import};
use crate::exit::Failure;

/// Renewals per `--ttl`. Each writes every instance, so other passes write only what has changed.
const RENEWALS_PER_TTL: u32 = 3;

impl Import<'_> {
    pub(super) async fn follow(&mut self, consul: &Consul) -> Result<ExitCode, Failure> {
        let interval = duration::parse(&self.args.interval).map_err(Failure::internal)?;
        let renewal_period = duration::parse(&self.args.ttl).map_err(Failure::internal)? / RENEWALS_PER_TTL;
        if interval > renewal_period {
            return Err(Failure::Usage(format!(
                "--ttl must be at least {RENEWALS_PER_TTL} times --interval"
            )));
        }

        let mut renewal = pin!(sleep(renewal_period));
        loop {
            if renewal.as_mut().now_or_never().is_some() {
                self.is_renewal_due = true;
                renewal.set(sleep(renewal_period));
            }

            let result = self.pass(consul).await;
            self.report.finish_pass(result)?;
            sleep(interval).await;
        }
    }
}
