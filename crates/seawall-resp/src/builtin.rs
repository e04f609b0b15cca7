//! The built-in commands of every RESP port: connection setup and introspection.

use crate::command::{Argument, Kind, NAME_MAX, Order, Spec, fold_case};
use crate::transaction;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Builtin {
    Ping,
    Echo,
    Hello,
    Auth,
    Quit,
    Reset,
    Select,
    Client,
    Command,
    Info,
    Config,
    Time,
    DbSize,
    Multi,
    Exec,
    Discard,
    TraceParent,
    /// `POST` or `Host:`: an HTTP request that a web page made a browser send (cross-protocol scripting).
    HttpRequest,
}

const CONNECTION: &[&str] = &["noscript", "loading", "stale", "fast"];
const SLOW: &[&str] = &["noscript", "loading", "stale"];

const NONE: Spec = Spec { group: "connection", flags: CONNECTION, ..Spec::NONE };
const SUB: Spec = Spec { flags: SLOW, ..NONE };
const SERVER: Spec = Spec { group: "server", flags: SLOW, ..Spec::NONE };

const USERNAME: Argument = Argument::new("username", Kind::Text);
const PASSWORD: Argument = Argument::new("password", Kind::Text);
const MESSAGE: Argument = Argument::new("message", Kind::Text);
const NAME: Argument = Argument::new("connection-name", Kind::Text);
const COMMAND_NAMES: Argument =
    Argument { is_optional: true, ..Argument::new("command-name", Kind::Text).many() };

const HELLO_OPTIONS: &[Argument] = &[
    Argument::new("protover", Kind::Integer),
    Argument {
        token: Some("AUTH"),
        is_optional: true,
        parts: &[USERNAME, PASSWORD],
        ..Argument::new("username_password", Kind::Block)
    },
    Argument::option("clientname", "SETNAME", Kind::Text),
];

/// The built-in commands that `COMMAND` lists, in the order of [`Builtin`].
pub(crate) const SPECS: &[Spec] = &[
    Spec {
        name: "ping",
        summary: "Returns PONG, or the given message",
        arity: -1,
        arguments: &[Argument { is_optional: true, ..MESSAGE }],
        ..NONE
    },
    Spec { name: "echo", summary: "Returns the given message", arity: 2, arguments: &[MESSAGE], ..NONE },
    Spec {
        name: "hello",
        summary: "Negotiates the protocol version, and optionally authenticates and names the connection",
        arity: -1,
        order: Order::Alone,
        arguments: &[Argument {
            is_optional: true,
            parts: HELLO_OPTIONS,
            ..Argument::new("arguments", Kind::Block)
        }],
        ..NONE
    },
    Spec {
        name: "auth",
        summary: "Authenticates with a token",
        arity: -2,
        order: Order::Alone,
        arguments: &[Argument { is_optional: true, ..USERNAME }, PASSWORD],
        ..NONE
    },
    Spec { name: "quit", summary: "Closes the connection", arity: -1, order: Order::Alone, ..NONE },
    Spec {
        name: "reset",
        summary: "Resets the connection's name, protocol, authentication and ticket",
        order: Order::Alone,
        ..NONE
    },
    Spec {
        name: "select",
        summary: "Selects a database; only 0 exists",
        arity: 2,
        arguments: &[Argument::new("index", Kind::Integer)],
        ..NONE
    },
    Spec {
        name: "client",
        summary: "Inspects and configures client connections",
        arity: -2,
        complexity: "Depends on subcommand.",
        flags: SLOW,
        subcommands: &[
            Spec { name: "client|getname", summary: "Returns the connection's name", arity: 2, ..SUB },
            Spec { name: "client|help", summary: "Lists the CLIENT subcommands", arity: 2, ..SUB },
            Spec { name: "client|id", summary: "Returns the connection's ID", arity: 2, ..SUB },
            Spec { name: "client|info", summary: "Describes this connection", arity: 2, ..SUB },
            Spec {
                name: "client|list",
                summary: "Describes all connections, or those with the given IDs",
                arity: -2,
                complexity: "O(N) where N is the number of connections",
                arguments: &[Argument::option("client-id", "ID", Kind::Integer).many()],
                ..SUB
            },
            Spec {
                name: "client|setinfo",
                summary: "Sets the client library's name or version",
                arity: 4,
                arguments: &[Argument {
                    parts: &[
                        Argument { token: Some("LIB-NAME"), ..Argument::new("libname", Kind::Text) },
                        Argument { token: Some("LIB-VER"), ..Argument::new("libver", Kind::Text) },
                    ],
                    ..Argument::new("attr", Kind::OneOf)
                }],
                ..SUB
            },
            Spec {
                name: "client|setname",
                summary: "Sets the connection's name",
                arity: 3,
                arguments: &[NAME],
                ..SUB
            },
        ],
        ..NONE
    },
    Spec {
        name: "command",
        summary: "Describes the available commands",
        arity: -1,
        complexity: "O(N) where N is the number of commands",
        subcommands: &[
            Spec { name: "command|count", summary: "Returns the command count", arity: 2, ..SERVER },
            Spec {
                name: "command|docs",
                summary: "Returns command documentation",
                arity: -2,
                arguments: &[COMMAND_NAMES],
                ..SERVER
            },
            Spec {
                name: "command|info",
                summary: "Returns the arity, flags and key positions of commands",
                arity: -2,
                arguments: &[COMMAND_NAMES],
                ..SERVER
            },
            Spec { name: "command|list", summary: "Lists the command names", arity: 2, ..SERVER },
        ],
        ..SERVER
    },
    Spec {
        name: "info",
        summary: "Returns server information and statistics",
        arity: -1,
        arguments: &[Argument { is_optional: true, ..Argument::new("section", Kind::Text).many() }],
        ..SERVER
    },
    Spec {
        name: "config",
        summary: "Reads the parameters that Redis tools query",
        arity: -2,
        complexity: "Depends on subcommand.",
        subcommands: &[Spec {
            name: "config|get",
            summary: "Returns the parameters that match a pattern",
            arity: -3,
            arguments: &[Argument::new("parameter", Kind::Text).many()],
            ..SERVER
        }],
        ..SERVER
    },
    Spec { name: "time", summary: "Returns the Unix time in seconds and microseconds", ..SERVER },
    Spec { name: "dbsize", summary: "Returns the number of items in memory", ..SERVER },
];

