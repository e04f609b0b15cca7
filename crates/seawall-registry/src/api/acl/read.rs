//! The ACL API's reads.

use http::StatusCode;
use seawall_net::access::{Level, Resource, Token};
use serde_json::Value;

use super::encode;
use super::ids::check_uuid;
use super::records::{Linked, Record};
use super::rules::check_held;
use super::secrets::{KEY_DIR, KEY_FILE, Keys};
use super::store::{Store, secret_key};
use crate::api::access::denial::SYSTEM;
use crate::api::error::ApiError;
use crate::api::fields::Result;
use crate::api::query::Query;

pub(super) const OWN_TOKEN: &str = "token/self";

pub(super) struct Reader<'a> {
    pub(super) store: Store,
    pub(super) keys: Keys,
    pub(super) caller: &'a Token,
    pub(super) query: &'a Query,
}

impl Reader<'_> {
    pub(super) fn read(&self, path: &str) -> Result<Value> {
        let store = &self.store;
        Ok(match (path, path.split_once('/')) {
            ("policies", _) => self.list(encode::policy).map(|record| without(record, "Rules")).collect(),
            ("auth-methods", _) => {
                self.list(encode::auth_method).map(|record| without(record, "Config")).collect()
            }
            ("roles", _) => self.list(encode::role).filter(|role| self.is_selected(role)).collect(),
            ("binding-rules", _) => {
                self.list(encode::binding_rule).filter(|rule| self.is_selected(rule)).collect()
            }
            ("tokens", _) => self.tokens(),
            (OWN_TOKEN, _) => encode::token(store, self.caller, self.secret(self.caller).as_deref()),
            (_, Some(("token", accessor))) => self.token(accessor)?,
            (_, Some(("policy", rest))) => encode::policy(store, &self.by_id_or_name(rest)?),
            (_, Some(("role", rest))) => encode::role(store, &self.by_id_or_name(rest)?),
            (_, Some(("auth-method", name))) => encode::auth_method(store, &self.by_id(name)?),
            (_, Some(("binding-rule", id))) => encode::binding_rule(store, &self.by_id(id)?),
            _ => return Err(unsupported_endpoint()),
        })
    }

    fn list<R: Record>(&self, encode: fn(&Store, &R) -> Value) -> impl Iterator<Item = Value> {
        self.store.all::<R>().into_iter().map(move |record| encode(&self.store, &record))
    }

    fn by_id<R: Record>(&self, id: &str) -> Result<R> {
        self.store.get(id).ok_or_else(|| missing(R::KIND))
    }

    fn by_id_or_name<R: Linked>(&self, rest: &str) -> Result<R> {
        if let Some(name) = rest.strip_prefix("name/") {
            return self.store.named(name).ok_or_else(|| missing(R::KIND));
        }
        check_uuid(&format!("{} ID", R::KIND), rest)?;
        self.by_id(rest)
    }

    fn token(&self, accessor: &str) -> Result<Value> {
        check_uuid("token ID", accessor)?;
        // Consul's status, on which py-consul relies.
        let unknown = || ApiError { status: StatusCode::FORBIDDEN, ..missing("token") };
        let token = self.store.find_token(accessor).ok_or_else(unknown)?;
        let secret = self.secret(&token);

        // Terraform would hand out the placeholder as the token.
        if secret.is_none()
            && self.could_create(&token)
            && self.store.bytes(&secret_key(&token.sha256)).is_some()
        {
            return Err(ApiError::internal(format!(
                "This server lacks the key that encrypted the token's secret. Several servers need \
                 registry.cluster.key_file. After a restore, add the former key to {KEY_DIR}/{KEY_FILE} in the data \
                 directory; see docs/registry/acl.md#secrets"
            )));
        }
        Ok(encode::token(&self.store, &token, secret.as_deref()))
    }

    fn tokens(&self) -> Value {
        let encode = |token: &Token| encode::token(&self.store, token, self.secret(token).as_deref());
        let mut tokens: Vec<Value> = self.store.visible_tokens().iter().map(encode).collect();
        tokens.retain(|token| self.is_selected(token));
        tokens.sort_by(|a, b| a["AccessorID"].as_str().cmp(&b["AccessorID"].as_str()));
        tokens.into()
    }

    fn secret(&self, token: &Token) -> Option<String> {
        let may_read = token.sha256 == self.caller.sha256 || self.could_create(token);
        may_read.then(|| self.keys.open(&self.store, &token.sha256)).flatten()
    }

    fn could_create(&self, token: &Token) -> bool {
        writes_acls(self.caller) && check_held(self.caller, token).is_ok()
    }

    /// Applies the query parameters that narrow a list.
    fn is_selected(&self, record: &Value) -> bool {
        let equals = |value: &Value, wanted: &str| {
            value.as_str().is_some_and(|text| text.eq_ignore_ascii_case(wanted))
        };
        for (parameter, list, field) in [
            ("policy", "Policies", "ID"),
            ("role", "Roles", "ID"),
            ("servicename", "ServiceIdentities", "ServiceName"),
        ] {
            let Some(wanted) = self.query.non_empty(parameter) else { continue };
            if !record[list].as_array().into_iter().flatten().any(|entry| equals(&entry[field], wanted)) {
                return false;
            }
        }
        self.query.non_empty("authmethod").is_none_or(|wanted| equals(&record["AuthMethod"], wanted))
    }
}

pub(super) fn writes_acls(token: &Token) -> bool {
    token.allows(SYSTEM, Level::Admin, Resource::Acl)
}

/// A list's entries lack one field of the full record.
fn without(mut record: Value, field: &str) -> Value {
    record.as_object_mut().and_then(|fields| fields.remove(field));
    record
}

fn missing(kind: &str) -> ApiError {
    ApiError::new(StatusCode::NOT_FOUND, format!("Requested {kind} does not exist: ACL not found"))
}

pub(super) fn unsupported_endpoint() -> ApiError {
    ApiError::bad_request(
        "This method and path are not supported; legacy ACLs, OIDC and templated policies do not exist here",
    )
}
