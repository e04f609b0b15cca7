use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use seawall_net::tls::Validity;
use seawall_policy::Wall;
use serde_json::{Value, json};

use super::database::{Database, Reading, Server};
use super::facts::{Disk, HostFacts, Process, TOO_OLD};
use super::gate::{Question, objections};
use super::signals::Signals;
use super::{Observation, Offset, Verdict, assess, checks, patroni};
use crate::collect::{Cluster, Health, Instance, Member};

const HOSTS: [&str; 3] = ["a", "b", "c"];
const SYSTEMS: [&str; 3] = ["registry", "balancer", "feed"];
const DAY: i64 = 86_400_000;
const NOW: i64 = 1000 * DAY;

/// Three healthy hosts. `a` has the registry's leader and the primary.
struct Fixture(Observation);

type Fault = fn(&mut Fixture);

impl Fixture {
    fn with(fault: Fault) -> Observation {
        let databases = vec![Database { name: "db".into(), servers: HOSTS.map(server).into() }];
        let mut fixture = Fixture(Observation { now: Wall(NOW), databases, ..Observation::default() });
        HOSTS.into_iter().for_each(|host| fixture.add_host(host));
        fixture.record(json!({ "last_backup": NOW }));
        fault(&mut fixture);
        fixture.0
    }

    fn add_host(&mut self, host: &str) {
        let member =
            Member { name: host.into(), alive: true, voter: true, leader: host == "a", ..Member::default() };
        self.cluster().members.push(member);
        for system in SYSTEMS {
            let address = format!("{host}:{system}");
            self.0.signals.insert(address.clone(), Signals::default());
            self.cluster().instances.push(Instance {
                system,
                host: host.into(),
                address,
                health: Health::Ready,
                version: Some("1".into()),
                is_passing: Some(true),
                ..Instance::default()
            });
        }
        let process = Process {
            systems: SYSTEMS.map(|system| (system.to_owned(), 1)).into(),
            disk: disk(50, 100),
            build: "first".into(),
            uses_postgres: true,
            ..Process::default()
        };
        let facts =
            HostFacts { processes: vec![process], clock: Some(Offset::default()), ..HostFacts::default() };
        self.0.facts.insert(host.into(), facts);
    }

    fn cluster(&mut self) -> &mut Cluster {
        Arc::make_mut(&mut self.0.cluster)
    }

    fn feed(&mut self, host: usize) -> &mut Instance {
        &mut self.cluster().instances[3 * host + 2]
    }

    fn facts(&mut self, host: usize) -> &mut HostFacts {
        self.0.facts.get_mut(HOSTS[host]).unwrap()
    }

    fn process(&mut self) -> &mut Process {
        &mut self.facts(2).processes[0]
    }

    fn set(&mut self, key: &str) {
        self.process().settings.insert(key.into(), 7);
    }

    fn clock(&mut self, host: usize, millis: i64, error_millis: i64) {
        self.facts(host).clock = Some(Offset { millis, error_millis });
    }

    fn metrics(&mut self, page: &str) {
        self.0.signals.insert("c:feed".into(), Signals::from_metrics("c", page, Wall(NOW)));
    }

    fn pool(&mut self, service: &str, kind: &str, healthy: u32, listed: u32) {
        self.metrics(&format!(
            "seawall_balancer_pool_info{{pool=\"p\",service=\"{service}\",kind=\"{kind}\"}} 1\n\
             seawall_balancer_pool_healthy_backends{{pool=\"p\"}} {healthy}\n\
             seawall_balancer_pool_backends{{pool=\"p\"}} {listed}"
        ));
    }

    fn pool_of_three(&mut self, healthy: u32, unchecked: u32) {
        self.metrics(&format!(
            "seawall_balancer_pool_info{{pool=\"p\",service=\"\",kind=\"application\"}} 1\n\
             seawall_balancer_pool_healthy_backends{{pool=\"p\"}} {healthy}\n\
             seawall_balancer_pool_unchecked_backends{{pool=\"p\"}} {unchecked}\n\
             seawall_balancer_pool_backends{{pool=\"p\"}} 3"
        ));
    }

