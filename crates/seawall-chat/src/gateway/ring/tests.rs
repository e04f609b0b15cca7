use super::*;
use crate::event::EventKind;
use crate::gateway::entry::{Entry, Recipients, dispatch_to};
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
