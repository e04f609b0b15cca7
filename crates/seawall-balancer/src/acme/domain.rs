//! What a balancer knows about one domain, and its copy on disk.

use std::sync::Arc;

use seawall_net::tls::Certificate;
use seawall_policy::{Mono, Wall};
use serde::{Deserialize, Serialize};

use super::client::BoxError;
use super::lease::Observer;
use super::order::PendingOrder;
use super::renewal;
use super::schedule::Schedule;
use super::store::{Store, file_stem};

#[derive(Clone, Default)]
pub(super) struct Domain {
    pub(super) name: String,
    pub(super) issued: Option<Issued>,
    pub(super) progress: Progress,
    /// No job starts before this time.
    pub(super) run_at: Mono,
    /// When to read the shared record again.
    pub(super) sync_at: Mono,
    pub(super) lease: Observer,
    /// Why the last job could not use the registry.
    pub(super) registry_error: Option<String>,
}

/// A certificate with its key.
#[derive(Clone)]
pub(super) struct Issued {
    /// The key, and then the chain.
    pub(super) pem: Arc<str>,
    pub(super) certificate: Certificate,
    /// The renewal time that the CA suggests.
    pub(super) suggested: Option<Wall>,
    /// When to request a new suggestion.
    pub(super) check_at: Mono,
}

/// The state that a restarted balancer, or another one, continues from.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Progress {
    pub(super) schedule: Schedule,
    /// Saved before the CA is contacted, because it may accept an order whose URL is then never saved.
    pub(super) is_ordering: bool,
    pub(super) order: Option<PendingOrder>,
}

impl Issued {
    /// Parses a key and its chain, which must be for `domain`.
    pub(super) fn parse(domain: &str, pem: &str) -> Result<Issued, BoxError> {
        let certificate = Certificate::from_pem(pem.as_bytes(), pem.as_bytes())?;
        if !certificate.names().iter().any(|name| name == domain) {
            return Err(format!("the certificate is for {:?}", certificate.names()).into());
        }
        Ok(Issued { pem: pem.into(), certificate, suggested: None, check_at: Mono(0) })
    }
}

impl Domain {
    /// An unusable file counts as missing, so an order replaces it.
    pub(super) async fn load(name: &str, store: &Store) -> Domain {
        let mut domain = Domain { name: name.to_owned(), ..Domain::default() };
        match domain.read_certificate(store).await {
            Ok(issued) => domain.issued = issued,
            Err(error) => tracing::warn!(domain = name, %error, "stored certificate is unusable"),
        }
        if let Ok(Some(bytes)) = store.read(&domain.file("dat")).await {
            domain.progress = serde_json::from_slice(&bytes).unwrap_or_default();
        }
        domain
    }

    async fn read_certificate(&self, store: &Store) -> Result<Option<Issued>, BoxError> {
        let bytes = store.read(&self.file("pem")).await?;
        bytes.map(|bytes| Issued::parse(&self.name, &String::from_utf8_lossy(&bytes))).transpose()
    }

    fn file(&self, extension: &str) -> String {
        format!("{}.{extension}", file_stem(&self.name))
    }

    pub(super) fn pem(&self) -> Option<&str> {
        self.issued.as_ref().map(|issued| &*issued.pem)
    }

    /// `None` without a certificate.
    pub(super) fn renewal_time(&self) -> Option<Wall> {
        let issued = self.issued.as_ref()?;
        let suggested = issued.suggested.map(|time| time.max(self.progress.schedule.earliest_renewal()));
        Some(renewal::time(&issued.certificate, suggested))
    }

    /// The saved order, unless it produced the current certificate just before a crash.
    pub(super) fn unfinished_order(&self) -> Option<&PendingOrder> {
        let order = self.progress.order.as_ref()?;
        self.pem().is_none_or(|pem| !pem.starts_with(&order.key)).then_some(order)
    }

    /// Takes the shared certificate, and returns whether it did. An own one that the CA issued later stays: the
    /// registry may have been restored from a backup.
    pub(super) async fn adopt(&mut self, pem: Option<&str>, store: &Store) -> bool {
        let Some(pem) = pem.filter(|pem| Some(*pem) != self.pem()) else { return false };
        let Some(shared) = Issued::parse(&self.name, pem).ok() else { return false };
        let own_start = self.issued.as_ref().map(|own| own.certificate.not_before());
        if own_start > Some(shared.certificate.not_before()) {
            return false;
        }

        tracing::info!(domain = self.name, expires = %shared.certificate.not_after(), "shared certificate loaded");
        self.install(shared, store).await;
        true
    }

    pub(super) async fn install(&mut self, issued: Issued, store: &Store) {
        // Not a failure of the order: repeating it would only use up the CA's limit of certificates.
        if let Err(error) = store.write(&self.file("pem"), issued.pem.as_bytes().to_vec()).await {
            tracing::error!(domain = self.name, error, "certificate is served but not stored on disk");
        }
        self.issued = Some(issued);
    }

    pub(super) async fn save_progress(&self, store: &Store) {
        let bytes = serde_json::json!(self.progress).to_string().into_bytes();
        if let Err(error) = store.write(&self.file("dat"), bytes).await {
            tracing::warn!(domain = self.name, error, "a restart will lose the order and its backoff");
        }
    }
}
