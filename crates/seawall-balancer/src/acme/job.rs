//! One round of work on a domain: catch up with the other balancers, ask the CA when to renew, and order if due.

use std::time::Duration;

use tokio::time::timeout;

use super::challenge::Proof;
use super::client::{BoxError, Client};
use super::domain::{Domain, Issued};
use super::lease::Lease;
use super::order::Issuer;
use super::renewal;
use super::shared::{Record, Shared, SharedError};
use super::store::Store;
use crate::config::Challenge;

/// How soon a balancer serves a certificate that another one has renewed early. One that is waiting for a
/// certificate reads the record at every tick.
const SYNC_INTERVAL: Duration = Duration::from_secs(60);
const REGISTRY_RETRY: Duration = Duration::from_secs(2);
/// Without the wait for a hook's DNS record.
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Job<'a> {
    pub(super) issuer: &'a Issuer,
    pub(super) domain: Domain,
}

/// Whether a job would have anything to do.
pub(super) fn is_needed(issuer: &Issuer, domain: &Domain) -> bool {
    let now = issuer.clock.now();
    let is_sync_due = issuer.shared.is_some() && now >= domain.sync_at;
    let is_check_due = domain.issued.as_ref().is_some_and(|issued| now >= issued.check_at);
    now >= domain.run_at && (is_sync_due || is_check_due || is_order_due(issuer, domain))
}

fn is_order_due(issuer: &Issuer, domain: &Domain) -> bool {
    let wall = issuer.clock.wall();
    let is_wanted =
        domain.unfinished_order().is_some() || domain.renewal_time().is_none_or(|time| wall >= time);
    is_wanted && domain.progress.schedule.allows(issuer.settings, wall)
}

/// Loads the shared certificates of the domains that have none, until the first error.
pub(super) async fn prefetch(shared: &Shared, store: &Store, domains: &mut [Domain]) {
    for domain in domains {
        if domain.issued.is_none() {
            let Ok((_, record)) = shared.record(&domain.name).await else { return };
            domain.adopt(record.certificate.as_deref(), store).await;
        }
    }
}

