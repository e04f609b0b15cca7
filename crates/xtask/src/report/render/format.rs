//! Formats numbers and Markdown tables.

/// Three significant digits but at most three decimals, with thousands separated.
pub(super) fn number(value: f64) -> String {
    if value < 0.0 {
        return format!("−{}", number(-value));
    }
    if value > 0.0 && value < 0.001 {
        return "< 0.001".to_owned();
    }
    let rounded = significant(value);
    if rounded < 1000.0 {
        return format!("{rounded:.3}").trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let mut digits = format!("{rounded:.0}");
    for position in (1..digits.len() - 2).rev().step_by(3) {
        digits.insert(position, ',');
    }
    digits
}

/// Rounds to three significant digits; measurements on shared machines support no more.
pub(super) fn significant(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

/// The divisor and the unit in which to show `value`.
pub(super) fn scale(value: f64, unit: &str) -> (f64, &str) {
    let multiples = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")];
    multiples.into_iter().find(|(divisor, _)| unit == "bytes" && value >= *divisor).unwrap_or((1.0, unit))
}

pub(super) fn quantity(value: f64, unit: &str) -> String {
    let (divisor, unit) = scale(value, unit);
    format!("{} {unit}", number(value / divisor))
}

/// Leaves out the columns that are empty in every row.
pub(super) fn markdown(header: &[&str], rows: &[Vec<String>]) -> String {
    let is_used = |column: usize| rows.iter().any(|row| row.get(column).is_some_and(|cell| !cell.is_empty()));
    let columns: Vec<usize> = (0..header.len()).filter(|column| is_used(*column)).collect();
    let line = |cells: &[&str]| {
        let cells = columns.iter().map(|column| cells.get(*column).unwrap_or(&"").replace('|', "\\|"));
        format!("| {} |\n", cells.collect::<Vec<_>>().join(" | "))
    };
    let mut text = line(header) + &"|---".repeat(columns.len()) + "|\n";
    for row in rows {
        text += &line(&row.iter().map(String::as_str).collect::<Vec<_>>());
    }
    text
}
