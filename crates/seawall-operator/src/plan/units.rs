//! Sizes as people write them, and numbers as people read them.

use seawall_net::page::Thousands;
use serde::{Deserialize, Serialize};

/// Largest first within each family. Disks are sold in decimal units and memory in binary ones.
const UNITS: [(&str, f64); 11] = [
    ("PB", 1e15),
    ("TB", 1e12),
    ("GB", 1e9),
    ("MB", 1e6),
    ("kB", 1e3),
    ("PiB", (1u64 << 50) as f64),
    ("TiB", (1u64 << 40) as f64),
    ("GiB", (1u64 << 30) as f64),
    ("MiB", (1u64 << 20) as f64),
    ("KiB", 1_024.0),
    ("B", 1.0),
];

/// A number of bytes, written as `"2.8kB"` or `"32GiB"`.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Bytes(pub f64);

impl TryFrom<String> for Bytes {
    type Error = String;

    fn try_from(text: String) -> Result<Bytes, String> {
        let (amount, unit) = seawall_input::values::split_unit(text.trim());
        let scale = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit)).map(|(_, scale)| scale);
        let bytes = scale.zip(amount.parse::<f64>().ok()).map(|(scale, amount)| Bytes(scale * amount));
        bytes.ok_or_else(|| format!(r#"{text:?} is not a size; write "2.8kB", "32GiB" or "5TB""#))
    }
}

impl From<Bytes> for String {
    fn from(Bytes(bytes): Bytes) -> String {
        let (unit, scale) = UNITS[..5].iter().find(|(_, scale)| bytes >= *scale).unwrap_or(&("B", 1.0));
        format!("{} {unit}", (bytes / scale * 100.0).round() / 100.0)
    }
}

/// `17,340`, `3.47` or `0.0042`: whole from 100 on, otherwise three significant digits.
pub fn number(value: f64) -> String {
    if value >= 100.0 || value <= 0.0 {
        return Thousands(value.round() as u64).to_string();
    }
    let scale = 10_f64.powf(2.0 - value.log10().floor().max(-6.0));
    ((value * scale).round() / scale).to_string()
}

/// A share with one decimal. One that is not zero never looks like zero.
pub fn percent(share: f64) -> String {
    match share * 100.0 {
        percent if percent > 0.0 && percent < 0.05 => "<0.1%".to_owned(),
        percent => format!("{}%", (percent * 10.0).round() / 10.0),
    }
}

/// Rounds up, but not for a binary rounding error: 2.1 ÷ 0.7 is 3.0000000000000004.
pub(super) fn round_up(value: f64) -> f64 {
    (value * (1.0 - 1e-12)).ceil()
}
