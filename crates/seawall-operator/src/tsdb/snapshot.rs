//! The store as a stream of bytes: a header, then a frame for each target with its length and CRC-32C.
//!
//! A target is encoded under the store's lock and written without it, so a slow disk delays no scrape. A snapshot
//! is never larger than `memory_max`.

use std::io::{self, BufRead, Read, Write};

use seawall_policy::Wall;

use super::encoding::{Decoder, Encoder};
use super::target::Target;
use super::{CLOCK_STEP_GAP, Labels, Tsdb};

const HEADER: [u8; 17] = *b"seawall series 1\n";
const FRAME_HEADER_BYTES: u64 = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    #[error("the file has an unknown format")]
    Format,
    #[error("the file is damaged, or larger than operator.series.memory_max")]
    Damaged,
    #[error(transparent)]
    Read(#[from] io::Error),
}

impl Tsdb {
    /// Returns the number of bytes written.
    pub(super) fn save(&self, output: &mut dyn Write) -> io::Result<u64> {
        output.write_all(&HEADER)?;
        let mut written = HEADER.len() as u64;

        let keys = Vec::from_iter(self.read().targets.keys().cloned());
        for payload in keys.iter().filter_map(|key| self.encode_target(key)) {
            let Ok(length) = u32::try_from(payload.len()) else { continue };
            let end = written + FRAME_HEADER_BYTES + u64::from(length);
            if end > self.config.memory_max {
                continue;
            }

            output.write_all(&length.to_le_bytes())?;
            output.write_all(&crc32c::crc32c(&payload).to_le_bytes())?;
            output.write_all(&payload)?;
            written = end;
        }

        output.flush()?;
        Ok(written)
    }

    fn encode_target(&self, key: &Labels) -> Option<Vec<u8>> {
        let mut encoder = Encoder::default();
        encoder.labels(key);
        self.read().targets.get(key)?.encode(&mut encoder);
        Some(encoder.0)
    }

    /// Fills an empty store. After an error it has the targets that precede the damage.
    ///
    /// Every series is stale until it is scraped again. Otherwise a process that has ended meanwhile would count as
    /// running for five minutes.
    pub(super) fn restore(&self, input: impl BufRead, now: Wall) -> Result<(), RestoreError> {
        let result = self.read_targets(input.take(self.config.memory_max));

        let mut store = self.store.write();
        let newest = store.targets.values().filter_map(Target::last_scrape).max();
        for target in store.targets.values_mut() {
            if let Some(newest) = newest.filter(|newest| *newest > now.0) {
                target.move_back(newest - now.0 + CLOCK_STEP_GAP);
            }
            target.mark_stale();
        }
        result
    }

    fn read_targets(&self, mut input: impl BufRead) -> Result<(), RestoreError> {
        if read_array::<{ HEADER.len() }>(&mut input)? != HEADER {
            return Err(RestoreError::Format);
        }

        let mut room = self.series_max();
        while !input.fill_buf()?.is_empty() {
            let payload = read_frame(&mut input)?;
            let mut decoder = Decoder(&payload);
            let key = decoder.labels().ok_or(RestoreError::Damaged)?;
            let target = Target::decode(&mut decoder, &mut room).ok_or(RestoreError::Damaged)?;
            self.store.write().targets.insert(key, target);
        }
        Ok(())
    }
}

fn read_frame(mut input: impl Read) -> Result<Vec<u8>, RestoreError> {
    let length = u32::from_le_bytes(read_array(&mut input)?);
    let checksum = u32::from_le_bytes(read_array(&mut input)?);

    let mut payload = Vec::new();
    input.take(u64::from(length)).read_to_end(&mut payload)?;
    if payload.len() != length as usize || crc32c::crc32c(&payload) != checksum {
        return Err(RestoreError::Damaged);
    }
    Ok(payload)
}

