//! Tests of several owners on one store: moves, operations that span owners, and ephemeral events.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use seawall_chat::command::{Command, Patch};
use seawall_chat::id::Id;
use seawall_chat::owner::limits::Limits;
use seawall_chat::owner::{FeedItem, Interest, Subscription};
use seawall_chat::storage::{ChannelLocation, Page, hk_user};
use seawall_policy::Clock;
use seawall_store::Position;
use seawall_testkit::http::{encode, request};
use seawall_testkit::wait::{HANG, eventually};
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::owner_support::{Process, command_request, id, message, recv, settle, until_linked};

async fn start<const N: usize>(data: &Path) -> [Process; N] {
    let mut processes = Vec::new();
    for _ in 0..N {
        processes.push(Process::start_with(data, 2, Limits::default()).await);
    }
    settle(&Vec::from_iter(&processes)).await;
    processes.try_into().ok().unwrap()
}

fn commands(process: &Process) -> u64 {
    let page = process.host.metrics.encode();
    page.lines()
        .find_map(|line| line.strip_prefix("seawall_chat_owner_commands_total ")?.parse().ok())
        .unwrap()
}

fn rename(name: &str) -> Command {
    Command::UpdateUser { avatar: Patch::Keep, username: Some(name.to_owned()), global_name: Patch::Keep }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_run_on_the_guilds_owner_and_ids_increase_when_it_changes() {
    let data = tempdir().unwrap();
    let [a, b] = start(data.path()).await;
    let ada = a.user("ada").await;
    let (_, channel) = a.own_guild(ada).await;
    // Within the tolerance, so that it is not corrected.
    a.clock.advance_wall(Duration::from_secs(3));
    let (before, mut sent) = (commands(&a), Vec::new());
    for _ in 0..5 {
        sent.push(b.send(ada, channel, "by a fast clock").await.unwrap());
    }
    assert!(commands(&a) >= before + 5);
    a.client.release().await;
    sent.push(a.send(ada, channel, "by a slow clock").await.unwrap());
    assert!(sent.is_sorted_by(|a, b| a < b), "{sent:?}");
    let worker = |id: Id| id.0 >> 12 & 1023;
    assert_ne!(worker(sent[0]), worker(sent[5]));
}

const DAY: Duration = Duration::from_secs(86_400);

/// By how many days, rounded, the time in `id` is ahead of the clock of `process`.
fn days_ahead(id: Id, process: &Process) -> i64 {
    ((id.time().0 - process.clock.wall().0) as f64 / DAY.as_millis() as f64).round() as i64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_whose_clock_steps_takes_the_time_of_the_others() {
    let data = tempdir().unwrap();
    let [a, b, _c] = start(data.path()).await;
    let ada = a.user("ada").await;
    let (_, channel) = a.own_guild(ada).await;

    a.clock.advance_wall(DAY);
    assert_eq!(days_ahead(b.send(ada, channel, "ahead").await.unwrap(), &b), 0);
    a.clock.rewind_wall(2 * DAY);
    assert_eq!(days_ahead(a.own_guild(ada).await.0, &b), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn id_from_the_future_stays_in_its_guild_also_after_a_restart() {
    let data = tempdir().unwrap();
    let mut process = Process::start(data.path()).await;
    let ada = process.user("ada").await;
    let (_, affected) = process.guild(ada, "affected").await;
    let (_, other) = process.guild(ada, "other").await;
    process.clock.advance_wall(DAY);
    let mut newest = process.send(ada, affected, "tomorrow").await.unwrap();
    process.clock.rewind_wall(DAY);
    assert_eq!(days_ahead(newest, &process), 1);

    for _ in 0..2 {
        let next = process.send(ada, affected, "later").await.unwrap();
        assert!(next > std::mem::replace(&mut newest, next));
        assert_eq!(days_ahead(process.send(ada, other, "today").await.unwrap(), &process), 0);
        process.client.release().await;
        process = Process::start(data.path()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_stay_above_that_of_a_deleted_message_from_the_future() {
    let data = tempdir().unwrap();
    let process = Process::start(data.path()).await;
    let ada = process.user("ada").await;
    let (_, channel) = process.guild(ada, "affected").await;
    let older = process.send(ada, channel, "today").await.unwrap();
    process.clock.advance_wall(DAY);
    let newest = process.send(ada, channel, "tomorrow").await.unwrap();
    process.clock.rewind_wall(DAY);
    for message in [newest, older] {
        process.ok(ada, Command::DeleteMessage { channel, message }).await;
    }

    process.client.release().await;
    let restarted = Process::start(data.path()).await;
    assert!(restarted.send(ada, channel, "later").await.unwrap() > newest);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn profiles_and_erasures_reach_the_guilds_of_all_owners() {
    let data = tempdir().unwrap();
    let processes @ [a, b, _] = &start(data.path()).await;
    let (ada, mut bob) = (a.user("ada").await, b.user("bob").await);
    // The jobs must be woken from another process, or they would wait for a minute.
    while processes.iter().any(|p| p.client.is_owner() && p.owns(hk_user(bob))) {
        bob = a.user(&bob.to_string()).await;
    }
    let mut guilds = Vec::new();
    for process in processes {
        let (guild, channel) = process.own_guild(ada).await;
        a.join(guild, bob).await;
        b.send(bob, channel, "hello").await.unwrap();
        guilds.push((guild, channel));
    }
    let direct = id(&a.ok(ada, Command::OpenDirect { recipient: bob }).await);
    assert_eq!(id(&b.ok(bob, Command::OpenDirect { recipient: ada }).await), direct);

    a.ok(bob, rename("robert")).await;
    for (guild, _) in &guilds {
        assert_eq!(a.storage.guild(*guild).await.unwrap().unwrap().0.members[&bob].user.username, "robert");
    }
    let recipients = a.storage.direct(direct).await.unwrap().unwrap().recipients;
    assert!(recipients.iter().any(|user| user.username == "robert"));

    b.ok(bob, Command::DeleteUser { user: bob, transfer_guilds: false }).await;
    let is_erased = async || a.storage.deletion(bob).await.unwrap().unwrap().finished_at.is_some();
    eventually("the account is erased", is_erased).await;
    for (guild, channel) in guilds {
        assert!(!a.storage.guild(guild).await.unwrap().unwrap().0.members.contains_key(&bob));
        let history = a.storage.messages(ChannelLocation::Guild(guild), channel, Page::Newest, 10, ada).await;
        assert!(history.unwrap().is_empty());
    }

    // The DM goes with the last of its users.
    assert!(a.storage.direct(direct).await.unwrap().is_some());
    b.as_operator(Command::DeleteUser { user: ada, transfer_guilds: true }).await.unwrap();
    eventually("the DM is deleted", async || a.storage.direct(direct).await.unwrap().is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn username_claims_through_different_processes_have_one_winner() {
    let data = tempdir().unwrap();
    let [a, b, c] = start(data.path()).await;
    let ada = a.user("ada").await;
    for round in 0..20 {
        let name = format!("name{round}");
        let create = |username: String| Command::CreateUser { username, global_name: None, bot: false };
        let results = tokio::join!(
            a.as_operator(create(name.clone())),
            b.as_operator(create(name.to_uppercase())),
            c.as_user(ada, rename(&name))
        );
        let codes = <[_; 3]>::from(results).into_iter().filter_map(|result| Some(result.err()?.code()));
        assert_eq!(Vec::from_iter(codes), [50035; 2], "{name}");
    }
}

/// The guild of the next typing event, or the user and status of the next presence.
async fn next_ephemeral(feed: &mut Subscription) -> (Id, String) {
    loop {
        match recv(feed).await {
            FeedItem::Ephemeral(event) => return (event.to.guild().unwrap(), "typing".to_owned()),
            FeedItem::Presence(presence) => return (presence.user, presence.status),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn typing_and_presence_go_only_to_gateways_with_an_interest() {
    let data = tempdir().unwrap();
    let [a, b] = start(data.path()).await;
    let mut ada = a.user("ada").await;
    while !a.owns(hk_user(ada)) {
        ada = a.user(&ada.to_string()).await;
    }
    let ((wanted, wanted_channel), (_, other_channel)) = (a.own_guild(ada).await, a.own_guild(ada).await);
    let interest = Arc::new(Interest::none());
    interest.add([wanted]);
    let mut feed =
        b.client.subscribe_to(interest.clone(), Box::new(|_| true), "b".to_owned(), vec![Position(0); 2]);
    until_linked(&mut feed, 1).await;
    let (mut on_owner, status) = (a.subscribe("a"), "idle".to_owned());
    let (gateway, session) = ("a".to_owned(), "s".to_owned());
    a.ok(ada, Command::Presence { gateway, session, status, activities: Vec::new() }).await;
    assert_eq!(next_ephemeral(&mut on_owner).await, (ada, "idle".to_owned()));
    for channel in [other_channel, wanted_channel] {
        a.ok(ada, Command::Typing { channel }).await;
    }
    assert_eq!(next_ephemeral(&mut feed).await, (wanted, "typing".to_owned()));

    interest.add([ada]);
    assert_eq!(next_ephemeral(&mut feed).await, (ada, "idle".to_owned()));
    interest.expire();
    interest.expire();
    assert_eq!(next_ephemeral(&mut feed).await, (ada, "offline".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_serves_a_process_of_a_release_without_ranges() {
    let data = tempdir().unwrap();
    let [a, b] = start(data.path()).await;
    let ada = a.user("ada").await;
    let (_, channel) = b.own_guild(ada).await;
    let member = a.client.ownership().view().own().cloned().unwrap();
    let (addr, key) = (member.addr(0).unwrap(), format!("Authorization: Bearer {}\r\n", member.key()));
    let ask = json!({ "ask": command_request(Some(ada), message(channel, "old")), "is_retry": false });
    let response = request(addr, "POST", "/-/owner/submit", &key, ask.to_string().as_bytes()).await;
    assert_eq!(response.json()["done"]["body"]["content"], "old");

    let mut stream = TcpStream::connect(addr).await.unwrap();
    stream.write_all(&encode("GET", "/-/owner/news?gateway=old&from=0,0", &key, b"")).await.unwrap();
    let (mut lines, mut items) = (BufReader::new(stream).lines(), Vec::<Value>::new());
    while items.last().is_none_or(|item| item["durable"]["event"]["t"] != "MESSAGE_CREATE") {
        let line = tokio::time::timeout(HANG, lines.next_line()).await.unwrap().unwrap().unwrap();
        items.extend(serde_json::from_str(&line).ok().filter(Value::is_object));
    }
    assert!(items[0]["owner"]["epoch"].is_u64());
    assert!(
        items[1..].iter().all(|item| item["durable"].is_object() || item["passed"].is_object()),
        "{items:?}"
    );
}
