//! Fixtures for the owner tests: simulated processes on one data directory, and command helpers.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seawall_chat::command::{ChannelFields, Command, CommandRequest, CommandResponse, MessageFields};
use seawall_chat::error::ApiError;
use seawall_chat::id::Id;
use seawall_chat::owner::limits::Limits;
use seawall_chat::owner::{self, Client, FeedItem, Subscription};
use seawall_chat::storage::{SCHEMA, SET, Storage, hk_guild};
use seawall_cluster::ownership::Range;
use seawall_net::host::{Failpoints, Host};
use seawall_policy::Clock;
use seawall_store::{Files, Options, Position};
use seawall_testkit::clock::TestClock;
use seawall_testkit::wait::{HANG, eventually};
use serde_json::Value;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// A timeout that no passing test reaches.
pub(crate) const TIMEOUT: Duration = HANG;

/// A simulated process with its own files, runtime and sockets. Dropping it kills it.
pub(crate) struct Process {
    pub(crate) client: Client,
    pub(crate) storage: Arc<Storage>,
    pub(crate) host: Host,
    pub(crate) clock: Arc<TestClock>,
    runtime: Option<Runtime>,
    /// The data directory, unless the test owns it.
    _data: Option<TempDir>,
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Process {
    /// Starts the only process on a new data directory.
    pub(crate) async fn standalone(shards: u32) -> Process {
        let data = tempfile::tempdir().unwrap();
        let mut process = Process::start_with(data.path(), shards, Limits::default()).await;
        process._data = Some(data);
        process
    }

    /// A standalone process with one guild; also returns the ids of its owner, the guild and its channel.
    pub(crate) async fn with_guild(shards: u32) -> (Process, Id, Id, Id) {
        let process = Process::standalone(shards).await;
        let ada = process.user("ada").await;
        let (guild, channel) = process.guild(ada, "engines").await;
        (process, ada, guild, channel)
    }

    pub(crate) async fn start(data_dir: &Path) -> Process {
        Process::start_with(data_dir, 1, Limits::default()).await
    }

    pub(crate) async fn start_with(data_dir: &Path, shards: u32, limits: Limits) -> Process {
        Process::start_serving(data_dir, shards, limits, |_, _, _| axum::Router::new()).await
    }

    /// Starts a process that serves extra routes besides the owner's.
    pub(crate) async fn start_serving(
        data_dir: &Path,
        shards: u32,
        limits: Limits,
        extra_routes: impl FnOnce(&Client, &Arc<Storage>, &Host) -> axum::Router + Send + 'static,
    ) -> Process {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let test_clock = TestClock::new();
        let clock: Arc<dyn Clock> = test_clock.clone();
        let host = Host {
            clock: clock.clone(),
            workers: 2,
            plants: Failpoints::new(&["panic".to_owned()]).unwrap(),
            ..seawall_testkit::host_on("chat", runtime.handle())
        };
        let options =
            Options { data: data_dir.to_owned(), clock, seed: next_unique(), plants: Default::default() };
        let files = Files::new(options);
        let task_host = host.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        host.tasks.critical("test-start", async move {
            let host = task_host;
            let set = host.tasks.blocking(move || files.open(SET, shards, SCHEMA)).await.unwrap().unwrap();
            let storage = Arc::new(Storage::new(set, host.clock.clone()));
            let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr: SocketAddr = socket.local_addr().unwrap();
            let client = owner::start(storage.clone(), limits, &host, addr).await.unwrap();
            let routes = owner::remote::routes(&client).merge(extra_routes(&client, &storage, &host));
            host.tasks.critical("test-http", async move { axum::serve(socket, routes).await.unwrap() });
            drop(sender.send((client, storage)));
        });
        let (client, storage) = receiver.await.unwrap();
        Process { client, storage, host, clock: test_clock, runtime: Some(runtime), _data: None }
    }

    pub(crate) async fn as_operator(&self, command: Command) -> Result<CommandResponse, ApiError> {
        self.client.submit(command_request(None, command)).await
    }

    pub(crate) async fn as_user(&self, requester: Id, command: Command) -> Result<CommandResponse, ApiError> {
        self.client.submit(command_request(Some(requester), command)).await
    }

    /// Submits a request that must succeed.
    pub(crate) async fn submit(&self, request: CommandRequest) -> CommandResponse {
        self.client.submit(request).await.unwrap()
    }

    /// Submits a user's command that must succeed; returns the response body.
    pub(crate) async fn ok(&self, requester: Id, command: Command) -> Value {
        body(&self.as_user(requester, command).await.unwrap())
    }

    /// Submits a user's command that must be rejected.
    pub(crate) async fn err(&self, requester: Id, command: Command) -> ApiError {
        self.as_user(requester, command).await.unwrap_err()
    }

    pub(crate) async fn user(&self, name: &str) -> Id {
        let command = Command::CreateUser { username: name.to_owned(), global_name: None, bot: false };
        let response = body(&self.as_operator(command).await.unwrap());
        id(&response["user"])
    }

    /// Creates a guild; returns its id and its first channel's.
    pub(crate) async fn guild(&self, owner: Id, name: &str) -> (Id, Id) {
        let response = self.ok(owner, Command::CreateGuild { name: name.to_owned(), owner: None }).await;
        (id(&response), id(&response["channels"][0]))
    }

    /// Whether this process owns the range of a shard-key hash.
    pub(crate) fn owns(&self, hk: i64) -> bool {
        self.client.ownership().view().term(Range::of(hk)).is_some()
    }

    /// Like [`Process::guild`], for a guild that this process owns.
    pub(crate) async fn own_guild(&self, owner: Id) -> (Id, Id) {
        loop {
            let (guild, channel) = self.guild(owner, "engines").await;
            if self.owns(hk_guild(guild)) {
                return (guild, channel);
            }
            self.ok(owner, Command::DeleteGuild { guild }).await;
        }
    }

    pub(crate) async fn join(&self, guild: Id, user: Id) {
        self.as_operator(Command::AddMember { guild, user }).await.unwrap();
    }

    pub(crate) async fn channel(&self, guild: Id, name: &str) -> Id {
        let channel = ChannelFields { name: Some(name.to_owned()), ..ChannelFields::default() };
        id(&body(&self.as_operator(Command::CreateChannel { guild, channel }).await.unwrap()))
    }

    pub(crate) async fn send(&self, requester: Id, channel: Id, text: &str) -> Result<Id, ApiError> {
        let response = self.as_user(requester, message(channel, text)).await?;
        Ok(id(&body(&response)))
    }

    /// Subscribes from the start of every shard.
    pub(crate) fn subscribe(&self, gateway: &str) -> Subscription {
        let from = (0..self.storage.shards()).map(|_| Position(0)).collect();
        self.client.subscribe(gateway.to_owned(), from)
    }
}

/// Waits until exactly these processes share the ranges.
pub(crate) async fn settle(processes: &[&Process]) {
    let is_settled = |process: &&Process| {
        let view = process.client.ownership().view();
        view.is_settled() && view.members().len() == processes.len() && view.terms().next().is_some()
    };
    eventually("the ranges have settled", async || processes.iter().all(is_settled)).await;
}

fn next_unique() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(crate) fn unique_key() -> [u8; 16] {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&next_unique().to_be_bytes());
    key
}

