//! Built-in commands of every RESP port: connection setup and introspection.

use std::fmt::Write;

use seawall_policy::Mono;

use super::command::{Argument, Kind, NAME_MAX, Order, Spec, fold_case, is_word};
use super::decoder::Command;
use super::docs;
use super::encoder::{Protocol, Reply};
use super::number::parse_int;
use super::server::{Commands, Port};
use super::session::{Session, parse_name};
use super::trace::{self, Announced};
use super::transaction;
use crate::access::Level;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Builtin {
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

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionAction {
    KeepOpen,
    /// Close it once the replies are sent.
    Close,
    /// Close it without sending anything more.
    Abort,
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
pub(super) const SPECS: &[Spec] = &[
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
    pub(super) fn find(name: &[u8]) -> Option<Builtin> {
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

    pub(super) fn spec(self) -> &'static Spec {
        const HTTP_REQUEST: Spec = Spec { arity: -1, ..Spec::NONE };
        match self {
            // Not a real command, so it is not in the table.
            Builtin::HttpRequest => &HTTP_REQUEST,
            Builtin::TraceParent => &trace::SPEC,
            Builtin::Multi => &transaction::MULTI,
            Builtin::Exec => &transaction::EXEC,
            Builtin::Discard => &transaction::DISCARD,
            builtin => &SPECS[builtin as usize],
        }
    }

    /// The level that it needs. As in Redis, only the commands that set up or end a connection need none.
    pub(super) fn level(self) -> Option<Level> {
        use Builtin::{Auth, Hello, HttpRequest, Quit, Reset};
        (!matches!(self, Auth | Hello | Quit | Reset | HttpRequest)).then_some(Level::Read)
    }

    /// Whether it takes effect between `MULTI` and `EXEC`.
    pub(super) fn runs_in_multi(self) -> bool {
        use Builtin::{Discard, Exec, HttpRequest, Multi, Quit, Reset};
        matches!(self, Multi | Exec | Discard | Quit | Reset | HttpRequest)
    }
}

pub(super) struct BuiltinContext<'h, C: Commands> {
    pub(super) port: &'h Port<C>,
    pub(super) session: &'h mut Session,
    pub(super) state: &'h mut C::Memory,
    pub(super) now: Mono,
}

impl<C: Commands> BuiltinContext<'_, C> {
    /// Runs a command whose arity has already been checked.
    pub(super) fn execute(
        &mut self,
        builtin: Builtin,
        command: &Command<'_>,
        reply: &mut Reply<'_>,
    ) -> ConnectionAction {
        match builtin {
            Builtin::Ping => match command.get(1) {
                None => reply.simple("PONG"),
                Some(_) if command.len() > 2 => wrong_arity("ping", reply),
                Some(message) => reply.bulk(message),
            },
            Builtin::Echo => reply.bulk(command.get(1).unwrap_or_default()),
            Builtin::Hello => self.hello(command, reply),
            Builtin::Auth => self.auth(command, reply),
            Builtin::Quit => {
                reply.ok();
                return ConnectionAction::Close;
            }
            Builtin::Reset => {
                *self.state = C::Memory::default();
                // The client library does not change on `RESET`.
                self.port.commands.set_library(&self.session.client.attributes().library, self.state);
                self.session.block = None;
                self.session.identity = self.port.access.anonymous();
                self.session.client.update(|attributes| attributes.name.clear());
                self.set_protocol(Protocol::Two, reply);
                reply.simple("RESET");
            }
            Builtin::Select => match command.get(1).and_then(parse_int) {
                Some(0) => reply.ok(),
                Some(_) => reply.error("ERR DB index is out of range"),
                None => reply.error("ERR value is not an integer or out of range"),
            },
            Builtin::Client => self.client(command, reply),
            Builtin::Command => self.command(command, reply),
            Builtin::Info => reply.verbatim(&self.info(command)),
            Builtin::Config => config(command, reply),
            Builtin::Time => self.time(reply),
            Builtin::DbSize => reply.int(i64::try_from(self.port.commands.size()).unwrap_or(i64::MAX)),
            Builtin::Multi => self.multi(reply),
            // The connection handles the `EXEC` of an open block, which is deferred.
            Builtin::Exec => reply.error("ERR EXEC without MULTI"),
            Builtin::Discard => self.discard(reply),
            Builtin::TraceParent => {
                let (tracer, system) = (self.port.tracer.as_ref(), self.port.commands.system());
                self.session.announced = Announced::start(tracer, system, command, reply);
            }
            Builtin::HttpRequest => {
                tracing::warn!(
                    "HTTP request on the RESP port, possibly a cross-protocol attack; closing the connection"
                );
                return ConnectionAction::Abort;
            }
        }
        ConnectionAction::KeepOpen
    }

    fn set_protocol(&mut self, protocol: Protocol, reply: &mut Reply<'_>) {
        self.session.protocol = protocol;
        self.session.client.update(|attributes| attributes.protocol = protocol);
        reply.set_protocol(protocol);
    }

    fn hello(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let protocol = match command.get(1).map(parse_int) {
            None => self.session.protocol,
            Some(None) => return reply.error("ERR Protocol version is not an integer or out of range"),
            Some(Some(2)) => Protocol::Two,
            Some(Some(3)) => Protocol::Three,
            Some(Some(_)) => return reply.error("NOPROTO unsupported protocol version"),
        };
        let mut options = command.from(2);
        while let Some(option) = options.next() {
            let mut rest = options.clone();
            match (rest.next(), rest.next()) {
                (Some(user), Some(token)) if is_word(option, "auth") => {
                    if !self.authenticate(Some(user), token, reply) {
                        return;
                    }
                    options.nth(1);
                }
                (Some(name), _) if is_word(option, "setname") => {
                    if !self.set_name(name, reply) {
                        return;
                    }
                    options.next();
                }
                _ => {
                    let prefix = b"ERR Syntax error in HELLO option '";
                    return reply.error([prefix, until_nul(option), b"'"].concat());
                }
            }
        }
        let identity = &self.session.identity;
        if !identity.allows(Level::Read) && (!identity.is_authenticated() || identity.is_revoked()) {
            return reply.error(HELLO_WITHOUT_AUTH);
        }
        self.set_protocol(protocol, reply);
        let (server, version) = self.port.commands.name();
        reply.map(7);
        reply.pairs(&[("server", server), ("version", version)]);
        reply.bulk(b"proto");
        reply.int(protocol.number());
        reply.bulk(b"id");
        reply.int(self.session.client.id);
        reply.pairs(&[("mode", "standalone"), ("role", "master")]);
        reply.bulk(b"modules");
        reply.array(0);
    }

    fn auth(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        match (command.get(1), command.get(2)) {
            _ if command.len() > 3 => reply.error("ERR syntax error"),
            (Some(_), None) if self.port.access.is_open() => reply.error(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
                 configuration is correct?",
            ),
            (first, second) => {
                let (user, token) = if second.is_some() { (first, second) } else { (None, first) };
                if self.authenticate(user, token.unwrap_or_default(), reply) {
                    reply.ok();
                }
            }
        }
    }

    /// Returns false after writing an error reply. The connection then keeps its identity, as in Redis.
    fn authenticate(&mut self, user: Option<&[u8]>, token: &[u8], reply: &mut Reply<'_>) -> bool {
        let identity = self.port.access.authenticate(user, token);
        identity.map(|identity| self.session.identity = identity).map_err(|error| reply.error(error)).is_ok()
    }

    /// Returns false after writing an error reply.
    fn set_name(&mut self, name: &[u8], reply: &mut Reply<'_>) -> bool {
        let Some(name) = parse_name(name) else {
            reply.error("ERR Client names cannot contain spaces, newlines or special characters.");
            return false;
        };
        self.session.client.update(|attributes| attributes.name = name);
        true
    }

    fn client(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let Some(sub) = subcommand(Builtin::Client, command, reply) else { return };
        match sub {
            "getname" => match self.session.client.attributes().name {
                name if name.is_empty() => reply.null(),
                name => reply.bulk(name.as_bytes()),
            },
            "id" => reply.int(self.session.client.id),
            "info" => {
                let mut line = String::new();
                self.session.client.write_line(self.now, &mut line);
                reply.verbatim(&line);
            }
            "list" => {
                let needed = self.port.access.client_list_level();
                if !self.session.identity.allows(needed) {
                    return self.port.access.deny(&self.session.identity, "client|list", needed, reply);
                }
                let is_by_id = command.get(2).is_some_and(|word| is_word(word, "id")) && command.len() > 3;
                if command.len() > 2 && !is_by_id {
                    return reply.error("ERR syntax error");
                }
                let ids: Option<Vec<_>> = command.from(3).map(parse_int).collect();
                match ids {
                    Some(ids) if ids.is_empty() || is_by_id => {
                        reply.verbatim(&self.port.clients.lines(&ids, self.now));
                    }
                    _ => reply.error("ERR Invalid client ID"),
                }
            }
            "setname" => {
                if self.set_name(command.get(2).unwrap_or_default(), reply) {
                    reply.ok();
                }
            }
            "setinfo" => {
                let attribute = command.get(2).unwrap_or_default();
                let is_name = is_word(attribute, "lib-name");
                if !is_name && !is_word(attribute, "lib-ver") {
                    let prefix = b"ERR Unrecognized option '";
                    return reply.error([prefix, until_nul(attribute), b"'"].concat());
                }
                let Some(value) = command.get(3).and_then(parse_name) else {
                    let attribute_name = if is_name { "lib-name" } else { "lib-ver" };
                    return reply.error(format!(
                        "ERR {attribute_name} cannot contain spaces, newlines or special characters."
                    ));
                };
                if is_name {
                    self.port.commands.set_library(&value, self.state);
                }
                self.session.client.update(|attributes| {
                    *(if is_name { &mut attributes.library } else { &mut attributes.library_version }) =
                        value;
                });
                reply.ok();
            }
            _ => help(Builtin::Client, reply),
        }
    }

    fn command(&self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let transactions = if self.port.commands.has_transactions() { transaction::SPECS } else { &[] };
        let tables = [self.port.commands.specs(), SPECS, transactions];
        if command.len() == 1 {
            return docs::all(&tables, reply);
        }
        let Some(sub) = subcommand(Builtin::Command, command, reply) else { return };
        match sub {
            "count" => reply.int(docs::count(&tables) as i64),
            "docs" => docs::docs_of(&tables, command.from(2), reply),
            "info" => docs::infos(&tables, command.from(2), reply),
            "list" => docs::list(&tables, reply),
            _ => help(Builtin::Command, reply),
        }
    }

    fn info(&self, command: &Command<'_>) -> String {
        let is_requested = |section: &str| {
            command.len() == 1
                || command.from(1).any(|word| {
                    ["all", "everything", "default", section].iter().any(|name| is_word(word, name))
                })
        };
        let mut out = String::new();
        for (section, text) in self.port.sections(self.now) {
            if is_requested(&section.to_ascii_lowercase()) {
                let gap = if out.is_empty() { "" } else { "\r\n" };
                let _ = write!(out, "{gap}# {section}\r\n{text}");
            }
        }
        out
    }

    fn time(&self, reply: &mut Reply<'_>) {
        // The wall clock has millisecond resolution.
        let seawall_policy::Wall(ms) = self.port.clock.wall();
        reply.array(2);
        reply.bulk_int(ms.div_euclid(1000));
        reply.bulk_int(ms.rem_euclid(1000) * 1000);
    }
}

