//! Ids that clients cannot guess, cheap enough to give one to every request.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};

/// 32 hexadecimal digits, like nginx's `$request_id`. A counter hashed with a random key needs no system call.
pub(crate) fn generate() -> [u8; 32] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    thread_local! {
        static KEY: RandomState = RandomState::new();
        static COUNTER: Cell<u64> = const { Cell::new(0) };
    }

    let count = COUNTER.replace(COUNTER.get() + 2);
    let halves = KEY.with(|key| [key.hash_one(count), key.hash_one(count + 1)]);
    std::array::from_fn(|index| {
        let digit = (halves[index / 16] >> (index % 16 * 4)) & 0xf;
        DIGITS[digit as usize]
    })
}