impl Job<'_> {
    pub(super) async fn run(mut self) -> Domain {
        let result = self.work().await;

        let now = self.issuer.clock.now();
        self.domain.run_at = now;
        self.domain.registry_error = None;
        match result {
            Ok(()) => {}
            Err(SharedError::LeaseLost) => {
                tracing::info!(domain = self.domain.name, "lease lost; another balancer continues the order");
                self.domain.sync_at = now;
            }
            Err(error) => {
                self.domain.registry_error = Some(error.to_string());
                self.domain.run_at = now + REGISTRY_RETRY;
                self.domain.sync_at = now;
            }
        }
        self.domain
    }

    async fn work(&mut self) -> Result<(), SharedError> {
        let issuer = self.issuer;
        let mut index = 0;
        if let Some(shared) = &issuer.shared {
            let Some(current) = self.synchronize(shared).await? else { return Ok(()) };
            index = current;
        }

        // Without a permit, the next tick starts another job.
        let Ok(_permit) = issuer.permits.try_acquire() else { return Ok(()) };
        if let Some(issued) = &mut self.domain.issued {
            renewal::refresh(issuer, issued).await;
        }
        if !is_order_due(issuer, &self.domain) {
            return Ok(());
        }

        let Some(shared) = &issuer.shared else { return self.order(None).await };
        let lease = Lease::acquire(shared, &self.domain.name, index, self.record()).await?;
        let Some(lease) = lease else { return Ok(()) };
        tokio::select! {
            result = self.order(Some(&lease)) => result?,
            error = lease.keep() => return Err(error),
        }
        lease.release(self.record()).await
    }

    /// Exchanges certificates with the registry. Returns the record's index if both were equal already and its
    /// lease is free.
    async fn synchronize(&mut self, shared: &Shared) -> Result<Option<u64>, SharedError> {
        let (index, record) = shared.record(&self.domain.name).await?;
        let now = self.issuer.clock.now();
        let is_leased = record.holder.is_some() && !self.domain.lease.has_expired(index, now);
        self.domain.sync_at = if is_leased { now } else { now + SYNC_INTERVAL };
        self.domain.progress = record.progress;

        let is_adopted = self.domain.adopt(record.certificate.as_deref(), &self.issuer.store).await;
        if is_adopted || is_leased {
            return Ok(None);
        }
        if self.domain.issued.is_some() && self.domain.pem() != record.certificate.as_deref() {
            shared.write_record(&self.domain.name, index, &self.record()).await?;
            return Ok(None);
        }
        Ok(Some(index))
    }

    fn record(&self) -> Record {
        let certificate = self.domain.pem().map(str::to_owned);
        Record { certificate, progress: self.domain.progress.clone(), holder: None }
    }

    /// Runs an order to its end and records the outcome. After an error of the registry the order stays open.
    async fn order(&mut self, lease: Option<&Lease<'_>>) -> Result<(), SharedError> {
        let issuer = self.issuer;
        let choices = issuer.config.challenges(&self.domain.name, &issuer.listener_challenges);
        let Some(challenge) = self.domain.progress.schedule.challenge(choices) else { return Ok(()) };

        let client = Client::new(issuer.tls.clone());
        let limit = ORDER_TIMEOUT + issuer.config.propagation_delay();
        let mut published = None;
        let result = timeout(limit, self.obtain(&client, challenge, lease, &mut published)).await;
        let result =
            result.unwrap_or_else(|_| Err(format!("the order did not finish within {limit:?}").into()));

        match result.map_err(|error| error.downcast::<SharedError>()) {
            Ok(issued) => self.succeeded(issued).await,
            Err(Ok(error)) => return Err(*error),
            Err(Err(error)) => self.failed(error, choices.len(), &client).await,
        }
        self.domain.progress.order = None;
        self.domain.progress.is_ordering = false;

        // First, because it fails for a former holder, which must not withdraw its successor's challenge.
        self.save(lease).await?;
        if let Some(proof) = published {
            issuer.withdraw(&proof).await;
        }
        Ok(())
    }

    /// Leaves in `published` what the caller has to withdraw, even if it is cancelled.
    async fn obtain(
        &mut self,
        client: &Client,
        challenge: Challenge,
        lease: Option<&Lease<'_>>,
        published: &mut Option<Proof>,
    ) -> Result<Issued, BoxError> {
        let was_interrupted = std::mem::replace(&mut self.domain.progress.is_ordering, true);
        self.save(lease).await?;

        let (mut order, pending) =
            self.issuer.open_order(client, &self.domain, challenge, was_interrupted).await?;
        self.domain.progress.order = Some(pending.clone());
        self.save(lease).await?;

        let name = self.domain.name.as_str();
        tracing::info!(domain = name, challenge = %pending.challenge, order = pending.url, "ordering a certificate");
        self.issuer.answer(&mut order, name, pending.challenge, published).await?;
        pending.complete(&mut order, name).await
    }

    async fn save(&self, lease: Option<&Lease<'_>>) -> Result<(), SharedError> {
        match lease {
            Some(lease) => lease.save(self.record()).await?,
            None => self.domain.save_progress(&self.issuer.store).await,
        }
        Ok(())
    }

    async fn succeeded(&mut self, issued: Issued) {
        let domain = self.domain.name.as_str();
        tracing::info!(domain, expires = %issued.certificate.not_after(), "certificate obtained");

        let renewal = renewal::time(&issued.certificate, None);
        if !self.domain.progress.schedule.succeeded(renewal, self.issuer.clock.wall()) {
            tracing::warn!(domain, "new certificate is already due for renewal; check the clock");
        }
        self.domain.install(issued, &self.issuer.store).await;
    }

    async fn failed(&mut self, error: BoxError, choices: usize, client: &Client) {
        let issuer = self.issuer;
        let schedule = &mut self.domain.progress.schedule;
        let retry_in = if client.has_connected() {
            schedule.failed(issuer.settings, choices, client.retry_after(), issuer.clock.wall())
        } else {
            schedule.unreachable(issuer.settings, issuer.clock.wall())
        };

        issuer.failures.inc();
        tracing::error!(domain = self.domain.name, reason = %error, ?retry_in, "cannot obtain a certificate");
        issuer.forget_account_if_unknown(error).await;
    }
}
