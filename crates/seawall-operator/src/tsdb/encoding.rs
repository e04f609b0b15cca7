//! The values in a snapshot. All numbers are varints, so a counter's sample takes about 7 bytes instead of 16.

use super::labels::{Labels, NAME};

/// Times lie within 4,000 years of 1970, so that arithmetic on decoded ones cannot overflow.
const TIME_MAX: i64 = 1 << 47;

#[derive(Default)]
pub(super) struct Encoder(pub Vec<u8>);

impl Encoder {
    pub(super) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
    }

    pub(super) fn time(&mut self, at: i64) {
        self.number(at.clamp(-TIME_MAX, TIME_MAX).abs_diff(-TIME_MAX));
    }

    /// `points` are in order of time.
    pub(super) fn points(&mut self, points: impl ExactSizeIterator<Item = (i64, f64)>) {
        self.number(points.len() as u64);

        let mut previous = -TIME_MAX;
        for (at, value) in points {
            self.number(at.abs_diff(previous));
            // The low bytes of a whole number are zero.
            self.number(value.to_bits().swap_bytes());
            previous = at;
        }
    }

    pub(super) fn labels(&mut self, labels: &Labels) {
        self.text(labels.name().unwrap_or_default());
        self.number(labels.iter().count() as u64);
        for (key, value) in labels.iter() {
            self.text(key);
            self.text(value);
        }
    }

    fn text(&mut self, text: &str) {
        self.number(text.len() as u64);
        self.0.extend_from_slice(text.as_bytes());
    }
}

/// Each method returns `None` for malformed input. None allocates by a length that it has read.
pub(super) struct Decoder<'a>(pub &'a [u8]);

impl<'a> Decoder<'a> {
    pub(super) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let (&byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    pub(super) fn time(&mut self) -> Option<i64> {
        self.time_after(-TIME_MAX)
    }

    fn time_after(&mut self, previous: i64) -> Option<i64> {
        previous.checked_add_unsigned(self.number()?).filter(|at| *at <= TIME_MAX)
    }

    pub(super) fn points<T>(&mut self, point: fn(i64, f64) -> T) -> Option<Vec<T>> {
        let mut points = Vec::new();
        let mut at = -TIME_MAX;
        for _ in 0..self.number()? {
            at = self.time_after(at)?;
            points.push(point(at, f64::from_bits(self.number()?.swap_bytes())));
        }

        points.shrink_to_fit();
        Some(points)
    }

    pub(super) fn labels(&mut self) -> Option<Labels> {
        let mut pairs = vec![(NAME, self.text()?)];
        for _ in 0..self.number()? {
            pairs.push((self.text()?, self.text()?));
        }
        Some(Labels::new(pairs))
    }

    fn text(&mut self) -> Option<&'a str> {
        let length = usize::try_from(self.number()?).ok()?;
        let (text, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(text).ok()
    }
}