    fn application(&mut self, healthy: u32, desired: u32) {
        self.metrics(&format!(
            "seawall_operator_app_healthy_instances{{app=\"shop\"}} {healthy}\n\
             seawall_operator_app_desired_instances{{app=\"shop\"}} {desired}"
        ));
    }

    fn postgres(&mut self, host: usize) -> &mut Reading {
        self.0.databases[0].servers[host].result.as_mut().unwrap()
    }

    fn record(&mut self, record: Value) {
        self.postgres(0).backup_record = Some(record.to_string());
    }

    fn certificate(&mut self, age: i64, left: i64) {
        self.postgres(1).certificates =
            vec![Validity { not_before: Wall(NOW - age), not_after: Wall(NOW + left) }];
    }

    fn hide_postgres(&mut self, host: usize) {
        self.0.databases[0].servers[host].result = Err("no response".into());
    }

    fn stop_standby(&mut self, host: usize) {
        self.hide_postgres(host);
        self.postgres(0).senders -= 1;
    }

    fn start_base_backup(&mut self, synchronous_names: &str) {
        self.postgres(0).synchronous_names = synchronous_names.into();
        self.postgres(0).client_slots.push("pg_basebackup_7".into());
    }

    fn stop_primary(&mut self) {
        self.hide_postgres(0);
        (1..3).for_each(|host| self.postgres(host).is_receiving = false);
    }

    fn hide_host(&mut self, host: usize) {
        self.cluster().instances[3 * host..][..3].iter_mut().for_each(|own| own.health = Health::Down);
    }

    fn stop_host(&mut self, host: usize) {
        self.hide_host(host);
        self.cluster().members[host].alive = false;
    }

    /// Gives each server a member's key, and then sets `changes`, by their names within the cluster.
    fn patroni(&mut self, standbys: Option<&str>, changes: &[(&str, Value)]) {
        let key = |name: &str| format!("patroni/db/{name}");
        let mut keys = BTreeMap::from([
            (key("config"), json!({ "synchronous_mode": true })),
            (key("sync"), json!({ "leader": "a", "sync_standby": standbys })),
        ]);
        for server in &self.0.databases[0].servers {
            let member = json!({ "conn_url": format!("postgres://{}/postgres", server.address()) });
            keys.insert(key(&format!("members/{}", server.host)), member);
        }
        for (name, value) in changes {
            keys.insert(key(name), value.clone());
        }
        self.0.patroni = patroni::parse(&keys);
    }

    fn keep_servers(&mut self, count: usize) {
        self.0.databases[0].servers.truncate(count);
        self.postgres(0).senders = count - 1;
    }

    /// A fourth server replicates, so two others remain although `b` has stopped.
    fn stop_one_of_three_standbys(&mut self) {
        self.0.databases[0].servers.push(server("d"));
        self.hide_postgres(1);
    }

    fn start_new_primary(&mut self) {
        self.record(json!({}));
        self.postgres(0).started = NOW - 5000;
        self.postgres(0).archive_failed = Some(NOW);
    }
}

fn server(host: &str) -> Server {
    let is_standby = host != "a";
    let reading = Reading {
        is_standby,
        is_receiving: is_standby,
        senders: if is_standby { 0 } else { 2 },
        now: NOW,
        started: host.as_bytes()[0].into(),
        position: Some(100),
        // The database has been idle since.
        last_replayed: Some(NOW - DAY),
        is_archiving: true,
        ..Reading::default()
    };
    Server { host: host.into(), port: 5432, result: Ok(reading) }
}

fn disk(free_gib: u64, total_gib: u64) -> Option<Disk> {
    Some(Disk { free_bytes: free_gib << 30, total_bytes: total_gib << 30 })
}

