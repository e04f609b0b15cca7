//! Backend-independent graph operations, and the schema they run against.
//!
//! All sides use the same ids. Written data starts with an eight-character *stamp*, the sequence number of
//! the write, so a read reveals which write it observed (see `staleness.rs`).

use std::sync::OnceLock;

use seawall_policy::Rng;

/// The shortest data is just a stamp.
pub(super) const STAMP_LEN: usize = 8;
/// Longest data of an object and of an edge.
pub(super) const OBJECT_LEN_MAX: u64 = 4096;
pub(super) const EDGE_LEN_MAX: u64 = 255;
/// Size of the pool of random letters that data is sliced from.
const LETTERS: usize = 1 << 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub(super) enum AssocType {
    /// TAOBench's four types. The bidirectional ones are their own inverse.
    Unique = 1,
    Bidirectional = 2,
    Both = 3,
    Other = 4,
    /// LinkBench's two types.
    LinkA = 5,
    LinkB = 6,
    /// For the microbenchmarks: lists to read, and an inverse pair to write.
    Entry = 7,
    Likes = 8,
    LikedBy = 9,
}

/// The graph's schema, numbered as in [`AssocType`]. `range_max` × `data_max` must fit in one response.
pub(super) const SCHEMA: &str = r#"
[object.item]
number = 1
fields.value = { number = 1, type = "text", max = 4096 }

[association.uniq]
number = 1
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.bidirectional]
number = 2
inverse = "same"
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.both]
number = 3
inverse = "same"
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.other]
number = 4
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.link_a]
number = 5
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.link_b]
number = 6
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.entry]
number = 7
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.likes]
number = 8
inverse = "liked_by"
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }

[association.liked_by]
number = 9
inverse = "likes"
data_max = 300
fields.value = { number = 1, type = "text", max = 256 }
"#;

impl AssocType {
    pub(super) fn name(self) -> &'static str {
        match self {
            AssocType::Unique => "uniq",
            AssocType::Bidirectional => "bidirectional",
            AssocType::Both => "both",
            AssocType::Other => "other",
            AssocType::LinkA => "link_a",
            AssocType::LinkB => "link_b",
            AssocType::Entry => "entry",
            AssocType::Likes => "likes",
            AssocType::LikedBy => "liked_by",
        }
    }

    /// The type of the edge in the other direction.
    pub(super) fn inverse(self) -> Option<AssocType> {
        match self {
            AssocType::Bidirectional | AssocType::Both => Some(self),
            AssocType::Likes => Some(AssocType::LikedBy),
            AssocType::LikedBy => Some(AssocType::Likes),
            _ => None,
        }
    }

    /// The value stored in the `atype` column.
    pub(super) fn number(self) -> i16 {
        self as i16
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Edge {
    pub id1: u64,
    pub kind: AssocType,
    pub id2: u64,
}

impl Edge {
    /// The edge in the other direction, if its type has an inverse.
    pub(super) fn inverse(self) -> Option<Edge> {
        Some(Edge { id1: self.id2, kind: self.kind.inverse()?, id2: self.id1 })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Data {
    pub stamp: u32,
    /// Bytes.
    pub len: u32,
}

impl Data {
    /// The stamp, followed by filler letters.
    pub(super) fn text(self) -> Vec<u8> {
        let mut text = format!("{:08x}", self.stamp).into_bytes();
        let rest = (self.len as usize).saturating_sub(STAMP_LEN);
        let offset = self.stamp as usize * 31 % (LETTERS - OBJECT_LEN_MAX as usize);
        text.extend_from_slice(&letters()[offset..offset + rest]);
        text
    }
}

/// Parses the stamp from the output of [`Data::text`].
pub(super) fn stamp(text: &[u8]) -> Option<u32> {
    u32::from_str_radix(std::str::from_utf8(text.get(..STAMP_LEN)?).ok()?, 16).ok()
}

fn letters() -> &'static [u8] {
    static ALL: OnceLock<Vec<u8>> = OnceLock::new();
    ALL.get_or_init(|| {
        let mut rng = Rng::new(0x1e77e5);
        (0..LETTERS).map(|_| b'a' + rng.below(26) as u8).collect()
    })
}

/// One client operation.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Op {
    /// Reads an object.
    Get(u64),
    /// Reads objects and single edges together.
    MultiGet {
        objects: Vec<u64>,
        edges: Vec<Edge>,
    },
    /// Reads single edges of one list.
    GetEdges {
        id1: u64,
        kind: AssocType,
        id2s: Vec<u64>,
    },
    /// Reads a list's newest edges with their data, optionally only those up to time `high`.
    Range {
        id1: u64,
        kind: AssocType,
        limit: u32,
        high: Option<u32>,
    },
    /// Reads a list's length.
    Count {
        id1: u64,
        kind: AssocType,
    },
    /// Creates an object.
    Add {
        id: u64,
        data: Data,
    },
    Update {
        id: u64,
        data: Data,
    },
    Delete {
        id: u64,
        stamp: u32,
    },
    /// Creates or overwrites an edge, with its inverse and both counts.
    PutEdge {
        edge: Edge,
        time: u32,
        data: Data,
    },
    /// Deletes an edge and its inverse.
    DeleteEdge {
        edge: Edge,
        stamp: u32,
    },
    /// Several writes in one transaction.
    WriteBatch(Vec<Op>),
}

/// The object or edge that a staleness check reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Key {
    Object(u64),
    Edge(Edge),
}

