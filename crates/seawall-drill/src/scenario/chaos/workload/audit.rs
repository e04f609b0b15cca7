//! Reads back all that the systems have. It judges nothing.

use std::collections::BTreeSet;

use futures_util::future::{join, join_all};
use serde_json::Value as Json;

use super::caller::{Caller, json, retry, succeeded, text};
use super::history::{ReadBack, Request, Stored, System};
use super::items::identify;
use super::{Shared, credentials};
use crate::scenario::DrillError;
use crate::scenario::hosts::api;

/// Of 100 entries each: more than the load writes in hours.
const PAGES_MAX: usize = 1000;

pub(super) async fn read_back(shared: &Shared) -> ReadBack {
    let systems = join_all(System::ALL.map(|system| read_system(shared, system)));
    let (systems, credentials) = join(systems, present_credentials(shared)).await;

    let mut all = ReadBack::default();
    for part in systems.into_iter().chain([credentials]) {
        match part {
            Ok(part) => {
                all.reads.extend(part.reads);
                all.listed.extend(part.listed);
            }
            Err(error) => all.error = Some(error.to_string()),
        }
    }
    all
}

async fn read_system(shared: &Shared, system: System) -> Result<ReadBack, DrillError> {
    let mut caller = shared.admin(system);
    let mut found = ReadBack::default();
    let known: BTreeSet<Stored> = shared.history.lock().all_requests().filter_map(Request::item).collect();
    for item in known.iter().filter(|item| item.system == system) {
        found.reads.push(retry(async || succeeded(shared.items.read(&mut caller, item).await)).await?);
    }

    let authors = shared.items.users.authors.iter();
    let paths: Vec<String> = match system {
        System::Registry => vec!["/v1/kv/drill/?keys".to_owned()],
        System::Links => vec!["/api/v1/links?limit=100".to_owned()],
        System::Graph => vec!["/v1/export?limit=100".to_owned()],
        System::Chat => {
            authors.map(|a| format!("/api/v10/channels/{}/messages?limit=100", a.channel)).collect()
        }
        // They are in chat's channels.
        System::Files => Vec::new(),
        System::Feed => {
            let temporary = credentials::issued(shared, system).into_iter().map(|user| user.account);
            let users = authors.map(|author| author.feed.clone()).chain(temporary);
            users.map(|user| format!("/api/v1/users/{}/posts?limit=100", user.id)).collect()
        }
    };
    for (author, path) in (0..).zip(paths) {
        found.listed.extend(list(&mut caller, &path, shared.items.secret(system, author)).await?);
    }
    Ok(found)
}

async fn list(caller: &mut Caller, path: &str, secret: &str) -> Result<Vec<Stored>, DrillError> {
    let parameter = if caller.system == System::Chat { "before" } else { "after" };
    let mut all = Vec::new();
    let mut page = path.to_owned();
    for _ in 0..PAGES_MAX {
        let request = caller.authorised(api::get(&page), secret);
        let body = retry(async || caller.expect(request.clone()).await).await?;
        let (items, next) = parse_page(caller.system, &body.unwrap_or_default());
        all.extend(items);
        if next.is_empty() {
            return Ok(all);
        }
        page = format!("{path}&{parameter}={next}");
    }
    Err(DrillError::Unexpected(format!("{path} has more than {PAGES_MAX} pages")))
}

/// The load's items on a page, and the cursor of the next page, which is empty after the last.
fn parse_page(system: System, body: &[u8]) -> (Vec<Stored>, String) {
    let page: Json = match system {
        System::Graph => body.trim_ascii().split(|byte| *byte == b'\n').map(json).collect(),
        _ => json(body),
    };
    let last = page.as_array().and_then(|entries| entries.last()).unwrap_or(&Json::Null);
    let (entries, content, id, next) = match system {
        System::Registry => (&page, "", "", &Json::Null),
        System::Links => (&page["links"], "/url", "/code", &page["next"]),
        System::Graph => (&page, "/object/fields/name", "/object/id", &last["next"]),
        System::Feed => (&page["items"], "/text", "/id", &page["next"]),
        System::Chat | System::Files => (&page, "/content", "/id", &last["id"]),
    };
    let item = |entry: &Json| {
        let content = if entry["object"]["type"] == "comment" { "/object/fields/text" } else { content };
        let id = text(entry.pointer(id)?);
        identify(entry.pointer(content)?.as_str()?, id.trim_start_matches("drill/").to_owned())
    };
    (entries.as_array().into_iter().flatten().filter_map(item).collect(), text(next))
}

async fn present_credentials(shared: &Shared) -> Result<ReadBack, DrillError> {
    let access = shared.access.borrow().clone();
    let mut found = ReadBack::default();
    for mut caller in access.members.iter().flat_map(|host| credentials::callers(shared, &access, host)) {
        for credential in credentials::issued(shared, caller.system) {
            found.reads.push(retry(async || succeeded(credential.present(&mut caller).await)).await?);
        }
    }
    Ok(found)
}