/// A fault, the codes that it gives, the verdict, and the exit code of `seawall status`.
#[rustfmt::skip]
const CASES: &[(Fault, &str, Verdict, u8)] = {
    use Verdict::{DataAtRisk, Failing, Serving, Unknown, WithoutRedundancy};
    &[
        (|_| (), "", Serving, 0),
        (|f| f.0 = Observation::default(), "", Unknown, 0),
        (|f| f.cluster().instances.truncate(3), "", WithoutRedundancy, 0),
        (|f| f.stop_host(2), "registry-quorum instance-down registry-member-failed", WithoutRedundancy, 1),
        (|f| f.feed(0).health = Health::Draining, "instance-down", Serving, 1),
        (|f| (0..2).for_each(|host| f.feed(host).health = Health::Down), "instance-down", WithoutRedundancy, 1),
        (|f| (0..3).for_each(|host| f.feed(host).health = Health::NotReady), "instance-down", Failing, 1),
        (|f| (0..3).for_each(|host| f.feed(host).state = "standby".into()), "no-active-instance", Failing, 1),
        (|f| f.feed(0).health = Health::Degraded, "instance-degraded", Serving, 0),
        (|f| { f.feed(0).health = Health::Degraded; f.feed(0).state = "real-time=off".into() }, "instance-degraded", Failing, 0),
        (|f| f.feed(0).version = None, "instance-unknown", Unknown, 0),
        (|f| f.feed(0).is_passing = None, "instance-not-routed", Serving, 1),
        (|f| f.cluster().instances[1].state = "pool feed has no backends".into(), "instance-not-routed", Failing, 1),
        (|f| f.metrics("seawall_feed_files_blocked 1"), "file-store-blocked", Failing, 1),
        (|f| f.metrics("seawall_feed_files_unreachable 1"), "file-store-unreachable", Failing, 0),
        (|f| f.metrics("seawall_chat_history_unavailable 1"), "history-unavailable", Failing, 0),
        (|f| f.metrics("seawall_chat_history_damaged 1"), "history-damaged", DataAtRisk, 1),
        (|f| f.metrics("seawall_chat_history_stalled 1"), "history-stalled", Serving, 0),
        (|f| f.metrics("seawall_chat_history_nodes 3\nseawall_chat_history_nodes_up 2"), "history-node-down", WithoutRedundancy, 0),
        (|f| f.process().missing_shards.push("feed-0.db".into()), "shard-missing", DataAtRisk, 1),
        (|f| f.cluster().error = Some("refused".into()), "registry-unreadable", Unknown, 1),
        (|f| f.cluster().members[0].leader = false, "registry-no-leader", Failing, 1),
        (|f| f.cluster().members[2].voter = false, "registry-quorum", WithoutRedundancy, 0),

        (|f| f.pool("shop", "application", 0, 0), "service-down", Failing, 1),
        (|f| f.pool("shop", "application", 1, 3), "service-degraded", WithoutRedundancy, 0),
        (|f| f.pool("shop", "application", 1, 1), "", Serving, 0),
        (|f| f.pool_of_three(1, 2), "", Serving, 0),
        (|f| f.pool_of_three(1, 1), "service-degraded", WithoutRedundancy, 0),
        (|f| f.pool_of_three(0, 3), "service-down", Failing, 1),
        (|f| f.pool("chat", "unused", 0, 0), "", Serving, 0),
        (|f| f.application(0, 3), "service-down", Failing, 1),
        (|f| f.application(1, 3), "service-instances", WithoutRedundancy, 1),
        (|f| f.application(4, 3), "", Serving, 0),
        (|f| f.application(0, 0), "", Serving, 0),

        (|f| f.stop_standby(2), "database-standby", WithoutRedundancy, 0),
        (|f| f.postgres(2).position = Some(99), "database-standby", WithoutRedundancy, 0),
        (|f| f.postgres(2).is_receiving = false, "database-standby", WithoutRedundancy, 0),
        (|f| (1..3).for_each(|host| f.stop_standby(host)), "database-one-copy database-standby", DataAtRisk, 1),
        (|f| (1..3).for_each(|host| f.hide_postgres(host)), "database-standby", WithoutRedundancy, 0),
        (|f| (0..3).for_each(|host| f.hide_postgres(host)), "database-unknown", Unknown, 0),
        (|f| { f.cluster().members[2].voter = false; f.hide_postgres(0) }, "registry-quorum database-unknown", Unknown, 0),
        (|f| f.start_base_backup("*"), "database-synchronous-client", Serving, 0),
        (|f| f.start_base_backup("b"), "", Serving, 0),
        (|f| f.0.databases.clear(), "database-unknown", Unknown, 0),
        (Fixture::stop_primary, "database-no-primary", Failing, 0),
        (|f| f.postgres(1).is_standby = false, "database-two-primaries", DataAtRisk, 1),
        (|f| f.0.databases[0].servers.push(server("a")), "", Serving, 0),
        (|f| f.metrics("seawall_store_writes_held{database=\"db\"} 1"), "database-writes-held", Failing, 0),

        (|f| f.metrics("seawall_backup_archived_timestamp_seconds{source=\"data\"} 1"), "backup-failing", DataAtRisk, 1),
        (|f| f.process().lacks_backups = true, "backup-off", Serving, 0),
        (|f| f.postgres(0).backup_record = None, "postgres-backup-unknown", Unknown, 0),
        (|f| f.postgres(0).archive_failed = Some(NOW), "postgres-backup-failing", DataAtRisk, 1),
        (|f| f.postgres(0).archive_failed = Some(NOW + DAY), "", Serving, 0),
        (|f| f.postgres(0).is_archiving = false, "postgres-backup-failing", DataAtRisk, 1),
        (|f| f.record(json!({})), "postgres-backup-failing", DataAtRisk, 1),
        (|f| f.record(json!({"last_backup": NOW, "is_stalled": true})), "postgres-backup-failing", DataAtRisk, 1),
        (|f| f.record(json!({"last_backup": NOW, "has_verify_failed": true})), "postgres-backup-failing", DataAtRisk, 1),
        (Fixture::start_new_primary, "postgres-backup-failing", Serving, 0),
        (|f| f.record(json!({"last_backup": 0, "backup_every": DAY})), "postgres-backup-overdue", Serving, 0),

        (|f| f.facts(2).error = Some("404".into()), "host-unknown", Unknown, 0),
        (|f| f.0.signals.clear(), "host-unknown", Unknown, 0),
        (|f| f.clock(2, -600_000, 5), "clock-offset", Serving, 0),
        (|f| f.clock(2, 1200, 1200), "", Serving, 0),
        (|f| (0..3).for_each(|host| f.clock(host, DAY, 5)), "", Serving, 0),
        (|f| f.facts(2).is_disk_failing = true, "disk-failing", Failing, 0),
        (|f| f.process().disk = disk(5, 100), "disk-space", Serving, 0),
        (|f| f.postgres(2).disk = disk(5, 100), "disk-space", Serving, 0),
        (|f| f.process().disk = disk(500, 10_000), "", Serving, 0),
        (|f| f.record(json!({"last_backup": NOW, "disk": disk(0, 100)})), "", Serving, 0),
        (|f| f.record(json!({"last_backup": NOW, "disk": disk(0, 100), "server_started": b'a'})), "disk-space", Failing, 0),
        (|f| f.metrics("seawall_feed_tls_certificate_expiry_timestamp_seconds 86400060"), "certificate-expiry", Serving, 0),
        (|f| f.metrics("seawall_balancer_certificate_expiry_timestamp_seconds 0"), "", Serving, 0),
        (|f| f.certificate(80 * DAY, 10 * DAY), "database-certificate", Serving, 0),
        (|f| f.certificate(2 * DAY, DAY), "", Serving, 0),

        (|f| f.feed(0).version = Some("2".into()), "versions-differ", Serving, 0),
        (|f| f.process().build = "second".into(), "versions-differ", Serving, 0),
        (|f| { f.process().build = "second".into(); f.process().architecture = "other".into() }, "", Serving, 0),
        (|f| f.facts(2).error = Some(TOO_OLD.into()), "host-unknown versions-differ", Unknown, 0),
        (|f| f.set("feed.sign_up"), "settings-differ", Serving, 0),
        (|f| f.set("chat.sign_up"), "", Serving, 0),
        (|f| f.set("balancer.pool.region-east"), "", Serving, 0),
        (|f| f.process().is_file_rejected = true, "settings-not-applied", Serving, 0),
    ]
};

