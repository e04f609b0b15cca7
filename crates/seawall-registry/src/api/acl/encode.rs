//! Consul's JSON for the ACL records.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use seawall_net::access::{Level, Resource, Token};
use seawall_policy::Wall;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use super::records::{
    AuthMethod, BindingRule, Identity, Linked, Links, MANAGEMENT_ID, Policy, Record, Role, TokenInfo,
};
use super::store::{self, Store};
use crate::api::access::denial::SYSTEM;
use crate::api::go_duration::GoDuration;

/// Stands for a secret, as in Consul's responses to a caller that may not see it.
pub(super) const HIDDEN: &str = "<hidden>";
pub(super) const ANONYMOUS_SECRET: &str = "anonymous";

pub(super) fn policy(store: &Store, policy: &Policy) -> Value {
    let Policy { id, name, description, rules, datacenters, .. } = policy;
    let fields = json!({"ID": id, "Name": name, "Description": description, "Rules": rules, "Datacenters": datacenters});
    with_indexes(with_hash(fields), store.indexes(&Policy::key(id)))
}

pub(super) fn role(store: &Store, role: &Role) -> Value {
    let mut fields = json!({"ID": role.id, "Name": role.name, "Description": role.description});
    add_links(&mut fields, store, &role.links);
    with_indexes(with_hash(fields), store.indexes(&Role::key(&role.id)))
}

pub(super) fn auth_method(store: &Store, method: &AuthMethod) -> Value {
    let fields = json!({
        "Name": method.name,
        "Type": "jwt",
        "DisplayName": method.display_name,
        "Description": method.description,
        "MaxTokenTTL": GoDuration(method.token_ttl_ms),
        "TokenLocality": method.token_locality,
        "Config": method.config,
    });
    with_indexes(fields, store.indexes(&AuthMethod::key(&method.name)))
}

pub(super) fn binding_rule(store: &Store, rule: &BindingRule) -> Value {
    let fields = json!({
        "ID": rule.id,
        "Description": rule.description,
        "AuthMethod": rule.auth_method,
        "Selector": rule.selector,
        "BindType": rule.bind_type,
        "BindName": rule.bind_name,
    });
    with_indexes(fields, store.indexes(&BindingRule::key(&rule.id)))
}

pub(super) fn token(store: &Store, token: &Token, secret: Option<&str>) -> Value {
    let info = store.info(token).unwrap_or_else(|| describe(token));
    let mut fields = json!({
        "AccessorID": store.accessor(token),
        // Part of the hash, which must be the same for every caller and in every release.
        "SecretID": HIDDEN,
        "Description": info.description,
        "Local": info.local,
        "CreateTime": Wall(info.created_ms).to_string(),
    });
    add_links(&mut fields, store, &info.links);
    if let Some(at) = token.expires_ms {
        fields["ExpirationTime"] = Wall(at).to_string().into();
    }
    if !info.auth_method.is_empty() {
        fields["AuthMethod"] = info.auth_method.into();
    }

    let mut fields = with_hash(fields);
    let secret = if token.is_anonymous() { ANONYMOUS_SECRET } else { secret.unwrap_or(HIDDEN) };
    fields["SecretID"] = secret.into();
    with_indexes(fields, store.indexes(&store::info_key(token)).or_else(|| store.indexes(&token.sha256)))
}

fn add_links(fields: &mut Value, store: &Store, links: &Links) {
    let service =
        |service: &Identity| json!({"ServiceName": service.name, "Datacenters": service.datacenters});
    let node = |node: &Identity| json!({"NodeName": node.name, "Datacenter": node.datacenters.first()});

    fields["Policies"] = linked::<Policy>(store, &links.policies);
    fields["ServiceIdentities"] = links.services.iter().map(service).collect();
    fields["NodeIdentities"] = links.nodes.iter().map(node).collect();
    if !links.roles.is_empty() {
        fields["Roles"] = linked::<Role>(store, &links.roles);
    }
}

fn linked<R: Linked>(store: &Store, ids: &[String]) -> Value {
    let records = ids.iter().filter_map(|id| store.get::<R>(id));
    records.map(|record| json!({"ID": record.id(), "Name": record.name()})).collect()
}

/// Describes a token that has scopes and no policies.
fn describe(token: &Token) -> TokenInfo {
    let scopes: Vec<String> = token.scopes.iter().map(ToString::to_string).collect();
    let is_management = token.allows(SYSTEM, Level::Admin, Resource::Whole);
    TokenInfo {
        description: format!("{} ({})", token.name, scopes.join(" ")),
        links: if is_management { Links::to_policy(MANAGEMENT_ID) } else { Links::default() },
        ..TokenInfo::default()
    }
}

fn with_hash(mut fields: Value) -> Value {
    fields["Hash"] = STANDARD.encode(xxh3_128(fields.to_string().as_bytes()).to_be_bytes()).into();
    fields
}

fn with_indexes(mut fields: Value, indexes: Option<(u64, u64)>) -> Value {
    let (created, modified) = indexes.unwrap_or((1, 1));
    fields["CreateIndex"] = created.into();
    fields["ModifyIndex"] = modified.into();
    fields
}
