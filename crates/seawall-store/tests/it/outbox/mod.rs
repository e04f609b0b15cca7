//! The outbox on both engines, delivering to recording receivers.

mod endpoint;
mod site;

use std::time::Duration;

use seawall_store::moving::{MoveFailpoints, Plan, Reshard};
use seawall_testkit::free_address;
use seawall_testkit::http::receiver::Receiver;
use seawall_testkit::needs;
use seawall_testkit::wait::eventually;

use self::site::{SCHEMA, Site, numbers, options};
use crate::moving::keep_going;
use crate::postgres::fast_server;
use crate::support::{Case, HK, conflict, insert_op, run_cases};

const HOUR: Duration = Duration::from_secs(3600);

macro_rules! cases {
    ($($case:ident),* $(,)?) => { &[$((stringify!($case), |site| Box::pin($case(site)))),*] };
}

const CASES: &[(&str, Case<Site>)] = cases![
    message_exists_only_if_its_batch_commits,
    two_processes_deliver_each_message_once,
    dead_and_slow_destinations_delay_no_other,
    another_process_takes_over_an_expired_lease,
    retry_after_and_delay_hold_a_message_back,
    failed_messages_are_listed_and_retried,
    messages_without_a_destination_fail_and_are_deleted,
    backlog_limit_drops_the_oldest,
    corrected_clock_holds_no_message_back,
];

#[test]
fn cases_on_sqlite() {
    run_cases(CASES, |number| Site::new(None, number));
}

#[test]
fn cases_on_postgres() {
    needs!(POSTGRES);
    let server = fast_server();
    run_cases(CASES, |number| Site::new(Some(server.url()), number));
}

async fn message_exists_only_if_its_batch_commits(site: &Site) {
    let (a, b) = (Receiver::start(), Receiver::start());
    let process = site.process(options(), &[("a", a.url("")), ("b", b.url(""))]);
    for (body, conflicts) in [("1", false), ("2", true)] {
        let mut ops = process.outbox.enqueue(HK, &["a", "b"], body.as_bytes(), Duration::ZERO);
        ops.push(insert_op(1, String::new()));
        assert_eq!(process.write(HK, ops).await == conflict(2), conflicts);
    }
    process.wait_for("a", 0, 0).await;
    process.wait_for("b", 0, 0).await;
    assert_eq!([numbers(&a), numbers(&b)], [[1].into(), [1].into()]);
    assert_ne!(a.requests()[0].header("id"), b.requests()[0].header("id"));
}

async fn two_processes_deliver_each_message_once(site: &Site) {
    let receiver = Receiver::start();
    receiver.hold();
    let [first, second] = [(); 2].map(|()| site.process(options(), &[("a", receiver.url(""))]));
    first.send(&["a"], 0..200).await;
    // More than one process may have in flight.
    receiver.wait_for(2 * options().concurrency).await;
    receiver.respond("200 OK", "");
    second.wait_for("a", 0, 0).await;
    assert_eq!((numbers(&receiver).len(), receiver.requests().len()), (200, 200));
    assert!([first, second].iter().all(|process| process.metric("delivered_total") >= 16));
}

async fn dead_and_slow_destinations_delay_no_other(site: &Site) {
    let (healthy, slow, dead) = (Receiver::start(), Receiver::start(), free_address().unwrap());
    slow.hold();
    let destinations =
        [("dead", format!("http://{dead}")), ("slow", slow.url("")), ("well", healthy.url(""))];
    let process = site.process(options(), &destinations);
    process.send(&["dead", "slow", "well"], 0..40).await;
    process.wait_for("well", 0, 0).await;
    assert_eq!(numbers(&healthy).len(), 40);
    assert_eq!(slow.wait_for(16).await.len(), 16);
    let error = async || process.outbox.backlogs().await.ok()?.remove("dead")?.last_error;
    eventually("the error is shown", async || error().await.is_some_and(|text| text.contains("refused")))
        .await;
    process.wait_for_metric("pending_messages", 80).await;

    let revived = Receiver::start_at(dead);
    slow.respond("200 OK", "");
    process.wait_for_metric("pending_messages", 0).await;
    process.wait_for("dead", 0, 0).await;
    process.wait_for("slow", 0, 0).await;
    assert_eq!((numbers(&revived).len(), numbers(&slow).len()), (40, 40));
}

async fn another_process_takes_over_an_expired_lease(site: &Site) {
    let (stuck, receiver) = (Receiver::start(), Receiver::start());
    stuck.hold();
    let first = site.process(options(), &[("a", stuck.url(""))]);
    first.send(&["a"], 0..1).await;
    let id = stuck.wait_for(1).await[0].header("id").to_owned();
    drop(first);

    let second = site.process(options(), &[("a", receiver.url(""))]);
    second.send(&["a"], 1..2).await;
    second.wait_for("a", 1, 0).await;
    assert_eq!(numbers(&receiver), [1].into());
    site.clock.advance_wall(HOUR);
    second.wake().await;
    assert_eq!(receiver.wait_for(2).await[1].header("id"), id);
}

async fn retry_after_and_delay_hold_a_message_back(site: &Site) {
    let (busy, other) = (Receiver::start(), Receiver::start());
    busy.respond("429 Too Many Requests\r\nretry-after: 1800", "");
    let process = site.process(options(), &[("busy", busy.url("")), ("other", other.url(""))]);
    process.send(&["busy"], 0..1).await;
    process.wait_for_metric("errors_total", 1).await;
    busy.respond("200 OK", "");
    drop(process.write(HK, process.outbox.enqueue(HK, &["other"], b"99", HOUR / 2)).await);
    process.send(&["busy", "other"], 1..9).await;
    process.wait_for("other", 1, 0).await;
    assert_eq!((busy.requests().len(), numbers(&other)), (1, (1..9).collect()));

    site.clock.advance(HOUR);
    process.wake().await;
    process.wait_for("busy", 0, 0).await;
    process.wait_for("other", 0, 0).await;
    assert!(numbers(&busy).len() == 9 && numbers(&other).contains(&99));
}

