//! Brings each name server's drains in line with the record. Name servers share no state, and one may return days later.

use std::time::Duration;

use http::Method;
use serde_json::json;

use super::topology::{BALANCER_ADMIN_PORT, NameServer};
use super::{Shared, probe};
use crate::peers;

const INTERVAL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(shared: &Shared, server: &NameServer) {
    let (host, mut last_error) = (&server.host, None);
    while shared.context.host.tasks.sleep(if last_error.is_some() { RETRY_PAUSE } else { INTERVAL }).await {
        let mut drains: Vec<_> = shared.routing().wanted.clone().into_iter().collect();
        // A name server refuses to drain its last region, so the others return first.
        drains.sort_by_key(|(_, drain)| drain.is_drained);
        for (region, drain) in drains {
            let receipt = drain.receipt(host, &region);
            let is_due = drain.pending.contains(host) && !shared.routing().applied.contains(&receipt);
            if !is_due || !shared.sites.lease.is_held() {
                continue;
            }
            let body = json!({ "region": region, "drained": drain.is_drained }).to_string().into();
            let request = (Method::POST, "/geodns/drain", body);
            let error = probe::call(&shared.context, host, BALANCER_ADMIN_PORT, request)
                .await
                .and_then(peers::success)
                .err();
            match &error {
                None => {
                    tracing::info!(host, region, drained = drain.is_drained, "name server updated");
                    shared.routing().applied.insert(receipt);
                }
                Some(error) if last_error.is_none() => {
                    tracing::warn!(host, error, "cannot update a name server, retrying")
                }
                Some(_) => {}
            }
            last_error = error;
        }
    }
}
