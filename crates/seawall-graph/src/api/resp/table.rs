//! The command table: names, and the metadata that `COMMAND` reports to tools.

use seawall_net::resp::{Argument, Kind, NAME_MAX, Order, Spec, fold_case};
use seawall_policy::priority::Priority;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    ObjGet,
    ObjMGet,
    ObjFind,
    ObjScan,
    AssocScan,
    ObjAdd,
    ObjUpdate,
    ObjDelete,
    AssocRange,
    AssocTimeRange,
    AssocGet,
    AssocCount,
    AssocMCount,
    AssocAdd,
    AssocDelete,
    AssocChangeType,
    Ticket,
    GraphChanges,
    GraphVersion,
    GraphSchema,
    GraphIds,
    GraphSync,
    ObjIncrBy,
    Watch,
    Unwatch,
}

impl Verb {
    /// Looks up a command by name, ignoring case.
    #[inline]
    #[must_use]
    pub fn find(name: &[u8]) -> Option<Verb> {
        let mut buffer = [0; NAME_MAX];
        Some(match fold_case(name, &mut buffer)? {
            b"obj.get" => Verb::ObjGet,
            b"assoc.range" => Verb::AssocRange,
            b"assoc.get" => Verb::AssocGet,
            b"assoc.count" => Verb::AssocCount,
            b"assoc.mcount" => Verb::AssocMCount,
            b"assoc.timerange" => Verb::AssocTimeRange,
            b"obj.mget" => Verb::ObjMGet,
            b"obj.find" => Verb::ObjFind,
            b"obj.scan" => Verb::ObjScan,
            b"assoc.scan" => Verb::AssocScan,
            b"obj.add" => Verb::ObjAdd,
            b"obj.update" => Verb::ObjUpdate,
            b"obj.delete" => Verb::ObjDelete,
            b"assoc.add" => Verb::AssocAdd,
            b"assoc.delete" => Verb::AssocDelete,
            b"assoc.changetype" => Verb::AssocChangeType,
            b"ticket" => Verb::Ticket,
            b"graph.changes" => Verb::GraphChanges,
            b"graph.version" => Verb::GraphVersion,
            b"graph.schema" => Verb::GraphSchema,
            b"graph.ids" => Verb::GraphIds,
            b"graph.sync" => Verb::GraphSync,
            b"obj.incrby" => Verb::ObjIncrBy,
            b"watch" => Verb::Watch,
            b"unwatch" => Verb::Unwatch,
            _ => return None,
        })
    }

    #[inline]
    #[must_use]
    pub fn spec(self) -> &'static Spec {
        &SPECS[self as usize]
    }

    /// Whether the command reads graph data, and so may miss the cache.
    #[must_use]
    pub(super) fn is_read(self) -> bool {
        match self {
            Verb::ObjGet
            | Verb::ObjMGet
            | Verb::ObjFind
            | Verb::ObjScan
            | Verb::AssocScan
            | Verb::AssocRange
            | Verb::AssocTimeRange
            | Verb::AssocGet
            | Verb::AssocCount
            | Verb::AssocMCount
            | Verb::GraphVersion => true,
            Verb::ObjAdd
            | Verb::ObjUpdate
            | Verb::ObjDelete
            | Verb::AssocAdd
            | Verb::AssocDelete
            | Verb::AssocChangeType
            | Verb::Ticket
            | Verb::GraphChanges
            | Verb::GraphSchema
            | Verb::GraphIds
            | Verb::ObjIncrBy
            | Verb::Watch
            | Verb::Unwatch
            | Verb::GraphSync => false,
        }
    }
}

const READ: Spec = Spec { group: "graph", flags: &["readonly", "fast"], keys: Some((1, 1, 1)), ..Spec::NONE };
const WRITE: Spec = Spec {
    group: "graph",
    flags: &["write"],
    keys: Some((1, 1, 1)),
    priority: Priority::P1,
    order: Order::Write,
    ..Spec::NONE
};