impl Builtin {
    /// Looks up a command by name, ignoring case.
    pub fn find(name: &[u8]) -> Option<Builtin> {
        let mut buffer = [0; NAME_MAX];
        Some(match fold_case(name, &mut buffer)? {
            b"ping" => Builtin::Ping,
            b"echo" => Builtin::Echo,
            b"hello" => Builtin::Hello,
            b"auth" => Builtin::Auth,
            b"quit" => Builtin::Quit,
            b"reset" => Builtin::Reset,
            b"select" => Builtin::Select,
            b"client" => Builtin::Client,
            b"command" => Builtin::Command,
            b"info" => Builtin::Info,
            b"config" => Builtin::Config,
            b"time" => Builtin::Time,
            b"dbsize" => Builtin::DbSize,
            b"multi" => Builtin::Multi,
            b"exec" => Builtin::Exec,
            b"discard" => Builtin::Discard,
            b"traceparent" => Builtin::TraceParent,
            b"host:" | b"post" => Builtin::HttpRequest,
            _ => return None,
        })
    }

    pub fn spec(self) -> &'static Spec {
        const TRACE_PARENT: Spec = Spec { name: "traceparent", arity: -3, ..Spec::NONE };
        const HTTP_REQUEST: Spec = Spec { arity: -1, ..Spec::NONE };
        match self {
            // Not a real command, so it is not in the table.
            Builtin::HttpRequest => &HTTP_REQUEST,
            Builtin::TraceParent => &TRACE_PARENT,
            Builtin::Multi => &transaction::MULTI,
            Builtin::Exec => &transaction::EXEC,
            Builtin::Discard => &transaction::DISCARD,
            builtin => &SPECS[builtin as usize],
        }
    }

    /// Whether it needs read access. As in Redis, only the commands that set up or end a connection do not.
    pub fn needs_access(self) -> bool {
        use Builtin::{Auth, Hello, HttpRequest, Quit, Reset};
        !matches!(self, Auth | Hello | Quit | Reset | HttpRequest)
    }

    /// Whether it takes effect between `MULTI` and `EXEC`.
    pub fn runs_in_multi(self) -> bool {
        use Builtin::{Discard, Exec, HttpRequest, Multi, Quit, Reset};
        matches!(self, Multi | Exec | Discard | Quit | Reset | HttpRequest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spec_table_order_matches_the_enum() {
        for spec in SPECS {
            let found = Builtin::find(spec.name.to_uppercase().as_bytes()).unwrap();
            assert_eq!(found.spec().name, spec.name);
        }
        assert_eq!(Builtin::find(b"post"), Some(Builtin::HttpRequest));
        assert_eq!(Builtin::find(b"get"), None);
        assert!(SPECS.iter().all(|spec| spec.name.len() <= NAME_MAX));
    }
}
