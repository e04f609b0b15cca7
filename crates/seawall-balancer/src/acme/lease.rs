//! The right to order a domain's certificate.
//!
//! The lease is a field of the domain's record, and not a session's lock. So one compare-and-set checks the holder
//! and saves the order, and a former holder can write nothing. The holder rewrites the record regularly; another
//! balancer takes over once it has seen no change for [`TTL`] on its own monotonic clock.

use std::time::Duration;

use seawall_policy::Mono;
use tokio::time::sleep;

use super::shared::{Record, Shared, SharedError};

/// It can be short, because a needless takeover continues the same order.
const TTL: Duration = Duration::from_secs(6);
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Together they span an election of the registry.
const WRITE_ATTEMPTS: usize = 10;
const WRITE_RETRY: Duration = Duration::from_millis(300);

/// The last index of a leased record, and when it was first read.
#[derive(Clone, Default)]
pub(super) struct Observer(Option<(u64, Mono)>);

impl Observer {
    pub(super) fn has_expired(&mut self, index: u64, now: Mono) -> bool {
        self.0 = self.0.filter(|(seen, _)| *seen == index);
        let (_, since) = *self.0.get_or_insert((index, now));
        now.since(since) >= TTL
    }
}

pub(super) struct Lease<'a> {
    shared: &'a Shared,
    domain: String,
    id: String,
}

impl<'a> Lease<'a> {
    /// Returns `None` if the record has changed since it had `index`.
    pub(super) async fn acquire(
        shared: &'a Shared,
        domain: &str,
        index: u64,
        record: Record,
    ) -> Result<Option<Lease<'a>>, SharedError> {
        let id = seawall_net::random::hex_id().map_err(|_| SharedError::Encrypt)?;
        let record = Record { holder: Some(id.clone()), ..record };
        let is_acquired = shared.write_record(domain, index, &record).await?;
        Ok(is_acquired.then(|| Lease { shared, domain: domain.to_owned(), id }))
    }

    /// Renews the lease until that fails.
    pub(super) async fn keep(&self) -> SharedError {
        loop {
            sleep(RENEW_INTERVAL).await;
            if let Err(error) = self.write(None).await {
                return error;
            }
        }
    }

    pub(super) async fn save(&self, record: Record) -> Result<(), SharedError> {
        self.write(Some(&Record { holder: Some(self.id.clone()), ..record })).await
    }

    pub(super) async fn release(self, record: Record) -> Result<(), SharedError> {
        self.write(Some(&Record { holder: None, ..record })).await
    }

    /// Writes `record`, or else the current one again.
    async fn write(&self, record: Option<&Record>) -> Result<(), SharedError> {
        let mut last_error = SharedError::LeaseLost;
        for _ in 0..WRITE_ATTEMPTS {
            match self.try_write(record).await {
                Ok(true) => return Ok(()),
                // A renewal and a save have met.
                Ok(false) => continue,
                Err(SharedError::LeaseLost) => return Err(SharedError::LeaseLost),
                Err(error) => last_error = error,
            }
            sleep(WRITE_RETRY).await;
        }
        Err(last_error)
    }

    async fn try_write(&self, record: Option<&Record>) -> Result<bool, SharedError> {
        let (index, current) = self.shared.record(&self.domain).await?;
        if current.holder.as_ref() != Some(&self.id) {
            return Err(SharedError::LeaseLost);
        }
        self.shared.write_record(&self.domain, index, record.unwrap_or(&current)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_expires_only_while_its_record_is_unchanged() {
        let mut observer = Observer::default();
        for (second, index, expected) in [(100, 7, false), (105, 7, false), (106, 8, false), (112, 8, true)] {
            let now = Mono(0) + Duration::from_secs(second);
            assert_eq!(observer.has_expired(index, now), expected, "at {second} s");
        }
    }
}
