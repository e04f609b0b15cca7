//! Messages and their owner: order, repetition, panics, and owners that follow each other.

use std::sync::Arc;
use std::time::Duration;

use seawall_chat::command::{Ask, ChannelFields, Command, MessageFields, Patch};
use seawall_chat::id::Id;
use seawall_chat::owner::News;
use seawall_chat::owner::limits::Limits;
use seawall_chat::refusal::Refusal;
use seawall_chat::storage::{Home, Lease, Page, hk_guild, hk_name, idem, nonce_key, ops};
use seawall_cluster::lease::TTL;
use seawall_policy::Wall;
use seawall_policy::deadline::Deadline;
use seawall_store::{Batch, Epoch, Expect, Op, Owned, Sql, Why, Written};
use seawall_testkit::http::request;
use serde_json::json;
use tempfile::tempdir;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::owner::{PATIENCE, Process, ask, body, hear, hear_messages, id, message};

/// A message whose author says "this one, and only once".
fn once(author: Id, channel: Id, nonce: &str) -> Ask {
    let message =
        MessageFields { content: "once".to_owned(), nonce: Some(json!(nonce)), ..MessageFields::default() };
    let command = Command::CreateMessage { channel, message };
    Ask { key: nonce_key(channel, author, nonce), ..ask(Some(author), command) }
}

async fn history(p: &Process, guild: Id, channel: Id) -> Vec<Id> {
    let page = p.storage.messages(Home::Guild(guild), channel, Page::Newest, 100, Id(0)).await.unwrap();
    page.into_iter().rev().map(|m| m.id).collect()
}

