//! Obtains one certificate: opens the account, answers the challenge, and stores the result.

use std::sync::Arc;
use std::time::Duration;

use instant_acme::{
    Account, AccountCredentials, AuthorizationStatus, ChallengeType, Error, Identifier, NewAccount, NewOrder,
    Order, OrderStatus, RetryPolicy,
};
use rustls::ClientConfig;
use seawall_net::tls::Certificate;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::challenge::{Published, Responder};
use super::client::{BoxError, Client};
use super::store::Store;
use crate::config::{Acme, Challenge};

/// Validation and issuance each take seconds, unless the CA waits for a domain that does not respond.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
const ACCOUNT_FILE: &str = "account.json";
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// One configuration's CA.
pub(super) struct Issuer {
    pub(super) config: Acme,
    pub(super) tls: Arc<ClientConfig>,
    pub(super) store: Store,
    pub(super) responder: Responder,
    /// One permit, so that concurrent first orders register one account.
    pub(super) registration: Arc<Semaphore>,
}

pub(super) struct Failure {
    pub(super) reason: String,
    /// How long the CA asked to wait, or zero.
    pub(super) retry_after: Duration,
}

impl Failure {
    pub(super) fn new(reason: impl ToString) -> Failure {
        Failure { reason: reason.to_string(), retry_after: Duration::ZERO }
    }
}

#[derive(Serialize, Deserialize)]
struct StoredAccount {
    /// The address that the CA has.
    email: String,
    credentials: AccountCredentials,
}

impl Issuer {
    /// The stored certificate of `domain`. An unusable one counts as missing, so an order replaces it.
    pub(super) async fn stored(&self, domain: &str) -> Option<Certificate> {
        let read = self.store.read(&format!("{domain}.pem")).await.transpose()?;
        read.and_then(|pem| parse(domain, &pem).map_err(|error| error.to_string()))
            .inspect_err(|error| tracing::warn!(domain, error, "stored certificate is unusable"))
            .ok()
    }

    pub(super) async fn obtain(&self, domain: &str, challenge: Challenge) -> Result<Certificate, Failure> {
        let client = Client::new(self.tls.clone());
        let error = match timeout(ORDER_TIMEOUT, self.order(&client, domain, challenge)).await {
            Ok(Ok(certificate)) => return Ok(certificate),
            Ok(Err(error)) => error,
            Err(_) => format!("the order did not finish within {ORDER_TIMEOUT:?}").into(),
        };
        // A CA that was reset has forgotten the account. Without the file, the next order registers again.
        if let Some(Error::Api(problem)) = error.downcast_ref::<Error>()
            && problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT)
        {
            drop(self.store.remove(ACCOUNT_FILE).await);
        }
        Err(Failure { reason: error.to_string(), retry_after: client.retry_after() })
    }

    async fn order(
        &self,
        client: &Client,
        domain: &str,
        challenge: Challenge,
    ) -> Result<Certificate, BoxError> {
        let account = self.account(client).await?;
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(domain.to_owned())])).await?;
        let published = self.answer(&mut order, domain, challenge).await?;
        let status = order.poll_ready(&POLLING).await?;
        drop(published);
        if status != OrderStatus::Ready {
            return Err(rejection(&mut order).await?.into());
        }
        // `Order::finalize` would choose P-384, which makes every handshake many times as expensive.
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let mut params = rcgen::CertificateParams::new([domain.to_owned()])?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        order.finalize_csr(params.serialize_request(&key)?.der()).await?;
        let pem = (key.serialize_pem() + order.poll_certificate(&POLLING).await?.as_str()).into_bytes();
        let certificate = parse(domain, &pem)?;
        // Not a failure of the order: repeating it would only use up the CA's limit of certificates.
        if let Err(error) = self.store.write(&format!("{domain}.pem"), pem).await {
            tracing::error!(domain, error, "certificate is served but not stored; a restart orders another");
        }
        Ok(certificate)
    }

    /// Publishes the response and asks the CA to validate, unless it remembers an earlier validation.
    async fn answer(
        &self,
        order: &mut Order,
        domain: &str,
        challenge: Challenge,
    ) -> Result<Option<Published>, BoxError> {
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.ok_or("the order has no authorization")??;
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(None);
        }
        let kind = match challenge {
            Challenge::Http01 => ChallengeType::Http01,
            Challenge::TlsAlpn01 => ChallengeType::TlsAlpn01,
        };
        let mut offer = authorization
            .challenge(kind)
            .ok_or_else(|| format!("the CA does not offer the {challenge} challenge"))?;
        let published =
            self.responder.publish(challenge, domain, &offer.token, &offer.key_authorization())?;
        offer.set_ready().await?;
        Ok(Some(published))
    }

    /// Opens the stored account, or registers one.
    async fn account(&self, client: &Client) -> Result<Account, BoxError> {
        let _permit = self.registration.acquire().await?;
        self.store.create().await?;
        let Acme { email, directory, accept_terms, .. } = &self.config;
        let address = format!("mailto:{email}");
        let contact = if email.is_empty() { Vec::new() } else { vec![address.as_str()] };
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let (account, credentials) = if let Some(bytes) = self.store.read(ACCOUNT_FILE).await? {
            // Without the parser's message, which can quote the key.
            let decode = || {
                serde_json::from_slice::<StoredAccount>(&bytes).map_err(|_| {
                    let file = self.store.path(ACCOUNT_FILE);
                    format!("{} is invalid; restore it, or delete it to register again", file.display())
                })
            };
            let stored = decode()?;
            let account = builder.from_credentials(stored.credentials).await?;
            if stored.email == *email {
                return Ok(account);
            }
            account.update_contacts(&contact).await?;
            (account, decode()?.credentials)
        } else {
            let terms_of_service_agreed = *accept_terms;
            let new = NewAccount { contact: &contact, terms_of_service_agreed, only_return_existing: false };
            builder.create(&new, directory.clone(), None).await?
        };
        let stored = serde_json::to_vec(&StoredAccount { email: email.clone(), credentials })?;
        self.store.write(ACCOUNT_FILE, stored).await?;
        Ok(account)
    }
}

/// Parses a key and its chain, which must be for `domain`.
fn parse(domain: &str, pem: &[u8]) -> Result<Certificate, BoxError> {
    let certificate = Certificate::from_pem(pem, pem)?;
    if !certificate.names().iter().any(|name| name == domain) {
        return Err(format!("the certificate is for {:?}", certificate.names()).into());
    }
    Ok(certificate)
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
