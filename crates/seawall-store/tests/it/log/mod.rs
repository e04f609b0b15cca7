//! Tests of the write-ahead log under the known disk failure modes.

mod basics;
mod corruption;
mod model;
mod processes;

use bytes::Bytes;
use seawall_store::log::{Disk, Error, Log, MemoryDisk, Options};

/// Segments of a few records each, so that every test spans many.
const SMALL: Options = Options { segment_bytes: 1024, newest_bytes_max: 512 };

fn open<D: Disk>(disk: &D) -> Log<D> {
    Log::open(disk.clone(), SMALL).unwrap()
}

/// Appends and syncs one record per number, which is part of its body.
fn write<D: Disk>(log: &mut Log<D>, numbers: impl IntoIterator<Item = u64>) {
    log.append(numbers.into_iter().map(record)).unwrap();
    log.sync().unwrap();
}

fn record(number: u64) -> String {
    format!("record {number}")
}

fn records(numbers: impl IntoIterator<Item = u64>) -> Vec<Bytes> {
    numbers.into_iter().map(|number| record(number).into()).collect()
}

/// Reads the whole log, a few records at a time.
fn read_all<D: Disk>(log: &Log<D>) -> Vec<Bytes> {
    let mut all: Vec<Bytes> = Vec::new();
    loop {
        let more = log.read(log.first() + all.len() as u64, 7, 200).unwrap();
        if more.is_empty() {
            return all;
        }
        all.extend(more);
    }
}