async fn until_owner(p: &Process) {
    let begun = Instant::now();
    while !p.client.is_owner() {
        assert!(begun.elapsed() < PATIENCE, "never the owner");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_answered_kept_and_told() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (guild, channel) = p.guild(ada, "engines").await;
    let said = p.say(ada, channel, "hello").await.unwrap();
    assert_eq!(history(&p, guild, channel).await, [said]);
    assert_eq!(hear_messages(&mut p.listen("g"), 1).await, [said]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_sends_at_once_are_committed_in_the_order_of_their_ids() {
    let data = tempdir().unwrap();
    let p = Arc::new(Process::start(data.path()).await);
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    let mut sending = JoinSet::new();
    for n in 0..1000 {
        let p = p.clone();
        sending.spawn(async move { p.say(ada, channel, &format!("number {n}")).await.unwrap() });
    }
    let mut answered = sending.join_all().await;
    let told = hear_messages(&mut p.listen("g"), 1000).await;
    assert!(told.is_sorted(), "not in order");
    answered.sort_unstable();
    assert_eq!(told, answered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nonce_makes_one_message_however_often_it_is_sent() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (guild, channel) = p.guild(ada, "engines").await;
    let mut sending = JoinSet::new();
    for _ in 0..20 {
        let (client, ask) = (p.client.clone(), once(ada, channel, "n"));
        sending.spawn(async move { client.submit(ask).await.unwrap() });
    }
    let all = sending.join_all().await;
    assert_eq!(all.iter().filter(|done| !done.again).count(), 1);
    let ids = all.iter().map(|done| id(&body(done))).collect::<Vec<_>>();
    let later = p.client.submit(once(ada, channel, "n")).await.unwrap();
    assert!(later.again);
    assert_eq!(body(&later)["nonce"], "n");
    assert!(ids.iter().all(|i| *i == id(&body(&later))), "{ids:?}");
    assert_eq!(history(&p, guild, channel).await.len(), 1);
    // Another's nonce, and another nonce, are other messages.
    p.client.submit(once(ada, channel, "m")).await.unwrap();
    assert_eq!(history(&p, guild, channel).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nonce_is_known_to_the_next_owner_even_where_it_would_refuse() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    let said = id(&body(&first.client.submit(once(ada, channel, "n")).await.unwrap()));
    let second = Process::start(data.path()).await;
    drop(first);
    let again = second.client.submit(once(ada, channel, "n")).await.unwrap();
    assert_eq!((id(&body(&again)), again.again), (said, true));
    // Gone from the guild since: the message was still sent, and the one who asks again hears so.
    let bob = second.user("bob").await;
    second.join(guild, bob).await;
    let said = id(&body(&second.client.submit(once(bob, channel, "n")).await.unwrap()));
    second.operate(Command::RemoveMember { guild, user: bob }).await.unwrap();
    let again = second.client.submit(once(bob, channel, "n")).await.unwrap();
    assert_eq!((id(&body(&again)), again.again), (said, true));
    assert_eq!(second.say(bob, channel, "hello?").await, Err(Refusal::UnknownChannel));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_ten_minutes_a_nonce_means_another_message() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (guild, channel) = p.guild(ada, "engines").await;
    let mut said = Vec::new();
    for _ in 0..3 {
        let first = p.client.submit(once(ada, channel, "1")).await.unwrap();
        let again = p.client.submit(once(ada, channel, "1")).await.unwrap();
        assert_eq!((first.again, again.again, id(&body(&first))), (false, true, id(&body(&again))));
        said.push(id(&body(&first)));
        p.clock.advance_wall(Duration::from_secs(601));
    }
    assert_eq!(history(&p, guild, channel).await, said);
    // Too soon for another message, and the one that was sent is the answer.
    let bob = p.user("bob").await;
    p.join(guild, bob).await;
    let change = ChannelFields { rate_limit_per_user: Some(60), ..ChannelFields::default() };
    p.act(ada, Command::UpdateChannel { channel, change }).await.unwrap();
    let first = p.client.submit(once(bob, channel, "1")).await.unwrap();
    let again = p.client.submit(once(bob, channel, "1")).await.unwrap();
    assert_eq!((again.again, id(&body(&first))), (true, id(&body(&again))));
    let soon = p.client.submit(once(bob, channel, "2")).await.unwrap_err();
    assert_eq!(soon.code(), 20016);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_command_does_nothing_twice_and_answers_the_same() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let make = ask(Some(ada), Command::CreateGuild { name: "engines".to_owned(), owner: None });
    let first = p.client.submit(make.clone()).await.unwrap();
    let again = p.client.submit(make).await.unwrap();
    assert_eq!((body(&first), true), (body(&again), again.again));
    let guild = id(&body(&first));
    let role = ask(Some(ada), Command::CreateRole { guild, role: Default::default() });
    let first = p.client.submit(role.clone()).await.unwrap();
    let again = p.client.submit(role).await.unwrap();
    assert_eq!((body(&first), true), (body(&again), again.again));
    assert_eq!(p.storage.guild(guild).await.unwrap().unwrap().0.roles.len(), 2);
    let make = ask(None, Command::CreateUser { username: "bob".to_owned(), global_name: None, bot: true });
    let first = body(&p.client.submit(make.clone()).await.unwrap());
    let again = body(&p.client.submit(make).await.unwrap());
    assert_eq!(first["user"], again["user"]);
    // The first token was perhaps never seen; the one shown last works.
    let token = again["token"].as_str().unwrap();
    assert!(p.storage.user_of_token(token).await.unwrap().is_some());
    assert!(p.storage.user_of_token(first["token"].as_str().unwrap()).await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guild_that_panics_is_back_at_once_and_nobody_else_notices() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (_, ill) = p.guild(ada, "panic-now").await;
    let (_, well) = p.guild(ada, "engines").await;
    p.say(ada, ill, "well so far").await.unwrap();
    let (client, stop) = (p.client.clone(), Arc::new(std::sync::atomic::AtomicBool::new(false)));
    let (stopping, mut others) = (stop.clone(), JoinSet::new());
    others.spawn(async move {
        let mut said = 0;
        while !stopping.load(std::sync::atomic::Ordering::Relaxed) {
            client.submit(ask(Some(ada), message(well, "all is well"))).await.unwrap();
            said += 1;
        }
        said
    });
    let (mut killed_thrice, mut at_once) = (Duration::MAX, Duration::MAX);
    for _ in 0..5 {
        let poison = p.client.submit(ask(Some(ada), message(ill, "panic")));
        let (poisoned, back) = tokio::join!(poison, async {
            // Just behind what kills it, and again and again until it is back.
            tokio::time::sleep(Duration::from_millis(5)).await;
            let begun = Instant::now();
            p.say(ada, ill, "back?").await.unwrap();
            begun.elapsed()
        });
        assert_eq!(poisoned.unwrap_err(), Refusal::Unknown);
        killed_thrice = killed_thrice.min(back);
        let begun = Instant::now();
        p.say(ada, ill, "back").await.unwrap();
        at_once = at_once.min(begun.elapsed());
    }
    // The best of five: a machine that is busy with other tests may be late now and then, and not always.
    // The same ask kills it three times before it is given up, 30 ms apart.
    assert!(killed_thrice < Duration::from_millis(300), "{killed_thrice:?}");
    assert!(at_once < Duration::from_millis(100), "{at_once:?}");
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(others.join_all().await[0] > 5);
    assert!(p.host.metrics.encode().contains("owner_actor_panics_total 15"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_takes_over_when_the_owner_is_killed_and_its_late_writes_are_fenced() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    let second = Process::start(data.path()).await;
    assert!(first.client.is_owner() && !second.client.is_owner() && second.client.has_owner());
    let here = first.say(ada, channel, "here").await.unwrap();
    // Over the network, to the same owner.
    let there = second.say(ada, channel, "there").await.unwrap();
    let epoch = 1;
    let store = first.storage.clone();
    drop(first);
    let begun = Instant::now();
    let after = second.say(ada, channel, "after").await.unwrap();
    assert!(begun.elapsed() < TTL + Duration::from_secs(2), "{:?}", begun.elapsed());
    assert!(second.client.is_owner());
    assert_eq!(history(&second, guild, channel).await, [here, there, after]);
    // What the first had still in hand comes too late.
    let owned = Some(Owned { scope: "chat".to_owned(), epoch: Epoch(epoch) });
    let late = Batch { hk: hk_guild(guild), key: None, owned, ops: Vec::new(), tell: Vec::new() };
    let deadline = Deadline::after(second.host.clock.now(), PATIENCE);
    let written = store.write(late, deadline).await;
    assert_eq!(written, Written::Rejected(Why::Fenced { current: Epoch(epoch + 1) }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_was_taken_over_unawares_forwards_to_the_new_one() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    first.say(ada, channel, "before").await.unwrap();
    // As if the first had slept: somebody takes lease and epochs, and is silent from then on.
    loop {
        let seen = first.storage.lease().await.unwrap();
        let thief = Lease {
            holder: "thief".to_owned(),
            address: "127.0.0.1:9".to_owned(),
            key: "none".to_owned(),
            renewed_at: Wall(seen.as_ref().unwrap().renewed_at.0 + 1),
        };
        if first.storage.lease_take(&thief, seen.as_ref()).await.unwrap() {
            break;
        }
    }
    first.storage.claim("chat").await.unwrap();
    // Neither is lost nor done twice, whichever of the two is the owner in the end.
    let mut sending = JoinSet::new();
    for (n, client) in [&first.client, &second.client].into_iter().cycle().take(20).cloned().enumerate() {
        let ask = ask(Some(ada), message(channel, &format!("{n}")));
        sending.spawn(async move { client.submit(ask).await.map(|done| id(&body(&done))) });
    }
    let sent = sending.join_all().await.into_iter().collect::<Result<Vec<_>, _>>().unwrap();
    let kept = history(&first, guild, channel).await;
    assert_eq!(kept.len(), 21);
    assert!(sent.iter().all(|id| kept.contains(id)));
    assert!(first.client.is_owner() != second.client.is_owner());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_gives_back_is_followed_at_once() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (_, channel) = first.guild(ada, "engines").await;
    first.client.release().await;
    let begun = Instant::now();
    until_owner(&second).await;
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    // While it drains it asks the other.
    first.say(ada, channel, "drained").await.unwrap();
    assert!(!first.client.is_owner());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_listens_from_elsewhere_hears_everything_once_and_in_order_over_a_change_of_owner() {
    let data = tempdir().unwrap();
    let first = Process::start_with(data.path(), 3, Limits::default()).await;
    let ada = first.user("ada").await;
    let (guild, channel) = first.guild(ada, "engines").await;
    let mut sent = Vec::new();
    for n in 0..10 {
        sent.push(first.say(ada, channel, &format!("{n}")).await.unwrap());
    }
    let second = Process::start_with(data.path(), 3, Limits::default()).await;
    let third = Process::start_with(data.path(), 3, Limits::default()).await;
    // From the middle, and from the beginning; both over the network.
    let (state, at) = second.storage.guild(guild).await.unwrap().unwrap();
    assert_eq!(state.channels[&channel].last_message_id, sent.last().copied());
    let shard = second.storage.shard_of_guild(guild) as usize;
    let mut from = vec![seawall_store::Position(0); 3];
    from[shard] = at;
    let mut late = second.client.subscribe("late".to_owned(), from);
    let mut whole = third.listen("whole");
    let mut news = Vec::new();
    for n in 10..20 {
        news.push(second.say(ada, channel, &format!("{n}")).await.unwrap());
    }
    assert_eq!(hear_messages(&mut late, 10).await, news);
    drop(first);
    for n in 20..30 {
        news.push(third.say(ada, channel, &format!("{n}")).await.unwrap());
    }
    assert_eq!(hear_messages(&mut late, 10).await, news[10..]);
    assert_eq!(hear_messages(&mut whole, 30).await, [sent, news].concat());
}

/// Logging in waits for news up to the newest commit, and the record of a session is one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_listens_passes_what_is_committed_and_tells_nothing() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let q = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    let said = p.say(ada, channel, "before").await.unwrap();
    let mut near = p.listen("near");
    let mut far = q.listen("far");
    for listener in [&mut near, &mut far] {
        assert_eq!(hear_messages(listener, 1).await, [said]);
    }
    for n in 0..3 {
        let record = crate::storage_sessions::record(&format!("{n:032x}"), "here", 0);
        p.storage.session_put(&record).await.unwrap();
        let newest = p.storage.position(0).await.unwrap();
        for listener in [&mut near, &mut far] {
            let reached =
                async { while listener.next().await.reached().is_none_or(|(_, at)| at < newest) {} };
            tokio::time::timeout(PATIENCE, reached).await.expect("the position is never told");
        }
    }
    let said = p.say(ada, channel, "after").await.unwrap();
    for listener in [&mut near, &mut far] {
        assert_eq!(hear_messages(listener, 1).await, [said]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn typing_and_presences_reach_every_process_and_are_kept_nowhere() {
    let data = tempdir().unwrap();
    let first = Process::start(data.path()).await;
    let second = Process::start(data.path()).await;
    let ada = first.user("ada").await;
    let (_, channel) = first.guild(ada, "engines").await;
    let shown = |status: &str| Command::Presence {
        gateway: "second".to_owned(),
        session: "s".to_owned(),
        status: status.to_owned(),
        activities: Vec::new(),
    };
    let mut here = first.listen("first");
    let mut there = second.listen("second");
    for news in [&mut here, &mut there] {
        assert!(matches!(hear(news).await, News::Owner { epoch: 1 }));
    }
    second.act(ada, shown("idle")).await.unwrap();
    second.act(ada, Command::Typing { channel }).await.unwrap();
    for news in [&mut here, &mut there] {
        let (mut typing, mut presence) = (false, false);
        while !(typing && presence) {
            match hear(news).await {
                News::Ephemeral(event) => typing = event.t.name() == "TYPING_START",
                News::Presence(p) => presence = (p.user, p.status.as_str()) == (ada, "idle"),
                _ => {}
            }
        }
    }
    // Who comes later hears of the presence, and not of the typing.
    let mut later = first.listen("later");
    loop {
        match hear(&mut later).await {
            News::Presence(p) if p.user == ada => break,
            News::Ephemeral(event) => panic!("{event:?}"),
            _ => {}
        }
    }
    // The gateway is gone: so is what its sessions showed, after ten seconds.
    drop(there);
    drop(second);
    let begun = Instant::now();
    loop {
        if let News::Presence(p) = hear(&mut here).await
            && p.status == "offline"
        {
            break;
        }
    }
    assert!((9..15).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listener_that_lags_loses_ephemeral_news_only() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    let mut slow = p.listen("slow");
    assert!(matches!(hear(&mut slow).await, News::Owner { .. }));
    let mut sent = Vec::new();
    for n in 0..1500 {
        // More than the listener's queue holds, three typings between any two messages.
        for _ in 0..3 {
            p.act(ada, Command::Typing { channel }).await.unwrap();
        }
        if n % 10 == 0 {
            sent.push(p.say(ada, channel, &format!("{n}")).await.unwrap());
        }
    }
    let (mut heard, mut typings) = (Vec::new(), 0);
    while heard.len() < sent.len() {
        match hear(&mut slow).await {
            News::Durable { event, .. } if event.t.name() == "MESSAGE_CREATE" => {
                heard.push(id(&serde_json::from_str(event.d.get()).unwrap()));
            }
            News::Ephemeral(_) => typings += 1,
            _ => {}
        }
    }
    assert_eq!(heard, sent);
    assert!(typings < 4500, "{typings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owners_pages_want_its_key() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let lease = p.storage.lease().await.unwrap().unwrap();
    let authorized = format!("Authorization: Bearer {}\r\n", lease.key);
    for (method, path, headers, body, status) in [
        ("GET", "/-/owner/news?gateway=x&from=0", "", "", 401),
        ("GET", "/-/owner/news?gateway=x&from=0", "Authorization: Bearer 00\r\n", "", 401),
        ("POST", "/-/owner/submit", "", "{}", 401),
        ("POST", "/-/owner/submit", &authorized, "{}", 400),
        ("GET", "/-/owner/news?gateway=x&from=a", &authorized, "", 400),
    ] {
        let response = request(lease.address.parse().unwrap(), method, path, headers, body.as_bytes()).await;
        assert_eq!(response.status, status, "{method} {path} {headers}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_lost_or_doubled_when_the_owner_is_killed_under_load() {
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
                sent.push(second.say(ada, channel, &format!("{sender}/{n}")).await.unwrap());
            }
            sent
        });
    }
    let mut news = second.listen("g");
    tokio::time::sleep(Duration::from_millis(100)).await;
    drop(first);
    let mut sent = sending.join_all().await.concat();
    let heard = hear_messages(&mut news, sent.len()).await;
    let mut all = heard.clone();
    all.sort_unstable();
    sent.sort_unstable();
    assert_eq!(all, sent);
    // Each said its own words once, and what was said in one guild is in the order of its ids.
    let mut texts = std::collections::HashSet::new();
    for (place, guild) in [(channel, 0), (elsewhere, 1)] {
        let home = second.storage.home(place).await.unwrap().unwrap();
        let mut after = Id(0);
        loop {
            let page = second.storage.messages(home, place, Page::After(after), 100, ada).await.unwrap();
            let Some(newest) = page.first() else { break };
            after = newest.id;
            texts.extend(page.into_iter().map(|m| (guild, m.content)));
        }
    }
    assert_eq!(texts.len(), 800);
    let here = seawall_chat::storage::Home::Guild;
    for guild in second.storage.guilds_of(ada).await.unwrap() {
        let of = |id: &&Id| sent.contains(id);
        let page = second.storage.messages(here(guild), channel, Page::Newest, 100, ada).await.unwrap();
        let ids = page.iter().rev().map(|m| m.id).collect::<Vec<_>>();
        let told = heard.iter().filter(of).filter(|id| ids.contains(id)).copied().collect::<Vec<_>>();
        assert_eq!(told, ids);
    }
}

/// Runs a statement nobody should.
async fn sabotage(p: &Process, sql: &'static Sql) {
    let ops = vec![Op { sql, args: Vec::new(), expect: Expect::Any }];
    let batch = Batch { hk: 0, key: None, owned: None, ops, tell: Vec::new() };
    let done = p.storage.write(batch, Deadline::after(p.host.clock.now(), PATIENCE)).await;
    assert!(matches!(done, Written::Committed { .. }), "{done:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_fate_is_unknown_is_tried_until_it_is_known() {
    // Whatever has a key now fails in the middle of its transaction.
    const BREAK: Sql = Sql { name: "break", text: "ALTER TABLE sw_idem RENAME COLUMN answer TO lost" };
    const MEND: Sql = Sql { name: "mend", text: "ALTER TABLE sw_idem RENAME COLUMN lost TO answer" };
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (guild, channel) = p.guild(ada, "engines").await;
    sabotage(&p, &BREAK).await;
    let short = Ask { patience_ms: 300, ..ask(Some(ada), message(channel, "short")) };
    assert_eq!(p.client.submit(short).await.unwrap_err(), Refusal::Unknown);
    let short = Ask { patience_ms: 300, ..ask(Some(ada), Command::DeleteGuild { guild }) };
    assert_eq!(p.client.submit(short).await.unwrap_err(), Refusal::Unknown);
    let role = Command::CreateRole { guild, role: Default::default() };
    let (said, role, ()) = tokio::join!(p.say(ada, channel, "long"), p.act(ada, role), async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        sabotage(&p, &MEND).await;
    });
    assert_eq!(history(&p, guild, channel).await, [said.unwrap()]);
    assert!(!role.unwrap().again);
    assert_eq!(p.storage.guild(guild).await.unwrap().unwrap().0.roles.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_comes_too_late_for_the_news_is_told_so() {
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let ada = p.user("ada").await;
    let (_, channel) = p.guild(ada, "engines").await;
    p.say(ada, channel, "long ago").await.unwrap();
    p.clock.advance_wall(Duration::from_secs(600));
    // Until the store has cleared them away.
    let mut missed = None;
    for _ in 0..100 {
        let mut news = p.listen("late");
        hear(&mut news).await;
        p.say(ada, channel, "now").await.unwrap();
        match hear(&mut news).await {
            News::Missed { shard: 0, now } => {
                missed = Some((news, now));
                break;
            }
            _ => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    let (mut news, now) = missed.expect("everything is kept for ever");
    let News::Durable { at, .. } = hear(&mut news).await else { panic!("no news") };
    assert!(at > now);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_leaves_and_comes_back_at_once_is_still_found() {
    let data = tempdir().unwrap();
    let p = Process::start_with(data.path(), 3, Limits::default()).await;
    let (ada, bob) = (p.user("ada").await, p.user("bob").await);
    let (guild, _) = p.guild(ada, "engines").await;
    for _ in 0..10 {
        p.join(guild, bob).await;
        assert_eq!(p.storage.guilds_of(bob).await.unwrap(), [guild]);
        p.act(bob, Command::RemoveMember { guild, user: bob }).await.unwrap();
        assert_eq!(p.storage.guilds_of(bob).await.unwrap(), []);
    }
    // A late repetition of what was done does not undo what came after it.
    p.join(guild, bob).await;
    let leave = ask(Some(bob), Command::RemoveMember { guild, user: bob });
    p.client.submit(leave.clone()).await.unwrap();
    p.join(guild, bob).await;
    assert!(p.client.submit(leave).await.unwrap().again);
    assert_eq!(p.storage.guilds_of(bob).await.unwrap(), [guild]);
}

fn make(name: &str) -> Command {
    Command::CreateUser { username: name.to_owned(), global_name: None, bot: false }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_who_want_a_name_at_once_one_gets_it() {
    let data = tempdir().unwrap();
    let p = Process::start_with(data.path(), 3, Limits::default()).await;
    let ada = p.user("ada").await;
    for round in 0..40 {
        let name = format!("name{round}");
        let rename = Command::UpdateUser { username: Some(name.clone()), global_name: Patch::Keep };
        let (made, renamed) = tokio::join!(p.operate(make(&name)), p.act(ada, rename));
        let outcome = (made.map(|_| ()), renamed.map(|_| ()));
        assert!(outcome.0.is_ok() != outcome.1.is_ok(), "{name}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_was_taken_over_stays_where_it_is() {
    const ANSWER: Sql = Sql { name: "keep an answer", text: "SELECT CAST($1 AS TEXT)" };
    let data = tempdir().unwrap();
    let p = Process::start(data.path()).await;
    let first = ask(None, make("eve"));
    // The first try of it ended after the name, before the user.
    let (hk, nobody) = (hk_name("eve"), Id(77));
    let answer = Op { sql: &ANSWER, args: vec![json!(nobody).to_string().into()], expect: Expect::Rows(1) };
    let claim = Batch {
        hk,
        key: Some(idem(hk, first.key, b"claim a name")),
        owned: None,
        ops: vec![ops::name_claim("eve", nobody), answer],
        tell: Vec::new(),
    };
    let patience = Deadline::after(p.host.clock.now(), PATIENCE);
    assert!(matches!(p.storage.write(claim, patience).await, Written::Committed { .. }));
    let second = p.user("eve").await;
    assert_eq!(p.client.submit(first).await.unwrap_err().code(), 50035);
    assert_eq!(p.storage.user_named("eve").await.unwrap(), Some(second));
    assert!(p.storage.user(nobody).await.unwrap().is_none());
}
