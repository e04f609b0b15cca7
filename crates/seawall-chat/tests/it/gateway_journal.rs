//! Tests that sessions resume on other machines, which share only PostgreSQL.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::{Arc, mpsc};

use futures_util::future::join_all;
use seawall_chat::storage::{SCHEMA, SET, Storage};
use seawall_net::clock::SystemClock;
use seawall_store::moving::Move;
use seawall_store::{Files, Options, Server};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;

use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, TestGuild, TestUser, config};
use crate::rest_support::text;

/// All intents except presences, whose timing is unpredictable.
const INTENTS: u64 = ALL_INTENTS & !(1 << 8);
const MESSAGE_CONTENT: u64 = 1 << 15;

pub(crate) struct Site {
    pub(crate) postgres: Cluster,
    data: TempDir,
    machines: Cell<u32>,
}

impl Site {
    pub(crate) async fn new() -> Site {
        let postgres = Cluster::start_new(&[]).await.unwrap();
        Site { postgres, data: tempdir().unwrap(), machines: Cell::new(0) }
    }

    /// Starts a process with a data directory of its own.
    pub(crate) async fn start(&self) -> Process {
        let data = self.data.path().join(self.machines.replace(self.machines.get() + 1).to_string());
        std::fs::create_dir(&data).unwrap();
        Process::start_on(&data, config(), Some(&self.postgres.url())).await
    }

    async fn storage(&self) -> Arc<Storage> {
        let host = seawall_testkit::host("chat");
        let (data, clock) = (self.data.path().join("storage"), host.clock.clone());
        let options = Options { data, clock, seed: 1, plants: Default::default() };
        let server = Server::parse(&self.postgres.url(), None).unwrap();
        let files = Files::on_servers(options, vec![server], Box::new(|_, _, _| Err("none".to_owned())));
        Storage::open(files, 1, &host).await.unwrap()
    }

    /// Makes every append to a journal fail, or succeed again. Other writes continue.
    pub(crate) fn refuse_appends(&self, is_refused: bool) {
        let change =
            if is_refused { "ADD CONSTRAINT no CHECK (false) NOT VALID" } else { "DROP CONSTRAINT no" };
        self.postgres.psql(format!("ALTER TABLE chat_0.chat_journals {change};").as_bytes()).unwrap();
    }
}

/// Blocks both workers of a process's runtime until the result is dropped.
async fn freeze(process: &Process) -> Vec<mpsc::Sender<()>> {
    let mut thaws = Vec::new();
    for _ in 0..2 {
        let ((thaw, thawed), (is_frozen, frozen)) = (mpsc::channel::<()>(), tokio::sync::oneshot::channel());
        process.host.tasks.connection("freeze", async move {
            is_frozen.send(()).unwrap();
            thawed.recv().unwrap_err();
        });
        frozen.await.unwrap();
        thaws.push(thaw);
    }
    thaws
}

/// Sends a message whose nonce makes retries safe, and returns its id.
pub(crate) async fn send(process: &Process, guild: &TestGuild, user: &TestUser, n: usize) -> String {
    let body = json!({"content": n.to_string(), "nonce": n.to_string(), "enforce_nonce": true});
    let path = format!("v10/channels/{}/messages", guild.channel);
    text(&process.call_ok("POST", &path, &user.token, body).await["id"])
}

/// Resumes as a library does, which tries again after close code 4000. Returns the first dispatch too.
pub(crate) async fn resume(mut client: Client, to: &Process, user: &TestUser) -> (Client, Value) {
    let started = std::time::Instant::now();
    loop {
        client = client.resume(to.addr, user).await;
        if let Some(first) = client.next_or_close().await {
            return (client, first);
        }
        assert!(started.elapsed() < HANG, "the session was never resumed");
    }
}

/// A client that records the messages that it receives. `Client` checks the sequence numbers.
pub(crate) struct Listener {
    pub(crate) client: Client,
    has_content: bool,
    ids: Vec<String>,
}

impl Listener {
    pub(crate) async fn new(process: &Process, user: &TestUser, has_content: bool) -> Listener {
        let intents = if has_content { INTENTS } else { INTENTS & !MESSAGE_CONTENT };
        Listener { client: process.session(user, intents).await, has_content, ids: Vec::new() }
    }

    fn record(&mut self, payload: &Value) {
        assert_eq!(payload["op"], 0, "{payload}");
        if payload["t"] == "MESSAGE_CREATE" {
            assert_eq!(payload["d"]["content"] != "", self.has_content, "{payload}");
            self.ids.push(text(&payload["d"]["id"]));
        }
    }

