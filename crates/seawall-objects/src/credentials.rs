//! A source of credentials whose cache can be dropped.
//!
//! `object_store` computes the lifetime of a role's credentials by the system's clock. If that is behind, it keeps
//! them after they have expired, even once the clock is corrected.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, Result};

pub(super) struct Credentials {
    open: Box<dyn Fn() -> Result<AwsCredentialProvider> + Send + Sync>,
    current: Mutex<AwsCredentialProvider>,
}

impl Credentials {
    /// `open` returns a provider with an empty cache.
    pub(super) fn new(
        open: impl Fn() -> Result<AwsCredentialProvider> + Send + Sync + 'static,
    ) -> Result<Credentials> {
        let current = Mutex::new(open()?);
        Ok(Credentials { open: Box::new(open), current })
    }

    pub(super) fn drop_cache(&self) -> Result<()> {
        let provider = (self.open)()?;
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = provider;
        Ok(())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Credentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        let provider = self.current.lock().unwrap_or_else(PoisonError::into_inner).clone();
        provider.get_credential().await
    }
}
