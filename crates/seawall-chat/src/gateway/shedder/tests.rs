use seawall_net::telemetry::Scope;
use seawall_policy::shed::{self, Load};
use seawall_policy::{Wall, degradation};
use serde_json::value::to_raw_value;

use super::*;
use crate::event::Audience;

const CHANNEL: Audience = Audience::Channel { guild: Id(1), channel: Id(2) };

struct Fixture {
    shedder: EventShedder,
    metrics: Scope,
}

fn fixture() -> Fixture {
    let metrics = Scope::new("chat");
    let context = ShedContext {
        admission: Admission::shedding(1000, shed::Policy::priority_default(), &metrics),
        degradation: Degradation::new(degradation::Policy::chat_manual(), Mono(0), &metrics),
    };
    Fixture { shedder: EventShedder::new(context, Metrics::new(&metrics)), metrics }
}

impl Fixture {
    fn set_load(&self, cpu: f64) {
        self.shedder.context.admission.observe(Load { cpu, ..Load::default() }, Wall(0));
    }

    fn set_level(&self, level: u8) {
        self.shedder.degradation().pin(Some(level), Mono(0)).unwrap();
    }

    fn shed_count(&self, event: &str) -> usize {
        let line = format!("seawall_chat_events_shed_total{{event=\"{event}\"}} ");
        let page = self.metrics.encode();
        page.lines().find_map(|l| l.strip_prefix(&line)?.parse().ok()).unwrap_or(0)
    }
}

fn event(t: EventKind, author: u64) -> Event {
    Event { t, to: CHANNEL, author: Some(Id(author)), mentions: vec![], d: to_raw_value(&()).unwrap() }
}

fn at(ms: u64) -> Mono {
    Mono(ms * 1_000_000)
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Sent,
    Delayed,
    Dropped,
}

fn typing(fixture: &Fixture) -> Outcome {
    if fixture.shedder.admit_ephemeral(event(EventKind::TypingStart, 3), at(0)).is_some() {
        return Outcome::Sent;
    }
    assert_eq!(fixture.shedder.take_due(at(249)).0.len(), 0);
    if fixture.shedder.take_due(at(250)).0.is_empty() { Outcome::Dropped } else { Outcome::Delayed }
}

#[test]
fn typing_is_delayed_then_dropped_as_load_rises() {
    for (load, level, expected) in [
        (0.0, 0, Outcome::Sent),
        (0.84, 0, Outcome::Sent),
        (0.70, 1, Outcome::Delayed),
        (0.85, 0, Outcome::Delayed),
        (0.94, 3, Outcome::Delayed),
        (0.95, 0, Outcome::Dropped),
        (0.95, 1, Outcome::Dropped),
        (0.0, 3, Outcome::Delayed),
        (0.0, 4, Outcome::Dropped),
    ] {
        let fixture = fixture();
        fixture.set_load(load);
        fixture.set_level(level);
        assert_eq!(typing(&fixture), expected, "load {load}, level {level}");
        assert_eq!(fixture.shed_count("TYPING_START"), usize::from(expected == Outcome::Dropped));
    }
}

#[test]
fn presence_is_sampled_then_dropped_as_load_rises() {
    for (load, level, expected) in [(0.94, 2, 1000), (0.95, 0, 100), (0.95, 2, 100), (0.0, 3, 0), (0.0, 4, 0)]
    {
        let fixture = fixture();
        fixture.set_load(load);
        fixture.set_level(level);
        let count = (0..1000).filter(|user| fixture.shedder.admit_presence(Id(*user), at(0))).count();
        assert_eq!(count, expected, "load {load}, level {level}");
        assert_eq!(fixture.shed_count("PRESENCE_UPDATE"), 1000 - expected);
    }
}

#[test]
fn dropped_presences_are_resent_once_after_recovery() {
    let fixture = fixture();
    fixture.set_level(3);
    for user in [1, 2, 2, 3] {
        assert!(!fixture.shedder.admit_presence(Id(user), at(0)));
    }
    assert_eq!(fixture.shedder.next_due(), Some(at(1000)));
    assert_eq!(fixture.shedder.take_due(at(1000)).1, []);
    assert_eq!(fixture.shedder.next_due(), Some(at(2000)));
    fixture.set_level(0);
    assert!(fixture.shedder.admit_presence(Id(3), at(1500)), "a new update clears the stale flag");
    let mut users = fixture.shedder.take_due(at(2000)).1;
    users.sort_unstable();
    assert_eq!((users, fixture.shedder.next_due()), (vec![Id(1), Id(2)], None));
}

#[test]
fn new_message_cancels_delayed_typing() {
    let fixture = fixture();
    fixture.set_level(1);
    for author in [3, 4] {
        assert!(fixture.shedder.admit_ephemeral(event(EventKind::TypingStart, author), at(0)).is_none());
    }
    fixture.shedder.cancel_typing(&event(EventKind::MessageUpdate, 4));
    fixture.shedder.cancel_typing(&event(EventKind::MessageCreate, 3));
    let delayed: Vec<_> = fixture.shedder.take_due(at(250)).0.into_iter().map(|event| event.author).collect();
    assert_eq!(delayed, [Some(Id(4))]);
}

#[test]
fn delayed_typing_queue_is_bounded() {
    let fixture = fixture();
    fixture.set_level(1);
    for author in 0..TYPING_MAX as u64 + 7 {
        assert!(fixture.shedder.admit_ephemeral(event(EventKind::TypingStart, author), at(0)).is_none());
    }
    assert_eq!(
        (fixture.shedder.take_due(at(250)).0.len(), fixture.shed_count("TYPING_START")),
        (TYPING_MAX, 7)
    );
}
