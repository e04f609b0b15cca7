//! The TXT records of pending ACME challenges.
//!
//! They are kept apart from the zones. There, `_acme-challenge.shop.example.org` would make `shop.example.org`
//! exist, and `*.example.org` would stop answering for it (RFC 4592).

use std::collections::HashMap;

use super::records::{self, TXT};
use super::zones::{Node, ancestors};

/// A resolver must not answer the next challenge from its cache.
const TTL: u32 = 1;

/// By name in wire format. The names above a record are listed too, for resolvers that query label by label.
#[derive(Default)]
pub(super) struct Challenges(HashMap<Vec<u8>, Node>);

impl Challenges {
    /// From the records' names and values.
    pub(super) fn new(pending: &[(String, String)]) -> Challenges {
        let mut challenges = Challenges::default();
        for (name, value) in pending {
            if let Err(error) = challenges.add(name, value) {
                tracing::warn!(record = name, error, "cannot serve a challenge");
            }
        }
        challenges
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let name = records::name(name)?;
        for ancestor in ancestors(&name) {
            self.0.entry(ancestor.to_vec()).or_default().id = u32::MAX;
        }
        self.0.entry(name).or_default().add(TXT, TTL, records::text(value))
    }

    /// The node that answers a query, given the one that the zone has.
    pub(super) fn overlay<'a>(&'a self, name: &[u8], kind: u16, node: Option<&'a Node>) -> Option<&'a Node> {
        match node {
            Some(_) if kind != TXT => node,
            Some(_) => self.0.get(name).filter(|own| !own.sets.is_empty()).or(node),
            None => self.0.get(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::geodns::records::A;

    #[test]
    fn challenge_adds_its_records_and_hides_no_wildcard() {
        let owner = "_acme-challenge.shop.z.test";
        let challenges = Challenges::new(&["one", "two"].map(|value| (owner.to_owned(), value.to_owned())));
        let wildcard = Node::default();

        for (name, kind, zone, expected) in [
            (owner, TXT, Some(&wildcard), "2 records"),
            (owner, TXT, None, "2 records"),
            ("shop.z.test", A, Some(&wildcard), "wildcard"),
            ("shop.z.test", TXT, Some(&wildcard), "wildcard"),
            ("shop.z.test", A, None, "0 records"),
            ("other.z.test", TXT, None, "missing"),
        ] {
            let found = match challenges.overlay(&records::name(name).unwrap(), kind, zone) {
                Some(node) if std::ptr::eq(node, &wildcard) => "wildcard".to_owned(),
                Some(node) => format!("{} records", node.set(kind).map_or(0, |set| set.answers.count)),
                None => "missing".to_owned(),
            };
            assert_eq!(found, expected, "{name} {kind}");
        }
    }
}
