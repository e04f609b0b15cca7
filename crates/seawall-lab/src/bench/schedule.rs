//! Which rows of a benchmark run, and in which order the sides take their turns.

use super::figures::slug;
use crate::LabError;

/// The order of the `sides` in a round. Every other round is reversed, so that neither a drift of the machine nor the
/// after-effects of one side always fall on the same other side.
pub(super) fn turns<T>(round: u32, sides: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut order = Vec::from_iter(sides);
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

/// The words of `--only`. Each is a row's id, or whole segments of it. Without any, every row is selected.
#[derive(Debug, Clone, Default)]
pub struct Selection(pub Vec<String>);

impl Selection {
    pub(super) fn includes(&self, row: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|word| selects(word, row))
    }

    /// Refuses a word that selects none of the `rows`.
    pub(super) fn check(&self, rows: &[String]) -> Result<(), LabError> {
        let Some(word) = self.0.iter().find(|word| !rows.iter().any(|row| selects(word, row))) else {
            return Ok(());
        };
        let ids = Vec::from_iter(rows.iter().map(|row| slug(row)));
        let rows = if ids.is_empty() { "none".to_owned() } else { ids.join(", ") };
        Err(LabError::UnknownRow { word: word.clone(), rows })
    }
}

fn selects(word: &str, row: &str) -> bool {
    format!("/{}/", slug(row)).contains(&format!("/{}/", slug(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_selects_whole_segments_or_is_refused() {
        for (word, selected) in
            [("links", true), ("10ms", true), ("links/10ms", true), ("0ms", false), ("", false)]
        {
            let selection = Selection(vec![word.to_owned()]);
            assert_eq!(selection.includes("links/10ms"), selected, "{word}");
            assert_eq!(selection.check(&["links/10ms".to_owned()]).is_ok(), selected, "{word}");
        }
    }
}
