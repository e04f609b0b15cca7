//! The policy with its default constants, on simulated fleets.

use std::ops::Range;
use std::time::Duration;

use seawall_policy::Mono;

use super::{Config, Decision, Exit, Group, Key, Kind, Policy};

const TICK_MS: u64 = 100;

struct Client {
    interval_ms: u64,
    ttl_ms: u64,
    next_ms: u64,
    /// `None` once the lease has expired or was deregistered.
    deadline_ms: Option<u64>,
    is_silent: bool,
    is_dead: bool,
}

#[derive(Default)]
struct Log {
    /// Second and client.
    evicted: Vec<(u64, usize)>,
    held: Vec<usize>,
    entered: Vec<String>,
    exited: Vec<(u64, Exit)>,
}

struct Fleet {
    policy: Policy,
    clients: Vec<Client>,
    now_ms: u64,
    log: Log,
}

fn key(number: usize) -> Key {
    (String::new(), number.to_string())
}

impl Fleet {
    fn empty() -> Fleet {
        Fleet {
            policy: Policy::new(Config::default(), 7),
            clients: Vec::new(),
            now_ms: 0,
            log: Log::default(),
        }
    }

    /// One service with a TTL of 10 s: clients 0 to 29 are in zone `a`, and 30 to 99 in zone `b`.
    fn new(interval_ms: u64) -> Fleet {
        let mut fleet = Fleet::empty();
        fleet.add(30, ("web", "a"), interval_ms, 10_000);
        fleet.add(70, ("web", "b"), interval_ms, 10_000);
        fleet.run(30);
        fleet
    }

    fn now(&self) -> Mono {
        Mono(self.now_ms * 1_000_000)
    }

    fn add(&mut self, count: u64, (service, zone): (&str, &str), interval_ms: u64, ttl_ms: u64) {
        let groups = [Group::new(Kind::Service, service), Group::new(Kind::Zone, zone)];
        for phase in 0..count {
            self.policy.insert(&key(self.clients.len()), &groups, Duration::from_millis(ttl_ms), self.now());
            let (next_ms, deadline_ms) =
                (self.now_ms + interval_ms * phase / count, Some(self.now_ms + ttl_ms));
            self.clients.push(Client {
                interval_ms,
                ttl_ms,
                next_ms,
                deadline_ms,
                is_silent: false,
                is_dead: false,
            });
        }
    }

    fn silence(&mut self, clients: impl IntoIterator<Item = usize>) {
        clients.into_iter().for_each(|number| self.clients[number].is_silent = true);
    }

    fn resume(&mut self, clients: Range<usize>) {
        self.clients[clients].iter_mut().for_each(|client| client.is_silent = false);
    }

    /// Skips time, as the lease table sees a pause. `is_detected` is false for the negative control.
    fn pause(&mut self, seconds: u64, is_detected: bool) {
        self.now_ms += seconds * 1000;
        for client in &mut self.clients {
            client.deadline_ms = Some(self.now_ms + client.ttl_ms);
            client.next_ms += seconds * 1000;
        }
        if is_detected {
            self.policy.own_fault(self.now());
        }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 1000 / TICK_MS {
            self.now_ms += TICK_MS;
            let (now, now_ms) = (self.now(), self.now_ms);
            for (number, client) in self.clients.iter_mut().enumerate() {
                if client.next_ms <= now_ms {
                    client.next_ms += client.interval_ms;
                    if !client.is_silent {
                        client.deadline_ms = Some(now_ms + client.ttl_ms);
                        self.policy.renew(&key(number), now);
                    }
                }
                if client.deadline_ms.take_if(|deadline| *deadline <= now_ms).is_some() {
                    self.policy.expire(&key(number));
                }
            }
            let number = |key: &Key| key.1.parse::<usize>().unwrap();
            if now_ms % 5000 == 0 {
                for key in self.policy.sample(8).iter().filter(|key| self.clients[number(key)].is_dead) {
                    self.policy.confirm_dead(key);
                }
            }
            for decision in self.policy.poll(now) {
                match decision {
                    Decision::Hold(key) => self.log.held.push(number(&key)),
                    Decision::Evict(key) => {
                        self.policy.remove(&key);
                        self.log.evicted.push((now_ms / 1000, number(&key)));
                    }
                    Decision::Entered { group, .. } => self.log.entered.push(group.to_string()),
                    Decision::Exited { reason, .. } => self.log.exited.push((now_ms / 1000, reason)),
                }
            }
        }
    }

    fn evicted(&self) -> Vec<usize> {
        self.log.evicted.iter().map(|(_, number)| *number).collect()
    }

