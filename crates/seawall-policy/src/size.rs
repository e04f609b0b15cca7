//! Parses and formats human-readable byte sizes: `"512KiB"`, `"64MiB"`.
//!
//! Units are powers of 1,024, like memory and pages. `"64MB"` is rejected as ambiguous, since it can mean
//! 64,000,000. A bare number is rejected, as for [durations](crate::duration).
//!
//! In a config struct, use `#[serde(with = "seawall_policy::size")]` on a `u64` of bytes.

use serde::{Deserialize, Deserializer, Serializer};

/// Largest first.
const UNITS: [(&str, u32); 4] = [("GiB", 30), ("MiB", 20), ("KiB", 10), ("B", 0)];

/// Serializes with the largest unit that divides the size.
pub fn serialize<S: Serializer>(size: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    let divides = |(_, shift): &&(&str, u32)| *size > 0 && size.is_multiple_of(1u64 << shift);
    let (unit, shift) = UNITS.iter().find(divides).unwrap_or(&("B", 0));
    serializer.serialize_str(&format!("{}{unit}", size >> shift))
}

/// Deserializes a size.
///
/// # Errors
/// If the text is not a size or exceeds 2^64 bytes. The message shows valid examples.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    let text = String::deserialize(deserializer)?;
    let parsed = UNITS.iter().find_map(|(unit, shift)| {
        let number: u64 = text.strip_suffix(unit)?.trim().parse().ok()?;
        number.checked_mul(1 << shift)
    });
    parsed.ok_or_else(|| {
        serde::de::Error::custom(format!("{text:?} is not a size; write \"512KiB\" or \"64MiB\""))
    })
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Sized(#[serde(with = "super")] u64);

    #[test]
    fn sizes_round_trip() {
        for (text, bytes) in
            [("0B", 0), ("512KiB", 512 << 10), ("256MiB", 256 << 20), ("3GiB", 3 << 30), ("1000B", 1000)]
        {
            let json = serde_json::json!(text);
            let size: Sized = serde_json::from_value(json.clone()).unwrap();
            assert_eq!(size, Sized(bytes));
            assert_eq!(serde_json::to_value(&size).unwrap(), json);
        }
    }

    #[test]
    fn invalid_size_is_rejected_with_a_hint() {
        for text in ["512", "1.5MiB", "-1B", "MiB", "99999999999GiB", "1kb", "64MB"] {
            let error = serde_json::from_value::<Sized>(serde_json::json!(text)).unwrap_err().to_string();
            assert!(error.contains("64MiB"), "{text}: {error}");
        }
    }
}