const ID: Argument = Argument::new("id", Kind::Integer);
const IDS: Argument = ID.many();
const ID1: Argument = Argument::new("id1", Kind::Integer);
const ID2: Argument = Argument::new("id2", Kind::Integer);
const TYPE: Argument = Argument::new("type", Kind::Text);
const LIMIT: Argument = Argument::new("limit", Kind::Integer);
const CURSOR: Argument = Argument::new("cursor", Kind::Text);
const COUNT: Argument = Argument::option("count", "COUNT", Kind::Integer);
const KEY: Argument = Argument::option("idempotency-key", "KEY", Kind::Text);
const CRITICAL: Argument = Argument::flag("critical", "CRITICAL");
const WITH_DATA: Argument = Argument::flag("withdata", "WITHDATA");
const MICROS: Argument = Argument::flag("micros", "MICROS");
const PAIR: &[Argument] = &[Argument::new("name", Kind::Text), Argument::new("value", Kind::Text)];
const FIELDS: Argument = Argument {
    token: Some("FIELDS"),
    is_optional: true,
    is_multiple: true,
    parts: PAIR,
    ..Argument::new("fields", Kind::Block)
};
const UNSET: Argument = Argument {
    token: Some("UNSET"),
    is_optional: true,
    parts: &[
        Argument::new("count", Kind::Integer),
        Argument { is_multiple: true, ..Argument::new("name", Kind::Text) },
    ],
    ..Argument::new("unset", Kind::Block)
};
const PLACEMENT: Argument = Argument {
    is_optional: true,
    parts: &[
        Argument { token: Some("NEAR"), ..Argument::new("near-id", Kind::Integer) },
        Argument { token: Some("ID"), ..Argument::new("new-id", Kind::Integer) },
    ],
    ..Argument::new("home", Kind::OneOf)
};
const TIER: Argument = Argument {
    parts: &[
        Argument { token: Some("FOLLOWER"), ..Argument::new("follower", Kind::Token) },
        Argument { token: Some("LEADER"), ..Argument::new("leader", Kind::Token) },
        Argument { token: Some("SOURCE"), ..Argument::new("source", Kind::Token) },
    ],
    ..Argument::new("place", Kind::OneOf)
};
const TARGET: Argument = Argument {
    parts: &[
        Argument { token: Some("OBJ"), parts: &[ID], ..Argument::new("object", Kind::Block) },
        Argument { token: Some("LIST"), parts: &[ID1, TYPE], ..Argument::new("list", Kind::Block) },
    ],
    ..Argument::new("what", Kind::OneOf)
};

