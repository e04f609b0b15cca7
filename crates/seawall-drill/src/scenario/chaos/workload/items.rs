//! Creates, reads and deletes one item in any system. Its key, content and author follow from its number.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderValue, Method, Uri, header};
use parking_lot::Mutex;
use serde_json::{Value as Json, json};

use super::caller::{Caller, HttpRequest, json, text};
use super::history::{Operation, Request, State, Stored, Subject, System};
use super::users::Users;
use crate::load::Failure;
use crate::scenario::hosts::api::{self, Item};
use crate::scenario::traffic::{Api, Links};

/// Messages in a read of a channel's newest page: about half a minute of them.
const NEWEST_PAGE: usize = 10;
/// When all clocks jump, the processes take the new time one after the other, at their next lease renewal.
const CLOCK_AGREEMENT_SECONDS: u32 = 3;

fn key(system: System, number: u64) -> String {
    format!("{}-{number}", system.name())
}

fn content(system: System, number: u64) -> String {
    format!("https://example.com/chaos/{}", key(system, number))
}

/// The item that has this content; `None` if the load did not write it.
pub(super) fn identify(content: &str, id: String) -> Option<Stored> {
    let (name, number) = content.rsplit('/').next()?.split_once('-')?;
    let system = System::ALL.into_iter().find(|system| system.name() == name)?;
    Some(Stored { system, number: number.parse().ok()?, id })
}

pub(super) struct Items {
    pub(super) users: Users,
    /// An application's token, which a rotation of the cluster's secrets leaves alone.
    token: String,
    /// The latest signed URL of each message's attachment, which must stop working when the message is deleted.
    attachments: Mutex<BTreeMap<String, String>>,
}

impl Items {
    pub(super) fn new(users: Users, token: String) -> Items {
        Items { users, token, attachments: Mutex::default() }
    }

    pub(super) fn secret(&self, system: System, number: u64) -> &str {
        match system {
            System::Chat | System::Files => &self.users.author_of(number).chat.secret,
            System::Feed => &self.users.author_of(number).feed.secret,
            System::Registry | System::Links | System::Graph => &self.token,
        }
    }

    /// The item's API, and the path of its collection.
    fn api(&self, system: System, number: u64) -> (String, Box<dyn Api>) {
        let author = self.users.author_of(number);
        let item = match system {
            System::Links => return ("/api/v1/links".to_owned(), Box::new(Links)),
            System::Registry => Item::RegistryKey,
            System::Graph => Item::GraphObject,
            System::Feed => Item::FeedPost,
            System::Chat | System::Files => {
                Item::ChatMessage { channel: author.channel, token: author.chat.secret.clone() }
            }
        };
        (item.collection(), Box::new(item))
    }

    pub(super) async fn create(&self, caller: &mut Caller, number: u64) -> Request {
        self.create_as(caller, number, self.secret(caller.system, number)).await
    }

    pub(super) async fn create_as(&self, caller: &mut Caller, number: u64, secret: &str) -> Request {
        let mut request = Request { subject: Some(Subject::Item(number)), ..caller.begin(Operation::Create) };
        let (_, api) = self.api(caller.system, number);
        let key = key(caller.system, number);
        let content = content(caller.system, number);
        let mut create = caller.authorised(api.create(&key, &content), secret);
        if caller.system == System::Files {
            attach(&mut create, &key, &content);
        }

        let result = caller.send(create).await.and_then(|response| {
            request.id = api.parse_created(&key, &response)?;
            self.note_attachment(&json(response.body()));
            Ok(Some(State::Present))
        });
        caller.finish(request, result)
    }

    /// Comments on a post. The comment counts as an item of the graph, because the feed hides it before it is erased.
    pub(super) async fn comment(&self, feed: &mut Caller, post: &Stored, number: u64) -> Request {
        let mut request =
            begin(feed, Operation::Create, &Stored { system: System::Graph, number, id: String::new() });
        let key = key(System::Graph, number);
        let mut create = Item::FeedPost.create(&key, &content(System::Graph, number));
        *create.uri_mut() = api::get(&format!("/api/v1/posts/{}/comments", post.id)).uri().clone();

        let response = feed.send(feed.authorised(create, self.secret(System::Feed, number))).await;
        let result = response.and_then(|response| Item::FeedPost.parse_created(&key, &response));
        request.id = result.clone().unwrap_or_default();
        feed.finish(request, result.map(|_| Some(State::Present)))
    }

    pub(super) async fn delete(&self, caller: &mut Caller, item: &Stored) -> Request {
        let request = begin(caller, Operation::Delete, item);
        let (collection, _) = self.api(item.system, item.number);
        let delete = api::request(Method::DELETE, &format!("{collection}/{}", item.id), &Json::Null);
        let result = caller.fetch(caller.authorised(delete, self.secret(item.system, item.number))).await;
        caller.finish(request, result.map(|_| Some(State::Absent)))
    }

    pub(super) async fn read(&self, caller: &mut Caller, item: &Stored) -> Request {
        let request = begin(caller, Operation::Read, item);
        let found = self.read_content(caller, item).await;
        let state = found.map(|found| match found {
            Some(found) if found == content(item.system, item.number) => State::Present,
            Some(_) => State::Different,
            None => State::Absent,
        });
        caller.finish(request, state.map(Some))
    }

