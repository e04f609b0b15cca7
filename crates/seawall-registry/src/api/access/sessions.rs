//! Who may renew or destroy a session. Its id is no secret: every reader of a locked key sees it.

use seawall_net::access::{Level, Resource};

use super::denial::denied;
use super::{Access, Limited};
use crate::api::acl;
use crate::api::call::Call;
use crate::api::fields::Result;
use crate::machine::Machine;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionChange {
    Renew,
    Destroy,
}

impl Access<'_> {
    /// A local caller that needs no token has no right to the session of one.
    pub(super) async fn protect_session(&self, call: &Call) -> Result<()> {
        let (Call::DestroySession(id) | Call::RenewSession(id)) = call else { return Ok(()) };
        let has_own_rights = self.token.is_some_and(|token| !(token.is_anonymous() && self.grant.is_open()));
        if has_own_rights || !self.grant.has_tokens() {
            return Ok(());
        }

        self.registry.catch_up().await?;
        if self.registry.state.machine().session(id).is_some_and(|session| session.spec.owner.is_some()) {
            return Err(denied("this session belongs to a token"));
        }
        Ok(())
    }
}

impl Limited<'_> {
    pub(super) fn change_session(self, id: &str, change: SessionChange, machine: &Machine) -> Result<()> {
        if self.has_rules() {
            let Some(session) = machine.session(id) else { return Ok(()) };
            return self.need(Level::Write, Resource::Session(&session.spec.node));
        }

        self.need_some_key(Level::Write)?;
        let Some(session) = machine.session(id) else { return Ok(()) };
        let owner = session.spec.owner.as_ref();
        if owner == Some(&self.0.sha256) {
            return Ok(());
        }

        // The message must not name a key that the caller may not read.
        if machine.keys_locked_by(id).any(|key| self.need(Level::Write, Resource::Key(key)).is_err()) {
            return self.need(Level::Write, Resource::Whole);
        }

        // An application keeps its locks when its token is replaced.
        let keeps_locks = change == SessionChange::Renew && machine.keys_locked_by(id).next().is_some();
        if owner.is_none() || keeps_locks || acl::writes_sessions(machine, self.0, &session.spec.node) {
            return Ok(());
        }
        Err(denied(
            "this session belongs to another token; that needs registry:write or a session rule with write",
        ))
    }
}
