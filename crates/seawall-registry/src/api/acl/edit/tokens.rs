//! Changes to tokens.

use seawall_net::access::Token;

use super::{Edit, Edited, Target, not_found};
use crate::api::access::denial::denied;
use crate::api::acl::encode::{ANONYMOUS_SECRET, HIDDEN};
use crate::api::acl::ids::{check_uuid, new_uuid};
use crate::api::acl::input;
use crate::api::acl::records::{Links, MANAGEMENT_ID, Role, TokenInfo};
use crate::api::acl::store::{BOOTSTRAP, Store, creator_copy_key, secret_key};
use crate::api::error::ApiError;
use crate::api::fields::{Fields, Result};

/// Bytes of an imported secret. One from Consul's configuration need not be a UUID.
const SECRET_BYTES_MAX: usize = 256;

/// A token as a request describes it. An empty id or secret is generated.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) accessor: String,
    pub(super) secret: String,
    pub(super) expires_ms: Option<i64>,
    pub(super) info: TokenInfo,
}

impl Draft {
    fn parse(mut fields: Fields, store: &Store) -> Result<Draft> {
        let expires_ms =
            match (input::time(&mut fields, "ExpirationTime")?, input::ttl(&mut fields, "expirationttl")?) {
                (time, 0) => time,
                (None, ttl) => Some(store.now.0.saturating_add_unsigned(ttl)),
                _ => return Err(invalid("set ExpirationTTL or ExpirationTime, not both")),
            };

        let roles = input::ids::<Role>(&mut fields, "roles", store)?;
        let info = TokenInfo {
            description: input::description(&mut fields)?,
            links: Links { roles, ..input::links(&mut fields, store)? },
            local: fields.flag("local")?,
            created_ms: input::time(&mut fields, "CreateTime")?.unwrap_or(store.now.0),
            auth_method: fields.string("authmethod")?,
            ..TokenInfo::default()
        };

        let accessor = fields.string("accessorid")?;
        let secret = fields.string("secretid")?;
        fields.finish(&["hash"])?;
        Ok(Draft { accessor, secret, expires_ms, info })
    }
}

pub(in crate::api::acl) fn set(edit: &mut Edit<'_>, target: Target<'_>, body: &[u8]) -> Result<Edited> {
    let draft = Draft::parse(Fields::parse(body)?, &edit.store)?;
    match target {
        Target::New if !draft.info.auth_method.is_empty() => Err(invalid("only a login sets AuthMethod")),
        Target::New => create(edit, draft),
        Target::Existing(accessor) => update(edit, accessor, draft),
        Target::Imported => import(edit, draft),
    }
}

pub(super) fn create(edit: &mut Edit<'_>, mut draft: Draft) -> Result<Edited> {
    if draft.expires_ms.is_some_and(|at| at <= edit.store.now.0) {
        return Err(invalid("ExpirationTime is in the past"));
    }

    if draft.accessor.is_empty() {
        draft.accessor = new_uuid()?;
    } else if edit.store.find_token(&draft.accessor).is_some() {
        return Err(invalid("AccessorID is already in use"));
    }
    if draft.secret.is_empty() {
        draft.secret = new_uuid()?;
    }
    check_uuid("SecretID", &draft.secret)?;

    draft.info.created_ms = edit.store.now.0;
    add(edit, draft)
}

fn import(edit: &mut Edit<'_>, draft: Draft) -> Result<Edited> {
    if edit.store.find_token(&draft.accessor).is_some() {
        return update(edit, &draft.accessor.clone(), draft);
    }

    let secret = draft.secret.as_str();
    if ["", HIDDEN, ANONYMOUS_SECRET].contains(&secret) || secret.len() > SECRET_BYTES_MAX {
        return Err(invalid(&format!("an import needs the SecretID, of at most {SECRET_BYTES_MAX} bytes")));
    }
    add(edit, draft)
}

fn add(edit: &mut Edit<'_>, draft: Draft) -> Result<Edited> {
    let Draft { accessor, secret, expires_ms, mut info } = draft;
    check_uuid("AccessorID", &accessor)?;
    if expires_ms.is_some() {
        edit.require_upgrade("Tokens that expire")?;
    }
    let mut token = Token::new(&accessor, &secret, Vec::new());
    token.expires_ms = expires_ms;

    // An expired ACL token counts as deleted. The accessor id is public.
    let store = &edit.store;
    let is_kept = |old: Token| old.revoked || !store.has_expired(&old) || store.info(&old).is_none();
    if secret.eq_ignore_ascii_case(&accessor) || store.token(&token.sha256).is_some_and(is_kept) {
        return Err(invalid("SecretID is already in use"));
    }

    keep_secret(edit, &token.sha256, &mut info, &secret)?;
    Ok(Edited::Token(edit.save(token, &info)?, Some(secret)))
}