const HELLO_WITHOUT_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
     HELLO AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at \
     the same time";

/// Parameters that Redis tools query. In Redis's terms: no periodic snapshots, and every write is synced.
const PARAMETERS: &[(&str, &str)] =
    &[("appendfsync", "always"), ("appendonly", "yes"), ("databases", "1"), ("save", "")];

fn config(command: &Command<'_>, reply: &mut Reply<'_>) {
    match subcommand(Builtin::Config, command, reply) {
        Some("get") => {
            let is_requested = |name: &str| command.from(2).any(|glob| glob_matches(glob, name.as_bytes()));
            let found = || PARAMETERS.iter().filter(|(name, _)| is_requested(name));
            reply.map(found().count());
            for (name, value) in found() {
                reply.bulk(name.as_bytes());
                reply.bulk(value.as_bytes());
            }
        }
        Some(_) => help(Builtin::Config, reply),
        None => {}
    }
}

/// Case-insensitive glob match with `*` and `?`.
fn glob_matches(glob: &[u8], name: &[u8]) -> bool {
    let (mut g, mut n) = (0, 0);
    // Where to resume if the text after the last `*` does not match.
    let mut backtrack = None;
    while n < name.len() {
        match glob.get(g) {
            Some(b'*') => {
                g += 1;
                backtrack = Some((g, n));
            }
            Some(byte) if *byte == b'?' || byte.eq_ignore_ascii_case(&name[n]) => {
                g += 1;
                n += 1;
            }
            _ => match &mut backtrack {
                Some((after_star, from)) => {
                    *from += 1;
                    (g, n) = (*after_star, *from);
                }
                None => return false,
            },
        }
    }
    glob[g..].iter().all(|byte| *byte == b'*')
}

