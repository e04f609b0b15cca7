//! The history tier's mover and collector across crashes, changes of settings, splits, lost commits and clones.

mod fixture;

use std::process::Command;

use seawall_testkit::needs;
use seawall_testkit::servers::cassandra::Cassandra;

use self::fixture::{Channel, KEPT, User, start, status, tier, wait_for_collector, wait_for_error};
use crate::harness::{Site, eventually, seawall, stdout_of};
use crate::reopened_store::{Databases, metric, sharing_data_with, split};

const COLLECT_SOON: &str = "chat.history.keep_unused=1s";
const MOVE_BACK: &str = "chat.history.move_back=true";

#[track_caller]
fn wait_for_moved(site: &Site, messages: usize) {
    eventually(&format!("the tier has {messages} messages"), || status(site)["messages"] == messages);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn history_moves_in_and_back_across_crashes() {
    needs!(CASSANDRA);
    const OLD: usize = 1000;
    let node = Cassandra::shared().await;
    let settings = tier(&node);
    let site = Site::temporary();
    let up = start(&site, &[], &[]);
    let mut channel = Channel::create(&User::create(&site), KEPT + OLD);
    drop(up);

    for (more, from, to) in [(COLLECT_SOON, 0, OLD), (MOVE_BACK, OLD, 0)] {
        let mut up = start(&site, &settings, &[more]);
        eventually("the move has begun", || status(&site)["messages"] != from);
        up.process.kill().unwrap();

        let _up = start(&site, &settings, &[more]);
        channel.change(&format!("from {from}"));
        channel.check();
        wait_for_moved(&site, to);
        channel.check();
    }

    let _up = start(&site, &[], &[]);
    channel.check();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn mover_waits_for_every_process() {
    needs!(CASSANDRA);
    let node = Cassandra::shared().await;
    let settings = tier(&node);
    let site = Site::temporary();
    let _up = start(&site, &settings, &[]);
    let mut channel = Channel::create(&User::create(&site), KEPT + 10);
    wait_for_moved(&site, 10);

    let other_site = sharing_data_with(&site);
    let moving_back = [settings.as_slice(), &[MOVE_BACK.to_owned()]].concat();
    for (other_settings, read_status) in [(Vec::new(), 503), (moving_back, 200)] {
        let other = start(&other_site, &other_settings, &["chat.follower_only=true"]);
        wait_for_error(&site, "waiting for member");
        assert_eq!(channel.oldest_page_at(&other_site), read_status);

        channel.change(&format!("beside {read_status}"));
        wait_for_moved(&site, 0);
        assert_eq!(channel.oldest_page_at(&other_site), 200);

        drop(other);
        wait_for_moved(&site, 10);
        eventually("the error is gone", || status(&site)["error"].is_null());
        channel.check();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn collector_spares_what_splits_and_rollbacks_carry() {
    needs!(CASSANDRA);
    let node = Cassandra::shared().await;
    let site = Site::temporary();
    let _up = start(&site, &tier(&node), &[COLLECT_SOON]);
    let user = User::create(&site);
    let mut channels = Vec::from_iter((0..6).map(|_| Channel::create(&user, KEPT + 10)));

    let steps: [&[&str]; 5] = [&[], &["--rollback"], &["--cancel"], &[], &["--complete"]];
    for (step, flags) in steps.into_iter().enumerate() {
        wait_for_moved(&site, 60);
        std::thread::scope(|scope| {
            let command = scope.spawn(|| split(&site, "chat", flags));
            // The other half keep their first segments throughout.
            for round in (0..usize::MAX).take_while(|round| *round < 3 || !command.is_finished()) {
                channels[round % 3].change(&format!("step {step} round {round}"));
                channels[round % 6].check();
            }
        });
    }

    wait_for_moved(&site, 60);
    assert!(wait_for_collector(&site) > 0);
    channels.iter().for_each(Channel::check);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn promotion_undoes_lost_moves_and_recalls() {
    needs!(CASSANDRA, POSTGRES);
    let node = Cassandra::shared().await;
    let mut databases = Databases::start().await;
    let mut settings = tier(&node);
    settings.push(databases.setting());
    let site = Site::temporary();
    let up = start(&site, &settings, &[]);
    let mut channel = Channel::create(&User::create(&site), KEPT + 300);
    channel.change("kept");
    wait_for_moved(&site, 300);

    databases.stop_replication();
    let mut lost = channel.clone();
    lost.change("lost");
    wait_for_moved(&site, 300);
    lost.check();

    databases.promote_standby().await;
    eventually("the store is reopened", || {
        metric(site.chat, "seawall_chat_store_reopenings_total") > Some(0)
    });
    channel.check();

    // This uses the lost versions again.
    channel.change("new");
    wait_for_moved(&site, 300);
    drop(up);

    let _up = start(&site, &settings, &[COLLECT_SOON]);
    assert!(wait_for_collector(&site) >= 2);
    channel.check();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn new_database_leaves_the_segments_of_a_forgotten_one() {
    needs!(CASSANDRA);
    let node = Cassandra::shared().await;
    let settings = tier(&node);
    let site = Site::temporary();
    let up = start(&site, &settings, &[]);
    Channel::create(&User::create(&site), KEPT + 10);
    wait_for_moved(&site, 10);
    drop(up);

    let data = site.dir.join("data");
    stdout_of(&seawall(&["installation", "forget", "chat", "--data", data.to_str().unwrap()]));
    let _up = start(&site, &settings, &[COLLECT_SOON]);
    wait_for_error(&site, "an earlier chat database");
    assert_eq!(wait_for_collector(&site), 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "cargo xtask verify history"]
async fn copied_directory_stops_deletions_until_a_take_over() {
    needs!(CASSANDRA);
    let node = Cassandra::shared().await;
    let settings = tier(&node);
    let site = Site::temporary();
    let up = start(&site, &settings, &[COLLECT_SOON]);
    let channel = Channel::create(&User::create(&site), KEPT + 10);
    wait_for_moved(&site, 10);
    wait_for_collector(&site);
    drop(up);

    let data = site.dir.join("data");
    let copy = Site::temporary();
    stdout_of(&Command::new("cp").arg("-a").arg(&data).arg(&copy.dir).output().unwrap());
    let up = start(&copy, &settings, &[COLLECT_SOON]);
    channel.at(&copy).change("in the copy");
    wait_for_moved(&copy, 10);
    assert_eq!(wait_for_collector(&copy), 0);
    drop(up);

    let _up = start(&site, &settings, &[COLLECT_SOON]);
    wait_for_error(&site, "was copied");
    channel.check();

    let flags = Vec::from_iter(settings.iter().map(|setting| format!("--set={setting}")));
    let mut take_over = vec!["history", "restore", "--take-over", "--data", data.to_str().unwrap()];
    take_over.extend(flags.iter().map(String::as_str));
    stdout_of(&site.run(&take_over));
    assert!(wait_for_collector(&site) > 0);
    eventually("the error is gone", || status(&site)["error"].is_null());
    channel.check();
}
