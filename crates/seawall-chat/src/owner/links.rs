//! A gateway's connections to the other owners, over which it receives typing and presence. A broken connection loses
//! typing; presences are sent again.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use http::header::{AUTHORIZATION, HOST};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use seawall_cluster::ownership::{Member, Range, View};
use seawall_net::client::Payload;
use tokio::time::{sleep, timeout};

use super::feed_item::FeedSender;
use super::limits::{FEED_IDLE_TIMEOUT, FEED_LINE_BYTES_MAX, RECONNECT_DELAY};
use super::remote::{FEED_PATH, INTEREST_PATH};
use super::{Client, FeedItem, Interest};

const RESPONSE_BYTES_MAX: usize = 4096;
/// Minimum time between two updates of the interest, which changes with every guild loaded in a reconnect storm.
const INTEREST_GAP: Duration = Duration::from_millis(10);

/// Keeps one link to each other process that owns a range. Never returns.
pub(super) async fn keep_linked(client: &Client, gateway: &str, interest: &Interest, sender: &FeedSender) {
    let (mut view, mut links) = (client.0.ownership.subscribe(), FuturesUnordered::new());
    let mut linked: HashMap<u32, (Arc<Member>, AbortHandle)> = HashMap::new();
    loop {
        let owners = other_owners(&view.borrow_and_update());
        linked.retain(|number, (known, link)| {
            // All leaders of a release without ranges have the same number.
            let is_current = owners.get(number).is_some_and(|owner| owner.key() == known.key());
            if !is_current {
                link.abort();
                interest.set_connected(*number, false);
            }
            is_current
        });
        for (number, owner) in owners {
            linked.entry(number).or_insert_with(|| {
                let link = Link {
                    client,
                    gateway,
                    interest,
                    owner: owner.clone(),
                    sender: sender.on_behalf_of(number),
                };
                let (link, handle) = abortable(link.run());
                links.push(link);
                (owner, handle)
            });
        }
        tokio::select! {
            _ = view.changed() => {}
            Some(_) = links.next() => {}
        }
    }
}

fn other_owners(view: &View) -> HashMap<u32, Arc<Member>> {
    let owners = Range::all().filter_map(|range| view.remote_owner(range));
    owners.map(|owner| (owner.number(), owner.clone())).collect()
}

struct Link<'a> {
    client: &'a Client,
    gateway: &'a str,
    interest: &'a Interest,
    owner: Arc<Member>,
    sender: FeedSender,
}

impl Link<'_> {
    /// Never returns.
    async fn run(self) {
        // A session that opens just after this process has started should wait for the first attempt.
        self.interest.set_connected(self.owner.number(), !self.owner.is_single_leader());
        loop {
            self.connect().await;
            self.interest.set_connected(self.owner.number(), false);
            self.client.0.ownership.suspect(&self.owner);
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Runs until the connection ends.
    async fn connect(&self) -> Option<()> {
        let addr = self.owner.addr(0)?;
        let request = Request::get(self.feed_path())
            .header(HOST, addr.to_string())
            .header(AUTHORIZATION, format!("Bearer {}", self.owner.key()));
        let ((head, ()), mut payload) = (request.body(()).ok()?.into_parts(), Payload::Kept(Bytes::new()));
        let response =
            self.client.0.http.send(addr, head, &mut payload, FEED_IDLE_TIMEOUT, FEED_IDLE_TIMEOUT);
        let mut body =
            response.await.ok().filter(|response| response.status() == StatusCode::OK)?.into_body();
        let receiving = async {
            let mut buffer = BytesMut::new();
            while buffer.len() <= FEED_LINE_BYTES_MAX {
                let frame = timeout(FEED_IDLE_TIMEOUT, body.frame()).await.ok()??.ok()?;
                buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
                while let Some(end) = buffer.iter().position(|b| *b == b'\n') {
                    self.receive(&buffer.split_to(end + 1)[..end]).await?;
                }
            }
            None
        };
        tokio::select! {
            result = receiving => result,
            result = self.keep_sending_interest(), if !self.owner.is_single_leader() => result,
        }
    }

    fn feed_path(&self) -> String {
        let (path, storage) = (format!("{FEED_PATH}?gateway={}", self.gateway), &self.client.0.storage);
        if !self.owner.is_single_leader() {
            return path;
        }
        // Such a leader cannot leave out durable events.
        let from =
            Vec::from_iter((0..storage.shards()).map(|shard| storage.changed(shard).borrow().0.to_string()));
        format!("{path}&topology={}&from={}", storage.topology().id(), from.join(","))
    }

    async fn receive(&self, line: &[u8]) -> Option<()> {
        if line.is_empty() {
            return Some(());
        }
        let warn = |_: &_| tracing::warn!("cannot parse an item of an owner's event feed; resubscribing");
        let item: FeedItem = serde_json::from_slice(line).inspect_err(warn).ok()?;
        let shared = &self.client.0;
        match item {
            FeedItem::GuildChanged(guild) => {
                shared.polls_due[shared.storage.shard_of_guild(guild) as usize].notify_one()
            }
            item if item.position().is_none() => self.sender.send(item).await.ok()?,
            _ => {}
        }
        Some(())
    }

    /// Returns after a failure.
    async fn keep_sending_interest(&self) -> Option<()> {
        let (path, mut changes) =
            (format!("{INTEREST_PATH}?gateway={}", self.gateway), self.interest.changes());
        self.interest.set_connected(self.owner.number(), true);
        loop {
            let (ownership, body) = (&self.client.0.ownership, self.interest.encode());
            ownership.call(&self.owner, &path, body, FEED_IDLE_TIMEOUT, RESPONSE_BYTES_MAX).await.ok()?;
            sleep(INTEREST_GAP).await;
            changes.changed().await.ok()?;
        }
    }
}