/// Returns the subcommand's name, or `help` for HELP. Writes an error reply and returns `None` if it is
/// unknown or has the wrong arity.
fn subcommand(parent: Builtin, command: &Command<'_>, reply: &mut Reply<'_>) -> Option<&'static str> {
    let spec = parent.spec();
    let word = command.get(1).unwrap_or_default();
    let short = |sub: &Spec| sub.name.get(spec.name.len() + 1..).unwrap_or_default();
    let Some(found) = spec.subcommands.iter().find(|sub| is_word(word, short(sub))) else {
        if is_word(word, "help") {
            if command.len() == 2 {
                return Some("help");
            }
            wrong_arity(&format!("{}|help", spec.name), reply);
            return None;
        }
        let name = spec.name.to_uppercase();
        let word = &until_nul(word)[..until_nul(word).len().min(QUOTED_MAX)];
        reply.error([b"ERR unknown subcommand '", word, b"'. Try ", name.as_bytes(), b" HELP."].concat());
        return None;
    };
    if !found.accepts_arity(command.len()) {
        wrong_arity(found.name, reply);
        return None;
    }
    found.name.get(spec.name.len() + 1..)
}

fn help(parent: Builtin, reply: &mut Reply<'_>) {
    let spec = parent.spec();
    let name = spec.name.to_uppercase();
    let lines = spec.subcommands.iter().flat_map(|sub| {
        let word = sub.name.rsplit('|').next().unwrap_or_default().to_uppercase();
        [word, format!("    {}.", sub.summary)]
    });
    let header = format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let footer = ["HELP".to_owned(), "    Prints this help.".to_owned()];
    let lines: Vec<_> = [header].into_iter().chain(lines).chain(footer).collect();
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
}