    /// Resumes, and reads only one dispatch.
    pub(crate) async fn move_to(mut self, process: &Process, user: &TestUser) -> Listener {
        let first;
        (self.client, first) = resume(self.client, process, user).await;
        self.record(&first);
        self
    }

    pub(crate) async fn expect(&mut self, ids: &[String]) {
        while self.ids.last() != ids.last() {
            let payload = self.client.next().await;
            self.record(&payload);
        }
        assert_eq!(self.ids, ids);
    }
}

async fn move_all(listeners: Vec<Listener>, to: &Process, user: &TestUser) -> Vec<Listener> {
    join_all(listeners.into_iter().map(|listener| listener.move_to(to, user))).await
}

#[tokio::test]
async fn sessions_survive_the_loss_of_their_machine_and_then_of_its_successor() {
    needs!(POSTGRES);
    const SESSIONS: usize = 40;
    let site = Site::new().await;
    let (a, b, c) = (site.start().await, site.start().await, site.start().await);
    let (ann, ben, guild) = c.seed().await;
    let mut listeners = join_all((0..SESSIONS).map(|n| Listener::new(&a, &ben, n % 2 == 0))).await;
    let mut ids = Vec::new();
    for n in 0..20 {
        // Typing takes sequence numbers but is not in the change stream.
        c.start_typing(&guild, &ann).await;
        ids.push(send(&c, &guild, &ann, n).await);
        if let Some(listener) = listeners.get_mut(n * 4) {
            listener.expect(&ids).await;
        }
    }
    a.kill();
    for n in 20..40 {
        ids.push(send(&c, &guild, &ann, n).await);
    }
    let listeners = move_all(listeners, &b, &ben).await;
    let copies = b.metric("seawall_chat_entries_total") as usize;
    assert!(copies < SESSIONS * ids.len() / 4, "{copies} entries: missed messages are shared");
    b.kill();
    ids.push(send(&c, &guild, &ann, 40).await);
    let listeners = move_all(listeners, &c, &ben).await;
    ids.push(send(&c, &guild, &ann, 41).await);
    for mut listener in listeners {
        listener.expect(&ids).await;
    }
}

#[tokio::test]
async fn sessions_hop_fifty_times_under_load_without_acknowledging() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let processes = [site.start().await, site.start().await, site.start().await];
    let (ann, ben, guild) = processes[0].seed().await;
    let mut listeners = join_all((0..4).map(|n| Listener::new(&processes[0], &ben, n % 2 == 0))).await;
    let mut ids = Vec::new();
    // Every fourth resume stays on the same gateway.
    for (hop, to) in [1, 2, 2, 0].into_iter().cycle().take(50).enumerate() {
        let load = async {
            for (n, process) in processes.iter().enumerate() {
                process.start_typing(&guild, &ann).await;
                ids.push(send(process, &guild, &ann, hop * 3 + n).await);
            }
        };
        (listeners, ()) = tokio::join!(move_all(listeners, &processes[to], &ben), load);
        if hop % 7 == 0 {
            listeners[hop % 4].expect(&ids).await;
        }
    }
    ids.push(send(&processes[0], &guild, &ann, 1000).await);
    for mut listener in listeners {
        listener.expect(&ids).await;
    }
    assert!(processes[2].metric(r#"seawall_chat_resumes_total{outcome="journal"}"#) > 0);
}

#[tokio::test]
async fn gateway_that_wakes_up_late_leaves_its_former_sessions_alone() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let (a, b) = (site.start().await, site.start().await);
    let (ann, ben, guild) = b.seed().await;
    let (mut listeners, mut old) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        // The session's first connection stays open.
        let (first, mut listener) = (a.session(&ben, INTENTS).await, Listener::new(&b, &ben, true).await);
        (listener.client.session, listener.client.seq) = (first.session.clone(), first.seq);
        old.push(first);
        listeners.push(listener);
    }
    let frozen = freeze(&a).await;
    let mut ids = vec![send(&b, &guild, &ann, 0).await];
    let listeners = move_all(listeners, &b, &ben).await;
    // Close code 1000 ends a session.
    old[0].send_raw(Message::Close(Some(CloseFrame { code: 1000.into(), reason: "".into() }))).await;
    ids.push(send(&b, &guild, &ann, 1).await);
    drop(frozen);
    for client in &mut old {
        assert_eq!(client.next_or_close().await, None);
    }
    let listeners = move_all(listeners, &a, &ben).await;
    ids.push(send(&b, &guild, &ann, 2).await);
    for mut listener in listeners {
        listener.expect(&ids).await;
    }
}