fn read_array<const N: usize>(input: &mut dyn Read) -> Result<[u8; N], RestoreError> {
    let mut bytes = [0; N];
    match input.read_exact(&mut bytes) {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(RestoreError::Damaged),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tsdb::{Config, Sample};

    const MINUTE: i64 = 60_000;
    const END: i64 = 30_000_000 * MINUTE;

    /// Two targets, scraped every 15 s up to `END`. Their counter gains 1 a second and is reset now and then.
    fn scraped(minutes: i64) -> Tsdb {
        let tsdb = Tsdb::default();
        for second in (0..=minutes * 60).step_by(15) {
            let at = Wall(END - minutes * MINUTE + second * 1000);
            let text = format!("a_total{{path=\"/é\"}} {}\nb -0.1\n", second % 1995);
            for instance in ["x", "y"] {
                tsdb.record(&Labels::new([("instance", instance)]), at, Some(&text));
            }
        }
        tsdb
    }

    fn saved(tsdb: &Tsdb) -> Vec<u8> {
        let mut bytes = Vec::new();
        let written = tsdb.save(&mut bytes).unwrap();
        assert_eq!(written as usize, bytes.len());
        bytes
    }

    fn restored(tsdb: &Tsdb, now: i64) -> Tsdb {
        let copy = Tsdb::default();
        copy.restore(saved(tsdb).as_slice(), Wall(now)).unwrap();
        copy
    }

    fn query(tsdb: &Tsdb, text: &str, at: i64) -> Vec<Sample> {
        tsdb.query(&text.parse().unwrap(), Wall(at)).unwrap()
    }

    #[test]
    fn restored_store_has_the_same_past_and_no_present() {
        let original = scraped(480);
        let copy = restored(&original, END + MINUTE);
        for text in ["a_total", "b", "increase(a_total[8h])", "count_over_time(up[8h])"] {
            for at in [END - 400 * MINUTE, END - 30 * MINUTE, END] {
                assert_eq!(query(&copy, text, at).len(), 2, "{text}");
                assert_eq!(query(&copy, text, at), query(&original, text, at), "{text}");
            }
        }
        assert!(query(&copy, "up", END + MINUTE).is_empty());
        assert_eq!(saved(&restored(&copy, END + MINUTE)), saved(&copy));

        copy.record(&Labels::new([("instance", "x")]), Wall(END + MINUTE), Some("b -0.1"));
        assert_eq!(query(&copy, "b", END + MINUTE).len(), 1);
        assert_eq!(copy.usage().series, original.usage().series);
    }

    #[test]
    fn downtime_stays_a_gap_after_thinning() {
        let restart = END + 120 * MINUTE;
        let tsdb = restored(&scraped(10), restart);
        for second in (0..3 * 3_600).step_by(15) {
            tsdb.record(&Labels::new([("instance", "x")]), Wall(restart + second * 1000), Some("b 1"));
        }

        for text in ["b", "max_over_time(b[1m])"] {
            assert!(query(&tsdb, text, END + 60 * MINUTE).is_empty(), "{text}");
            assert_eq!(query(&tsdb, text, restart + 30 * MINUTE).len(), 1, "{text}");
        }
    }

    #[test]
    fn damage_is_detected_and_spares_the_targets_before_it() {
        let bytes = saved(&scraped(1));
        let second_frame = HEADER.len() + (bytes.len() - HEADER.len()) / 2;
        for position in 0..bytes.len() {
            let expected = if position < second_frame { 0 } else { 3 };

            let mut changed = bytes.clone();
            changed[position] ^= 0x80;
            let tsdb = Tsdb::default();
            tsdb.restore(changed.as_slice(), Wall(END)).unwrap_err();
            assert_eq!(tsdb.usage().series, expected, "changed at {position}");

            let tsdb = Tsdb::default();
            drop(tsdb.restore(&bytes[..position], Wall(END)));
            assert_eq!(tsdb.usage().series, expected, "cut at {position}");
        }
    }

    #[test]
    fn clock_set_back_keeps_the_history_and_inflates_no_rate() {
        for now in [END - 5 * MINUTE, 0] {
            for tsdb in [scraped(10), restored(&scraped(10), now)] {
                tsdb.record(&Labels::new([("instance", "x")]), Wall(now), Some("a_total{path=\"/é\"} 615"));

                assert_eq!(query(&tsdb, r#"a_total{instance="x"}"#, now)[0].value, 615.0);
                assert_eq!(query(&tsdb, r#"min_over_time(a_total{instance="x"}[1h])"#, now)[0].value, 0.0);
                assert!(query(&tsdb, r#"rate(a_total{instance="x"}[5m])"#, now)[0].value <= 1.0);
                assert_eq!(restored(&tsdb, now).usage().series, 6);
            }
        }
    }

    #[test]
    fn lower_memory_limit_applies_to_a_snapshot() {
        let small = Tsdb::new(Config { memory_max: 4 * 4096 });
        small.restore(saved(&scraped(1)).as_slice(), Wall(END)).unwrap();
        assert_eq!(small.usage().series, 4);

        let tiny = Tsdb { config: Config { memory_max: 300 }, ..scraped(1) };
        assert!(saved(&scraped(1)).len() > 300);
        assert!(saved(&tiny).len() <= 300);
    }
}
