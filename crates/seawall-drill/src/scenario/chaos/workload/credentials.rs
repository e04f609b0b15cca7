//! The credentials that the actions revoke, and the accounts that they erase.
//!
//! Each is issued ahead of its action, so that it is in the caches and the backups by then.

use std::sync::Arc;

use futures_util::future::join_all;
use http::Method;
use seawall_rig::hosts::Host;
use serde_json::Value as Json;

use super::caller::{Caller, json, retry};
use super::history::{Operation, Request, State, Stored, Subject, System};
use super::users::Account;
use super::{Shared, items};
use crate::load::Failure;
use crate::scenario::DrillError;
use crate::scenario::chaos::site::{Access, Site};
use crate::scenario::hosts::api;
use crate::scenario::hosts::setup::{CHAT_PORT, FEED_PORT, LINKS_PORT, REGISTRY_PORT};
use crate::scenario::matrix::chain;

/// The action that a credential is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Revoke,
    Erase,
}

impl Purpose {
    pub(super) fn systems(self) -> &'static [System] {
        match self {
            Purpose::Revoke => &[System::Registry, System::Links, System::Chat, System::Feed],
            Purpose::Erase => &[System::Chat, System::Feed],
        }
    }
}

#[derive(Clone)]
pub(super) struct Credential {
    /// The system that stores it.
    system: System,
    number: u64,
    pub(super) account: Account,
    /// `None` once the action has succeeded.
    purpose: Option<Purpose>,
    /// What must disappear with the account.
    items: Vec<Stored>,
}

impl Credential {
    fn label(&self, request: Request) -> Request {
        Request { subject: Some(Subject::Credential(self.number)), id: self.account.id.clone(), ..request }
    }

    /// Finds out whether the server of one of [`callers`] accepts it.
    pub(super) async fn present(&self, caller: &mut Caller) -> Request {
        let request = self.label(caller.begin(Operation::Read));
        let path = match self.system {
            System::Chat => "/api/v10/users/@me",
            System::Feed => "/api/v1/mutes",
            _ => "/api/v1/domains",
        };
        let response = caller.send(caller.authorised(api::get(path), &self.account.secret)).await;
        let state = response.and_then(|response| match response.status().as_u16() {
            200 => Ok(Some(State::Present)),
            401 => Ok(Some(State::Absent)),
            status => Err(Failure::Status(status)),
        });
        caller.finish(request, state)
    }
}

/// One for each kind of credential. They bypass the balancer, which would avoid a host that is cut off.
pub(super) fn callers(shared: &Shared, access: &Arc<Access>, host: &Host) -> [Caller; 4] {
    let ports = [
        (System::Registry, LINKS_PORT),
        (System::Links, LINKS_PORT),
        (System::Chat, CHAT_PORT),
        (System::Feed, FEED_PORT),
    ];
    ports.map(|(system, port)| {
        Caller::new(&shared.clock, access, system, Some(host), access.setup.direct(host, port))
    })
}

pub(super) fn issued(shared: &Shared, system: System) -> Vec<Credential> {
    shared.credentials.lock().iter().filter(|credential| credential.system == system).cloned().collect()
}

/// Ends a credential in each system, even if another system fails. A repetition continues with those that failed.
pub(super) async fn end_all(shared: &Shared, site: &Site<'_>, purpose: Purpose) -> Result<(), DrillError> {
    let systems = purpose.systems().iter().map(async |&system| {
        let credential = prepare(shared, site, system, purpose).await?;
        match purpose {
            Purpose::Revoke => revoke(shared, site, &credential).await?,
            Purpose::Erase => erase(shared, &credential).await?,
        }
        for ended in shared.credentials.lock().iter_mut().filter(|other| other.number == credential.number) {
            ended.purpose = None;
        }
        // If this fails, the next action issues its own.
        let _ = prepare(shared, site, system, purpose).await;
        Ok(())
    });
    join_all(systems).await.into_iter().collect()
}

/// Returns the credential for the next action, and issues it if there is none.
pub(super) async fn prepare(
    shared: &Shared,
    site: &Site<'_>,
    system: System,
    purpose: Purpose,
) -> Result<Credential, DrillError> {
    if let Some(waiting) = issued(shared, system).into_iter().find(|issued| issued.purpose == Some(purpose)) {
        return Ok(waiting);
    }
    let number = shared.next_number();
    let name = format!("temporary{number}");
    let mut admin = shared.admin(system);
    let request = admin.begin(Operation::Create);
    let account = match system {
        System::Registry => {
            Account { secret: token(site, &["create", &name, "--scope=links:read"]).await?, id: name }
        }
        _ => Account::create(&mut admin, &name).await?,
    };
    let mut credential = Credential { system, number, account, purpose: Some(purpose), items: Vec::new() };
    shared.record_other(credential.label(admin.finish(request, Ok(Some(State::Present)))))?;

    // The audit must know the account even if it gets only some of its items.
    let written = if purpose == Purpose::Erase { write_items(shared, &mut credential).await } else { Ok(()) };
    credential.purpose = written.is_ok().then_some(purpose);
    shared.credentials.lock().push(credential.clone());
    written.map(|()| credential)
}