/// In the order of [`Verb`].
pub const SPECS: &[Spec] = &[
    Spec {
        name: "obj.get",
        summary: "Returns an object's type, version and fields",
        arity: -2,
        arguments: &[ID, CRITICAL],
        ..READ
    },
    Spec {
        name: "obj.mget",
        summary: "Returns several objects, in request order",
        complexity: "O(N) where N is the number of ids",
        arity: -2,
        keys: Some((1, -1, 1)),
        arguments: &[IDS],
        ..READ
    },
    Spec {
        name: "obj.find",
        summary: "Returns the object that has a value of a unique field",
        arity: -4,
        keys: None,
        arguments: &[TYPE, Argument::new("field", Kind::Text), Argument::new("value", Kind::Text), CRITICAL],
        ..READ
    },
    Spec {
        name: "obj.scan",
        summary: "Returns the next cursor and a page of the objects of a type",
        complexity: "O(N) where N is the count",
        arity: -3,
        keys: None,
        flags: &["readonly"],
        arguments: &[TYPE, CURSOR, COUNT],
        ..READ
    },
    Spec {
        name: "assoc.scan",
        summary: "Returns the next cursor and a page of a list, newest first",
        complexity: "O(log(M)+N) where M is the list's length and N the count",
        arity: -4,
        arguments: &[ID1, TYPE, CURSOR, COUNT, WITH_DATA, CRITICAL, MICROS],
        ..READ
    },
    Spec {
        name: "obj.add",
        summary: "Creates an object and returns its id",
        arity: -2,
        keys: None,
        arguments: &[TYPE, PLACEMENT, KEY, FIELDS],
        ..WRITE
    },
    Spec {
        name: "obj.update",
        summary: "Sets or removes fields of an object and returns its new version",
        arity: -2,
        arguments: &[ID, Argument::option("version", "IFVERSION", Kind::Integer), KEY, UNSET, FIELDS],
        ..WRITE
    },
    Spec {
        name: "obj.delete",
        summary: "Deletes an object and, with CASCADE, its associations",
        arity: -2,
        arguments: &[ID, Argument::flag("cascade", "CASCADE"), KEY],
        ..WRITE
    },
    Spec {
        name: "assoc.range",
        summary: "Returns a list's associations from a position, newest first",
        complexity: "O(N) where N is the limit",
        arity: -5,
        arguments: &[ID1, TYPE, Argument::new("pos", Kind::Integer), LIMIT, WITH_DATA, CRITICAL, MICROS],
        ..READ
    },
    Spec {
        name: "assoc.timerange",
        summary: "Returns a list's associations in a time range, newest first",
        complexity: "O(log(M)+N) where M is the list's length and N the limit",
        arity: -6,
        arguments: &[
            ID1,
            TYPE,
            Argument::new("high", Kind::Integer),
            Argument::new("low", Kind::Integer),
            LIMIT,
            WITH_DATA,
            CRITICAL,
            MICROS,
        ],
        ..READ
    },
    Spec {
        name: "assoc.get",
        summary: "Returns the given associations that exist, with their fields",
        complexity: "O(N) where N is the number of id2s",
        arity: -4,
        arguments: &[
            ID1,
            TYPE,
            ID2.many(),
            Argument::option("high", "HIGH", Kind::Integer),
            Argument::option("low", "LOW", Kind::Integer),
            CRITICAL,
            MICROS,
        ],
        ..READ
    },
    Spec {
        name: "assoc.count",
        summary: "Returns the number of associations in a list",
        arity: -3,
        arguments: &[ID1, TYPE, CRITICAL],
        ..READ
    },
    Spec {
        name: "assoc.mcount",
        summary: "Returns the number of associations in each of several lists, in request order",
        complexity: "O(N) where N is the number of ids",
        arity: -3,
        // An option may follow the ids, so the keys do not always extend to the last argument.
        flags: &["readonly", "fast", "movablekeys"],
        keys: None,
        arguments: &[TYPE, ID1.many(), CRITICAL],
        ..READ
    },
    Spec {
        name: "assoc.add",
        summary: "Adds or overwrites an association and its inverse",
        arity: -4,
        arguments: &[
            ID1,
            TYPE,
            ID2,
            Argument::option("time", "TIME", Kind::Integer),
            Argument::flag("nx", "NX"),
            KEY,
            FIELDS,
        ],
        ..WRITE
    },
    Spec {
        name: "assoc.delete",
        summary: "Deletes an association and its inverse",
        arity: -4,
        arguments: &[ID1, TYPE, ID2, KEY],
        ..WRITE
    },
    Spec {
        name: "assoc.changetype",
        summary: "Changes the type of an association and its inverse",
        arity: -5,
        arguments: &[ID1, TYPE, ID2, Argument::new("newtype", Kind::Text), KEY],
        ..WRITE
    },
    Spec {
        name: "ticket",
        summary: "Returns this connection's read-your-writes ticket, or merges another ticket into it",
        arity: -1,
        group: "graph",
        flags: &["fast"],
        arguments: &[Argument { is_optional: true, ..Argument::new("ticket", Kind::Text) }],
        order: Order::Alone,
        ..Spec::NONE
    },
    Spec {
        name: "graph.changes",
        summary: "Returns the keys that changed since a cursor, for clients that cache replies",
        complexity: "O(N) where N is the number of changes since the cursor",
        arity: -1,
        keys: None,
        arguments: &[Argument {
            is_optional: true,
            parts: &[Argument::new("life", Kind::Integer), Argument::new("number", Kind::Integer)],
            ..Argument::new("since", Kind::Block)
        }],
        ..READ
    },
    Spec {
        name: "graph.version",
        summary: "Returns the version of an object or list in the follower, the leader or the store",
        arity: -4,
        keys: Some((3, 3, 1)),
        flags: &["readonly"],
        arguments: &[TIER, TARGET],
        priority: Priority::P3,
        ..READ
    },
    Spec { name: "graph.schema", summary: "Returns the schema as TOML", keys: None, ..READ },
    Spec {
        name: "graph.ids",
        summary: "Shows or sets whether this connection receives ids as integers or as strings",
        arity: -1,
        group: "graph",
        flags: &["fast"],
        arguments: &[Argument {
            is_optional: true,
            parts: &[
                Argument { token: Some("STRING"), ..Argument::new("string", Kind::Token) },
                Argument { token: Some("INTEGER"), ..Argument::new("integer", Kind::Token) },
            ],
            ..Argument::new("format", Kind::OneOf)
        }],
        order: Order::Alone,
        ..Spec::NONE
    },
    Spec {
        name: "graph.sync",
        summary: "Waits until this process has applied the earlier writes of all clients",
        arity: 1,
        keys: None,
        flags: &["readonly"],
        order: Order::Alone,
        ..READ
    },
    Spec {
        name: "obj.incrby",
        summary: "Adds to an int field of an object and returns its new value",
        arity: -4,
        arguments: &[
            ID,
            Argument::new("field", Kind::Text),
            Argument::new("increment", Kind::Integer),
            Argument::option("min", "MIN", Kind::Integer),
            Argument::option("max", "MAX", Kind::Integer),
            KEY,
        ],
        ..WRITE
    },
    Spec {
        name: "watch",
        summary: "Makes the next transaction run only if these objects have not changed",
        group: "transactions",
        arity: -2,
        keys: Some((1, -1, 1)),
        arguments: &[IDS],
        order: Order::Alone,
        ..READ
    },
    Spec {
        name: "unwatch",
        summary: "Forgets the watched objects",
        group: "transactions",
        keys: None,
        ..READ
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_resolves_to_its_spec() {
        for spec in SPECS {
            let found = Verb::find(spec.name.to_uppercase().as_bytes()).unwrap();
            assert_eq!(found.spec().name, spec.name);
            assert_eq!(spec.flags.contains(&"write"), spec.order == Order::Write, "{}", spec.name);
            assert!(spec.name.len() <= NAME_MAX);
        }
        assert_eq!(Verb::find(b"get"), None);
    }
}
