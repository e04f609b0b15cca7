//! `Accept-Language` (RFC 9110, section 12.5.4).

/// The first of the tags with the highest weight.
pub(super) fn preferred(header: &str) -> Option<&str> {
    let mut best = (None, 0.0);
    for entry in header.split(',') {
        let (tag, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
        let weight = weight.split_once('=').and_then(|(_, q)| q.trim().parse().ok()).unwrap_or(0.0_f32);
        if weight > best.1 && !matches!(tag.trim(), "" | "*") {
            best = (Some(tag.trim()), weight);
        }
    }
    best.0
}

/// Basic filtering of RFC 4647: `de` matches `de` and `de-CH`, but not `den`.
pub(super) fn matches(range: &str, tag: &str) -> bool {
    tag.split_at_checked(range.len()).is_some_and(|(start, rest)| {
        start.eq_ignore_ascii_case(range) && (rest.is_empty() || rest.starts_with('-'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_weight_wins_and_first_breaks_ties() {
        for (header, expected) in [
            ("de-CH,de;q=0.9,en;q=0.8", Some("de-CH")),
            ("en;q=0.5, fr ; Q=0.7", Some("fr")),
            ("fr, de", Some("fr")),
            ("*, de;q=0.1", Some("de")),
            ("de;q=0", None),
            ("de;q=x", None),
            ("", None),
        ] {
            assert_eq!(preferred(header), expected, "{header}");
        }
    }

    #[test]
    fn range_matches_whole_subtags_only() {
        assert!(matches("de", "DE-ch") && matches("pt-BR", "pt-br"));
        assert!(!matches("de", "den") && !matches("pt-BR", "pt"));
    }
}
