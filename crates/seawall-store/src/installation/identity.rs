//! An installation's id and lineage, and how two of them relate.

use std::str::FromStr;
use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// Generations that a lineage keeps. A copy that has missed more restores than this counts as diverged.
const GENERATIONS_MAX: usize = 32;

/// Metadata key: the shard's [`Identity`], as JSON.
pub const META_KEY: &str = "installation";

/// Text that is not an id.
#[derive(Debug, thiserror::Error)]
#[error("expected {digits} hexadecimal digits")]
pub struct InvalidId {
    digits: usize,
}

macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident($integer:ty)) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name($integer);

        impl $name {
            const DIGITS: usize = 2 * size_of::<$integer>();

            /// A new id from the operating system's generator.
            pub fn random() -> io::Result<$name> {
                let bytes = seawall_net::random::bytes().map_err(io::Error::other)?;
                Ok($name(<$integer>::from_ne_bytes(bytes)))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:01$x}", self.0, Self::DIGITS)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<$name, InvalidId> {
                match <$integer>::from_str_radix(text, 16) {
                    Ok(id) if text.len() == Self::DIGITS && !text.starts_with('+') => Ok($name(id)),
                    _ => Err(InvalidId { digits: Self::DIGITS }),
                }
            }
        }

        impl From<$integer> for $name {
            fn from(id: $integer) -> $name {
                $name(id)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidId;

            fn try_from(text: String) -> Result<$name, InvalidId> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(id: $name) -> String {
                id.to_string()
            }
        }
    };
}

random_id! {
    /// Names an installation and all copies of it.
    InstallationId(u128)
}

random_id! {
    /// Names one generation.
    GenerationId(u64)
}

/// The life of an installation's data from its creation or a restore on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Generation {
    /// The number of its ancestors. Two restores of one backup have the same.
    pub number: u32,
    /// Differs for every restore.
    pub id: GenerationId,
    /// Where it left its parent. Only shown, never compared.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub position: String,
}

/// Which installation some data belongs to, and the restores that it has been through.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    installation: InstallationId,
    #[serde(deserialize_with = "valid_lineage")]
    lineage: Vec<Generation>,
}

/// What one identity is to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// The same generation.
    Same,
    /// The other was restored from it.
    Ancestor,
    /// It was restored from the other.
    Descendant,
    /// Both were restored from a third.
    Diverged,
    /// Another installation.
    Foreign,
}

impl Identity {
    /// The first generation. It follows from the id, so hosts that share only that agree on it.
    #[must_use]
    pub fn first(installation: InstallationId) -> Identity {
        let id = GenerationId(installation.0 as u64);
        Identity { installation, lineage: vec![Generation { number: 0, id, position: String::new() }] }
    }

    /// The installation's id.
    #[must_use]
    pub fn installation(&self) -> InstallationId {
        self.installation
    }

    /// The current generation.
    #[must_use]
    pub fn generation(&self) -> &Generation {
        self.lineage.last().expect("a lineage is never empty")
    }

    /// The most recent generations. Each is the parent of the next.
    #[must_use]
    pub fn lineage(&self) -> &[Generation] {
        &self.lineage
    }