#[test]
fn each_fault_gives_its_findings_verdict_and_exit_code() {
    for (index, (fault, expected, verdict, exit)) in CASES.iter().enumerate() {
        let result = assess(&Fixture::with(*fault), &[]);
        let mut codes = Vec::from_iter(result.findings.iter().map(|finding| finding.check.code));
        codes.dedup();
        let fails = result.findings.iter().any(|finding| finding.fails_status());
        let actual = (codes.join(" "), result.verdict, u8::from(fails));
        assert_eq!(actual, (expected.to_string(), *verdict, *exit), "case {index}: {result:#?}");
    }
}

#[test]
fn empty_pool_is_an_outage_on_a_single_machine_too() {
    let seen = Fixture::with(|f| {
        f.cluster().members.clear();
        f.cluster().instances.truncate(3);
        f.cluster().instances[1].state = "pool feed has no backends".into();
    });
    assert!(!seen.is_cluster());

    let findings = assess(&seen, &[]).findings;
    assert!(
        findings.iter().any(|finding| finding.check.code == "instance-not-routed" && finding.fails_status())
    );
}

#[test]
fn system_was_never_started_only_if_nothing_knows_of_it() {
    let cases: [(&str, Fault, bool); 5] = [
        ("chat", |f| f.pool("chat", "unused", 0, 0), true),
        ("chat", |f| f.pool("chat", "system", 0, 0), false),
        ("chat", |f| f.0.facts.clear(), false),
        ("feed", |_| (), false),
        ("operator", |_| (), false),
    ];
    for (system, fault, expected) in cases {
        let silent = Instance { system, health: Health::Down, ..Instance::default() };
        let cluster = Fixture::with(fault);
        assert!(!cluster.was_never_started(&silent));

        let machine = Observation { cluster: Arc::default(), ..cluster };
        assert_eq!(machine.was_never_started(&silent), expected, "{system}");
    }
}

