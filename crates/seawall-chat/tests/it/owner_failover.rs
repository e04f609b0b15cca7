//! Tests of the owner's guarantees: ordering, idempotency, actor panics and failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seawall_chat::command::{ChannelFields, Command, CommandRequest, MessageFields, Patch};
use seawall_chat::error::ApiError;
use seawall_chat::id::Id;
use seawall_chat::owner::FeedItem;
use seawall_chat::owner::limits::Limits;
use seawall_chat::storage::{
    ChannelLocation, Page, hk_guild, hk_name, hk_user, idempotency_key, nonce_key, ops,
};
use seawall_cluster::ownership::Range;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Expect, Op, RejectReason, Sql, WriteOutcome};
use seawall_testkit::http::request;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tempfile::tempdir;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::owner_support::{
    Process, TIMEOUT, body, command_request, id, message, recv, recv_durable, recv_messages, settle,
    until_linked,
};

/// A message request with `enforce_nonce`.
fn nonce_request(author: Id, channel: Id, nonce: &str) -> CommandRequest {
    nonce_request_with(author, channel, nonce, "once")
}

fn nonce_request_with(author: Id, channel: Id, nonce: &str, content: &str) -> CommandRequest {
    let message =
        MessageFields { content: content.to_owned(), nonce: Some(json!(nonce)), ..MessageFields::default() };
    let command = Command::CreateMessage { channel, message };
    CommandRequest { key: nonce_key(channel, author, nonce), ..command_request(Some(author), command) }
}

