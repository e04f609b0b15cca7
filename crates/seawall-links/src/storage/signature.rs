//! A Bloom filter of each link's terms, which rules out most links that a search walks past.
//!
//! It counts only while `text_version` equals `version`, so what an earlier release writes is still found.

use seawall_store::Value;

use super::Term;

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

/// Part of the stored format. A text has all the bits of each of its substrings.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Signature([i64; 4]);

impl Signature {
    pub(super) fn of(terms: &[Term]) -> Signature {
        let mut signature = Signature::default();
        for term in terms {
            // A search has several trigrams, but often only one value.
            let bits = if matches!(term, Term::Value(_)) { 4 } else { 1 };
            for bit in term.digest().to_le_bytes().into_iter().take(bits) {
                signature.0[(bit / 64) as usize] |= 1_i64 << (bit % 64);
            }
        }
        signature
    }

    pub(super) fn values(self) -> [Value; 4] {
        self.0.map(Value::Int)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may_contain(text: &str, part: &str) -> bool {
        let [text, part] = [text, part].map(|text| Signature::of(&Term::of_search(text)).0);
        text.into_iter().zip(part).all(|(text, part)| text & part == part)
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
