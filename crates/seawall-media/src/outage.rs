//! Tells `seawall status` when the file store does not respond.
//!
//! A slow or failed request proves nothing, because it also uses the database. It starts probes, which go on until
//! one succeeds. A healthy store therefore gets no extra requests.

use std::pin::pin;
use std::time::Duration;

use seawall_net::telemetry::Gauge;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::Error;

const SLOW_AFTER: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Outage {
    suspected: Notify,
    unreachable: Gauge,
}

impl Outage {
    pub(crate) fn new(unreachable: Gauge) -> Outage {
        Outage { suspected: Notify::new(), unreachable }
    }

    pub(crate) async fn watch<T>(&self, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let mut request = pin!(request);
        let result = if let Ok(result) = timeout(SLOW_AFTER, &mut request).await {
            result
        } else {
            self.suspected.notify_one();
            request.await
        };
        if matches!(result, Err(Error::Storage(_))) {
            self.suspected.notify_one();
        }
        result
    }

    /// Waits until a probe is due, and runs it.
    pub(crate) async fn probe(&self, responds: impl Future<Output = bool>) {
        if self.unreachable.get() == 0 {
            self.suspected.notified().await;
        }
        sleep(PROBE_PAUSE).await;
        let has_responded = timeout(PROBE_TIMEOUT, responds).await.unwrap_or(false);
        self.unreachable.set(i64::from(!has_responded));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_hanging_request_reveals_an_outage_that_ends_without_requests() {
        let outage = Outage::new(Gauge::default());
        outage.watch(ready(Ok(()))).await.unwrap();
        assert!(outage.suspected.notified().now_or_never().is_none());

        tokio::select! {
            _ = outage.watch(pending::<Result<(), Error>>()) => {}
            () = outage.probe(ready(false)) => {}
        }
        assert_eq!(outage.unreachable.get(), 1);

        outage.probe(ready(true)).await;
        assert_eq!(outage.unreachable.get(), 0);
    }
}
