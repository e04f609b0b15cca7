//! API keys: credentials for this system only, which own the links that they create.
//!
//! Keys are not cached. Each request that presents one reads its row, by an index.
//! So a new key or a revocation holds on every process at once, and while the store cannot be read, no key is accepted.

pub(crate) mod api;
mod table;
pub(crate) mod transfer;
mod types;

use std::borrow::Cow;

use http::header::AUTHORIZATION;
use http::{HeaderMap, StatusCode};
use seawall_net::access::Token;
use seawall_net::page::Credential;
use seawall_net::problem::Problem;
use seawall_net::{auth, random};
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::ErrorClass;

use self::table::Table;
use crate::api::problem;
use crate::edit::{self, invalid};
use crate::service::{LinkError, Service};
use crate::storage::StorageError;

pub use transfer::Transfer;
pub use types::{CreateKey, IssuedKey, Key, KeyLevel, KeyList, KeyState, RotateKey};

/// Keys that are not revoked. They fit in one response.
pub const KEYS_MAX: usize = 1000;
/// In characters.
pub const NAME_LEN_MAX: usize = 64;
/// Tells a key from a token. The rest has a token's form, so whatever masks or scans for tokens finds keys too.
const PREFIX: &str = "links_sw_";

/// Which keys were ever created. Revoked and expired ones count, so that ending a key opens nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Issued {
    Nothing,
    BelowAdmin,
    Admin,
}

pub(crate) async fn issued(service: &Service) -> Result<Issued, Problem> {
    Table::of(service).issued().await.map_err(store_problem)
}

/// The key in a request's `Authorization` header, valid or not.
pub(crate) fn presented(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let mut secrets = headers.get_all(AUTHORIZATION).into_iter().map(|value| auth::parse(value.as_bytes()).1);
    secrets.find(|secret| secret.starts_with(PREFIX.as_bytes())).map(String::from_utf8_lossy)
}

/// The active key with this secret. Fails with 401 if there is none.
pub(crate) async fn authenticate(service: &Service, credential: &Credential) -> Result<Key, Problem> {
    let found = Table::of(service).find_by_hash(stored_hash(credential)).await.map_err(store_problem)?;
    let message = match found {
        Some(key) if key.state == KeyState::Active => return Ok(key),
        Some(key) if key.state == KeyState::Expired => format!("the key `{}` has expired", key.name),
        Some(key) => format!("the key `{}` has been revoked", key.name),
        None => "the key is not known to this server".to_owned(),
    };
    Err(Problem::new(StatusCode::UNAUTHORIZED, "invalid_key", message))
}

/// Every key that is not revoked, newest first, and then revoked ones.
pub(crate) async fn list(service: &Service) -> Result<Vec<Key>, Problem> {
    Table::of(service).list().await.map_err(store_problem)
}

pub(crate) async fn create(
    service: &Service,
    new: &CreateKey,
    deadline: Deadline,
) -> Result<IssuedKey, Problem> {
    let (new, expires_at) = validate(new, service).map_err(problem)?;
    let table = Table::of(service);
    if table.count().await.map_err(store_problem)? >= KEYS_MAX {
        let message = format!("there are {KEYS_MAX} keys already; revoke one first");
        return Err(Problem::new(StatusCode::CONFLICT, "too_many_keys", message));
    }
    let id = random::bytes().map_err(|fault| Problem::internal(&fault.to_string()))?;
    let (id, (secret, hash)) = (format!("{:016x}", u64::from_be_bytes(id)), generate()?);
    let key = table.insert(&id, hash, &new, expires_at, deadline).await.map_err(store_problem)?;
    let taken =
        || Problem::new(StatusCode::CONFLICT, "name_taken", "another key has this name; choose another");
    Ok(IssuedKey { key: key.ok_or_else(taken)?, secret })
}

/// Replaces a key's secret. The key keeps its id, and so its links.
pub(crate) async fn rotate(
    service: &Service,
    id: &str,
    change: &RotateKey,
    deadline: Deadline,
) -> Result<IssuedKey, Problem> {
    let expires_at = expiry(change.expires_at.as_deref(), service).map_err(problem)?;
    if find(service, id).await?.state == KeyState::Expired && expires_at.is_none() {
        return Err(problem(invalid("expires_at", "the key has expired; give a new time")));
    }
    let (secret, hash) = generate()?;
    let key = Table::of(service).rotate(id, hash, expires_at, deadline).await.map_err(store_problem)?;
    let revoked =
        || Problem::new(StatusCode::CONFLICT, "key_revoked", "a revoked key cannot get a new secret");
    Ok(IssuedKey { key: key.ok_or_else(revoked)?, secret })
}

/// Revokes a key for good. Its links keep working. Idempotent.
pub(crate) async fn revoke(service: &Service, id: &str, deadline: Deadline) -> Result<Key, Problem> {
    find(service, id).await?;
    Table::of(service).revoke(id, deadline).await.map_err(store_problem)?.ok_or_else(not_found)
}

/// Whether a key can have this id. Check it before a query: PostgreSQL would fail on a NUL.
#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == 16 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) async fn find(service: &Service, id: &str) -> Result<Key, Problem> {
    if !is_id(id) {
        return Err(not_found());
    }
    Table::of(service).find(id).await.map_err(store_problem)?.ok_or_else(not_found)
}

/// Returns the request in the form to store, and its expiry.
fn validate(new: &CreateKey, service: &Service) -> Result<(CreateKey, Option<Wall>), LinkError> {
    let name = edit::text("name", &new.name, NAME_LEN_MAX)?.to_owned();
    if name.is_empty() {
        return Err(invalid("name", "say who or what will use the key"));
    }
    let is_admin = new.level == KeyLevel::Admin;
    if is_admin && (new.all_links == Some(false) || new.domain.is_some()) {
        return Err(invalid(
            "level",
            "an admin can create other keys, so it cannot be limited to some links",
        ));
    }
    let domains = &service.domains;
    let domain = new.domain.as_deref().map(|domain| domains.configured(domain)).transpose()?;
    let domain = domain.and_then(|domain| domain.or_else(|| domains.all().next().map(str::to_owned)));
    let valid = CreateKey { name, domain, all_links: new.all_links.or(Some(is_admin)), ..new.clone() };
    Ok((valid, expiry(new.expires_at.as_deref(), service)?))
}

fn expiry(text: Option<&str>, service: &Service) -> Result<Option<Wall>, LinkError> {
    match text.map(|text| edit::time("expires_at", text)).transpose()?.map(Wall) {
        Some(at) if at <= service.clock.wall() => Err(invalid("expires_at", "use a time in the future")),
        at => Ok(at),
    }
}

/// A new secret and its stored hash.
fn generate() -> Result<(String, String), Problem> {
    let (token, _) =
        Token::generate("", Vec::new()).map_err(|fault| Problem::internal(&fault.to_string()))?;
    let secret = format!("links_{token}");
    let hash = stored_hash(&Credential::of(&secret));
    Ok((secret, hash))
}

/// Hashes twice. A session holds the first hash, so a copy of the store is not enough to forge one.
fn stored_hash(credential: &Credential) -> String {
    Credential::of(credential.as_str()).as_str().to_owned()
}

fn not_found() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "key_not_found", "there is no key with this id")
}

fn store_problem(error: StorageError) -> Problem {
    let is_unknown = error.class() == ErrorClass::OutcomeUnknown;
    let mut problem = problem(error.into());
    if is_unknown {
        problem.message =
            "the change may or may not have been made; list the keys, and rotate or revoke again".into();
    }
    problem
}
