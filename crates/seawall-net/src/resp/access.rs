//! Authentication and authorization of RESP connections.
//!
//! Errors start with Redis's own text, which client libraries match, and end with the cause.

use std::sync::Arc;

use seawall_resp::encoder::Reply;
use seawall_resp::port::Access;

use crate::access::{Level, Resource, Token, TokenError, TokenFile, Tokens};
use crate::auth;
use crate::host::Host;
use crate::listeners::{Listeners, WriteAccess};

const NO_AUTH: &str = "NOAUTH Authentication required.";
const READ_ONLY: &str = "READONLY You can't write against a read only replica. (a copy of a backup)";
const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// Who may do what on one port.
pub(super) struct PortAccess {
    system: &'static str,
    tokens: Arc<Tokens>,
    is_exposed: bool,
    listeners: Listeners,
}

/// Who a connection is, and what it may do.
#[derive(Debug)]
pub(super) struct Identity {
    token: Option<Arc<Token>>,
    /// The highest level that it has, with or without the token.
    level: Option<Level>,
    /// Why the token is no longer accepted.
    refusal: Option<TokenError>,
}

impl PortAccess {
    pub(super) fn new(system: &'static str, writes: &WriteAccess, host: &Host) -> PortAccess {
        let tokens = match writes {
            // The caller built the port with a list of its own.
            WriteAccess::Token(secrets) if *secrets != host.listeners.exposure().tokens => {
                let tokens = Tokens::default();
                tokens.set_file(TokenFile::in_clear(secrets));
                Arc::new(tokens)
            }
            _ => host.node().tokens.clone(),
        };
        let is_exposed = matches!(writes, WriteAccess::Token(_));
        PortAccess { system, tokens, is_exposed, listeners: host.listeners.clone() }
    }

    fn level_max(&self) -> Level {
        if self.listeners.node().is_isolated { Level::Read } else { Level::Admin }
    }

    fn identify(&self, token: Arc<Token>) -> Identity {
        let levels = [Level::Admin, Level::Write, Level::Read];
        let level = levels.into_iter().find(|level| token.allows(self.system, *level, Resource::Whole));
        let level = level.min(Some(self.level_max()));
        Identity { token: Some(token), level: level.max(self.anonymous().level), refusal: None }
    }

    /// Applies a revocation or a change of scopes.
    #[inline]
    pub(super) fn refresh(&self, identity: &mut Identity) {
        let Some(token) = &identity.token else { return };
        match self.tokens.refresh(token) {
            Ok(current) if Arc::ptr_eq(&current, token) => {}
            Ok(current) => *identity = self.identify(current),
            Err(error) => (identity.level, identity.refusal) = (self.anonymous().level, Some(error)),
        }
    }

    /// Writes the error for a command that needs a higher level than the connection has.
    #[cold]
    pub(super) fn deny(&self, identity: &Identity, command: &str, needed: Level, reply: &mut Reply<'_>) {
        match (&identity.refusal, &identity.token) {
            _ if needed > self.level_max() => reply.error(READ_ONLY),
            (Some(error @ TokenError::Suspended(_)), _) => reply.error(format!("LOADING {error}")),
            (Some(error), _) => reply.error(format!("{NO_AUTH} ({error})")),
            (None, None) => reply.error(NO_AUTH),
            (None, Some(token)) => reply.error(format!(
                "NOPERM this user has no permissions to run the '{command}' command (the token `{}` lacks the \
                 scope {}:{})",
                token.name,
                self.system,
                needed.as_str()
            )),
        }
    }
}

impl Access for PortAccess {
    type Identity = Identity;

    /// Without anonymous reads, a loopback port needs tokens too, because RESP does not show that a client came
    /// through a proxy.
    fn is_open(&self) -> bool {
        !self.is_exposed && (self.listeners.anonymous_reads() || self.tokens.is_empty())
    }

    fn anonymous(&self) -> Identity {
        let level = if self.is_open() {
            Some(self.level_max())
        } else {
            self.listeners.anonymous_reads().then_some(Level::Read)
        };
        Identity { token: None, level, refusal: None }
    }

    fn authenticate(&self, user: Option<&[u8]>, password: &[u8]) -> Result<Identity, String> {
        if user.is_some_and(|user| user != b"default") {
            return Err(WRONG_PASSWORD.to_owned());
        }
        if self.is_open() {
            return Ok(self.anonymous());
        }
        match self.tokens.authenticate(auth::parse(password).1) {
            Ok(token) => Ok(self.identify(token)),
            Err(TokenError::Unknown) => Err(WRONG_PASSWORD.to_owned()),
            // Clients connect again after this error, and give up after a wrong password.
            Err(error @ TokenError::Suspended(_)) => Err(format!("LOADING {error}")),
            Err(error) => Err(format!("{WRONG_PASSWORD} ({error})")),
        }
    }

    fn must_authenticate(&self, identity: &Identity) -> bool {
        !identity.allows(Level::Read) && (!identity.is_authenticated() || identity.is_revoked())
    }

    fn authorize_client_list(&self, identity: &Identity, reply: &mut Reply<'_>) -> bool {
        let needed = if self.listeners.anonymous_reads() { Level::Read } else { Level::Admin };
        let is_allowed = identity.allows(needed);
        if !is_allowed {
            self.deny(identity, "client|list", needed, reply);
        }
        is_allowed
    }
}

impl Identity {
    #[inline]
    pub(super) fn allows(&self, needed: Level) -> bool {
        self.level >= Some(needed)
    }

    /// Whether it has presented a token, or needs none at all.
    pub(super) fn is_authenticated(&self) -> bool {
        self.token.is_some() || self.allows(Level::Admin)
    }

    /// Whether its token was revoked or removed after `AUTH`.
    pub(super) fn is_revoked(&self) -> bool {
        self.refusal.is_some()
    }
}
