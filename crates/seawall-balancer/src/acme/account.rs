//! The account at the CA. Balancers that share certificates share it too, since an order belongs to its account.

use instant_acme::{Account, AccountCredentials, Error, NewAccount};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::{BoxError, Client};
use super::order::Issuer;
use super::shared::{Shared, SharedError};

const FILE: &str = "account.json";
const SHARED_KEY: &str = "account";
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct StoredAccount {
    /// The address that the CA has.
    email: String,
    /// [`AccountCredentials`], which can be neither cloned nor compared.
    credentials: Value,
}

impl Issuer {
    /// Opens the shared or the stored account, or registers one.
    pub(super) async fn account(&self, client: &Client) -> Result<Account, BoxError> {
        let _permit = self.registration.acquire().await?;
        let stored = match &self.shared {
            Some(shared) => self.shared_account(client, shared).await?,
            None => self.own_account(client).await?,
        };
        self.open_account(client, &stored).await
    }

    /// A CA that was reset has forgotten the account. Without a stored one, the next order registers again.
    pub(super) async fn forget_account_if_unknown(&self, error: BoxError) {
        let Some(Error::Api(problem)) = error.downcast_ref::<Error>() else { return };
        if problem.r#type.as_deref() != Some(UNKNOWN_ACCOUNT) {
            return;
        }

        drop(self.store.remove(FILE).await);
        if let Some(shared) = &self.shared {
            drop(shared.delete(SHARED_KEY).await);
        }
    }

    async fn shared_account(&self, client: &Client, shared: &Shared) -> Result<StoredAccount, BoxError> {
        let (index, found) = shared.read::<StoredAccount>(SHARED_KEY).await?;
        let mut account = match found.clone() {
            Some(account) => self.update_email(client, account).await?,
            None => self.own_account(client).await?,
        };

        if found.as_ref() != Some(&account) {
            // If several balancers have registered at once, the first write decides.
            shared.write(shared.put(SHARED_KEY, &account)?.cas(index)).await?;
            let (_, decided) = shared.read::<StoredAccount>(SHARED_KEY).await?;
            account = decided.ok_or_else(|| SharedError::Registry("the account was deleted".to_owned()))?;
        }

        if let Err(error) = self.store.write(FILE, serde_json::to_vec(&account)?).await {
            tracing::warn!(error, "shared ACME account is not stored on disk");
        }
        Ok(account)
    }

    async fn own_account(&self, client: &Client) -> Result<StoredAccount, BoxError> {
        let bytes = self.store.read(FILE).await?;
        let found = bytes.map(|bytes| serde_json::from_slice::<StoredAccount>(&bytes));
        let found = found.transpose().map_err(|_| self.invalid_account())?;
        let account = match found.clone() {
            Some(account) => self.update_email(client, account).await?,
            None => self.register(client).await?,
        };

        if found.as_ref() != Some(&account) {
            self.store.write(FILE, serde_json::to_vec(&account)?).await?;
        }
        Ok(account)
    }

    async fn register(&self, client: &Client) -> Result<StoredAccount, BoxError> {
        // CAs limit registrations, so make none that cannot be stored.
        self.store.create().await?;

        let address = self.contact();
        let address = address.as_deref();
        let new = NewAccount {
            contact: address.as_slice(),
            terms_of_service_agreed: self.config.accept_terms,
            only_return_existing: false,
        };
        let builder = Account::builder_with_http(Box::new(client.clone()));
        let (_, credentials) = builder.create(&new, self.config.directory.clone(), None).await?;
        Ok(StoredAccount {
            email: self.config.email.clone(),
            credentials: serde_json::to_value(credentials)?,
        })
    }

    async fn update_email(&self, client: &Client, stored: StoredAccount) -> Result<StoredAccount, BoxError> {
        if stored.email != self.config.email {
            let account = self.open_account(client, &stored).await?;
            account.update_contacts(self.contact().as_deref().as_slice()).await?;
        }
        Ok(StoredAccount { email: self.config.email.clone(), ..stored })
    }

    async fn open_account(&self, client: &Client, stored: &StoredAccount) -> Result<Account, BoxError> {
        let credentials =
            AccountCredentials::deserialize(&stored.credentials).map_err(|_| self.invalid_account())?;
        Ok(Account::builder_with_http(Box::new(client.clone())).from_credentials(credentials).await?)
    }

    fn contact(&self) -> Option<String> {
        let email = &self.config.email;
        (!email.is_empty()).then(|| format!("mailto:{email}"))
    }

    /// Without the parser's message, which can quote the key.
    fn invalid_account(&self) -> BoxError {
        let file = self.store.path(FILE);
        format!("{} is invalid; restore it, or delete it to register again", file.display()).into()
    }
}
