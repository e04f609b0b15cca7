//! The faults that the proxy can inject, named after toxiproxy's toxics.

use std::time::Duration;

use seawall_policy::Rng;

/// A direction through the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Stream {
    /// From the client to the server.
    Up,
    /// From the server to the client.
    Down,
}

/// One fault. A stream has at most one of each kind; setting another replaces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Toxic {
    /// Delays data by `delay`, plus or minus a random `jitter` per read. Order is preserved.
    Latency {
        delay: Duration,
        /// Maximum deviation in either direction.
        jitter: Duration,
    },
    /// Limits throughput.
    Bandwidth {
        /// The limit; 0 is treated as 1.
        bytes_per_second: u64,
    },
    /// Delays the end of the stream.
    SlowClose { delay: Duration },
    /// A black hole that discards data. Closes the connection after `after`, or never if that is zero.
    Timeout {
        /// Counted from when the fault was set or the connection was opened, whichever is later.
        after: Duration,
    },
    /// The connection is reset (RST to both sides) after `after`.
    ResetPeer {
        /// Counted from when the fault was set or the connection was opened, whichever is later.
        after: Duration,
    },
    /// Splits data into small pieces.
    Slicer {
        /// Average piece size in bytes; 0 is treated as 1.
        average: usize,
        /// Maximum deviation in either direction.
        variation: usize,
        /// Pause after each piece.
        delay: Duration,
    },
    /// Closes the connection once it has forwarded this many bytes in total.
    LimitData { bytes: u64 },
    /// A one-way partition: nothing is forwarded and nothing is lost, as when TCP buffers data during a link
    /// failure. Everything arrives once the fault is removed. New connections are still accepted, because the
    /// proxy cannot drop a SYN.
    Cut,
}

/// All faults of one stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Effect {
    pub(super) latency: Option<(Duration, Duration)>,
    pub(super) bandwidth: Option<u64>,
    pub(super) slow_close: Duration,
    pub(super) timeout: Option<Duration>,
    pub(super) reset: Option<Duration>,
    pub(super) slicer: Option<(usize, usize, Duration)>,
    pub(super) limit: Option<u64>,
    pub(super) cut: bool,
}

impl Effect {
    pub(super) fn set(&mut self, toxic: Toxic) {
        match toxic {
            Toxic::Latency { delay, jitter } => self.latency = Some((delay, jitter)),
            Toxic::Bandwidth { bytes_per_second } => self.bandwidth = Some(bytes_per_second.max(1)),
            Toxic::SlowClose { delay } => self.slow_close = delay,
            Toxic::Timeout { after } => self.timeout = Some(after),
            Toxic::ResetPeer { after } => self.reset = Some(after),
            Toxic::Slicer { average, variation, delay } => {
                self.slicer = Some((average.max(1), variation, delay))
            }
            Toxic::LimitData { bytes } => self.limit = Some(bytes),
            Toxic::Cut => self.cut = true,
        }
    }

    /// The delay for a chunk; `jitter_sample` is its random value in 0..1.
    pub(super) fn delay(&self, jitter_sample: f64) -> Duration {
        let (delay, jitter) = self.latency.unwrap_or_default();
        let low = delay.saturating_sub(jitter);
        low + (delay + jitter).saturating_sub(low).mul_f64(jitter_sample)
    }

    /// How many of the `remaining` bytes to write at once, after `forwarded` earlier ones; 0 at the data
    /// limit.
    pub(super) fn write_size(&self, remaining: usize, forwarded: u64, rng: &mut Rng) -> usize {
        let mut size = remaining;
        if let Some((average, variation, _)) = self.slicer {
            let low = average.saturating_sub(variation).max(1);
            size = size.min(low + rng.below((average + variation - low + 1) as u64) as usize);
        }
        if let Some(rate) = self.bandwidth {
            // Send 100 ms worth at a time, so that the receiver sees a steady rate.
            size = size.min((rate / 10).max(1) as usize);
        }
        if let Some(limit) = self.limit {
            size = size.min(usize::try_from(limit.saturating_sub(forwarded)).unwrap_or(usize::MAX));
        }
        size
    }

    /// The pause after writing `size` bytes.
    pub(super) fn pause(&self, size: usize) -> Duration {
        let transfer_time =
            self.bandwidth.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(size as f64 / rate as f64));
        transfer_time + self.slicer.map_or(Duration::ZERO, |(_, _, delay)| delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_is_symmetric_and_clamped_at_zero() {
        let ms = Duration::from_millis;
        let mut effect = Effect::default();
        effect.set(Toxic::Latency { delay: ms(100), jitter: ms(20) });
        assert_eq!((effect.delay(0.0), effect.delay(0.5), effect.delay(1.0)), (ms(80), ms(100), ms(120)));
        effect.set(Toxic::Latency { delay: ms(10), jitter: ms(30) });
        assert_eq!((effect.delay(0.0), effect.delay(1.0)), (ms(0), ms(40)));
    }

    #[test]
    fn write_size_follows_the_strictest_fault() {
        let mut rng = Rng::new(1);
        let mut effect = Effect::default();
        assert_eq!(effect.write_size(1_000, 0, &mut rng), 1_000);
        effect.set(Toxic::Slicer { average: 50, variation: 10, delay: Duration::ZERO });
        assert!((0..100).all(|_| (40..=60).contains(&effect.write_size(1_000, 0, &mut rng))));
        effect.set(Toxic::Bandwidth { bytes_per_second: 100 });
        assert_eq!(effect.write_size(1_000, 0, &mut rng), 10);
        effect.set(Toxic::LimitData { bytes: 12 });
        assert_eq!((effect.write_size(1_000, 8, &mut rng), effect.write_size(1_000, 12, &mut rng)), (4, 0));
    }
}