async fn corrected_clock_holds_no_message_back(site: &Site) {
    let receiver = Receiver::start();
    site.clock.advance_wall(24 * HOUR);
    let process = site.process(options(), &[("a", receiver.url(""))]);
    let mut ops = process.outbox.enqueue(HK, &["a"], b"1", HOUR / 2);
    site.clock.rewind_wall(24 * HOUR);
    ops.extend(process.outbox.enqueue(HK, &["a"], b"2", 24 * HOUR));
    drop(process.write(HK, ops).await);

    process.wait_for("a", 1, 0).await;
    assert_eq!(numbers(&receiver), [1].into());
}

async fn failed_messages_are_listed_and_retried(site: &Site) {
    let (broken, gone, silent) = (Receiver::start(), Receiver::start(), Receiver::start());
    broken.respond("500 Internal Server Error", "");
    gone.respond("410 Gone", "");
    let mut options = options();
    options.attempts_max = 3;
    let process = site.process(options.clone(), &[("broken", broken.url("")), ("gone", gone.url(""))]);
    process.send(&["broken", "gone"], 0..5).await;
    process.wait_for_metric("failed_messages", 10).await;
    assert_eq!((broken.requests().len(), gone.requests().len(), process.metric("failed_total")), (15, 5, 10));

    let all = process.outbox.failed("broken", "", 10).await.unwrap();
    assert!(all.len() == 5 && all.is_sorted_by_key(|message| &message.id), "{all:?}");
    assert_eq!((all[0].attempts, all[0].error.as_deref()), (3, Some("status 500")));
    assert_eq!(process.outbox.failed("broken", &all[0].id, 2).await.unwrap(), all[1..3]);

    broken.respond("200 OK", "");
    assert_eq!(process.outbox.retry("broken").await, Ok(5));
    process.wait_for("broken", 0, 0).await;
    assert_eq!(process.outbox.discard("gone").await, Ok(5));
    assert_eq!((broken.requests().len(), process.counts("gone").await), (20, Some((0, 0))));

    silent.hold();
    options.timeout = Duration::from_millis(20);
    let impatient = site.process(options, &[("silent", silent.url(""))]);
    impatient.send(&["silent"], 0..1).await;
    impatient.wait_for("silent", 0, 1).await;
    let failed = impatient.outbox.failed("silent", "", 1).await.unwrap();
    assert_eq!(failed[0].error.as_deref(), Some("no response within 20ms"));
}

async fn messages_without_a_destination_fail_and_are_deleted(site: &Site) {
    let receiver = Receiver::start();
    let process = site.process(options(), &[("a", receiver.url(""))]);
    process.send(&["removed"], 0..4).await;
    process.wait_for_metric("pending_messages", 4).await;
    drop(process);

    // The gauges are set after a cleanup, which must not have gone by the wall clock alone.
    site.clock.advance_wall(options().age_max + HOUR);
    let process = site.process(options(), &[("a", receiver.url(""))]);
    process.wait_for_metric("pending_messages", 4).await;
    process.wait_for("removed", 4, 0).await;
    site.clock.advance_monotonic(2 * HOUR);
    process.wait_for("removed", 0, 4).await;
    drop(process);

    site.clock.advance_wall(options().failed_kept + HOUR);
    let unconfigured = site.process(options(), &[]);
    unconfigured.wait_for_metric("failed_messages", 4).await;
    unconfigured.wait_for("removed", 0, 4).await;
    site.clock.advance_monotonic(2 * HOUR);
    unconfigured.wait_for("removed", 0, 0).await;
    assert_eq!(receiver.requests(), []);
}

async fn backlog_limit_drops_the_oldest(site: &Site) {
    let (receiver, mut options) = (Receiver::start(), options());
    options.backlog_max = 3;
    let writer = site.process(options, &[("other", receiver.url(""))]);
    // More than one chunk.
    for numbers in [0..600, 600..1200] {
        let enqueue = |n: u32| writer.outbox.enqueue(HK, &["a"], n.to_string().as_bytes(), Duration::ZERO);
        drop(writer.write(HK, numbers.flat_map(enqueue).collect()).await);
    }
    writer.wait_for_metric("dropped_total", 1197).await;
    let process = site.process(self::options(), &[("a", receiver.url(""))]);
    process.wait_for("a", 0, 0).await;
    assert_eq!(numbers(&receiver), (1197..1200).collect());
}

#[tokio::test]
async fn messages_survive_a_split_and_are_delivered_from_the_reopened_set() {
    let (site, address) = (Site::new(None, 0), free_address().unwrap());
    let mut process = site.process(options(), &[("a", format!("http://{address}"))]);
    process.send(&["a"], 0..40).await;
    let split = Reshard {
        data: site.data.path().to_owned(),
        databases: Vec::new(),
        sets: vec![(site.name, SCHEMA)],
        plan: Plan::Split { shard: Some(0), to: None },
        clock: site.clock.clone(),
        seed: 11,
        failpoints: MoveFailpoints::default(),
    };
    split.run(keep_going).unwrap();
    process.set.until_outdated().await;
    // Ends the leases whose attempts the old set could not record.
    site.clock.advance_wall(HOUR);
    let receiver = Receiver::start_at(address);
    process.set = process.files.open(site.name, 2, SCHEMA).unwrap();
    process.outbox.deliver_from(&process.set);
    process.wait_for("a", 0, 0).await;
    assert_eq!((process.set.len(), numbers(&receiver).len()), (3, 40));
}
