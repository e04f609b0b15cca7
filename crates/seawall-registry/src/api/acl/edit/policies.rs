//! Changes to policies and roles.

use super::{Edit, Edited, Target};
use crate::api::acl::input::{self, NAME_MAX, SHORT_NAME_MAX};
use crate::api::acl::records::{Linked, Links, Policy, Role};
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Characters of a policy's rules.
const RULES_CHARS_MAX: usize = 64 * 1024;

pub(in crate::api::acl) fn set_policy(
    edit: &mut Edit<'_>,
    target: Target<'_>,
    body: &[u8],
) -> Result<Edited> {
    let mut fields = Fields::parse(body)?;
    let policy = Policy {
        id: edit.id::<Policy>(target, &mut fields)?,
        name: input::name("policy name", fields.string("name")?, SHORT_NAME_MAX)?,
        description: input::description(&mut fields)?,
        rules: input::limited("Rules", fields.string("rules")?, RULES_CHARS_MAX)?,
        datacenters: fields.strings("datacenters")?,
        is_replica: false,
    };
    fields.finish(&["hash"])?;

    put(edit, "Policy", &policy, &Links::to_policy(&policy.id))?;
    Ok(Edited::Policy(policy))
}

pub(in crate::api::acl) fn set_role(edit: &mut Edit<'_>, target: Target<'_>, body: &[u8]) -> Result<Edited> {
    edit.require_upgrade("Roles")?;
    let mut fields = Fields::parse(body)?;
    let role = Role {
        id: edit.id::<Role>(target, &mut fields)?,
        name: input::name("role name", fields.string("name")?, NAME_MAX)?,
        description: input::description(&mut fields)?,
        links: input::links(&mut fields, &edit.store)?,
        is_replica: false,
    };
    fields.finish(&["hash"])?;

    put(edit, "Role", &role, &role.links)?;
    Ok(Edited::Role(role))
}

fn put<R: Linked>(edit: &mut Edit<'_>, kind: &str, record: &R, grants: &Links) -> Result<()> {
    let name = record.name();
    if edit.store.named::<R>(name).is_some_and(|other| other.id() != record.id()) {
        return Err(ApiError::bad_request(format!(
            "Invalid {kind}: A {kind} with Name {name:?} already exists"
        )));
    }

    edit.store.put(record);
    edit.check_links(grants)?;
    update_tokens(edit, record.id())
}

pub(in crate::api::acl) fn delete<R: Linked>(edit: &mut Edit<'_>, id: &str) -> Result<Edited> {
    let record: R = edit.existing(id, "delete")?;
    edit.store.remove(&record);
    update_tokens(edit, id)?;
    Ok(Edited::Deleted)
}

/// Rewrites the tokens that have the policy or role `id`, directly or through a role.
fn update_tokens(edit: &mut Edit<'_>, id: &str) -> Result<()> {
    let mut changed = vec![id.to_owned()];
    for role in edit.store.stored::<Role>() {
        if role.links.policies.iter().any(|link| link == id) {
            changed.push(role.id);
        }
    }

    for (token, info) in edit.store.acl_tokens() {
        if info.links.policies.iter().chain(&info.links.roles).any(|link| changed.contains(link)) {
            edit.save(token, &info)?;
        }
    }
    Ok(())
}
