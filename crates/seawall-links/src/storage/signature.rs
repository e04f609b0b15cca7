//! A Bloom filter of each link's trigrams, kept in the indexes that a search walks.
//!
//! A search matches any part of a word, so an inverted index would add about 60 rows to each create. A signature adds
//! 32 bytes, and rules out most links without their text being read. It counts only while `text_version` equals
//! `version`, so what an earlier release writes is still found, until [`Storage::sign_remaining`] gets to it.

use std::sync::Arc;
use std::time::Duration;

use seawall_net::tasks::Tasks;
use seawall_store::{Batch, Freshness, Op, Shard, Sql, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::row::{self, columns};
use super::{Storage, StorageError, WRITE_TIMEOUT};

const BATCH_LINKS: usize = 250;
/// Leaves the writer to creates most of the time.
const BATCH_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const ROUND_PAUSE: Duration = Duration::from_secs(600);

pub(super) const MIGRATION: &str = "
    ALTER TABLE links ADD text_version BIGINT NOT NULL DEFAULT -1;
    ALTER TABLE links ADD text_0 BIGINT;
    ALTER TABLE links ADD text_1 BIGINT;
    ALTER TABLE links ADD text_2 BIGINT;
    ALTER TABLE links ADD text_3 BIGINT;
    DROP INDEX links_by_time;
    CREATE INDEX links_by_time ON links (created_at, hk, code, version, text_version, text_0, text_1, text_2, text_3);
    DROP INDEX links_by_owner;
    CREATE INDEX links_by_owner ON links (owner, created_at, hk, code, version, text_version, text_0, text_1, text_2, text_3)
        WHERE owner IS NOT NULL;
    CREATE INDEX links_unsigned ON links (hk, code) WHERE text_version <> version;
    CREATE INDEX links_deleted_by_time ON links (created_at, hk, code) WHERE deleted_at IS NOT NULL;";

const UNSIGNED: Sql = Sql {
    name: "links without a current signature",
    text: concat!(
        "SELECT ",
        columns!(),
        " FROM links WHERE text_version <> version ORDER BY hk, code LIMIT $1"
    ),
};
const SIGN: Sql = Sql {
    name: "write a link's signature",
    text: "UPDATE links SET text_version = $3, text_0 = $4, text_1 = $5, text_2 = $6, text_3 = $7
           WHERE hk = $1 AND code = $2 AND version = $3",
};

/// Part of the stored format. A text has all the bits of each of its substrings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Signature([i64; 4]);

impl Signature {
    pub(super) fn of(text: &str) -> Signature {
        let mut signature = Signature::default();
        for word in text.split(|c: char| c.is_whitespace() || c.is_ascii_punctuation()) {
            // Of bytes, so that one Chinese character is a trigram.
            for trigram in word.as_bytes().windows(3) {
                let bit = xxh3_64(trigram) % 256;
                signature.0[(bit / 64) as usize] |= 1_i64 << (bit % 64);
            }
        }
        signature
    }

    pub(super) fn values(self) -> [Value; 4] {
        self.0.map(Value::Int)
    }
}

impl Storage {
    /// Signs the links that earlier releases have written, until the system stops.
    pub(crate) async fn sign_remaining(self: Arc<Self>, tasks: Tasks) {
        loop {
            let pause = tokio::select! {
                pause = self.sign_round() => pause,
                _ = tasks.stopping() => return,
            };
            if !tasks.sleep(pause).await {
                return;
            }
        }
    }

    /// Signs one batch on each shard. Returns the time until the next round.
    async fn sign_round(&self) -> Duration {
        let mut pause = ROUND_PAUSE;
        for shard in 0..self.shards.len() {
            match self.sign_batch(self.shards.get(shard)).await {
                Ok(BATCH_LINKS) => pause = BATCH_PAUSE,
                Ok(_) => {}
                // The store reports its own failures.
                Err(error) => {
                    tracing::debug!(shard, ?error, "cannot index links for search");
                    pause = pause.min(RETRY_PAUSE);
                }
            }
        }
        pause
    }

    /// Bypasses the guards, which judge the store by what visitors see.
    async fn sign_batch(&self, shard: &Shard) -> Result<usize, StorageError> {
        let found = shard.read(Freshness::Primary, &UNSIGNED, vec![Value::Int(BATCH_LINKS as i64)]).await?;

        let mut ops = Vec::new();
        for link in row::parse_all(&found.rows)? {
            let mut args: Vec<Value> = vec![
                self.hk(&link.id.code).into(),
                link.id.to_string().into(),
                i64::from(link.version).into(),
            ];
            args.extend(Signature::of(&link.searched_text()).values());
            ops.push(Op::any(&SIGN, args));
        }

        if !ops.is_empty() {
            shard.commit(Batch::new(shard.hk_min(), ops), self.clock.now() + WRITE_TIMEOUT).await?;
        }
        Ok(found.rows.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_contain(text: &str, part: &str) -> bool {
        Signature::of(text).0.into_iter().zip(Signature::of(part).0).all(|(text, part)| text & part == part)
    }

    #[test]
    fn signature_admits_every_substring_and_few_other_words() {
        let text = "ab7x3kq https://example.org/frühstück?utm_source=mail 東京の春 spring sale";
        for (start, _) in text.char_indices() {
            for (length, _) in text[start..].char_indices() {
                assert!(may_contain(text, &text[start..start + length]));
            }
        }

        let admitted = (100_000..200_000).step_by(100).filter(|n| may_contain(text, &n.to_string())).count();
        assert!(admitted < 50, "{admitted} of 1,000");
    }
}
