//! Accounts in the browser: first-run set-up, sign-up, passwords, login and logout.
//!
//! A system keeps its own users and tokens, and describes them with a [`System`] and a [`Directory`]. A login is one of
//! the user's ordinary tokens, kept in a cookie. The system's API therefore authenticates browsers as it does programs,
//! and revoking the token ends the login in every process. All state is in the system's shards.
//!
//! | module | contents |
//! |---|---|
//! | `page` | the pages and their forms |
//! | `logins` | issuing and revoking tokens |
//! | `passwords` | checking, changing and resetting a password |
//! | `identities` | accounts that log in by single sign-on |
//! | `invites` | who may sign up |
//! | `attempts` | limits on guessing |
//! | [`hasher`] | Argon2id in bounded memory |
//! | `deletion` | the records of deleted accounts |
//! | `storage` | the tables |

mod attempts;
mod confirmation;
mod deletion;
mod directory;
pub mod hasher;
mod identities;
mod invites;
mod logins;
mod page;
mod passwords;
pub mod revocable;
mod storage;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use seawall_net::host::Host;
use seawall_net::page::{Login, Site};
use seawall_net::problem::Problem;
use seawall_net::telemetry::Counter;
use seawall_oidc::Sso;
use seawall_store::ShardSet;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};

pub use async_trait::async_trait;
pub use deletion::{Deletion, Deletions};
pub use directory::{Directory, GroupInvite, NewUser, Revoked, System, UserId};
pub use identities::{IDENTITY_SCHEMA, revoke_rows};
pub use page::{clear_storage, is_page, login_token, set_login_cookie};
pub use seawall_store::Sql;
pub use storage::{SCHEMA, Statements, delete_rows};

use self::hasher::Hasher;
use self::storage::Store;

/// Requests that may wait for a password hash. More would not be served before their deadline, and would take
/// admission permits from the system's other requests.
const HASHES_WAITING_MAX: usize = 32;

/// Who may create an account in the browser. The operator's links always work.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SignUp {
    /// Anyone.
    Open,
    /// Anyone with an invite from a user.
    Invite,
    /// No one else.
    Closed,
}

/// A secret link for one person.
#[derive(Debug, Clone)]
pub struct Link {
    /// To be appended to the system's public URL.
    pub path: String,
    /// How long it works.
    pub lifetime: Duration,
}

/// One system's account pages and operations.
pub struct Accounts {
    system: &'static System,
    directory: Box<dyn Directory>,
    sign_up: SignUp,
    sso: Option<Sso>,
    store: Store,
    hasher: Hasher,
    hashes_waiting: Semaphore,
    /// Loaded by the first request, so that the system starts while its store is read-only.
    keys: OnceCell<Keys>,
    /// Spares a read of every shard once a user has been seen.
    has_users: AtomicBool,
    listen: SocketAddr,
    host: Host,
    login_failures: Counter,
    attempts_limited: Counter,
}

/// What all of the system's processes derive from their shared secret.
struct Keys {
    secret: String,
    login: Arc<Login>,
}

impl Accounts {
    /// `shards` must have [`SCHEMA`]. `listen` is the address that the port is bound to.
    #[must_use]
    pub fn new(
        system: &'static System,
        directory: Box<dyn Directory>,
        shards: ShardSet,
        sign_up: SignUp,
        listen: SocketAddr,
        host: &Host,
    ) -> Arc<Accounts> {
        Arc::new(Accounts {
            system,
            directory,
            sign_up,
            sso: Sso::new(system.name, page::sso::PATH, host),
            store: Store::new(shards, host.clock.clone()),
            hasher: Hasher::new(host.tasks.clone()),
            hashes_waiting: Semaphore::new(HASHES_WAITING_MAX),
            keys: OnceCell::new(),
            has_users: AtomicBool::new(false),
            listen,
            host: host.clone(),
            login_failures: host
                .metrics
                .counter("login_failures", "Wrong passwords and tokens in account forms"),
            attempts_limited: host.metrics.counter(
                "account_attempts_limited",
                "Requests for account pages rejected by a limit on attempts",
            ),
        })
    }

    fn site(&self) -> Site {
        Site::new(self.system.title, "/")
    }

    async fn keys(&self) -> Result<&Keys, Problem> {
        let load = || async {
            let secret = self.store.secret().await?;
            let login = Login::new(self.site(), secret.as_bytes(), self.listen, &self.host);
            Ok(Keys { secret, login })
        };
        self.keys.get_or_try_init(load).await
    }

    /// Milliseconds since 1970, `ahead` from now.
    fn time(&self, ahead: Duration) -> i64 {
        self.host.clock.wall().0.saturating_add(i64::try_from(ahead.as_millis()).unwrap_or(i64::MAX))
    }
}

/// The stored form of a token or a link's code. Both are random, so a plain hash suffices.
fn sha256(secret: &str) -> [u8; 32] {
    Sha256::digest(secret.as_bytes()).into()
}

/// Hashes several values so that no other list has the same hash.
fn sha256_of(parts: &[&str]) -> [u8; 32] {
    parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(sha256(part))).finalize().into()
}

fn random_code() -> Result<String, Problem> {
    seawall_net::random::hex_id().map_err(internal)
}

fn internal(error: impl std::fmt::Display) -> Problem {
    Problem::internal(&error.to_string())
}
