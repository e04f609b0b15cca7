//! Tests of delivery by several processes, while they join, drain and die.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::future::join_all;
use seawall_testkit::http::request;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use crate::gateway_support::{ALL_INTENTS, Client, HANG, Process, config};
use crate::rest_support::text;

/// Where processes start: on one SQLite directory, or on PostgreSQL with a directory each.
struct Site {
    data: TempDir,
    url: Option<String>,
}

impl Site {
    fn new(url: Option<String>) -> Site {
        Site { data: tempdir().unwrap(), url }
    }

    async fn start(&self, name: &str) -> Process {
        let (data, mut config) =
            (self.data.path().join(self.url.as_ref().map_or("shared", |_| name)), config());
        std::fs::create_dir_all(&data).unwrap();
        config.listener.deadline = HANG;
        Process::start_on(&data, config, self.url.as_deref()).await
    }
}

/// Waits until exactly these processes share the ranges.
pub(crate) async fn settle(processes: &[&Process]) {
    for process in processes {
        eventually("the ranges have settled", async || {
            let report = request(process.addr, "GET", "/-/ownership", "", b"").await.json();
            let owners = report["members"].as_array().unwrap().iter().filter(|m| m["ranges"] != json!([]));
            report["is_settled"] == true && owners.count() == processes.len()
        })
        .await;
    }
}

/// Message ids by channel, in the order given.
fn by_channel(messages: impl IntoIterator<Item = Value>) -> BTreeMap<String, Vec<u64>> {
    let mut channels = BTreeMap::<_, Vec<_>>::new();
    for message in messages {
        channels.entry(text(&message["channel_id"])).or_default().push(text(&message["id"]).parse().unwrap());
    }
    channels
}

async fn no_send_fails_and_sessions_get_each_message_once(site: Site) {
    let (a, b) = (site.start("a").await, site.start("b").await);
    let (ann, ben) = (a.create_user("ann").await, b.create_user("ben").await);
    let mut guilds = Vec::new();
    for _ in 0..16 {
        guilds.push(a.create_guild(&ann).await);
        b.join(guilds.last().unwrap(), &ben).await;
    }
    let sessions = [a.session(&ben, ALL_INTENTS).await, b.session(&ben, ALL_INTENTS).await];
    let (rounds, is_done) = (AtomicUsize::new(0), AtomicBool::new(false));
    let sending = async {
        let mut sent = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let sends =
                guilds.iter().flat_map(|guild| [(&a, guild), (&b, guild)]).map(async |(process, guild)| {
                    let path = format!("v10/channels/{}/messages", guild.channel);
                    let (status, message) =
                        process.call("POST", &path, &ann.token, json!({"content": "hi"})).await;
                    assert_eq!(status, 200, "{message}");
                    message
                });
            sent.extend(join_all(sends).await);
            rounds.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        sent
    };
    let changing = async {
        let settle_under_load = async |processes: &[&Process]| {
            settle(processes).await;
            let target = rounds.load(Ordering::Relaxed) + 2;
            eventually("more messages", async || rounds.load(Ordering::Relaxed) >= target).await;
        };
        let (c, d) = (site.start("c").await, site.start("d").await);
        settle_under_load(&[&a, &b, &c, &d]).await;
        c.stop(HANG);
        settle_under_load(&[&a, &b, &d]).await;
        d.kill();
        settle_under_load(&[&a, &b]).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let (mut sent, ()) = tokio::join!(sending, changing);
    // A duplicate would take the place of one of these.
    for guild in &guilds {
        sent.push(a.send_message(guild, &ann, "last").await);
    }
    let (count, mut expected) = (sent.len(), by_channel(sent));
    expected.values_mut().for_each(|ids| ids.sort_unstable());
    for mut session in sessions {
        let mut received = Vec::new();
        while received.len() < count {
            received.push(session.next_dispatch("MESSAGE_CREATE").await);
        }
        assert_eq!(by_channel(received), expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_move_under_load_on_sqlite() {
    no_send_fails_and_sessions_get_each_message_once(Site::new(None)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_move_under_load_on_postgresql() {
    needs!(POSTGRES);
    let postgres = Cluster::start_new(&[]).await.unwrap();
    no_send_fails_and_sessions_get_each_message_once(Site::new(Some(postgres.url()))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_skips_messages_until_one_of_its_users_joins() {
    let site = Site::new(None);
    let a = site.start("a").await;
    let ((ann, ben, guild), eve) = (a.seed().await, a.create_user("eve").await);
    let direct =
        a.call_ok("POST", "v10/users/@me/channels", &ann.token, json!({"recipient_id": ben.id})).await;
    let b = site.start("b").await;
    let mut session = b.session(&eve, ALL_INTENTS).await;
    let direct = format!("v10/channels/{}/messages", text(&direct["id"]));
    for _ in 0..10 {
        a.send_message(&guild, &ann, "before").await;
        a.call_ok("POST", &direct, &ann.token, json!({"content": "private"})).await;
    }
    eventually("all are skipped", async || b.metric("seawall_chat_events_skipped_total") >= 20).await;
    assert_eq!(b.metric("seawall_chat_events_applied_total"), 0);

    a.join(&guild, &eve).await;
    a.send_message(&guild, &ann, "after").await;
    assert_eq!(session.next_dispatch("GUILD_CREATE").await["id"], guild.id);
    assert_eq!(session.next_content().await, "after");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn presences_survive_the_loss_of_their_owner() {
    let site = Site::new(None);
    let (a, b) = (site.start("a").await, site.start("b").await);
    settle(&[&a, &b]).await;
    let (ann, _, guild) = a.seed().await;
    let (mut missing, mut sessions) = (HashSet::new(), Vec::new());
    for number in 0..12 {
        let user = a.create_user(&format!("user{number}")).await;
        a.join(&guild, &user).await;
        sessions.push(b.session(&user, 0).await);
        missing.insert(user.id);
    }
    a.stop(HANG);
    settle(&[&b]).await;
    // This gateway has cached nothing.
    let c = site.start("c").await;
    settle(&[&b, &c]).await;
    let mut session = Client::connect(c.addr, "?v=10&encoding=json").await;
    session.identify(&ann, ALL_INTENTS).await;
    let mut presences = session.next_dispatch("GUILD_CREATE").await["presences"].as_array().unwrap().clone();
    loop {
        for presence in presences.iter().filter(|presence| presence["status"] == "online") {
            missing.remove(&text(&presence["user"]["id"]));
        }
        if missing.is_empty() {
            break;
        }
        presences = vec![session.next_dispatch("PRESENCE_UPDATE").await];
    }
}
