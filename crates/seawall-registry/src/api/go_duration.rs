//! Writes a duration as Go does.

use serde::{Serialize, Serializer};

/// Milliseconds. Zero means unset, and is an empty string.
pub(super) struct GoDuration(pub(super) u64);

impl Serialize for GoDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let ms = self.0;
        let (hours, minutes, seconds) = (ms / 3_600_000, ms / 60_000 % 60, (ms % 60_000) as f64 / 1000.0);
        serializer.serialize_str(&match ms {
            0 => String::new(),
            1..1000 => format!("{ms}ms"),
            1000..60_000 => format!("{seconds}s"),
            60_000..3_600_000 => format!("{minutes}m{seconds}s"),
            _ => format!("{hours}h{minutes}m{seconds}s"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_smaller_unit_is_written() {
        let json = serde_json::to_string(&[0, 250, 1500, 60_000, 3_605_000].map(GoDuration)).unwrap();
        assert_eq!(json, r#"["","250ms","1.5s","1m0s","1h0m5s"]"#);
    }
}
