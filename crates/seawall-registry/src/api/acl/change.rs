//! The ACL API's writes: which one a request means, which datacenter makes it, and its commit.

use http::{Method, StatusCode};
use seawall_net::access::Token;
use serde_json::Value;

use super::edit::login::{self, Login};
use super::edit::{Edit, Edited, STORED_BYTES_MAX, Target, full, policies, tokens};
use super::encode;
use super::ids::check_uuid;
use super::read::unsupported_endpoint;
use super::records::{AuthMethod, Linked, Policy, Role};
use super::secrets::Key;
use super::service::Acls;
use super::store::Store;
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Attempts at a change that others overtake. Each server makes one change at a time.
pub(super) const ATTEMPTS_MAX: u32 = 64;
/// Logins leave room for an operator's changes.
const LOGIN_BYTES_MAX: usize = STORED_BYTES_MAX / 8 * 7;

pub(super) enum Change<'a> {
    Bootstrap,
    SetPolicy(Target<'a>),
    DeletePolicy(&'a str),
    SetRole(Target<'a>),
    DeleteRole(&'a str),
    SetToken(Target<'a>),
    CloneToken(&'a str),
    DeleteToken(&'a str),
    SetAuthMethod(Box<AuthMethod>),
    DeleteAuthMethod(&'a str),
    SetBindingRule(Target<'a>),
    DeleteBindingRule(&'a str),
    Login(Box<Login>),
    Logout,
}

impl<'a> Change<'a> {
    /// Also does what needs a JWT's issuer, which must not hold up other changes.
    pub(super) async fn prepare(
        acls: &Acls,
        method: &Method,
        path: &'a str,
        is_import: bool,
        body: &[u8],
    ) -> Result<Change<'a>> {
        let (kind, target) = match path.split_once('/') {
            Some((kind, id)) => (kind, Target::Existing(id)),
            None if is_import => (path, Target::Imported),
            None => (path, Target::New),
        };
        if let ("policy" | "role" | "binding-rule", Target::Existing(id)) = (kind, target) {
            check_uuid(&format!("{kind} ID"), id)?;
        }

        Ok(match (method.as_str(), kind, target) {
            ("PUT", "bootstrap", Target::New) => Change::Bootstrap,
            ("PUT", "policy", _) => Change::SetPolicy(target),
            ("PUT", "role", _) => Change::SetRole(target),
            ("PUT", "token", Target::Existing(id)) => {
                id.strip_suffix("/clone").map_or(Change::SetToken(target), Change::CloneToken)
            }
            ("PUT", "token", _) => Change::SetToken(target),
            ("PUT", "auth-method", _) => {
                Change::SetAuthMethod(Box::new(login::check_method(acls, target, body).await?))
            }
            ("PUT", "binding-rule", _) => Change::SetBindingRule(target),
            ("DELETE", "policy", Target::Existing(id)) => Change::DeletePolicy(id),
            ("DELETE", "role", Target::Existing(id)) => Change::DeleteRole(id),
            ("DELETE", "token", Target::Existing(id)) => Change::DeleteToken(id),
            ("DELETE", "auth-method", Target::Existing(name)) => Change::DeleteAuthMethod(name),
            ("DELETE", "binding-rule", Target::Existing(id)) => Change::DeleteBindingRule(id),
            ("POST", "login", Target::New) => Change::Login(Box::new(Login::verify(acls, body).await?)),
            ("POST", "logout", Target::New) => Change::Logout,
            _ => return Err(unsupported_endpoint()),
        })
    }

    /// Whether a secondary datacenter passes the change on. A record that it lacks may not have been copied yet.
    pub(super) fn is_for_primary(&self, store: &Store, caller: Option<&Token>, body: &[u8]) -> bool {
        match *self {
            Change::SetPolicy(Target::Existing(id)) | Change::DeletePolicy(id) => {
                !is_own::<Policy>(store, id)
            }
            Change::SetRole(Target::Existing(id)) | Change::DeleteRole(id) => !is_own::<Role>(store, id),
            Change::SetPolicy(_) | Change::SetRole(_) => true,
            Change::SetToken(Target::Existing(id)) | Change::CloneToken(id) | Change::DeleteToken(id) => {
                store.find_token(id).is_none_or(|token| token.is_anonymous() || store.is_replica(&token))
            }
            Change::SetToken(_) => Fields::parse(body).is_ok_and(|fields| !fields.has("local")),
            Change::Logout => caller.is_some_and(|caller| store.is_replica(caller)),
            _ => false,
        }
    }

    /// Commits the change, and returns the response once this process applies it.
    pub(super) async fn run(
        &self,
        acls: &Acls,
        caller: Option<&Token>,
        caller_key: Option<&Key>,
        body: &[u8],
    ) -> Result<Value> {
        acls.check_writable().await?;
        let has_secret = matches!(
            self,
            Change::Bootstrap | Change::SetToken(_) | Change::CloneToken(_) | Change::Login(_)
        );
        if has_secret {
            acls.key_source.ensure_key(&acls.registry.tasks).await?;
        }
        let bytes_max = if matches!(self, Change::Login(_)) { LOGIN_BYTES_MAX } else { STORED_BYTES_MAX };

        let turn = acls.writes.lock().await;
        for _ in 0..ATTEMPTS_MAX {
            let mut edit = Edit::begin(acls, caller).await?;
            edit.caller_key = caller_key.filter(|_| !acls.key_source.has_cluster_key());
            let edited = self.apply(&mut edit, body)?;

            let (before, after) = edit.store.size();
            // Deleting a token from a file adds a record, and must stay possible.
            if after > before.max(bytes_max) && !matches!(edited, Edited::Deleted) {
                return Err(full());
            }

            edit.store.advance_revision();
            if acls.commit(&mut edit.store).await? {
                drop(turn);
                acls.wait_until_accepted(&edit.store.changed).await;
                return Ok(respond(&acls.store(), edited));
            }
        }
        Err(overtaken())
    }

    fn apply(&self, edit: &mut Edit<'_>, body: &[u8]) -> Result<Edited> {
        match self {
            Change::Bootstrap => tokens::bootstrap(edit, body),
            Change::SetPolicy(target) => policies::set_policy(edit, *target, body),
            Change::DeletePolicy(id) => policies::delete::<Policy>(edit, id),
            Change::SetRole(target) => policies::set_role(edit, *target, body),
            Change::DeleteRole(id) => policies::delete::<Role>(edit, id),
            Change::SetToken(target) => tokens::set(edit, *target, body),
            Change::CloneToken(accessor) => tokens::clone(edit, accessor, body),
            Change::DeleteToken(accessor) => tokens::delete(edit, accessor),
            Change::SetAuthMethod(method) => login::set_method(edit, AuthMethod::clone(method)),
            Change::DeleteAuthMethod(name) => login::delete_method(edit, name),
            Change::SetBindingRule(target) => login::set_rule(edit, *target, body),
            Change::DeleteBindingRule(id) => login::delete_rule(edit, id),
            Change::Login(login) => login.create_token(edit),
            Change::Logout => login::logout(edit),
        }
    }
}

fn is_own<R: Linked>(store: &Store, id: &str) -> bool {
    store.get::<R>(id).is_some_and(|record| !record.is_replica())
}

fn respond(store: &Store, edited: Edited) -> Value {
    match edited {
        Edited::Policy(policy) => encode::policy(store, &policy),
        Edited::Role(role) => encode::role(store, &role),
        Edited::AuthMethod(method) => encode::auth_method(store, &method),
        Edited::BindingRule(rule) => encode::binding_rule(store, &rule),
        Edited::Token(token, secret) => encode::token(store, &token, secret.as_deref()),
        Edited::Deleted => true.into(),
    }
}

pub(super) fn overtaken() -> ApiError {
    ApiError::new(StatusCode::TOO_MANY_REQUESTS, "Too many concurrent ACL changes; try again")
}