#[tokio::test]
async fn interrupted_takeover_and_interrupted_resume_leave_the_session_resumable() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let (a, b, storage) = (site.start().await, site.start().await, site.storage().await);
    let (ann, ben, guild) = a.seed().await;
    let mut listener = Listener::new(&a, &ben, true).await;
    let record = storage.session(&listener.client.session).await.unwrap().unwrap();
    // An adopter dies after its first step.
    storage.journal_fence(&record.gateway, &record.id, 0).await.unwrap();
    let mut ids = vec![send(&a, &guild, &ann, 0).await];
    assert_eq!(listener.client.next_or_close().await, None, "nothing is sent after the fence");
    let mut listener = listener.move_to(&a, &ben).await;
    listener.expect(&ids).await;
    // The gateway claims the record for another resume, and does not get to journal that.
    let record = storage.session(&record.id).await.unwrap().unwrap();
    let from = (record.gateway.as_str(), record.generation);
    assert!(storage.session_take_over(&record.id, from, &record.gateway).await.unwrap());
    ids.push(send(&a, &guild, &ann, 1).await);
    listener.move_to(&b, &ben).await.expect(&ids).await;
}

#[tokio::test]
async fn delivery_waits_for_the_commit_of_the_journal() {
    needs!(POSTGRES);
    let mut site = Site::new().await;
    let a = site.start().await;
    let (ann, ben, guild) = a.seed().await;
    let (mut stays, mut leaves) = (Listener::new(&a, &ann, true).await, Listener::new(&a, &ben, true).await);
    site.refuse_appends(true);
    let mut ids = Vec::new();
    for n in 0..5 {
        ids.push(send(&a, &guild, &ann, n).await);
    }
    a.call_ok("DELETE", &format!("v10/guilds/{}/members/{}", guild.id, ben.id), &ann.token, Value::Null)
        .await;
    // This read waits until the gateway has processed the removal.
    a.call_ok("GET", &format!("v10/guilds/{}", guild.id), &ann.token, Value::Null).await;
    assert_eq!(stays.client.heartbeat().await, [] as [Value; 0]);
    site.refuse_appends(false);
    leaves.expect(&ids).await;
    leaves.client.next_dispatch("GUILD_DELETE").await;

    ids.push(send(&a, &guild, &ann, 5).await);
    site.postgres.crash().await.unwrap();
    site.postgres.start().await.unwrap();
    ids.push(send(&a, &guild, &ann, 6).await);
    stays.expect(&ids).await;
}

#[tokio::test]
async fn sessions_move_between_files_and_rows_after_a_move_of_the_store() {
    needs!(POSTGRES);
    let (site, data) = (Site::new().await, tempdir().unwrap());
    let old = Process::start(data.path()).await;
    let (ann, ben, guild) = old.seed().await;
    let mut listener = Listener::new(&old, &ben, true).await;
    let mut ids = vec![send(&old, &guild, &ann, 0).await];
    let plan = Move {
        from: data.path().to_owned(),
        to: site.postgres.url(),
        password_file: None,
        sets: vec![(SET, SCHEMA)],
        clock: Arc::new(SystemClock::new()),
        seed: 1,
        plants: Default::default(),
    };
    tokio::task::spawn_blocking(move || plan.run(|_| ControlFlow::Continue(())).unwrap()).await.unwrap();
    let new = Process::start_on(data.path(), config(), Some(&site.postgres.url())).await;
    let elsewhere = site.start().await;
    for (n, to) in [&new, &old, &new, &elsewhere].into_iter().enumerate() {
        ids.push(send(&old, &guild, &ann, 2 * n + 1).await);
        ids.push(send(&new, &guild, &ann, 2 * n + 2).await);
        listener = listener.move_to(to, &ben).await;
    }
    listener.expect(&ids).await;
}

/// The guild's dispatches up to the end of the scenario.
async fn dispatches(client: &mut Client, first: Option<Value>) -> Vec<(Value, Value)> {
    let (mut all, mut next) = (Vec::new(), first);
    loop {
        let payload = match next.take() {
            Some(first) => first,
            None => client.next().await,
        };
        assert_eq!(payload["op"], 0, "{payload}");
        if payload["d"]["content"] == "end" {
            return all;
        }
        if payload["t"] != "RESUMED" {
            all.push((payload["t"].clone(), payload["d"]["id"].clone()));
        }
    }
}

