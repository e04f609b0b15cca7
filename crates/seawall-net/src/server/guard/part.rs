//! Chooses the token on whose authority a request to a [`Part`](crate::access::Requirement::Part) route runs.

use std::sync::Arc;

use super::{Check, Verdict};
use crate::access::{Denial, Grant, Level, Resource, Right, Token, presents_token};
use crate::exchange::Exchange;

impl<E: Exchange> Check<'_, E> {
    pub(super) fn part(&self, level: Level) -> Result<Verdict, Box<Denial>> {
        let system = self.exchange.system();
        let right = if self.request.method().is_safe() { Right::Read } else { Right::Write };
        let default = self.allows_anonymous(level).then_some(right);
        if default.is_some() && self.guard.tokens.is_empty() {
            return Ok(self.whole(None));
        }

        let mut partial = None;
        for token in self.presented().flatten() {
            if token.allows(system, level, Resource::Whole) {
                // A token can add nothing to an open read, but some writes need more than an anonymous caller has.
                return Ok(self.whole((default != Some(Right::Read)).then_some(token)));
            }
            if token.allows_some(system, level) || (default.is_some() && token.rules.is_some()) {
                partial.get_or_insert(token);
            }
        }

        // Where no token is needed, only a rule can take something away.
        if default.is_some() {
            let with_rules = partial.clone().filter(|token| token.rules.is_some());
            let deciding = with_rules.or_else(|| self.guard.tokens.anonymous());
            let rules = deciding.as_ref().and_then(|token| token.rules.as_ref());
            if !rules.is_some_and(|rules| rules.restricts(right)) {
                return Ok(self.whole(None));
            }
        }

        match partial.or_else(|| self.anonymous(level, default)) {
            Some(token) => Ok(Verdict::Granted { grant: self.grant(Some(token), default), is_partial: true }),
            None => self.token_for(level).map(|token| self.whole(Some(token))),
        }
    }

    /// The anonymous token, if the request has no other and may use it.
    fn anonymous(&self, level: Level, default: Option<Right>) -> Option<Arc<Token>> {
        let tokens = &self.guard.tokens;
        let method = self.request.method();
        let is_admitted =
            !tokens.is_empty() && self.exchange.admits_anonymous(method, self.request.uri().path());
        if presents_token(self.request.headers(), self.request.uri()) {
            // A client that logs in again may still send the token that has expired.
            return (is_admitted && !method.is_safe()).then(|| Arc::new(Token::anonymous()));
        }

        let may_succeed =
            |token: &Arc<Token>| default.is_some() || token.allows_some(self.exchange.system(), level);
        let stored = tokens.anonymous().filter(may_succeed).filter(|_| tokens.suspension().is_none());
        stored.or_else(|| (is_admitted && default.is_none()).then(|| Arc::new(Token::anonymous())))
    }

    fn whole(&self, token: Option<Arc<Token>>) -> Verdict {
        Verdict::Granted { grant: self.grant(token, None), is_partial: false }
    }

    fn grant(&self, token: Option<Arc<Token>>, default: Option<Right>) -> Grant {
        let tokens = self.guard.tokens.clone();
        let is_sync = tokens.is_sync_request(self.request.headers());
        Grant { token: token.map(|token| token.with_default(default)), tokens, is_sync, default }
    }
}