    fn most_evictions_in_a_minute(&self) -> usize {
        let within =
            |from: u64| self.log.evicted.iter().filter(|(at, _)| (from..from + 60).contains(at)).count();
        self.log.evicted.iter().map(|(at, _)| within(*at)).max().unwrap_or(0)
    }
}

#[test]
fn silent_zone_is_held_while_a_dead_instance_elsewhere_goes_within_ttl_and_interval() {
    for interval_ms in [100, 1000, 3300, 5000, 6700, 9500] {
        for delay in [0, 5, 60] {
            let mut fleet = Fleet::new(interval_ms);
            fleet.silence(0..30);
            fleet.run(delay);
            fleet.silence([50]);
            fleet.run(10 + interval_ms.div_ceil(1000));
            assert_eq!(fleet.evicted(), [50], "every {interval_ms} ms, after {delay} s");
            fleet.run(30);
            assert_eq!((fleet.evicted(), fleet.policy.held_count()), (vec![50], 30));
            assert_eq!(fleet.log.entered, ["zone:a"]);
        }
    }
}

#[test]
fn loss_is_attributed_to_the_group_that_explains_it() {
    let cases: [(Vec<usize>, &str); 3] = [
        ((0..9).collect(), "zone:a"),
        ((100..140).collect(), "service:db"),
        ((0..140).step_by(3).collect(), "global"),
    ];
    for (silent, group) in cases {
        let mut fleet = Fleet::new(3000);
        fleet.add(12, ("db", "a"), 3000, 10_000);
        fleet.add(28, ("db", "b"), 3000, 10_000);
        fleet.run(10);
        fleet.silence(silent);
        fleet.run(60);
        assert_eq!((fleet.evicted(), fleet.log.entered), (vec![], vec![group.to_owned()]));
    }
}

#[test]
fn killed_zone_is_evicted_by_probes_capped_and_in_random_order() {
    let mut fleet = Fleet::new(3000);
    fleet.silence(0..30);
    fleet.clients[..28].iter_mut().for_each(|client| client.is_dead = true);
    fleet.run(8 * 60);
    assert_eq!((fleet.evicted().len(), fleet.policy.held_count()), (28, 2));
    assert!(!fleet.evicted().is_sorted());
    assert_eq!(fleet.most_evictions_in_a_minute(), 4);
}

#[test]
fn maximum_hold_ends_a_preservation_once() {
    let mut fleet = Fleet::new(3000);
    fleet.silence(0..30);
    fleet.run(15 * 60);
    assert_eq!(fleet.evicted(), [0; 0]);
    fleet.run(10 * 60);
    assert_eq!((fleet.evicted().len(), fleet.most_evictions_in_a_minute()), (30, 4));
    assert!(matches!((&fleet.log.entered[..], &fleet.log.exited[..]), ([_], [(_, Exit::HoldMax)])));
    assert_eq!((fleet.policy.status(fleet.now()), fleet.policy.global_ratio()), (vec![], 1.0));
}

#[test]
fn two_good_windows_end_a_preservation() {
    let mut fleet = Fleet::new(3000);
    fleet.silence(0..30);
    fleet.run(30);
    fleet.resume(1..30);
    fleet.run(119);
    assert_eq!((fleet.log.exited.len(), fleet.policy.held_count()), (0, 1));
    fleet.run(5);
    assert!(matches!(fleet.log.exited[..], [(_, Exit::Recovered)]));
    assert_eq!(fleet.evicted(), [0]);
}

#[test]
fn release_evicts_under_the_cap_and_a_heartbeat_still_saves_a_lease() {
    let mut fleet = Fleet::new(3000);
    fleet.silence(0..100);
    fleet.run(30);
    fleet.policy.release();
    fleet.run(30);
    assert!(matches!((&fleet.log.entered[..], &fleet.log.exited[..]), ([_], [(_, Exit::Operator)])));
    fleet.resume(0..100);
    fleet.run(120);
    assert_eq!(fleet.evicted().len(), 15);
}

#[test]
fn scale_in_with_deregistration_is_no_loss() {
    let mut fleet = Fleet::new(3000);
    for number in 0..50 {
        fleet.policy.remove(&key(number));
        fleet.clients[number].deadline_ms = None;
    }
    fleet.silence(0..51);
    fleet.run(10);
    assert_eq!((fleet.evicted(), fleet.log.entered.len()), (vec![50], 0));
}

