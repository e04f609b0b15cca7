//! Changes to auth methods and binding rules, and the tokens that a login creates from them.

use http::StatusCode;

use super::tokens::{self, Draft};
use super::{Edit, Edited, Target};
use crate::api::access::denial::denied;
use crate::api::acl::input::{self, DESCRIPTION_CHARS_MAX, NAME_MAX, SHORT_NAME_MAX, push_new};
use crate::api::acl::jwt::JwtConfig;
use crate::api::acl::records::{
    AuthMethod, BindType, BindingRule, Identity, Links, MANAGEMENT_ID, Policy, Role, TokenInfo,
};
use crate::api::acl::service::Acls;
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};
use crate::filter::{Claims, Filter, Kind, Record};

/// Validates an auth method, which includes fetching its keys. An import does not depend on the issuer.
pub(in crate::api::acl) async fn check_method(
    acls: &Acls,
    target: Target<'_>,
    body: &[u8],
) -> Result<AuthMethod> {
    let mut fields = Fields::parse(body)?;
    let kind = fields.string("type")?;
    if kind != "jwt" && !(kind.is_empty() && matches!(target, Target::Existing(_))) {
        return Err(ApiError::bad_request("Invalid Auth Method: only the Type \"jwt\" is supported"));
    }

    let name = match (target, fields.string("name")?) {
        (Target::Existing(name), given) if given.is_empty() || given.eq_ignore_ascii_case(name) => {
            name.to_owned()
        }
        (Target::Existing(_), _) => {
            return Err(ApiError::bad_request("AuthMethod Name in URL and payload do not match"));
        }
        (_, given) => given,
    };
    let method = AuthMethod {
        name: input::name("auth method name", name, SHORT_NAME_MAX)?,
        display_name: input::limited("DisplayName", fields.string("displayname")?, DESCRIPTION_CHARS_MAX)?,
        description: input::description(&mut fields)?,
        token_ttl_ms: input::ttl(&mut fields, "maxtokenttl")?,
        token_locality: fields.string("tokenlocality")?,
        config: fields.raw_object("config")?.unwrap_or_else(|| serde_json::json!({})),
    };
    fields.finish(&[])?;
    if !["", "local", "global"].contains(&method.token_locality.as_str()) {
        return Err(ApiError::bad_request(
            "Invalid Auth Method: TokenLocality must be \"local\" or \"global\"",
        ));
    }

    let config = JwtConfig::parse(&method.config)?;
    if target != Target::Imported {
        config.check_issuer(&acls.key_sets).await?;
    }
    Ok(method)
}

/// As in Consul, creating an auth method replaces one of the same name.
pub(in crate::api::acl) fn set_method(edit: &mut Edit<'_>, mut method: AuthMethod) -> Result<Edited> {
    check_manager(edit)?;
    check_locality(edit, &method)?;
    if let Some(old) = edit.store.get::<AuthMethod>(&method.name) {
        method.name = old.name;
    }

    edit.store.put(&method);
    Ok(Edited::AuthMethod(method))
}

/// Deletes its binding rules and tokens too.
pub(in crate::api::acl) fn delete_method(edit: &mut Edit<'_>, name: &str) -> Result<Edited> {
    check_manager(edit)?;
    let method: AuthMethod = edit.existing(name, "delete")?;
    edit.store.remove(&method);

    for rule in rules_of(edit, &method) {
        edit.store.remove(&rule);
    }
    for (token, info) in edit.store.acl_tokens() {
        if !info.is_replica && info.auth_method.eq_ignore_ascii_case(name) {
            edit.store.delete_token(token);
        }
    }
    Ok(Edited::Deleted)
}

pub(in crate::api::acl) fn set_rule(edit: &mut Edit<'_>, target: Target<'_>, body: &[u8]) -> Result<Edited> {
    check_manager(edit)?;
    let mut fields = Fields::parse(body)?;
    let id = edit.id::<BindingRule>(target, &mut fields)?;
    let name = match (edit.store.get::<BindingRule>(&id), fields.string("authmethod")?) {
        (Some(old), given) if given.is_empty() || given.eq_ignore_ascii_case(&old.auth_method) => {
            old.auth_method
        }
        (Some(_), _) => return Err(invalid_rule("its AuthMethod cannot be changed")),
        (None, given) => given,
    };
    let method: AuthMethod =
        edit.store.get(&name).ok_or_else(|| invalid_rule("its AuthMethod does not exist"))?;

    let bind_type = serde_json::from_value::<BindType>(fields.string("bindtype")?.into());
    let rule = BindingRule {
        id,
        description: input::description(&mut fields)?,
        auth_method: method.name,
        selector: fields.string("selector")?,
        bind_type: bind_type.map_err(|_| invalid_rule("BindType must be service, node, role or policy"))?,
        bind_name: input::limited("BindName", fields.string("bindname")?, DESCRIPTION_CHARS_MAX)?,
    };
    fields.finish(&[])?;

    let config = JwtConfig::parse(&method.config)?;
    let values = config.value_names().map(|name| (name.clone(), "a".to_owned())).collect();
    let sample = Claims { values, ..Claims::default() };
    selects(&rule, &sample)?;
    bound_name(&rule, &sample).map_err(|error| invalid_rule(&error.message))?;

    edit.store.put(&rule);
    Ok(Edited::BindingRule(rule))
}

pub(in crate::api::acl) fn delete_rule(edit: &mut Edit<'_>, id: &str) -> Result<Edited> {
    check_manager(edit)?;
    let rule: BindingRule = edit.existing(id, "delete")?;
    edit.store.remove(&rule);
    Ok(Edited::Deleted)
}

/// A login whose JWT is valid.
pub(in crate::api::acl) struct Login {
    method: AuthMethod,
    claims: Claims,
    description: String,
}