impl Key {
    /// The operation that reads this key.
    pub(super) fn read_op(self) -> Op {
        match self {
            Key::Object(id) => Op::Get(id),
            Key::Edge(Edge { id1, kind, id2 }) => Op::GetEdges { id1, kind, id2s: vec![id2] },
        }
    }

    /// Maps an edge and its inverse to the same key, since a write to either changes both.
    pub(super) fn canonical(self) -> Key {
        match self {
            Key::Edge(edge) => match edge.inverse() {
                Some(inverse_of) if inverse_of.id1 < edge.id1 => Key::Edge(inverse_of),
                _ => self,
            },
            Key::Object(_) => self,
        }
    }
}

impl Op {
    pub(super) fn is_read(&self) -> bool {
        use Op::{Count, Get, GetEdges, MultiGet, Range};
        matches!(self, Get(_) | MultiGet { .. } | GetEdges { .. } | Range { .. } | Count { .. })
    }

    /// For a single write, returns its key, its stamp to fill in and whether it is a deletion.
    pub(super) fn as_write_mut(&mut self) -> Option<(Key, &mut u32, bool)> {
        match self {
            Op::Add { id, data } | Op::Update { id, data } => {
                Some((Key::Object(*id), &mut data.stamp, false))
            }
            Op::Delete { id, stamp } => Some((Key::Object(*id), stamp, true)),
            Op::PutEdge { edge, data, .. } => Some((Key::Edge(*edge), &mut data.stamp, false)),
            Op::DeleteEdge { edge, stamp } => Some((Key::Edge(*edge), stamp, true)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_has_requested_length_and_stamp() {
        for (number, len) in [(0, 8), (0x00ab_cdef, 150), (u32::MAX, 4096)] {
            let text = Data { stamp: number, len }.text();
            assert_eq!((text.len(), stamp(&text)), (len as usize, Some(number)));
            assert!(text.iter().all(u8::is_ascii_alphanumeric));
        }
        assert_eq!(stamp(b"short"), None);
    }

    #[test]
    fn edge_and_inverse_share_canonical_key() {
        let edge = Edge { id1: 9, kind: AssocType::Likes, id2: 4 };
        let inverse_of = edge.inverse().unwrap();
        assert_eq!((inverse_of.kind, inverse_of.inverse()), (AssocType::LikedBy, Some(edge)));
        assert_eq!(Key::Edge(edge).canonical(), Key::Edge(inverse_of).canonical());
        let one_way = Key::Edge(Edge { kind: AssocType::Other, ..edge });
        assert_eq!(one_way.canonical(), one_way);
    }

    #[test]
    fn schema_matches_association_types() {
        let schema: toml::Table = SCHEMA.parse().unwrap();
        use AssocType::{Bidirectional, Both, Entry, LikedBy, Likes, LinkA, LinkB, Other, Unique};
        for kind in [Unique, Bidirectional, Both, Other, LinkA, LinkB, Entry, Likes, LikedBy] {
            let definition = &schema["association"][kind.name()];
            assert_eq!(definition["number"].as_integer(), Some(i64::from(kind.number())), "{kind:?}");
            let inverse =
                kind.inverse().map(|inverse_of| if inverse_of == kind { "same" } else { inverse_of.name() });
            assert_eq!(definition.get("inverse").and_then(|name| name.as_str()), inverse, "{kind:?}");
        }
    }
}