    async fn read_content(&self, caller: &mut Caller, item: &Stored) -> Result<Option<String>, Failure> {
        let (collection, api) = self.api(item.system, item.number);
        let secret = self.secret(item.system, item.number);

        // Chat caches pages, and never a single message.
        if item.system == System::Chat {
            let newest = caller.authorised(api::get(&format!("{collection}?limit={NEWEST_PAGE}")), secret);
            let page = api::parse(&caller.send(newest).await?)?;
            let oldest = api::number(&page[NEWEST_PAGE - 1]["id"]);
            if oldest <= item.id.parse().ok() {
                let message = page.as_array().into_iter().flatten().find(|message| message["id"] == item.id);
                return Ok(message.map(|message| text(&message["content"])));
            }
        }

        let response = caller.send(caller.authorised(api.read(&item.id), secret)).await?;
        let found = api.parse_read(&response)?;
        if item.system != System::Files {
            return Ok(found);
        }

        self.note_attachment(&json(response.body()));
        let path = self.attachments.lock().get(&item.id).cloned();
        let Some(path) = path else { return Ok(None) };
        let mut file = caller.fetch(api::get(&path)).await?;
        if file.is_none()
            && found.is_some()
            && let Some(renewed) = self.renew_expired(caller, item, &path).await?
        {
            file = caller.fetch(api::get(&renewed)).await?;
        }
        Ok(file.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// The attachment's new URL, if that shows that the cluster's time has jumped past the expiry of `path`.
    async fn renew_expired(
        &self,
        caller: &mut Caller,
        item: &Stored,
        path: &str,
    ) -> Result<Option<String>, Failure> {
        let (_, api) = self.api(item.system, item.number);
        for _ in 0..CLOCK_AGREEMENT_SECONDS {
            let read = caller.authorised(api.read(&item.id), self.secret(item.system, item.number));
            let message = caller.fetch(read).await?;
            let Some(renewed) = message.and_then(|message| attachment_path(&json(&message))) else { break };
            if is_issued_after_expiry(&renewed, path) {
                return Ok(Some(renewed));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(None)
    }

    fn note_attachment(&self, message: &Json) {
        if let Some(path) = attachment_path(message) {
            self.attachments.lock().insert(text(&message["id"]), path);
        }
    }

    /// Reads an author's home feed, of which only the status is checked.
    pub(super) async fn read_home(&self, caller: &mut Caller, author: u64) -> Request {
        let request = caller.begin(Operation::Read);
        let home = caller.authorised(api::get("/api/v1/home?limit=5"), self.secret(System::Feed, author));
        let page = caller.send(home).await.and_then(|response| api::parse(&response));
        let is_stale = page.as_ref().is_ok_and(|page| page["stale"] == true);
        Request { is_stale, ..caller.finish(request, page.map(|_| None)) }
    }
}

pub(super) fn begin(caller: &mut Caller, operation: Operation, item: &Stored) -> Request {
    let subject = Some(Subject::Item(item.number));
    Request { system: item.system, subject, id: item.id.clone(), ..caller.begin(operation) }
}

fn attachment_path(message: &Json) -> Option<String> {
    let url: Uri = text(&message["attachments"][0]["url"]).parse().ok()?;
    url.path_and_query().map(ToString::to_string)
}

/// Compares two signed URLs, whose `is` and `ex` are hexadecimal seconds.
fn is_issued_after_expiry(new: &str, old: &str) -> bool {
    let time = |url: &str, name: &str| {
        let digits = url.split(['?', '&']).find_map(|pair| pair.strip_prefix(name))?;
        u64::from_str_radix(digits, 16).ok()
    };
    time(new, "is=").zip(time(old, "ex=")).is_some_and(|(issued, expiry)| issued >= expiry)
}

/// Makes the request one for a message that also has its content as a file.
fn attach(request: &mut HttpRequest, nonce: &str, content: &str) {
    let payload = json!({"content": content, "nonce": nonce, "enforce_nonce": true});
    let part = "--part\r\nContent-Disposition: form-data; name=";
    let body = format!(
        "{part}\"payload_json\"\r\n\r\n{payload}\r\n\
         {part}\"files[0]\"; filename=\"item.txt\"\r\n\r\n{content}\r\n--part--\r\n"
    );
    *request.body_mut() = body.into();
    let multipart = HeaderValue::from_static("multipart/form-data; boundary=part");
    request.headers_mut().insert(header::CONTENT_TYPE, multipart);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_from_after_the_expiry_explains_a_missing_file() {
        let old = "/files/a/item.txt?ex=a0&is=10&hm=00";
        for (query, expected) in
            [("ex=a0&is=10", false), ("ex=b0&is=20", false), ("ex=130&is=a0", true), ("", false)]
        {
            assert_eq!(
                is_issued_after_expiry(&format!("/files/a/item.txt?{query}"), old),
                expected,
                "{query}"
            );
        }
    }
}
