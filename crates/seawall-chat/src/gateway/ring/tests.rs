use proptest::prelude::*;

use super::*;
use crate::event::EventKind;
use crate::gateway::entry::{Entry, EntryBody, Recipients, SessionId, dispatch_to};
use crate::gateway::fixture::new_cursor;
use crate::id::Id;

const BYTES_MAX: usize = 64 << 20;

fn slot(lsn: u64, bytes: usize) -> Arc<Slot> {
    let body = dispatch_to(Recipients::Guild(Id(1)), EventKind::TypingStart, vec![b' '; bytes]);
    Arc::new(Slot::new(Entry { lsn, body }))
}

fn lsns(slots: &[Arc<Slot>]) -> Vec<u64> {
    slots.iter().map(|s| s.entry().lsn).collect()
}

#[test]
fn entry_limit_evicts_the_oldest_entries() {
    let ring = Ring::new(10, 3, BYTES_MAX);
    assert_eq!((ring.tail(), ring.head()), (10, 10));
    assert!(ring.after(10, 9).unwrap().is_empty());
    ring.push((11..=15).map(|lsn| slot(lsn, 0)));
    assert_eq!((ring.tail(), ring.head()), (12, 15));
    assert_eq!(lsns(ring.after(12, 9).unwrap().after(12).unwrap()), [13, 14, 15]);
    assert_eq!(ring.after(11, 9).unwrap_err(), Lagged);
}

#[test]
fn byte_limit_evicts_the_oldest_but_keeps_the_newest() {
    let one = slot(1, 1000).cost();
    let ring = Ring::new(0, 99, 2 * one);
    ring.push((1..=3).map(|lsn| slot(lsn, 1000)));
    assert_eq!((ring.tail(), ring.head()), (1, 3));
    ring.push([slot(4, 9000)]);
    assert_eq!((ring.tail(), ring.head()), (3, 4));
    // The byte count is still correct.
    ring.push((5..=7).map(|lsn| slot(lsn, 1000)));
    assert_eq!((ring.tail(), ring.head()), (5, 7));
}

#[test]
fn batch_serves_any_position_inside_it() {
    let ring = Ring::new(0, 99, BYTES_MAX);
    ring.push((1..=9).map(|lsn| slot(lsn, 0)));
    let batch = ring.after(3, 4).unwrap();
    assert_eq!(batch.head(), 7);
    assert_eq!(lsns(batch.after(3).unwrap()), [4, 5, 6, 7]);
    assert_eq!(lsns(batch.after(6).unwrap()), [7]);
    assert!(batch.after(7).unwrap().is_empty() && batch.after(99).unwrap().is_empty());
    assert!(batch.after(2).is_none(), "earlier entries are not in the batch");
}

#[test]
#[should_panic(expected = "in order")]
fn pushing_with_a_gap_panics() {
    Ring::new(0, 9, BYTES_MAX).push([slot(2, 0)]);
}

#[test]
fn concurrent_readers_see_no_gaps() {
    let ring = Ring::new(0, 64, BYTES_MAX);
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                let mut lsn = 0;
                while lsn < 20_000 {
                    match ring.after(lsn, 16) {
                        Ok(batch) => {
                            let next: Vec<_> = (lsn + 1..=batch.head()).collect();
                            assert_eq!(lsns(batch.after(lsn).unwrap()), next);
                            lsn = batch.head();
                        }
                        Err(Lagged) => lsn = ring.tail(),
                    }
                }
            });
        }
        (1..=20_000).for_each(|lsn| ring.push([slot(lsn, 0)]));
    });
}

fn ring_of(bodies: impl IntoIterator<Item = EntryBody>) -> Ring {
    let ring = Ring::new(0, usize::MAX, BYTES_MAX);
    ring.push((1..).zip(bodies).map(|(lsn, body)| Arc::new(Slot::new(Entry { lsn, body }))));
    ring
}

fn to(recipients: Recipients) -> EntryBody {
    dispatch_to(recipients, EventKind::UserUpdate, "{}")
}

fn view(user: u64, guild: u64, is_member: bool) -> EntryBody {
    EntryBody::View { user: Id(user), guild: Id(guild), hidden: is_member.then(Arc::default) }
}

#[test]
fn session_reads_only_its_own_entries() {
    let others = || {
        let (guild, users) = (Recipients::Guild(Id(8)), Recipients::Users(vec![Id(2), Id(3)]));
        [to(guild), to(users), to(Recipients::Session(SessionId([2; 16]))), view(2, 7, true)]
    };
    let mut cursor = new_cursor();
    let own = [to(Recipients::Session(cursor.session)), view(1, 7, true), to(Recipients::Guild(Id(7)))];
    let ring = ring_of(own.into_iter().flat_map(|own| [own].into_iter().chain(others())));
    for expected in [&[1, 6][..], &[11], &[]] {
        let slots = ring.next_for(&mut cursor, 99).unwrap();
        assert_eq!(lsns(&slots), expected);
        slots.iter().for_each(|slot| _ = cursor.step(slot.entry()));
    }
    assert_eq!((cursor.lsn, cursor.seq), (15, 2));
    assert_eq!(Ring::new(16, 9, BYTES_MAX).next_for(&mut cursor, 99).unwrap_err(), Lagged);
}

fn bodies() -> impl Strategy<Value = Vec<EntryBody>> {
    let body = prop_oneof![
        (1..4u64).prop_map(|guild| to(Recipients::Guild(Id(guild)))),
        (1..4u64).prop_map(|guild| to(Recipients::Channel { guild: Id(guild), channel: Id(9) })),
        prop::collection::vec((1..5u64).prop_map(Id), 0..3).prop_map(|users| to(Recipients::Users(users))),
        (1..3u8).prop_map(|session| to(Recipients::Session(SessionId([session; 16])))),
        (1..3u64, 1..4u64, any::<bool>()).prop_map(|(user, guild, is_member)| view(user, guild, is_member)),
    ];
    prop::collection::vec(body, 0..60)
}

proptest! {
    #[test]
    fn skipping_delivers_the_same_as_stepping_through_everything(bodies in bodies(), max in 1..8usize) {
        let (ring, mut stepping, mut skipping) = (ring_of(bodies), new_cursor(), new_cursor());
        let deliver = |cursor: &mut SessionCursor, slots: &[Arc<Slot>]| {
            Vec::from_iter(slots.iter().filter_map(|slot| Some((cursor.step(slot.entry())?, slot.entry().lsn))))
        };
        let expected = deliver(&mut stepping, ring.after(0, usize::MAX).unwrap().after(0).unwrap());
        let mut delivered = Vec::new();
        while let Some(slots) = ring.next_for(&mut skipping, max).ok().filter(|slots| !slots.is_empty()) {
            delivered.extend(deliver(&mut skipping, &slots));
        }
        prop_assert_eq!((delivered, skipping), (expected, stepping));
    }
}