async fn write_items(shared: &Shared, user: &mut Credential) -> Result<(), DrillError> {
    for system in System::ALL.into_iter().filter(|system| system.service() == user.system.name()) {
        let mut admin = shared.admin(system);
        let number = shared.pool(system).next_number();
        if user.system == System::Chat {
            shared.items.users.author_of(number).add_member(&mut admin, &user.account).await?;
        }
        let create = shared.items.create_as(&mut admin, number, &user.account.secret).await;
        user.items.extend(shared.record_other(create)?.item());
    }
    if let (System::Feed, Some(post)) = (user.system, user.items.first()) {
        let number = shared.pool(System::Graph).next_number();
        let create = shared.items.comment(&mut shared.admin(System::Feed), post, number).await;
        user.items.extend(shared.record_other(create)?.item());
    }
    for item in &user.items {
        shared.pool(item.system).add_readable(item.clone());
    }
    Ok(())
}

async fn revoke(shared: &Shared, site: &Site<'_>, credential: &Credential) -> Result<(), DrillError> {
    let id = &credential.account.id;
    let (method, path) = match credential.system {
        System::Links => (Method::DELETE, format!("/api/v1/keys/{id}")),
        System::Chat => (Method::POST, format!("/api/admin/users/{id}/token")),
        // Release 0.2.0 cannot deactivate a user, and its 404 would pass for a lost one.
        System::Feed if site.began_with_earlier_release() => {
            (Method::DELETE, format!("/api/v1/operator/users/{id}"))
        }
        System::Feed => (Method::POST, format!("/api/v1/operator/users/{id}/deactivate")),
        _ => {
            let mut admin = shared.admin(credential.system);
            let request = credential.label(admin.begin(Operation::Delete));
            let result = match token(site, &["revoke", id]).await {
                // A restore may have lost it.
                Err(error) if chain(&error).contains("no token is named") => Ok(()),
                result => result.map(drop),
            };
            return record_deletes(shared, &admin, vec![request], result);
        }
    };
    end_access(shared, credential, method, &path).await.map(drop)
}

/// Returns false if the system does not know the credential, as after lost commits.
async fn end_access(
    shared: &Shared,
    credential: &Credential,
    method: Method,
    path: &str,
) -> Result<bool, DrillError> {
    let mut admin = shared.admin(credential.system);
    let request = credential.label(admin.begin(Operation::Delete));
    let result = admin.expect(api::request(method, path, &Json::Null)).await;
    record_deletes(shared, &admin, vec![request], result.map(|body| body.is_some()))
}

/// Access ends with the response, and the items are gone when the deletion is done.
async fn erase(shared: &Shared, user: &Credential) -> Result<(), DrillError> {
    let root = if user.system == System::Chat { "/api/admin" } else { "/api/v1/operator" };
    let id = &user.account.id;
    let mut admin = shared.admin(user.system);
    let requests = user.items.iter().map(|item| items::begin(&mut admin, Operation::Delete, item)).collect();

    let result = match end_access(shared, user, Method::DELETE, &format!("{root}/users/{id}")).await {
        Ok(true) => {
            let progress = api::get(&format!("{root}/deletions/{id}"));
            retry(async || match admin.expect(progress.clone()).await?.as_deref().map(json) {
                Some(deletion) if deletion["state"] == "done" => Ok(()),
                other => {
                    Err(DrillError::Unexpected(format!("the deletion is {}", other.unwrap_or_default())))
                }
            })
            .await
        }
        other => other.map(drop),
    };
    record_deletes(shared, &admin, requests, result)
}

fn record_deletes<T>(
    shared: &Shared,
    admin: &Caller,
    requests: Vec<Request>,
    result: Result<T, DrillError>,
) -> Result<T, DrillError> {
    let state =
        result.as_ref().map(|_| Some(State::Absent)).map_err(|_| Failure::WrongResponse("not confirmed"));
    let finished = requests.into_iter().map(|request| admin.finish(request, state.clone()));
    shared.history.lock().other_requests.extend(finished);
    result
}

/// Runs `seawall token ARGS` against one member after another until it succeeds, and returns its output.
pub(super) async fn token(site: &Site<'_>, args: &[&str]) -> Result<String, DrillError> {
    let access = site.access().borrow().clone();
    let ca = format!("--ca-file={}", access.setup.dir.join("ca.pem").display());
    let token = format!("--token-file={}", access.setup.dir.join("admin.token").display());

    let mut result = Err(DrillError::Unexpected("the cluster has no members".to_owned()));
    for member in &access.members {
        let addr = format!("--addr=https://{}:{REGISTRY_PORT}", member.name());
        result = site.seawall(&[&["token", "--all-datacenters", &addr, &ca, &token], args].concat()).await;
        if result.is_ok() {
            break;
        }
    }
    result.map(|output| output.trim().to_owned())
}