#[test]
fn every_code_has_a_case_and_is_in_the_manual() {
    let manual = std::fs::read_to_string("../../docs/operations/health.md").unwrap();
    let tested: BTreeSet<&str> = CASES.iter().flat_map(|(_, codes, ..)| codes.split(' ')).collect();
    for checks::Check { code, .. } in checks::ALL {
        assert!(tested.contains(code) && manual.contains(&format!("| `{code}`")), "{code}");
    }
}

#[test]
fn findings_are_ignored_by_code_or_subject() {
    let seen = Fixture::with(|f| ["feed.len", "feed.cache"].into_iter().for_each(|key| f.set(key)));
    for (entry, left) in [("settings-differ", 0), ("settings-differ:feed.cache", 1), ("disk-space", 2)] {
        assert_eq!(checks::refuse_ignoring(entry), None);
        assert_eq!(assess(&seen, &[entry.into()]).findings.len(), left, "{entry}");
    }
    assert!(checks::refuse_ignoring("instance-down").is_some() && checks::refuse_ignoring("typo").is_some());
}

#[test]
fn gate_keeps_a_quorum_each_system_and_two_database_servers() {
    // The hosts that may stop, and those that are back.
    let cases: &[(Fault, &str, &str)] = &[
        (|_| (), "abc", "abc"),
        (|f| f.0.facts.clear(), "abc", "abc"),
        (|f| f.record(json!({})), "abc", "abc"),
        (|f| f.metrics("seawall_balancer_config_rejected 1"), "abc", "ab"),
        (|f| f.stop_host(2), "c", "ab"),
        (|f| f.hide_host(2), "c", "ab"),
        (|f| (1..3).for_each(|host| f.hide_host(host)), "", "a"),
        (|f| f.cluster().members[2].alive = false, "c", "ab"),
        (|f| f.cluster().error = Some("refused".into()), "", ""),
        (|f| (1..3).for_each(|host| f.feed(host).is_passing = Some(false)), "bc", "a"),
        (|f| f.stop_standby(2), "c", "ab"),
        (|f| f.postgres(2).position = Some(99), "c", "ab"),
        (|f| (1..3).for_each(|host| f.stop_standby(host)), "bc", "a"),
        (|f| (1..3).for_each(|host| f.hide_postgres(host)), "", "a"),
        (Fixture::stop_primary, "", ""),
    ];
    for (index, (fault, may_stop, are_back)) in cases.iter().enumerate() {
        let seen = Fixture::with(*fault);
        let passing = |question| -> String {
            ["a", "b", "c", "typo"]
                .into_iter()
                .filter(|host| objections(&seen, question, host).is_empty())
                .collect()
        };
        assert_eq!(
            [passing(Question::MayStop), passing(Question::IsBack)],
            [*may_stop, *are_back],
            "case {index}"
        );
    }
}

