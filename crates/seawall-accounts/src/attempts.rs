//! Limits on attempts. They are counted in the store, so they hold across processes and restarts.
//!
//! An attempt is counted before it is checked and refunded if it succeeds, so concurrent guesses cannot exceed a limit.
//! A counter's id is 20 bits of a keyed hash. That bounds the table, and reveals no address or mistyped name.

use std::time::Duration;

use http::StatusCode;
use seawall_net::problem::Problem;
use seawall_store::{Op, Sql, hk};

use crate::{Accounts, internal, sha256_of};

/// A counter lasts this long from its first attempt.
const WINDOW: Duration = Duration::from_secs(15 * 60);

const PRUNE: Sql =
    Sql { name: "delete expired attempts", text: "DELETE FROM account_attempts WHERE ends_at <= $1" };
const COUNT: Sql = Sql {
    name: "count an attempt",
    text: "INSERT INTO account_attempts (hk, id, attempts, ends_at) VALUES ($1, $2, 1, $3)
           ON CONFLICT (hk, id) DO UPDATE SET attempts = account_attempts.attempts + 1
           WHERE account_attempts.attempts < $4 RETURNING attempts",
};
const REFUND: Sql = Sql {
    name: "refund an attempt",
    text: "UPDATE account_attempts SET attempts = attempts - 1 WHERE hk = $1 AND id = $2 AND attempts > 0",
};
const EXHAUSTED: Sql = Sql {
    name: "the end of an exhausted limit",
    text: "SELECT ends_at FROM account_attempts WHERE hk = $1 AND id = $2 AND attempts >= $3 AND ends_at > $4",
};

/// What is counted. The numbers are part of the stored ids.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Limit {
    /// Wrong passwords and tokens from one address.
    Address = 0,
    /// Wrong passwords for one name from one address.
    NameAndAddress = 1,
    /// Wrong passwords for one name.
    Name = 2,
    /// Sign-ups from one address.
    SignUps = 3,
    /// Invite links and API tokens that one user creates.
    Secrets = 4,
    /// Logins and password checks from one address, right or wrong. Each costs a hash or may revoke an old login.
    Logins = 5,
    /// Different dead links that one address has opened.
    Links = 6,
    /// Whether one address has opened one dead link. An old link that is mailed to a whole office counts once.
    LinkAndAddress = 7,
}

impl Limit {
    fn max(self) -> i64 {
        match self {
            Limit::LinkAndAddress => 1,
            Limit::NameAndAddress => 10,
            // More than two windows of one address, so that one address cannot lock a user out.
            Limit::Name => 30,
            // An office shares an address.
            Limit::Address | Limit::Links | Limit::SignUps | Limit::Secrets => 50,
            Limit::Logins => 500,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Counter {
    limit: Limit,
    id: i64,
    hk: i64,
}

impl Accounts {
    pub(crate) async fn counter(&self, limit: Limit, subject: &str) -> Result<Counter, Problem> {
        let [a, b, c, ..] = sha256_of(&[&self.keys().await?.secret, subject]);
        let id = i64::from_be_bytes([0, 0, 0, 0, limit as u8, a & 0x0f, b, c]);
        Ok(Counter { limit, id, hk: hk(&id.to_be_bytes()) })
    }

    /// The counter of a client's address. A client on this machine has none.
    pub(crate) async fn address_counter(
        &self,
        limit: Limit,
        client: Option<u64>,
    ) -> Result<Vec<Counter>, Problem> {
        let Some(client) = client else { return Ok(Vec::new()) };
        Ok(vec![self.counter(limit, &client.to_string()).await?])
    }

    /// The counters of a password guess. The name's is last, so that a limited address no longer adds to it.
    pub(crate) async fn guess_counters(
        &self,
        name: &str,
        client: Option<u64>,
    ) -> Result<Vec<Counter>, Problem> {
        let mut counters = self.address_counter(Limit::Address, client).await?;
        counters.push(self.counter(Limit::NameAndAddress, &format!("{} {name}", client.unwrap_or(0))).await?);
        counters.push(self.counter(Limit::Name, name).await?);
        Ok(counters)
    }

    /// Counts a link that leads nowhere, unless the client's address has opened it before.
    pub(crate) async fn count_dead_link(&self, code: &str, client: Option<u64>) -> Result<(), Problem> {
        let Some(address) = client else { return Ok(()) };
        if self.increment(self.counter(Limit::LinkAndAddress, &format!("{address} {code}")).await?).await? {
            self.count_attempt(&self.address_counter(Limit::Links, client).await?).await?;
        }
        Ok(())
    }

    /// Fails with 429 if a limit is reached. It writes nothing.
    pub(crate) async fn check_attempts(&self, counters: &[Counter]) -> Result<(), Problem> {
        let now = self.time(Duration::ZERO);
        for counter in counters {
            let args = vec![counter.id.into(), counter.limit.max().into(), now.into()];
            if let Some(row) = self.store.read(&EXHAUSTED, counter.hk, args).await?.first() {
                let left = row.int(0).map_err(internal)?.saturating_sub(now);
                return Err(self.too_many_attempts(Duration::from_millis(left.cast_unsigned())));
            }
        }
        Ok(())
    }

    /// Counts an attempt, or fails with 429.
    pub(crate) async fn count_attempt(&self, counters: &[Counter]) -> Result<(), Problem> {
        self.check_attempts(counters).await?;
        for &counter in counters {
            if !self.increment(counter).await? {
                return Err(self.too_many_attempts(WINDOW));
            }
        }
        Ok(())
    }

    /// Returns false if the counter is at its limit.
    async fn increment(&self, Counter { limit, id, hk }: Counter) -> Result<bool, Problem> {
        let count = Op::one(&COUNT, vec![hk.into(), id.into(), self.time(WINDOW).into(), limit.max().into()]);
        self.store.write(hk, vec![Op::any(&PRUNE, vec![self.time(Duration::ZERO).into()]), count]).await
    }

    /// Takes back an attempt that succeeded. If that fails, it counts until the window ends.
    pub(crate) async fn refund_attempt(&self, counters: &[Counter]) {
        for &Counter { id, hk, .. } in counters {
            drop(self.store.write(hk, vec![Op::any(&REFUND, vec![hk.into(), id.into()])]).await);
        }
    }

    fn too_many_attempts(&self, wait: Duration) -> Problem {
        self.attempts_limited.inc();
        let message = match wait.as_secs().div_ceil(60) {
            ..=1 => "too many attempts; try again in a minute".to_owned(),
            minutes => format!("too many attempts; try again in {minutes} minutes"),
        };
        Problem::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message).retry_in(wait)
    }
}