impl Login {
    pub(in crate::api::acl) async fn verify(acls: &Acls, body: &[u8]) -> Result<Login> {
        let mut fields = Fields::parse(body)?;
        let name = input::name("auth method name", fields.string("authmethod")?, SHORT_NAME_MAX)?;
        let jwt = fields.string("bearertoken")?;
        let meta = fields.string_map("meta")?;
        fields.finish(&[])?;

        let details = if meta.is_empty() { String::new() } else { format!(": {}", serde_json::json!(meta)) };
        let description =
            input::limited("Meta", format!("token created via login{details}"), DESCRIPTION_CHARS_MAX)?;

        acls.registry.catch_up().await?;
        let unknown =
            || ApiError::new(StatusCode::FORBIDDEN, format!("ACL not found: auth method {name:?} not found"));
        let method: AuthMethod = acls.store().get(&name).ok_or_else(unknown)?;
        let config = JwtConfig::parse(&method.config)?;
        let claims = config.verify(jwt.trim(), &acls.key_sets, acls.registry.wall()).await?;
        Ok(Login { method, claims, description })
    }

    pub(in crate::api::acl) fn create_token(&self, edit: &mut Edit<'_>) -> Result<Edited> {
        let method = &self.method;
        if edit.store.get::<AuthMethod>(&method.name).as_ref() != Some(method) {
            let message = "The auth method changed during the login; try again";
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
        }
        edit.require_upgrade("Logins")?;
        check_locality(edit, method)?;

        let info = TokenInfo {
            description: self.description.clone(),
            links: self.bind(edit)?,
            local: !method.is_global(),
            auth_method: method.name.clone(),
            ..TokenInfo::default()
        };
        if info.links == Links::default() {
            return Err(denied(
                "no binding rule gives this JWT an identity, or a role or policy that exists",
            ));
        }

        let ttl = Some(method.token_ttl_ms).filter(|ttl| *ttl > 0);
        let expires_ms = ttl.map(|ttl| edit.store.now.0.saturating_add_unsigned(ttl));
        tokens::create(edit, Draft { expires_ms, info, ..Draft::default() })
    }

    fn bind(&self, edit: &Edit<'_>) -> Result<Links> {
        let mut links = Links::default();
        for rule in rules_of(edit, &self.method) {
            if !selects(&rule, &self.claims)? {
                continue;
            }

            let refused = |error: ApiError| denied(format!("binding rule {}: {}", rule.id, error.message));
            let name = bound_name(&rule, &self.claims).map_err(refused)?;
            match rule.bind_type {
                BindType::Service => {
                    push_new(&mut links.services, Identity { name, datacenters: Vec::new() })
                }
                BindType::Node => {
                    push_new(
                        &mut links.nodes,
                        Identity { name, datacenters: vec![edit.datacenter.to_owned()] },
                    );
                }
                BindType::Role => links.roles.extend(edit.store.named::<Role>(&name).map(|role| role.id)),
                BindType::Policy => {
                    links.policies.extend(edit.store.named::<Policy>(&name).map(|policy| policy.id))
                }
            }
        }

        for ids in [&mut links.roles, &mut links.policies] {
            ids.sort();
            ids.dedup();
        }
        Ok(links)
    }
}

pub(in crate::api::acl) fn logout(edit: &mut Edit<'_>) -> Result<Edited> {
    let stored = edit.caller.and_then(|caller| edit.store.token(&caller.sha256));
    let token =
        stored.filter(|token| edit.store.info(token).is_some_and(|info| !info.auth_method.is_empty()));
    edit.store.delete_token(token.ok_or_else(|| denied("the token was not created by a login"))?);
    Ok(Edited::Deleted)
}

fn rules_of(edit: &Edit<'_>, method: &AuthMethod) -> Vec<BindingRule> {
    edit.store.stored::<BindingRule>().into_iter().filter(|rule| rule.auth_method == method.name).collect()
}

fn selects(rule: &BindingRule, claims: &Claims) -> Result<bool> {
    if rule.selector.is_empty() {
        return Ok(true);
    }
    let filter = Filter::new(Kind::Claims, &rule.selector).map_err(|reason| invalid_rule(&reason))?;
    Ok(filter.matches(Record::claims(claims)))
}

/// Replaces each `${value.NAME}` with that claim, in lower case as Consul does.
fn bound_name(rule: &BindingRule, claims: &Claims) -> Result<String> {
    let mut name = String::new();
    let mut rest = rule.bind_name.as_str();
    while let Some((before, after)) = rest.split_once("${")
        && let Some((variable, after)) = after.split_once('}')
    {
        let value = variable.trim().strip_prefix("value.").and_then(|name| claims.values.get(name));
        let unknown =
            || ApiError::bad_request(format!("BindName uses {variable:?}, which no claim provides"));
        name.push_str(before);
        name.push_str(&value.ok_or_else(unknown)?.to_ascii_lowercase());
        rest = after;
    }
    input::name("BindName", name + rest, NAME_MAX)
}

/// A caller that controls logins can bind any policy.
fn check_manager(edit: &mut Edit<'_>) -> Result<()> {
    edit.require_upgrade("Auth methods")?;
    edit.check_links(&Links::to_policy(MANAGEMENT_ID))
}

fn check_locality(edit: &Edit<'_>, method: &AuthMethod) -> Result<()> {
    if method.is_global() && edit.is_secondary {
        return Err(ApiError::bad_request(
            "TokenLocality \"global\" can only be used in the primary datacenter",
        ));
    }
    Ok(())
}

fn invalid_rule(reason: &str) -> ApiError {
    ApiError::bad_request(format!("Invalid Binding Rule: {reason}"))
}