#[test]
fn primary_may_stop_only_if_patroni_would_promote_a_standby() {
    // The hosts that may stop.
    #[rustfmt::skip]
    let cases: &[(Fault, &str)] = &[
        (|f| f.patroni(Some("b"), &[]), "abc"),
        (|f| f.patroni(Some("b,c"), &[]), "abc"),
        (|f| f.patroni(None, &[]), "bc"),
        (|f| { f.postgres(0).synchronous_names = "*".into(); f.patroni(None, &[]) }, "bc"),
        (|f| f.patroni(Some("departed"), &[]), "bc"),
        (|f| { f.stop_one_of_three_standbys(); f.patroni(Some("b"), &[]) }, "bc"),
        (|f| { f.stop_one_of_three_standbys(); f.patroni(Some("b,d"), &[]) }, "abc"),
        (|f| { f.keep_servers(2); f.patroni(None, &[]) }, "bc"),
        (|f| { f.keep_servers(2); f.patroni(Some("b"), &[]) }, "abc"),
        (|f| f.patroni(Some("d"), &[("members/d", json!({"conn_url": "postgres://d:5432/postgres"}))]), "abc"),

        // In these, `sync` will never name a standby.
        (|f| f.postgres(0).synchronous_names = "*".into(), "abc"),
        (|f| f.patroni(None, &[("config", json!({"synchronous_mode": false}))]), "abc"),
        (|f| f.patroni(None, &[("config", json!({"synchronous_mode": true, "standby_cluster": {"host": "x"}}))]), "abc"),
        (|f| { f.keep_servers(1); f.patroni(None, &[]) }, "abc"),
        (|f| { f.keep_servers(2); f.patroni(None, &[("members/b", json!({"tags": {"nosync": true}}))]) }, "abc"),
        // The keys are those of another database on the same host.
        (|f| f.patroni(None, &[("members/a", json!({"conn_url": "postgres://a:5433/postgres"}))]), "abc"),
    ];
    for (index, (fault, expected)) in cases.iter().enumerate() {
        let seen = Fixture::with(*fault);
        let may_stop: String =
            HOSTS.into_iter().filter(|host| objections(&seen, Question::MayStop, host).is_empty()).collect();
        assert_eq!(may_stop, *expected, "case {index}");
    }
}

#[test]
fn primary_without_a_successor_is_back_and_says_why_it_may_not_stop() {
    let seen = Fixture::with(|f| f.patroni(None, &[]));
    assert_eq!(objections(&seen, Question::IsBack, "a"), Vec::<String>::new());
    assert_eq!(
        objections(&seen, Question::MayStop, "a"),
        ["a is the primary of the database db, and Patroni has no synchronous standby to promote"]
    );
}
