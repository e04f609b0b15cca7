//! Who may do what, as the manual states it.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Level {
    Read,
    Write,
    Admin,
}

/// What a route does.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Action {
    Public,
    SignIn,
    Read,
    Statistics,
    Create,
    ImportOrDelete,
    Edit,
    Review,
    Keys,
    Webhooks,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Origin {
    Local,
    Remote,
    /// A proxy on this machine that speaks HTTP/1.0 and adds no header.
    PlainProxy,
}

/// The links that exist for a caller.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Scope {
    All,
    OtherDomain,
    Owner(Option<String>),
    Public,
}

/// A key or a token that is in force.
#[derive(Debug, Clone)]
pub(super) struct Grant {
    pub(super) key_id: Option<String>,
    pub(super) level: Level,
    pub(super) scope: Scope,
    pub(super) expires: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Link {
    pub(super) code: String,
    pub(super) owner: Option<String>,
    pub(super) is_on_other_domain: bool,
    pub(super) has_password: bool,
    /// Disabled or blocked.
    pub(super) is_stopped: bool,
    pub(super) is_deleted: bool,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) has_tokens: bool,
    pub(super) has_closed_reads: bool,
    pub(super) had_key: bool,
    pub(super) had_admin_key: bool,
    /// By secret.
    pub(super) grants: BTreeMap<String, Grant>,
    pub(super) links: Vec<Link>,
}

impl Action {
    fn level(self) -> Level {
        match self {
            Action::Public | Action::SignIn | Action::Read | Action::Statistics => Level::Read,
            Action::Create | Action::ImportOrDelete | Action::Edit => Level::Write,
            Action::Review | Action::Keys | Action::Webhooks => Level::Admin,
        }
    }
}

impl Scope {
    pub(super) fn has(&self, link: &Link) -> bool {
        match self {
            Scope::All => true,
            Scope::OtherDomain => link.is_on_other_domain,
            Scope::Owner(owner) => link.owner == *owner,
            Scope::Public => {
                link.owner.is_none() && !link.has_password && (link.is_deleted || !link.is_stopped)
            }
        }
    }
}

impl Link {
    pub(super) fn host(&self) -> &'static str {
        if self.is_on_other_domain { "go.example" } else { "links.localhost" }
    }

    pub(super) fn target(&self) -> String {
        format!("https://example.org/target-of-{}", self.code)
    }

    /// The status of a visit, whoever makes it.
    pub(super) fn visit(&self) -> u16 {
        if self.is_deleted || self.is_stopped {
            410
        } else if self.has_password {
            403
        } else {
            302
        }
    }
}

impl Model {
    /// `None` is a refusal.
    pub(super) fn api(&self, secret: &str, origin: Origin, action: Action) -> Option<Scope> {
        let granted = self.granted(secret, action);
        if granted.is_some() || secret.starts_with("links_") {
            return granted;
        }

        // A token that does not suffice counts as none.
        if self.has_closed_reads && (self.has_tokens || origin != Origin::Local) {
            return None;
        }
        if origin == Origin::Local {
            return self.local(action);
        }
        (action.level() == Level::Read || action == Action::Create && !self.has_tokens)
            .then_some(Scope::Public)
    }

    /// `session` is the secret that the browser signed in with.
    pub(super) fn page(&self, session: Option<&str>, origin: Origin, action: Action) -> Option<Scope> {
        match session {
            Some(secret) => self.granted(secret, action),
            None => self.local(action).filter(|_| origin == Origin::Local && !self.has_tokens),
        }
    }

    /// Shlink's and YOURLS's APIs.
    pub(super) fn by_key(&self, secret: &str, action: Action) -> Option<Scope> {
        self.granted(secret, action).filter(|_| secret.starts_with("links_"))
    }

    fn granted(&self, secret: &str, action: Action) -> Option<Scope> {
        self.grants.get(secret).filter(|grant| grant.level >= action.level()).map(|grant| grant.scope.clone())
    }

    fn local(&self, action: Action) -> Option<Scope> {
        let is_allowed = match action {
            Action::Public | Action::Read | Action::Statistics | Action::Create | Action::ImportOrDelete => {
                true
            }
            Action::Edit | Action::Review => !self.has_tokens,
            Action::Keys => !self.has_tokens && !self.had_admin_key,
            Action::Webhooks => !self.has_tokens && !self.had_key,
            Action::SignIn => false,
        };
        is_allowed.then_some(Scope::Owner(None))
    }
}