#[test]
fn own_fault_spares_slow_clients_for_two_windows() {
    // A new leader or a restarted server, then a pause of two minutes.
    for (seconds, is_detected) in [(0, true), (120, true), (0, false), (120, false)] {
        let mut fleet = Fleet::new(3000);
        fleet.pause(seconds, is_detected);
        fleet.silence([40, 41]);
        fleet.run(119);
        assert_eq!(fleet.evicted().len(), if is_detected { 0 } else { 2 });
        fleet.run(2);
        assert_eq!(fleet.evicted().len(), 2);
    }
}

#[test]
fn lease_that_was_heard_after_an_own_fault_is_not_spared() {
    let mut fleet = Fleet::new(3000);
    fleet.pause(120, true);
    fleet.run(4);
    fleet.silence([40]);
    fleet.run(10);
    assert_eq!(fleet.evicted(), [40]);
}

#[test]
fn total_loss_holds_and_marks_every_lease_once() {
    let mut fleet = Fleet::new(3000);
    fleet.silence(0..100);
    fleet.run(5 * 60);
    assert_eq!((fleet.evicted().len(), fleet.log.held.len(), fleet.log.entered.len()), (0, 100, 1));
}

#[test]
fn small_service_that_dies_whole_is_evicted() {
    let mut large = Fleet::new(3000);
    large.add(9, ("cron", "b"), 3000, 10_000);
    large.run(10);
    large.silence(100..109);
    let mut small = Fleet::empty();
    small.add(9, ("cron", "b"), 3000, 10_000);
    small.silence(0..9);
    for mut fleet in [large, small] {
        fleet.run(10);
        assert_eq!((fleet.evicted().len(), fleet.log.held.len()), (9, 0));
    }
}

#[test]
fn fast_clients_neither_mask_nor_fake_a_loss() {
    for (silent, evicted) in [(0..30, 0), (100..103, 3)] {
        let mut fleet = Fleet::new(3000);
        fleet.add(3, ("web", "a"), 100, 10_000);
        fleet.run(10);
        fleet.silence(silent);
        fleet.run(30);
        assert_eq!(fleet.evicted().len(), evicted);
    }
    // All clients stall for 30 of their intervals, just as one lease expires.
    let mut fleet = Fleet::new(100);
    fleet.silence([50]);
    fleet.run(7);
    fleet.silence(0..100);
    fleet.run(3);
    assert_eq!((fleet.evicted(), fleet.log.entered.len()), (vec![50], 0));
}

#[test]
fn steady_attrition_is_no_loss_but_a_fast_one_is() {
    for (pause, is_loss) in [(10, false), (1, true)] {
        let mut fleet = Fleet::new(3000);
        for number in 30..55 {
            fleet.silence([number]);
            fleet.run(pause);
        }
        fleet.run(20);
        assert_eq!(fleet.evicted().len() <= 10, is_loss, "{:?}", fleet.log.evicted);
    }
}

#[test]
fn leases_of_a_silent_peer_are_held_at_once() {
    let (mut policy, now) = (Policy::new(Config::default(), 7), Mono(1));
    for number in 0..10 {
        policy.insert(&key(number), &[Group::new(Kind::Node, "peer")], Duration::ZERO, now);
        policy.expire(&key(number));
    }
    assert_eq!(policy.poll(now).iter().filter(|decision| matches!(decision, Decision::Hold(_))).count(), 10);
}

#[test]
fn zone_is_named_in_meta_or_else_the_subnet() {
    use crate::machine::tests::{node, register, web};
    for (address, zone, expected) in [
        ("10.1.2.3", None, Some("10.1.2.0/24")),
        ("fd00:1:2:3::4", None, Some("fd00:1:2:3::/64")),
        ("web.example.org", None, None),
        ("10.1.2.3", Some("eu-1a"), Some("eu-1a")),
    ] {
        let (mut machine, mut service) = (crate::machine::Machine::new(), web("web"));
        service.address = address.into();
        service.meta.extend(zone.map(|zone| ("zone".to_owned(), zone.to_owned())));
        machine.apply(2, &register(node("n1"), Some(service), vec![]));
        let instance = machine.instance("n1", "web").unwrap();
        let groups = Group::all_of(&instance.node, Some(&instance.service));
        assert_eq!(groups.iter().find(|group| group.kind == Kind::Zone).map(|zone| &*zone.name), expected);
    }
}

#[test]
fn invalid_settings_are_reported() {
    let (window, hold_max) = (Duration::from_millis(1), Duration::ZERO);
    let config = Config { threshold: f64::NAN, instances_min: 1, window, hold_max, ..Config::default() };
    assert!(config.rules().iter().all(|(is_valid, _)| !is_valid));
}