    /// Whether a restore began the current generation.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.generation().number > 0
    }

    /// A new generation that leaves this one at `position`.
    pub fn branch(&self, position: &str) -> io::Result<Identity> {
        Ok(self.branch_as(GenerationId::random()?, position))
    }

    /// Like [`Identity::branch`], with a given id.
    #[must_use]
    pub fn branch_as(&self, id: GenerationId, position: &str) -> Identity {
        let number = self.generation().number.saturating_add(1);
        let dropped = self.lineage.len().saturating_sub(GENERATIONS_MAX - 1);
        let mut lineage = self.lineage[dropped..].to_vec();
        lineage.push(Generation { number, id, position: position.to_owned() });
        Identity { installation: self.installation, lineage }
    }

    /// What this identity is to `other`.
    #[must_use]
    pub fn relation_to(&self, other: &Identity) -> Relation {
        if self.installation != other.installation {
            Relation::Foreign
        } else if self.generation().id == other.generation().id {
            Relation::Same
        } else if other.descends_from(self) {
            Relation::Ancestor
        } else if self.descends_from(other) {
            Relation::Descendant
        } else {
            Relation::Diverged
        }
    }

    fn descends_from(&self, other: &Identity) -> bool {
        !other.is_restored() || self.lineage.iter().any(|known| known.id == other.generation().id)
    }

    /// The installation and its current generation in one word, as processes present them to each other.
    #[must_use]
    pub fn label(&self) -> String {
        let Generation { number, id, .. } = self.generation();
        format!("{}.{number}.{id}", self.installation)
    }

    /// The inverse of [`Identity::label`]. The lineage has only the current generation.
    #[must_use]
    pub fn from_label(label: &str) -> Option<Identity> {
        let (installation, generation) = label.split_once('.')?;
        let (number, id) = generation.split_once('.')?;
        let generation =
            Generation { number: number.parse().ok()?, id: id.parse().ok()?, position: String::new() };
        Some(Identity { installation: installation.parse().ok()?, lineage: vec![generation] })
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Generation { number, id, .. } = self.generation();
        write!(f, "installation {}, generation {number}.{id}", self.installation)
    }
}

fn valid_lineage<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<Generation>, D::Error> {
    let lineage = Vec::deserialize(deserializer)?;
    if !(1..=GENERATIONS_MAX).contains(&lineage.len()) {
        return Err(serde::de::Error::custom(format!("a lineage has 1 to {GENERATIONS_MAX} generations")));
    }
    Ok(lineage)
}

/// Two identities that do not match. Names both, and what resolves it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

impl Refusal {
    /// `own_place` refuses to use `other_place`.
    pub fn new(
        own_place: impl fmt::Display,
        own: &Identity,
        other_place: impl fmt::Display,
        other: &Identity,
        remedy: impl fmt::Display,
    ) -> Refusal {
        let owner = match other.relation_to(own) {
            Relation::Same => "another copy",
            Relation::Ancestor => "an earlier generation",
            Relation::Descendant => "a later generation",
            Relation::Diverged => "another generation",
            Relation::Foreign => "another installation",
        };
        Refusal(format!("{other_place} belongs to {owner} ({other}) than {own_place} ({own}); {remedy}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn relations_follow_the_tree_of_restores(picks: [usize; 12]) {
            // Each identity with its path from the root.
            let mut tree = vec![(Identity::first(0.into()), Vec::new())];
            for (id, pick) in (1..).zip(picks) {
                let (parent, path) = tree[pick % tree.len()].clone();
                tree.push((parent.branch_as(GenerationId(id), ""), [path, vec![id]].concat()));
            }

            for (own, own_path) in &tree {
                assert_eq!(own.relation_to(&Identity::first(1.into())), Relation::Foreign);
                assert_eq!(own.relation_to(&Identity::from_label(&own.label()).unwrap()), Relation::Same);
                for (other, other_path) in &tree {
                    let expected = match (other_path.starts_with(own_path), own_path.starts_with(other_path)) {
                        (true, true) => Relation::Same,
                        (true, false) => Relation::Ancestor,
                        (false, true) => Relation::Descendant,
                        (false, false) => Relation::Diverged,
                    };
                    assert_eq!(own.relation_to(other), expected);
                }
            }
        }
    }

    #[test]
    fn lineage_is_bounded_and_never_empty() {
        let first = Identity::first(0.into());
        let last = (1..=100).fold(first.clone(), |parent, id| parent.branch_as(GenerationId(id), "x"));
        assert_eq!(last.lineage().len(), GENERATIONS_MAX);
        assert_eq!(last.generation().number, 100);
        assert_eq!(first.relation_to(&last), Relation::Ancestor);

        let mut stored = serde_json::to_value(&last).unwrap();
        assert_eq!(Identity::deserialize(&stored).unwrap(), last);
        stored["lineage"] = serde_json::json!([]);
        assert!(Identity::deserialize(&stored).is_err());
    }
}