/// Maximum bytes of client input quoted in an error. Same as Redis.
const QUOTED_MAX: usize = 128;

/// Truncates at the first NUL byte, like a C string.
fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Writes Redis's error for an unknown command.
pub(super) fn unknown_command(command: &Command<'_>, reply: &mut Reply<'_>) {
    let quoted = |bytes: &[u8], max: usize| -> Vec<u8> {
        let bytes = until_nul(bytes);
        bytes[..bytes.len().min(max)].to_vec()
    };
    let mut arguments = Vec::new();
    for argument in command.from(1) {
        if arguments.len() >= QUOTED_MAX {
            break;
        }
        let excerpt = quoted(argument, QUOTED_MAX - arguments.len());
        arguments.push(b'\'');
        arguments.extend_from_slice(&excerpt);
        arguments.extend_from_slice(b"' ");
    }
    let name = quoted(command.name(), QUOTED_MAX);
    reply
        .error([&b"ERR unknown command '"[..], &name, b"', with args beginning with: ", &arguments].concat());
}

/// Writes Redis's error for the wrong number of arguments.
pub(super) fn wrong_arity(name: &str, reply: &mut Reply<'_>) {
    reply.error(format!("ERR wrong number of arguments for '{name}' command"));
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

    #[test]
    fn glob_matches_like_a_shell_pattern() {
        for (glob, name, expected) in [
            ("*", "save", true),
            ("s*", "save", true),
            ("*e", "save", true),
            ("s?ve", "save", true),
            ("SAVE", "save", true),
            ("s", "save", false),
            ("*x*", "save", false),
            ("", "save", false),
            ("a*d*s", "appendfsync", false),
            ("a*f*c", "appendfsync", true),
        ] {
            assert_eq!(glob_matches(glob.as_bytes(), name.as_bytes()), expected, "{glob} {name}");
        }
    }
}
