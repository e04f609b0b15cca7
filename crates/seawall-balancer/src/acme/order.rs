//! The steps of an order. Each starts from the state that the CA reports, so an interrupted order can be resumed.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, ChallengeStatus, ChallengeType, Error, Identifier, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rustls::ClientConfig;
use seawall_net::telemetry::Counter;
use seawall_policy::Clock;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::challenge::{Proof, Responder};
use super::client::{BoxError, Client};
use super::domain::{Domain, Issued};
use super::shared::Shared;
use super::store::Store;
use super::{hook, recovery, renewal};
use crate::config::{Acme, Challenge};

/// Validation and issuance each take seconds, unless the CA waits for a domain that does not respond.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// For a challenge to reach all balancers. A watch takes milliseconds, or 2.5 s if its registry has just been lost.
const SHARING_DELAY: Duration = Duration::from_secs(3);

/// One configuration's CA, and what its jobs have in common.
pub(super) struct Issuer {
    pub(super) config: Acme,
    /// The fingerprint of the settings that a failure may depend on.
    pub(super) settings: u64,
    pub(super) listener_challenges: Vec<Challenge>,
    pub(super) tls: Arc<ClientConfig>,
    pub(super) store: Store,
    pub(super) shared: Option<Shared>,
    pub(super) responder: Responder,
    /// One permit, so that concurrent first orders register one account.
    pub(super) registration: Arc<Semaphore>,
    /// A job holds one while it talks to the CA.
    pub(super) permits: Arc<Semaphore>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) failures: Counter,
}

/// What it takes to resume an order.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct PendingOrder {
    pub(super) url: String,
    /// The new certificate's private key in PEM.
    pub(super) key: String,
    pub(super) challenge: Challenge,
}

impl Issuer {
    /// Resumes the domain's unfinished order, or places one.
    pub(super) async fn open_order(
        &self,
        client: &Client,
        domain: &Domain,
        challenge: Challenge,
        was_interrupted: bool,
    ) -> Result<(Order, PendingOrder), BoxError> {
        let account = self.account(client).await?;
        if let Some(pending) = domain.unfinished_order() {
            match account.order(pending.url.clone()).await {
                Ok(mut order) => {
                    // The interruption may be what made it invalid, so that is no reason to back off.
                    if order.state().status != OrderStatus::Invalid {
                        return Ok((order, pending.clone()));
                    }
                }
                // The CA has deleted it, or it belongs to a former account.
                Err(Error::Api(_)) if client.retry_after().is_zero() => {}
                Err(error) => return Err(error.into()),
            }
        }

        // `Order::finalize` would choose P-384, which makes every handshake many times as expensive.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.serialize_pem();
        let order =
            if was_interrupted && let Some(lost) = recovery::find(&account, client, &domain.name).await {
                lost
            } else {
                place(&account, client, domain).await?
            };
        let pending = PendingOrder { url: order.url().to_owned(), key, challenge };
        Ok((order, pending))
    }

    /// Publishes the proof and asks the CA to validate, unless it has done so already.
    pub(super) async fn answer(
        &self,
        order: &mut Order,
        domain: &str,
        challenge: Challenge,
        published: &mut Option<Proof>,
    ) -> Result<(), BoxError> {
        let is_pending = order.state().status == OrderStatus::Pending;
        let kind = match challenge {
            Challenge::Http01 => ChallengeType::Http01,
            Challenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
            Challenge::Dns01 => ChallengeType::Dns01,
        };

        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or("the order has no authorization")??;
        let mut offer = match authorization.challenge(kind) {
            Some(offer) => offer,
            None if is_pending => {
                return Err(format!("the CA does not offer the {challenge} challenge").into());
            }
            None => return Ok(()),
        };

        // Also after the validation, because the process that placed the order may have left its proof behind.
        let proof = published.insert(Proof::new(challenge, domain, &offer.token, &offer.key_authorization()));
        if is_pending {
            self.publish(proof).await?;
            if offer.status == ChallengeStatus::Pending {
                offer.set_ready().await?;
            }
        }
        Ok(())
    }

    /// Returns once the CA can find the proof.
    async fn publish(&self, proof: &Proof) -> Result<(), BoxError> {
        if let Some((program, record)) = self.hook_call(proof) {
            hook::run(program, "present", record).await?;
            sleep(self.config.propagation_delay()).await;
        } else if let Some(shared) = &self.shared {
            shared.publish(proof).await?;
            sleep(SHARING_DELAY).await;
        } else {
            self.responder.insert(proof.clone());
        }
        Ok(())
    }

    /// A failure is only logged: a proof that stays is of use to no other account.
    pub(super) async fn withdraw(&self, proof: &Proof) {
        let result = if let Some((program, record)) = self.hook_call(proof) {
            hook::run(program, "cleanup", record).await.map_err(BoxError::from)
        } else if let Some(shared) = &self.shared {
            shared.withdraw(&proof.domain).await.map_err(BoxError::from)
        } else {
            self.responder.remove(&proof.domain);
            Ok(())
        };

        if let Err(error) = result {
            tracing::warn!(domain = proof.domain, %error, "cannot remove a finished challenge");
        }
    }

    fn hook_call(&self, proof: &Proof) -> Option<(&Path, (String, String))> {
        self.config.dns_hook.as_deref().zip(proof.txt_record())
    }
}

impl PendingOrder {
    /// Waits for the validation, and then for the certificate.
    pub(super) async fn complete(&self, order: &mut Order, domain: &str) -> Result<Issued, BoxError> {
        let mut status = order.state().status;
        if status == OrderStatus::Pending {
            status = order.poll_ready(&POLLING).await?;
        }
        if status == OrderStatus::Invalid {
            return Err(rejection(order).await?.into());
        }

        if status == OrderStatus::Ready {
            let mut params = rcgen::CertificateParams::new([domain.to_owned()])?;
            params.distinguished_name = rcgen::DistinguishedName::new();
            let request = params.serialize_request(&rcgen::KeyPair::from_pem(&self.key)?)?;
            order.finalize_csr(request.der()).await?;
        }

        let chain = order.poll_certificate(&POLLING).await?;
        Issued::parse(domain, &format!("{}{chain}", self.key))
    }
}

/// A renewal names the certificate that it replaces (RFC 9773 §5), which a CA may exempt from its rate limits.
async fn place(account: &Account, client: &Client, domain: &Domain) -> Result<Order, Error> {
    let identifiers = [Identifier::Dns(domain.name.clone())];
    if let Some(replaced) = domain.pem().and_then(renewal::identifier) {
        // This fails if the CA lacks ARI, or the certificate has been replaced before or is another account's.
        let result = account.new_order(&NewOrder::new(&identifiers).replaces(replaced)).await;
        let is_limited = matches!(result, Err(Error::Api(_))) && !client.retry_after().is_zero();
        if result.is_ok() || is_limited {
            return result;
        }
    }
    account.new_order(&NewOrder::new(&identifiers)).await
}

/// Why the CA declared `order` invalid.
async fn rejection(order: &mut Order) -> Result<String, Error> {
    let mut authorizations = order.authorizations();
    if let Some(authorization) = authorizations.next().await {
        let mut authorization = authorization?;
        let state = authorization.refresh().await?;
        if let Some(problem) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()) {
            return Ok(problem.to_string());
        }
    }
    Ok("the CA rejected the order without a reason".to_owned())
}