async fn history(p: &Process, guild: Id, channel: Id) -> Vec<Id> {
    let page =
        p.storage.messages(ChannelLocation::Guild(guild), channel, Page::Newest, 100, Id(0)).await.unwrap();
    page.into_iter().rev().map(|m| m.id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_acknowledged_stored_and_published() {
    let (p, ada, guild, channel) = Process::with_guild(1).await;
    let message_id = p.send(ada, channel, "hello").await.unwrap();
    assert_eq!(history(&p, guild, channel).await, [message_id]);
    assert_eq!(recv_messages(&mut p.subscribe("g"), 1).await, [message_id]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_messages_commit_in_id_order() {
    let data = tempdir().unwrap();
    let p = Arc::new(Process::start(data.path()).await);
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    let mut sending = JoinSet::new();
    for n in 0..1000 {
        let p = p.clone();
        sending.spawn(async move { p.send(ada, channel, &format!("number {n}")).await.unwrap() });
    }
    let mut acknowledged = sending.join_all().await;
    let published = recv_messages(&mut p.subscribe("g"), 1000).await;
    assert!(published.is_sorted(), "not in order");
    acknowledged.sort_unstable();
    assert_eq!(published, acknowledged);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn same_nonce_creates_one_message() {
    let (p, ada, guild, channel) = Process::with_guild(1).await;
    let mut sending = JoinSet::new();
    for _ in 0..20 {
        let (client, request) = (p.client.clone(), nonce_request(ada, channel, "n"));
        sending.spawn(async move { client.submit(request).await.unwrap() });
    }
    let all = sending.join_all().await;
    assert_eq!(all.iter().filter(|response| !response.replayed).count(), 1);
    let ids = all.iter().map(|response| id(&body(response))).collect::<Vec<_>>();
    let later = p.submit(nonce_request(ada, channel, "n")).await;
    assert!(later.replayed);
    assert_eq!(body(&later)["nonce"], "n");
    assert!(ids.iter().all(|i| *i == id(&body(&later))), "{ids:?}");
    assert_eq!(history(&p, guild, channel).await.len(), 1);
    // A different nonce creates a new message.
    p.submit(nonce_request(ada, channel, "m")).await;
    assert_eq!(history(&p, guild, channel).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nonce_survives_failover_and_lost_permissions() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    let message_id = id(&body(&first.submit(nonce_request(ada, channel, "n")).await));
    let second = Process::start(data.path()).await;
    drop(first);
    let retry = second.submit(nonce_request(ada, channel, "n")).await;
    assert_eq!((id(&body(&retry)), retry.replayed), (message_id, true));
    // After the author has left the guild, a retry still returns the original message.
    let bob = second.user("bob").await;
    second.join(guild, bob).await;
    let message_id = id(&body(&second.submit(nonce_request(bob, channel, "n")).await));
    second.as_operator(Command::RemoveMember { guild, user: bob }).await.unwrap();
    let retry = second.submit(nonce_request(bob, channel, "n")).await;
    assert_eq!((id(&body(&retry)), retry.replayed), (message_id, true));
    assert_eq!(second.send(bob, channel, "hello?").await, Err(ApiError::UnknownChannel));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn content_identifies_a_retry_after_a_restart_with_the_clock_ahead() {
    let data = tempdir().unwrap();
    let mut p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (guild, channel) = p.guild(ada, "engines").await;
    let mut sent = Vec::new();
    for (hours, content) in (1..).zip(["one", "two", "one"]) {
        let first = p.submit(nonce_request_with(ada, channel, "job", content)).await;
        assert!(!first.replayed, "a reused nonce with other content is a new message");
        let greeting = p.submit(nonce_request_with(ada, channel, "0", "online")).await;
        assert!(!greeting.replayed, "a client that counts from 0 again sends a new message");
        sent.extend([id(&body(&first)), id(&body(&greeting))]);

        p.client.release().await;
        drop(p);
        p = Process::start(data.path()).await;
        p.clock.advance_wall(Duration::from_secs(hours * 3600));
        settle(&[&p]).await;
        let clock = p.client.ownership().clock();
        eventually("the message looks old", async || clock.wall().0 - id(&body(&first)).time().0 > 600_000)
            .await;

        let retry = p.submit(nonce_request_with(ada, channel, "job", content)).await;
        assert_eq!((retry.replayed, id(&body(&retry))), (true, id(&body(&first))));
    }
    assert_eq!(history(&p, guild, channel).await, sent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nonce_expires_after_ten_minutes() {
    let (p, ada, guild, channel) = Process::with_guild(1).await;
    let mut sent = Vec::new();
    for _ in 0..3 {
        let first = p.submit(nonce_request(ada, channel, "1")).await;
        let retry = p.submit(nonce_request(ada, channel, "1")).await;
        assert_eq!((first.replayed, retry.replayed, id(&body(&first))), (false, true, id(&body(&retry))));
        let greeting = p.submit(nonce_request_with(ada, channel, "0", "online")).await;
        assert!(!greeting.replayed, "a client that counts from 0 again sends a new message");
        sent.extend([id(&body(&first)), id(&body(&greeting))]);

        p.clock.advance_wall(Duration::from_secs(601));
        assert!(
            p.submit(nonce_request(ada, channel, "1")).await.replayed,
            "a step of the clock expires nothing"
        );
        p.clock.advance(Duration::from_secs(601));
        eventually("the process has its lease again", async || {
            let change = ChannelFields { rate_limit_per_user: Some(0), ..ChannelFields::default() };
            p.as_user(ada, Command::UpdateChannel { channel, change }).await.is_ok()
        })
        .await;
    }
    assert_eq!(history(&p, guild, channel).await, sent);
    // Slow mode would reject a new message, but a retry returns the original.
    let bob = p.user("bob").await;
    p.join(guild, bob).await;
    let change = ChannelFields { rate_limit_per_user: Some(60), ..ChannelFields::default() };
    p.as_user(ada, Command::UpdateChannel { channel, change }).await.unwrap();
    let first = p.submit(nonce_request(bob, channel, "1")).await;
    let retry = p.submit(nonce_request(bob, channel, "1")).await;
    assert_eq!((retry.replayed, id(&body(&first))), (true, id(&body(&retry))));
    let error = p.client.submit(nonce_request(bob, channel, "2")).await.unwrap_err();
    assert_eq!(error.code(), 20016);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_command_is_idempotent_with_same_response() {
    let p = Process::standalone(1).await;
    let ada = p.user("ada").await;
    let create = command_request(Some(ada), Command::CreateGuild { name: "engines".to_owned(), owner: None });
    let first = p.submit(create.clone()).await;
    let retry = p.submit(create).await;
    assert_eq!((body(&first), true), (body(&retry), retry.replayed));
    let guild = id(&body(&first));
    let role = command_request(Some(ada), Command::CreateRole { guild, role: Default::default() });
    let first = p.submit(role.clone()).await;
    let retry = p.submit(role).await;
    assert_eq!((body(&first), true), (body(&retry), retry.replayed));
    assert_eq!(p.storage.guild(guild).await.unwrap().unwrap().0.roles.len(), 2);
    let create = command_request(
        None,
        Command::CreateUser { username: "bob".to_owned(), global_name: None, bot: true },
    );
    let first = body(&p.submit(create.clone()).await);
    let retry = body(&p.submit(create).await);
    assert_eq!(first["user"], retry["user"]);
    // The first token may never have reached the client; only the latest works.
    let token = retry["token"].as_str().unwrap();
    assert!(p.storage.user_of_token(token).await.unwrap().is_some());
    assert!(p.storage.user_of_token(first["token"].as_str().unwrap()).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panicked_guild_restarts_quickly_without_affecting_others() {
    let p = Process::standalone(1).await;
    let ada = p.user("ada").await;
    let (_, faulty) = p.guild(ada, "panic-now").await;
    let (_, healthy) = p.guild(ada, "engines").await;
    p.send(ada, faulty, "well so far").await.unwrap();
    let (client, stop) = (p.client.clone(), Arc::new(AtomicBool::new(false)));
    let (stopping, mut others) = (stop.clone(), JoinSet::new());
    others.spawn(async move {
        let mut count = 0;
        while !stopping.load(Ordering::Relaxed) {
            client.submit(command_request(Some(ada), message(healthy, "all is well"))).await.unwrap();
            count += 1;
        }
        count
    });
    let (mut recovery_time, mut send_time) = (Duration::MAX, Duration::MAX);
    let mut rounds = 0;
    // The best round counts, since a stall can delay any one. The poison message panics the actor three times,
    // 30 ms apart, before it fails.
    eventually("the actor is back within a second", async || {
        rounds += 1;
        let poison = p.client.submit(command_request(Some(ada), message(faulty, "panic")));
        let (poisoned, back) = tokio::join!(poison, async {
            // Sent just after the poison message, and retried until the actor is back.
            tokio::time::sleep(Duration::from_millis(5)).await;
            let start = Instant::now();
            p.send(ada, faulty, "back?").await.unwrap();
            start.elapsed()
        });
        assert_eq!(poisoned.unwrap_err(), ApiError::OutcomeUnknown);
        recovery_time = recovery_time.min(back);
        let start = Instant::now();
        p.send(ada, faulty, "back").await.unwrap();
        send_time = send_time.min(start.elapsed());
        rounds >= 5 && recovery_time.max(send_time) < Duration::from_secs(1)
    })
    .await;
    stop.store(true, Ordering::Relaxed);
    assert!(others.join_all().await[0] > 5);
    assert!(p.host.metrics.encode().contains(&format!("owner_actor_panics_total {}", 3 * rounds)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_after_kill_fences_the_old_owner() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let second = Process::start(data.path()).await;
    settle(&[&first, &second]).await;
    let (guild, channel) = first.own_guild(ada).await;
    assert!(second.client.has_owner());
    let local = first.send(ada, channel, "here").await.unwrap();
    // Forwarded over the network to the same owner.
    let remote = second.send(ada, channel, "there").await.unwrap();
    let term = first.client.ownership().view().term(Range::of(hk_guild(guild))).cloned().unwrap();
    let store = first.storage.clone();
    drop(first);
    // The lease expires and is taken within this request's timeout.
    let after = second.send(ada, channel, "after").await.unwrap();
    assert!(second.owns(hk_guild(guild)));
    assert_eq!(history(&second, guild, channel).await, [local, remote, after]);
    // A delayed write from the first owner is fenced.
    let owned = Some(term.fence(0));
    let stale = Batch { hk: hk_guild(guild), key: None, owned, ops: Vec::new(), tell: Vec::new() };
    let deadline = Deadline::after(second.host.clock.now(), TIMEOUT);
    let written = store.write(stale, deadline).await;
    assert!(matches!(written, WriteOutcome::Rejected(RejectReason::Fenced { .. })), "{written:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fenced_owner_begins_a_new_term() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    settle(&[&first, &second]).await;
    let (guild, channel) = first.own_guild(ada).await;
    first.send(ada, channel, "before").await.unwrap();
    let range = Range::of(hk_guild(guild));
    let term = first.client.ownership().view().term(range).cloned().unwrap();
    // A claim by an earlier owner arrives late.
    first.storage.claim(&term.fence(0).scope).await.unwrap();
    // No message is lost or duplicated, whichever process ends up as the owner.
    let mut sending = JoinSet::new();
    for (n, client) in [&first.client, &second.client].into_iter().cycle().take(20).cloned().enumerate() {
        let request = command_request(Some(ada), message(channel, &format!("{n}")));
        sending.spawn(async move { client.submit(request).await.map(|response| id(&body(&response))) });
    }
    let sent = sending.join_all().await.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    let stored = history(&first, guild, channel).await;
    assert_eq!(stored.len(), 21);
    assert!(sent.iter().all(|id| stored.contains(id)));
    assert!(term.has_ended());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_lease_is_acquired_without_expiring() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    settle(&[&first, &second]).await;
    let (guild, channel) = first.own_guild(ada).await;
    first.client.release().await;
    // The lease is gone, so there is no expiry to wait for.
    assert!(first.client.ownership().view().own().is_none());
    settle(&[&second]).await;
    // While draining, it forwards to the new owner.
    first.send(ada, channel, "drained").await.unwrap();
    assert!(!first.owns(hk_guild(guild)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_is_ordered_and_complete_across_failover() {
    let data = tempdir().unwrap();
    let first = Process::start_with(data.path(), 3, Limits::default()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    let mut sent = Vec::new();
    for n in 0..10 {
        sent.push(first.send(ada, channel, &format!("{n}")).await.unwrap());
    }
    let second = Process::start_with(data.path(), 3, Limits::default()).await;
    let third = Process::start_with(data.path(), 3, Limits::default()).await;
    // Subscribe from the middle and from the start.
    let (state, at) = second.storage.guild(guild).await.unwrap().unwrap();
    assert_eq!(state.channels[&channel].last_message_id, sent.last().copied());
    let shard = second.storage.shard_of_guild(guild) as usize;
    let mut from = vec![seawall_store::Position(0); 3];
    from[shard] = at;
    let mut from_middle = second.client.subscribe("late".to_owned(), from);
    let mut from_start = third.subscribe("whole");
    let mut sent_later = Vec::new();
    for n in 10..20 {
        sent_later.push(second.send(ada, channel, &format!("{n}")).await.unwrap());
    }
    assert_eq!(recv_messages(&mut from_middle, 10).await, sent_later);
    drop(first);
    for n in 20..30 {
        sent_later.push(third.send(ada, channel, &format!("{n}")).await.unwrap());
    }
    assert_eq!(recv_messages(&mut from_middle, 10).await, sent_later[10..]);
    assert_eq!(recv_messages(&mut from_start, 30).await, [sent, sent_later].concat());
}

/// Identify waits for the feed to reach the latest commit, which may be a session record without an event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feed_advances_past_commits_without_events() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let q = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    let message_id = p.send(ada, channel, "before").await.unwrap();
    let mut local = p.subscribe("near");
    let mut remote = q.subscribe("far");
    for subscriber in [&mut local, &mut remote] {
        assert_eq!(recv_messages(subscriber, 1).await, [message_id]);
    }
    for n in 0..3 {
        let record = crate::storage_sessions::record(&format!("{n:032x}"), "here", 0);
        p.storage.session_put(&record).await.unwrap();
        let newest = p.storage.position(0).await.unwrap();
        for subscriber in [&mut local, &mut remote] {
            let reached =
                async { while subscriber.next().await.position().is_none_or(|(_, at)| at < newest) {} };
            tokio::time::timeout(TIMEOUT, reached).await.expect("the feed never reached the position");
        }
    }
    let message_id = p.send(ada, channel, "after").await.unwrap();
    for subscriber in [&mut local, &mut remote] {
        assert_eq!(recv_messages(subscriber, 1).await, [message_id]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn typing_and_presence_reach_all_processes_without_persisting() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    settle(&[&first, &second]).await;
    let mut ada = first.user("ada").await;
    while !first.owns(hk_user(ada)) {
        ada = first.user(&ada.to_string()).await;
    }
    let (_, channel) = first.guild(ada, "engines").await;
    let presence_update = |status: &str| Command::Presence {
        gateway: "second".to_owned(),
        session: "s".to_owned(),
        status: status.to_owned(),
        activities: Vec::new(),
    };
    let mut local = first.subscribe("first");
    let mut remote = second.subscribe("second");
    for feed in [&mut local, &mut remote] {
        until_linked(feed, 1).await;
    }
    second.as_user(ada, presence_update("idle")).await.unwrap();
    second.as_user(ada, Command::Typing { channel }).await.unwrap();
    for feed in [&mut local, &mut remote] {
        let (mut typing, mut presence) = (false, false);
        while !(typing && presence) {
            match recv(feed).await {
                FeedItem::Ephemeral(event) => typing = event.t.name() == "TYPING_START",
                FeedItem::Presence(p) => presence = (p.user, p.status.as_str()) == (ada, "idle"),
                _ => {}
            }
        }
    }
    // A later subscriber gets the presence but not the typing event.
    let mut later = first.subscribe("later");
    loop {
        match recv(&mut later).await {
            FeedItem::Presence(p) if p.user == ada => break,
            FeedItem::Ephemeral(event) => panic!("{event:?}"),
            _ => {}
        }
    }
    // A gateway's presences expire ten seconds after it disappears.
    let start = Instant::now();
    drop(remote);
    drop(second);
    loop {
        if let FeedItem::Presence(p) = recv(&mut local).await
            && p.status == "offline"
        {
            break;
        }
    }
    assert!(start.elapsed() >= Duration::from_secs(9), "{:?}", start.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_subscriber_loses_only_ephemeral_events() {
    let (p, ada, _, channel) = Process::with_guild(1).await;
    let mut slow = p.subscribe("slow");
    until_linked(&mut slow, 0).await;
    let mut sent = Vec::new();
    for n in 0..1500 {
        // Overflow the subscriber's queue with typing events.
        for _ in 0..3 {
            p.as_user(ada, Command::Typing { channel }).await.unwrap();
        }
        if n % 10 == 0 {
            sent.push(p.send(ada, channel, &format!("{n}")).await.unwrap());
        }
    }
    let (mut received, mut typings) = (Vec::new(), 0);
    while received.len() < sent.len() {
        match recv(&mut slow).await {
            FeedItem::Durable { event, .. } if event.t.name() == "MESSAGE_CREATE" => {
                received.push(id(&serde_json::from_str(event.d.get()).unwrap()));
            }
            FeedItem::Ephemeral(_) => typings += 1,
            _ => {}
        }
    }
    assert_eq!(received, sent);
    assert!(typings < 4500, "{typings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_routes_require_the_lease_key() {
    let p = Process::standalone(1).await;
    let member = p.client.ownership().view().own().cloned().unwrap();
    let authorized = format!("Authorization: Bearer {}\r\n", member.key());
    for (method, path, headers, body, status) in [
        ("GET", "/-/owner/news?gateway=x&from=0", "", "", 401),
        ("GET", "/-/owner/news?gateway=x&from=0", "Authorization: Bearer 00\r\n", "", 401),
        ("POST", "/-/owner/submit", "", "{}", 401),
        ("POST", "/-/owner/submit", &authorized, "{}", 400),
        ("POST", "/-/owner/interest?gateway=x", "", "", 401),
        ("POST", "/-/owner/interest?gateway=x", &authorized, "too short for a bitmap", 400),
        ("GET", "/-/owner/news?gateway=x&from=a", &authorized, "", 400),
        // Positions of other shards, or of another history.
        ("GET", "/-/owner/news?gateway=x&from=0,0", &authorized, "", 409),
        ("GET", "/-/owner/news?gateway=x&from=0&topology=00", &authorized, "", 409),
    ] {
        let response = request(member.addr(0).unwrap(), method, path, headers, body.as_bytes()).await;
        assert_eq!(response.status, status, "{method} {path} {headers}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_under_load_neither_loses_nor_duplicates() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Arc::new(Process::start(data.path()).await);
    let ada = first.user("ada").await;
    let (_, channel) = first.guild(ada, "engines").await;
    let (_, elsewhere) = first.guild(ada, "looms").await;
    let mut sending = JoinSet::new();
    for sender in 0..20 {
        let second = second.clone();
        let channel = if sender % 2 == 0 { channel } else { elsewhere };
        sending.spawn(async move {
            let mut sent = Vec::new();
            for n in 0..40 {
                sent.push(second.send(ada, channel, &format!("{sender}/{n}")).await.unwrap());
            }
            sent
        });
    }
    let mut feed = second.subscribe("g");
    tokio::time::sleep(Duration::from_millis(100)).await;
    drop(first);
    let mut sent = sending.join_all().await.concat();
    let received = recv_messages(&mut feed, sent.len()).await;
    let mut all = received.clone();
    all.sort_unstable();
    sent.sort_unstable();
    assert_eq!(all, sent);
    // Every message is stored once, and each guild's messages are published in id order.
    let mut texts = std::collections::HashSet::new();
    for (channel_id, guild) in [(channel, 0), (elsewhere, 1)] {
        let location = second.storage.channel_location(channel_id).await.unwrap().unwrap();
        let mut after = Id(0);
        loop {
            let page =
                second.storage.messages(location, channel_id, Page::After(after), 100, ada).await.unwrap();
            let Some(newest) = page.first() else { break };
            after = newest.id;
            texts.extend(page.into_iter().map(|m| (guild, m.content)));
        }
    }
    assert_eq!(texts.len(), 800);
    let in_guild = ChannelLocation::Guild;
    for guild in second.storage.guilds_of(ada).await.unwrap() {
        let was_sent = |id: &&Id| sent.contains(id);
        let page = second.storage.messages(in_guild(guild), channel, Page::Newest, 100, ada).await.unwrap();
        let ids = page.iter().rev().map(|m| m.id).collect::<Vec<_>>();
        let published =
            received.iter().filter(was_sent).filter(|id| ids.contains(id)).copied().collect::<Vec<_>>();
        assert_eq!(published, ids);
    }
}

/// Runs a raw statement to inject a fault. It is rolled back if it shares a transaction with a write that fails.
async fn inject_fault(p: &Process, sql: &'static Sql) {
    eventually(sql.name, async || {
        let ops = vec![Op { sql, args: Vec::new(), expect: Expect::Any }];
        let batch = Batch { hk: 0, key: None, owned: None, ops, tell: Vec::new() };
        let result = p.storage.write(batch, Deadline::after(p.host.clock.now(), TIMEOUT)).await;
        assert!(!matches!(result, WriteOutcome::Rejected(_)), "{result:?}");
        matches!(result, WriteOutcome::Committed { .. })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_write_outcome_is_retried_until_resolved() {
    // Every batch with an idempotency key now fails mid-transaction.
    const BREAK: Sql = Sql { name: "break", text: "ALTER TABLE sw_idem RENAME COLUMN answer TO lost" };
    const REPAIR: Sql = Sql { name: "mend", text: "ALTER TABLE sw_idem RENAME COLUMN lost TO answer" };
    let (p, ada, guild, channel) = Process::with_guild(1).await;
    inject_fault(&p, &BREAK).await;
    for command in [message(channel, "short"), Command::DeleteGuild { guild }] {
        // A stall can use up the timeout before the write starts.
        let mut error = ApiError::Overloaded;
        eventually("a write starts in time", async || {
            let short = CommandRequest { timeout_ms: 300, ..command_request(Some(ada), command.clone()) };
            error = p.client.submit(short).await.unwrap_err();
            error != ApiError::Overloaded
        })
        .await;
        assert_eq!(error, ApiError::OutcomeUnknown);
    }
    let role = Command::CreateRole { guild, role: Default::default() };
    let (sent, role, ()) = tokio::join!(p.send(ada, channel, "long"), p.as_user(ada, role), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        inject_fault(&p, &REPAIR).await;
    });
    assert_eq!(history(&p, guild, channel).await, [sent.unwrap()]);
    assert!(!role.unwrap().replayed);
    assert_eq!(p.storage.guild(guild).await.unwrap().unwrap().0.roles.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriber_behind_retention_receives_a_gap() {
    let (p, ada, _, channel) = Process::with_guild(1).await;
    p.send(ada, channel, "long ago").await.unwrap();
    p.clock.advance_wall(Duration::from_secs(600));
    let mut gap = None;
    eventually("the old changes are deleted", async || {
        let mut feed = p.subscribe("late");
        p.send(ada, channel, "now").await.unwrap();
        if let FeedItem::Gap { shard: 0, resume_at } = recv_durable(&mut feed).await {
            gap = Some((feed, resume_at));
        }
        gap.is_some()
    })
    .await;
    let (mut feed, resume_at) = gap.unwrap();
    let FeedItem::Durable { at, .. } = recv_durable(&mut feed).await else {
        panic!("expected a durable event")
    };
    assert!(at > resume_at);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejoining_immediately_keeps_the_guild_lookup_row() {
    let p = Process::standalone(3).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, _) = p.guild(ada, "engines").await;
    for _ in 0..10 {
        p.join(guild, bob).await;
        assert_eq!(p.storage.guilds_of(bob).await.unwrap(), [guild]);
        p.as_user(bob, Command::RemoveMember { guild, user: bob }).await.unwrap();
        assert_eq!(p.storage.guilds_of(bob).await.unwrap(), []);
    }
    // A delayed retry does not undo later commands.
    p.join(guild, bob).await;
    let leave = command_request(Some(bob), Command::RemoveMember { guild, user: bob });
    p.submit(leave.clone()).await;
    p.join(guild, bob).await;
    assert!(p.submit(leave).await.replayed);
    assert_eq!(p.storage.guilds_of(bob).await.unwrap(), [guild]);
}

fn create_user(name: &str) -> Command {
    Command::CreateUser { username: name.to_owned(), global_name: None, bot: false }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_username_claims_have_one_winner() {
    let p = Process::standalone(3).await;
    let ada = p.user("ada").await;
    for round in 0..40 {
        let name = format!("name{round}");
        let rename = Command::UpdateUser {
            avatar: Patch::Keep,
            username: Some(name.clone()),
            global_name: Patch::Keep,
        };
        let (created, renamed) = tokio::join!(p.as_operator(create_user(&name)), p.as_user(ada, rename));
        let outcome = (created.map(|_| ()), renamed.map(|_| ()));
        assert!(outcome.0.is_ok() != outcome.1.is_ok(), "{name}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_cannot_reclaim_a_taken_over_username() {
    const SAVE_RESPONSE: Sql = Sql { name: "keep an answer", text: "SELECT CAST($1 AS TEXT)" };
    let p = Process::standalone(1).await;
    let first = command_request(None, create_user("eve"));
    // Simulate a first attempt that claimed the name but never created the user.
    let (hk, orphan) = (hk_name("eve"), Id(77));
    let save_response =
        Op { sql: &SAVE_RESPONSE, args: vec![json!(orphan).to_string().into()], expect: Expect::Rows(1) };
    let claim = Batch {
        hk,
        key: Some(idempotency_key(hk, first.key, b"claim a name")),
        owned: None,
        ops: vec![ops::name_claim("eve", orphan), save_response],
        tell: Vec::new(),
    };
    let deadline = Deadline::after(p.host.clock.now(), TIMEOUT);
    assert!(matches!(p.storage.write(claim, deadline).await, WriteOutcome::Committed { .. }));
    let second = p.user("eve").await;
    assert_eq!(p.client.submit(first).await.unwrap_err().code(), 50035);
    assert_eq!(p.storage.user_named("eve").await.unwrap(), Some(second));
    assert!(p.storage.user(orphan).await.unwrap().is_none());
}
