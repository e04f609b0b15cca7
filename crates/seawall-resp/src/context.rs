//! Runs the built-in commands.

mod multi;

use std::fmt::Write;

use seawall_policy::Mono;

use crate::builtin::{Builtin, SPECS};
use crate::clients::{ClientInfo, parse_name};
use crate::command::{Spec, is_word};
use crate::decoder::Command;
use crate::docs;
use crate::encoder::{Protocol, Reply};
use crate::number::parse_int;
use crate::port::{Access, Port};
use crate::service::Commands;
use crate::transaction::{self, Block};

/// What the server does with the connection after a built-in command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionAction {
    KeepOpen,
    /// Close it once the replies are sent.
    Close,
    /// The client sent an HTTP request: close it without sending anything more.
    Abort,
    /// Run `TRACEPARENT`, which has no reply yet.
    StartTrace,
}

/// A port and the state of one of its connections.
pub struct BuiltinContext<'h, P: Port> {
    pub port: &'h P,
    pub client: &'h ClientInfo,
    pub protocol: &'h mut Protocol,
    pub identity: &'h mut <P::Access as Access>::Identity,
    /// Set between `MULTI` and `EXEC` or `DISCARD`.
    pub block: &'h mut Option<Box<Block>>,
    pub state: &'h mut <P::Commands as Commands>::Memory,
    pub now: Mono,
}

impl<C: Commands, P: Port<Commands = C>> BuiltinContext<'_, P> {
    /// Runs a command whose arity has already been checked.
    pub fn execute(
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
                self.port.commands().set_library(&self.client.attributes().library, self.state);
                *self.block = None;
                *self.identity = self.port.access().anonymous();
                self.client.update(|attributes| attributes.name.clear());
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
            Builtin::DbSize => reply.int(i64::try_from(self.port.commands().size()).unwrap_or(i64::MAX)),
            Builtin::Multi => self.multi(reply),
            // The connection handles the `EXEC` of an open block, which is deferred.
            Builtin::Exec => reply.error("ERR EXEC without MULTI"),
            Builtin::Discard => self.discard(reply),
            Builtin::TraceParent => return ConnectionAction::StartTrace,
            Builtin::HttpRequest => return ConnectionAction::Abort,
        }
        ConnectionAction::KeepOpen
    }

    fn set_protocol(&mut self, protocol: Protocol, reply: &mut Reply<'_>) {
        *self.protocol = protocol;
        self.client.update(|attributes| attributes.protocol = protocol);
        reply.set_protocol(protocol);
    }

    fn hello(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let protocol = match command.get(1).map(parse_int) {
            None => *self.protocol,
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
        if self.port.access().must_authenticate(self.identity) {
            return reply.error(HELLO_WITHOUT_AUTH);
        }
        self.set_protocol(protocol, reply);
        let (server, version) = self.port.commands().name();
        reply.map(7);
        reply.pairs(&[("server", server), ("version", version)]);
        reply.bulk(b"proto");
        reply.int(protocol.number());
        reply.bulk(b"id");
        reply.int(self.client.id);
        reply.pairs(&[("mode", "standalone"), ("role", "master")]);
        reply.bulk(b"modules");
        reply.array(0);
    }

    fn auth(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        match (command.get(1), command.get(2)) {
            _ if command.len() > 3 => reply.error("ERR syntax error"),
            (Some(_), None) if self.port.access().is_open() => reply.error(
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
        let identity = self.port.access().authenticate(user, token);
        identity.map(|identity| *self.identity = identity).map_err(|error| reply.error(error)).is_ok()
    }

    /// Returns false after writing an error reply.
    fn set_name(&mut self, name: &[u8], reply: &mut Reply<'_>) -> bool {
        let Some(name) = parse_name(name) else {
            reply.error("ERR Client names cannot contain spaces, newlines or special characters.");
            return false;
        };
        self.client.update(|attributes| attributes.name = name);
        true
    }

    fn client(&mut self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let Some(sub) = subcommand(Builtin::Client, command, reply) else { return };
        match sub {
            "getname" => match self.client.attributes().name {
                name if name.is_empty() => reply.null(),
                name => reply.bulk(name.as_bytes()),
            },
            "id" => reply.int(self.client.id),
            "info" => {
                let mut line = String::new();
                self.client.write_line(self.now, &mut line);
                reply.verbatim(&line);
            }
            "list" => {
                if !self.port.access().authorize_client_list(self.identity, reply) {
                    return;
                }
                let is_by_id = command.get(2).is_some_and(|word| is_word(word, "id")) && command.len() > 3;
                if command.len() > 2 && !is_by_id {
                    return reply.error("ERR syntax error");
                }
                let ids: Option<Vec<_>> = command.from(3).map(parse_int).collect();
                match ids {
                    Some(ids) if ids.is_empty() || is_by_id => {
                        reply.verbatim(&self.port.clients().lines(&ids, self.now));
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
                    self.port.commands().set_library(&value, self.state);
                }
                self.client.update(|attributes| {
                    *(if is_name { &mut attributes.library } else { &mut attributes.library_version }) =
                        value;
                });
                reply.ok();
            }
            _ => help(Builtin::Client, reply),
        }
    }

    fn command(&self, command: &Command<'_>, reply: &mut Reply<'_>) {
        let transactions = if self.port.commands().has_transactions() { transaction::SPECS } else { &[] };
        let tables = [self.port.commands().specs(), SPECS, transactions];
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
        let seawall_policy::Wall(ms) = self.port.wall();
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
    let mut g = 0;
    let mut n = 0;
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
pub fn unknown_command(command: &Command<'_>, reply: &mut Reply<'_>) {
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
pub fn wrong_arity(name: &str, reply: &mut Reply<'_>) {
    reply.error(format!("ERR wrong number of arguments for '{name}' command"));
}

#[cfg(test)]
mod tests {
    use super::*;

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