pub(crate) fn command_request(requester: Option<Id>, command: Command) -> CommandRequest {
    CommandRequest { requester, command, key: unique_key(), timeout_ms: 15_000, reason: None }
}

pub(crate) fn message(channel: Id, text: &str) -> Command {
    let message = MessageFields { content: text.to_owned(), ..MessageFields::default() };
    Command::CreateMessage { channel, message }
}

pub(crate) fn body(response: &CommandResponse) -> Value {
    serde_json::from_str(response.body.get()).unwrap()
}

pub(crate) fn id(value: &Value) -> Id {
    serde_json::from_value(value["id"].clone()).unwrap()
}

/// The next feed item; panics on timeout.
pub(crate) async fn recv(feed: &mut Subscription) -> FeedItem {
    tokio::time::timeout(TIMEOUT, feed.next()).await.expect("timed out waiting for a feed item")
}

/// The next feed item that has a position.
pub(crate) async fn recv_durable(feed: &mut Subscription) -> FeedItem {
    loop {
        let item = recv(feed).await;
        if item.position().is_some() {
            return item;
        }
    }
}

/// Waits until the owners of all ranges serve the feed.
pub(crate) async fn until_linked(feed: &mut Subscription, other_owners: usize) {
    let (mut has_ranges, mut owners) = (false, HashSet::new());
    while !has_ranges || owners.len() < other_owners {
        match recv(feed).await {
            FeedItem::Ranges(_) => has_ranges = true,
            FeedItem::Subscribed { owner, .. } => _ = owners.insert(owner),
            _ => {}
        }
    }
}

/// The ids of the next `count` created messages, in feed order.
pub(crate) async fn recv_messages(feed: &mut Subscription, count: usize) -> Vec<Id> {
    let mut ids = Vec::new();
    while ids.len() < count {
        if let FeedItem::Durable { event, .. } = recv(feed).await
            && event.t.name() == "MESSAGE_CREATE"
        {
            ids.push(id(&serde_json::from_str(event.d.get()).unwrap()));
        }
    }
    ids
}