#[tokio::test]
async fn view_changes_in_the_gap_are_replayed_as_they_were_dispatched_live() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let (a, b) = (site.start().await, site.start().await);
    let (ann, ben, last) = b.seed().await;
    let mut guilds = Vec::new();
    for _ in 0..5 {
        guilds.push(b.create_guild(&ann).await);
        b.join(guilds.last().unwrap(), &ben).await;
    }
    let call =
        async |method, path: String, body| b.call_ok(method, &format!("v10/{path}"), &ann.token, body).await;
    let overwrite = async |guild: &TestGuild, id: &str, allow, deny| {
        let body = json!({"type": 0, "allow": allow, "deny": deny});
        call("PUT", format!("channels/{}/permissions/{id}", guild.channel), body).await
    };
    let create_role = async |guild: &TestGuild| {
        text(&call("POST", format!("guilds/{}/roles", guild.id), json!({"name": "r"})).await["id"])
    };
    let [hidden, revealed, promoted, kicked, unaffected] = &guilds[..] else { unreachable!() };
    let (key, other_role) = (create_role(promoted).await, create_role(unaffected).await);
    overwrite(revealed, &revealed.id, "0", "1024").await;
    overwrite(promoted, &promoted.id, "0", "1024").await;
    overwrite(promoted, &key, "1024", "0").await;
    let (lost, mut live) = (a.session(&ben, INTENTS).await, b.session(&ben, INTENTS).await);
    a.kill();

    join_all(guilds.iter().map(|guild| send(&b, guild, &ann, 0))).await;
    overwrite(hidden, &hidden.id, "0", "1024").await;
    overwrite(revealed, &revealed.id, "1024", "0").await;
    call("PUT", format!("guilds/{}/members/{}/roles/{key}", promoted.id, ben.id), Value::Null).await;
    call("DELETE", format!("guilds/{}/members/{}", kicked.id, ben.id), Value::Null).await;
    for name in ["x", "y"] {
        call("PATCH", format!("guilds/{}/roles/{other_role}", unaffected.id), json!({"name": name})).await;
    }
    // Only moderators may learn of an invite.
    call("POST", format!("channels/{}/invites", unaffected.channel), json!({})).await;
    join_all(guilds.iter().map(|guild| send(&b, guild, &ann, 1))).await;
    b.send_message(&last, &ann, "end").await;

    let expected = dispatches(&mut live, None).await;
    assert_eq!(expected.iter().filter(|(t, _)| t == "MESSAGE_CREATE").count(), 6, "{expected:?}");
    let (mut resumed, first) = resume(lost, &b, &ben).await;
    assert_eq!(dispatches(&mut resumed, Some(first)).await, expected);
}

#[tokio::test]
async fn session_is_invalid_elsewhere_once_its_journal_is_gone() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let (a, b) = (site.start().await, site.start().await);
    let (_, ben, _) = a.seed().await;
    let client = a.session(&ben, INTENTS).await;
    eventually("the journal is in the database", async || a.metric("seawall_chat_journal_commits_total") > 0)
        .await;
    a.kill();
    site.postgres.psql(b"DELETE FROM chat_0.chat_journals;").unwrap();
    assert_eq!(resume(client, &b, &ben).await.1["op"], 9);
}

#[tokio::test]
async fn presence_moves_with_the_session() {
    needs!(POSTGRES);
    let site = Site::new().await;
    let (a, b) = (site.start().await, site.start().await);
    let (ann, ben, _) = b.seed().await;
    let (mut watcher, mut client) = (b.session(&ann, ALL_INTENTS).await, a.session(&ben, INTENTS).await);
    let mut next_of_ben = async |status: &str| loop {
        let update = watcher.next_dispatch("PRESENCE_UPDATE").await;
        if update["user"]["id"] == ben.id && update["status"] == status {
            return update;
        }
    };
    client.send(3, json!({"status": "dnd", "activities": [{"name": "chess", "type": 0}]})).await;
    next_of_ben("dnd").await;
    let _moved = resume(client, &b, &ben).await;
    // Another session's short visit makes the owner announce the user's presence again.
    let mut visitor = b.session(&ben, 0).await;
    visitor.send(3, json!({"status": "idle", "activities": [{"name": "go", "type": 0}]})).await;
    loop {
        let update = watcher.next_dispatch("PRESENCE_UPDATE").await;
        if update["activities"].to_string().contains("go") || update["status"] == "idle" {
            break;
        }
    }
    visitor.close(1000).await;
    loop {
        let update = watcher.next_dispatch("PRESENCE_UPDATE").await;
        if update["status"] == "dnd"
            && update["activities"][0]["name"] == "chess"
            && update["activities"][1].is_null()
        {
            break;
        }
    }
}
