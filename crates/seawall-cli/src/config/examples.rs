//! Describes the keys that have no default, such as a pool's, from the commented examples in the shipped file.

use super::SHIPPED;

/// The name of the example pool, which stands for any.
const POOL: &str = "balancer.pool.app";

/// Returns the example line for `key` and its comment. `key` may contain positions, as in `route[3].pool`.
pub(crate) fn find(key: &str) -> Option<(&'static str, &'static str)> {
    let mut parts: Vec<&str> = key.split('.').filter_map(|part| part.split('[').next()).collect();
    if parts.starts_with(&["balancer", "pool"]) {
        parts.splice(..parts.len().min(3), [POOL]);
    }
    if parts.starts_with(&["app"]) {
        parts.splice(..parts.len().min(2), ["app.shop"]);
    }
    let key = parts.join(".");
    let mut section = "";
    SHIPPED.lines().find_map(|line| {
        let (example, comment) = line.split_once(" # ").unwrap_or((line, ""));
        let example = example.trim_start_matches('#').trim();
        let is_match = if example.starts_with('[') {
            section = example.trim_matches(['[', ']']);
            section == key
        } else {
            format!("{section}.{}", example.split(' ').next()?) == key
        };
        (is_match && line.starts_with('#') && !comment.is_empty()).then_some((example, comment))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// The lines of the balancer's examples, uncommented.
    fn lines() -> impl Iterator<Item = &'static str> {
        let from_first = SHIPPED.lines().skip_while(|line| !line.starts_with("# [[balancer."));
        from_first.take_while(|line| line.starts_with('#')).map(|line| line[1..].trim())
    }

    #[test]
    fn examples_are_a_valid_configuration() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, lines().collect::<Vec<_>>().join("\n")).unwrap();
        let config = Config::load(Some(file.path()), &[]).unwrap().balancer;
        assert!(
            config.pool.contains_key("app") && !config.listener.is_empty() && !config.certificate.is_empty()
        );
    }
}
