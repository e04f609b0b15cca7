//! Parses numbers with a decimal point or comma and with thousands separators.

/// Characters that only ever separate groups of thousands.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '\u{2019}'];

/// The decimal separator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decimal {
    /// 1,234.5
    Point,
    /// 1.234,5
    Comma,
}

impl std::str::FromStr for Decimal {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<Decimal, &'static str> {
        match name {
            "point" => Ok(Decimal::Point),
            "comma" => Ok(Decimal::Comma),
            _ => Err("use point or comma"),
        }
    }
}

/// Converts `text` to Rust's number syntax, if it is a number under this convention.
pub(crate) fn canonical(text: &str, decimal: Decimal) -> Option<String> {
    let (point, group) = match decimal {
        Decimal::Point => ('.', ','),
        Decimal::Comma => (',', '.'),
    };
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let (sign, text) = match text.strip_prefix(['-', '\u{2212}']) {
        Some(rest) => ("-", rest),
        None => ("", text.strip_prefix('+').unwrap_or(text)),
    };
    let (mantissa, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
    let (whole, fraction) = mantissa.split_once(point).unwrap_or((mantissa, ""));
    let groups: Vec<&str> = whole.split(|c| c == group || GROUP_MARKS.contains(&c)).collect();
    let is_grouped = match &groups[..] {
        [first, rest @ ..] if !rest.is_empty() => {
            (1..=3).contains(&first.len()) && !first.starts_with('0') && rest.iter().all(|g| g.len() == 3)
        }
        _ => true,
    };
    let whole = groups.concat();
    let is_number = is_grouped
        && is_digits(&whole)
        && is_digits(fraction)
        && whole.len() + fraction.len() > 0
        && (exponent.is_empty() || groups.len() == 1 && exponent[1..].parse::<i16>().is_ok());
    let point = if fraction.is_empty() { "" } else { "." };
    is_number.then(|| format!("{sign}{whole}{point}{fraction}{exponent}"))
}

/// The integer part of a canonical number, exactly, and whether a fraction was dropped.
///
/// `None` also for exponent notation that has lost digits, as when a spreadsheet saves an id as `1.23457E+17`.
pub(crate) fn integer(canonical: &str) -> Option<(u64, bool)> {
    let (mantissa, exponent) = canonical.split_once(['e', 'E']).unwrap_or((canonical, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let length = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let digits = format!("{whole}{fraction}");
    // Spreadsheets write six significant digits, so shorter numbers are exact.
    if length > digits.len() && length > 6 {
        return None;
    }
    let digits = format!("{digits:0<length$}");
    let (whole, fraction) = digits.split_at(length);
    Some((format!("0{whole}").parse().ok()?, fraction.bytes().any(|digit| digit != b'0')))
}
