//! Where the API has each kind of ACL record and the prepared queries, and when two records are equal.

use http::Method;
use seawall_cluster::registry::Request;
use serde_json::{Value, json};

use super::ledger::Fingerprint;
use super::report::Kind;
use crate::cmd::http::encode_segment;
use crate::cmd::registry::{list, text};

/// `global-management` and `builtin/global-read-only`.
pub(super) const BUILTIN_POLICIES: [&str; 2] =
    ["00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"];
const ANONYMOUS_ACCESSOR: &str = "00000000-0000-0000-0000-000000000002";
pub(super) const HIDDEN: &str = "<hidden>";

const LINKS: [&str; 2] = ["Policies", "Roles"];
/// Fields that each server writes in its own way, and that no update sets.
const UNCOMPARED: [&str; 9] = [
    "Hash",
    "CreateIndex",
    "ModifyIndex",
    "CreateTime",
    "ExpirationTime",
    "ExpirationTTL",
    "SecretID",
    "Namespace",
    "Partition",
];

pub(super) struct Table {
    pub(super) kind: Kind,
    pub(super) list_path: &'static str,
    path: &'static str,
    pub(super) id_field: &'static str,
    /// A field that the list may lack, and that reading one record returns.
    pub(super) detail: Option<&'static str>,
}

pub(super) const POLICIES: Table = Table {
    kind: Kind::Policy,
    list_path: "/v1/acl/policies",
    path: "/v1/acl/policy",
    id_field: "ID",
    detail: Some("Rules"),
};
pub(super) const ROLES: Table = Table {
    kind: Kind::Role,
    list_path: "/v1/acl/roles",
    path: "/v1/acl/role",
    id_field: "ID",
    detail: None,
};
pub(super) const AUTH_METHODS: Table = Table {
    kind: Kind::AuthMethod,
    list_path: "/v1/acl/auth-methods",
    path: "/v1/acl/auth-method",
    id_field: "Name",
    detail: Some("Config"),
};
pub(super) const BINDING_RULES: Table = Table {
    kind: Kind::BindingRule,
    list_path: "/v1/acl/binding-rules",
    path: "/v1/acl/binding-rule",
    id_field: "ID",
    detail: None,
};
pub(super) const TOKENS: Table = Table {
    kind: Kind::Token,
    list_path: "/v1/acl/tokens",
    path: "/v1/acl/token",
    id_field: "AccessorID",
    detail: Some("SecretID"),
};
pub(super) const QUERIES: Table =
    Table { kind: Kind::Query, list_path: "/v1/query", path: "/v1/query", id_field: "ID", detail: None };

impl Table {
    pub(super) fn get(&self, id: &str) -> Request {
        Request::get(&format!("{}/{}", self.path, encode_segment(id)))
    }

    pub(super) fn delete(&self, id: &str) -> Request {
        let mut request = self.get(id);
        request.method = Method::DELETE;
        request
    }

    /// Creates or replaces the record under its id.
    pub(super) fn import(&self, record: &Value) -> Request {
        let mut request = Request::put(&format!("{}?import", self.path), record.to_string());
        if self.kind == Kind::Query {
            request.method = Method::POST;
        }
        request
    }
}

pub(super) fn fingerprint(record: &Value) -> Fingerprint {
    let mut record = record.clone();
    for field in UNCOMPARED {
        record[field] = Value::Null;
    }
    if record["MaxTokenTTL"] == "0s" {
        record["MaxTokenTTL"] = Value::Null;
    }

    // A link also has the name of its target, which changes when that is renamed.
    for field in LINKS {
        let mut ids: Vec<String> =
            list(&record[field]).iter().map(|link| text(&link["ID"]).to_owned()).collect();
        ids.sort_unstable();
        record[field] = ids.into();
    }

    remove_empty_fields(&mut record);
    Fingerprint::of_json(record)
}

fn remove_empty_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_empty_fields),
        Value::Object(fields) => fields.retain(|name, field| {
            // In metadata, an empty value differs from none.
            if !name.ends_with("Meta") {
                remove_empty_fields(field);
            }
            !is_empty(field)
        }),
        _ => {}
    }
}

/// Servers differ in how they write an empty field.
pub(super) fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(""), json!(0), json!(false), json!([]), json!({})].contains(value)
}

/// What a token or role becomes when the policy or role `id` is deleted, if that changes it.
pub(super) fn without_link(record: &Value, id: &str) -> Option<Value> {
    let field = LINKS.into_iter().find(|field| list(&record[*field]).iter().any(|link| link["ID"] == id))?;
    let mut record = record.clone();
    record[field].as_array_mut()?.retain(|link| link["ID"] != id);
    Some(record)
}

/// Whether a token has rules from anything but policies.
pub(super) fn has_other_grants(token: &Value) -> bool {
    let fields = ["Roles", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies", "Rules"];
    fields.into_iter().any(|field| !is_empty(&token[field]))
}

/// Whether this is the anonymous token as every registry has it at first.
pub(super) fn is_unused_anonymous(token: &Value) -> bool {
    token["AccessorID"] == ANONYMOUS_ACCESSOR && is_empty(&token["Policies"]) && !has_other_grants(token)
}

/// Whether a token was deleted and created again under its accessor id, which revokes the former secret.
pub(super) fn is_reissued(new: &Value, old: &Value) -> bool {
    if ["", ANONYMOUS_ACCESSOR].contains(&text(&new["AccessorID"])) {
        return false;
    }

    let differs = |field: &str| seconds(&new[field]).is_some_and(|time| Some(time) != seconds(&old[field]));
    let has_secrets = new["SecretID"] != HIDDEN && old["SecretID"] != HIDDEN;
    (has_secrets && new["SecretID"] != old["SecretID"]) || differs("CreateTime") || differs("ExpirationTime")
}

/// Go writes an unset time as the year 1.
fn seconds(time: &Value) -> Option<i64> {
    let time = text(time).parse::<jiff::Timestamp>().ok()?;
    Some(time.as_second()).filter(|seconds| *seconds > 0)
}