fn keep_secret(edit: &mut Edit<'_>, sha256: &str, info: &mut TokenInfo, secret: &str) -> Result<()> {
    for (name, key) in
        [(secret_key(sha256), edit.keys.current.as_ref()), (creator_copy_key(sha256), edit.caller_key)]
    {
        edit.store.set_bytes(&name, key.map(|key| key.seal(sha256, secret)).transpose()?);
    }

    let creator = edit.caller_key.and(edit.caller);
    info.creator = creator.map(|caller| caller.sha256.clone()).unwrap_or_default();
    Ok(())
}

fn update(edit: &mut Edit<'_>, accessor: &str, draft: Draft) -> Result<Edited> {
    if !draft.accessor.is_empty() && !draft.accessor.eq_ignore_ascii_case(accessor) {
        return Err(ApiError::bad_request("Token Accessor ID in URL and payload do not match"));
    }
    let (token, old) = changeable(&edit.store, accessor)?;
    if token.is_anonymous() {
        edit.require_upgrade("Rules for the anonymous token")?;
    }

    let is_anonymous = token.is_anonymous() && draft.secret == ANONYMOUS_SECRET;
    let has_secret = !(draft.secret.is_empty() || draft.secret == HIDDEN || is_anonymous);
    // Terraform sends the time back in whole seconds.
    let seconds = |time: Option<i64>| time.map(|ms| ms / 1000);
    for (field, has_changed) in [
        ("SecretID", has_secret && Token::new("", &draft.secret, Vec::new()).sha256 != token.sha256),
        ("Local", draft.info.local != old.local),
        (
            "ExpirationTime",
            draft.expires_ms.is_some() && seconds(draft.expires_ms) != seconds(token.expires_ms),
        ),
        ("AuthMethod", !draft.info.auth_method.is_empty() && draft.info.auth_method != old.auth_method),
    ] {
        if has_changed {
            return Err(ApiError::bad_request(format!("Changing a token's {field} is not permitted")));
        }
    }

    let mut info =
        TokenInfo { description: draft.info.description, links: draft.info.links, is_replica: false, ..old };
    let mut secret = edit.keys.open(&edit.store, &token.sha256);
    // The secret was never stored, or its key is lost.
    if secret.is_none() && has_secret {
        keep_secret(edit, &token.sha256, &mut info, &draft.secret)?;
        secret = Some(draft.secret);
    }
    Ok(Edited::Token(edit.save(token, &info)?, secret))
}

pub(in crate::api::acl) fn clone(edit: &mut Edit<'_>, accessor: &str, body: &[u8]) -> Result<Edited> {
    let description = Draft::parse(input::optional(body)?, &edit.store)?.info.description;
    let (token, mut info) = changeable(&edit.store, accessor)?;
    if !info.auth_method.is_empty() {
        return Err(ApiError::bad_request("Cannot clone a token created from an auth method"));
    }

    if !description.is_empty() {
        info.description = description;
    }
    info.is_replica = false;
    create(edit, Draft { expires_ms: token.expires_ms, info, ..Draft::default() })
}

pub(in crate::api::acl) fn delete(edit: &mut Edit<'_>, accessor: &str) -> Result<Edited> {
    check_uuid("token ID", accessor)?;
    let token = edit.store.find_token(accessor).ok_or_else(|| not_found("Cannot find token to delete"))?;
    if token.is_anonymous() {
        return Err(ApiError::bad_request("Delete operation not permitted on the anonymous token"));
    }
    if edit.caller.is_some_and(|caller| caller.sha256 == token.sha256) {
        return Err(ApiError::bad_request("Deletion of the request's authorization token is not permitted"));
    }

    edit.check_held(&token)?;
    edit.store.delete_token(token);
    Ok(Edited::Deleted)
}

/// Creates the first management token. Unlike in Consul, the caller must hold as much already, so a running cluster
/// cannot be taken over.
pub(in crate::api::acl) fn bootstrap(edit: &mut Edit<'_>, body: &[u8]) -> Result<Edited> {
    let mut fields = input::optional(body)?;
    let secret = fields.string("bootstrapsecret")?;
    fields.finish(&[])?;
    if let Some((index, _)) = edit.store.indexes(BOOTSTRAP) {
        return Err(denied(format!("ACL bootstrap no longer allowed (reset index: {index})")));
    }

    edit.store.set_json(BOOTSTRAP, &true);
    let info = TokenInfo {
        description: "Bootstrap Token (Global Management)".to_owned(),
        links: Links::to_policy(MANAGEMENT_ID),
        local: edit.is_secondary,
        ..TokenInfo::default()
    };
    create(edit, Draft { secret, info, ..Draft::default() })
}

fn changeable(store: &Store, accessor: &str) -> Result<(Token, TokenInfo)> {
    check_uuid("token ID", accessor)?;
    let token = store.find_token(accessor).ok_or_else(|| not_found("Cannot find token"))?;
    let has_scopes = "This token has scopes instead of policies; use `seawall token` to replace it";
    let info = store.info(&token).ok_or_else(|| ApiError::bad_request(has_scopes))?;
    Ok((token, info))
}

fn invalid(reason: &str) -> ApiError {
    ApiError::bad_request(format!("Invalid Token: {reason}"))
}
