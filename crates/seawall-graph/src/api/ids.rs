//! Chooses whether ids are sent as integers or as strings.
//!
//! Ids have 63 bits, and JavaScript rounds integers above 2^53. A rounded id is still a valid id, so the
//! mistake would go unnoticed until associations dangle.

use serde::Deserialize;
use utoipa::ToSchema;

/// How ids are sent. With `string`, every `int` field is a decimal string, so ids stay exact in JavaScript.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(default = "integer")]
pub(crate) enum IdFormat {
    /// Integers, except where the HTTP API always has strings.
    #[default]
    Integer,
    /// Ids and all `int` fields are decimal strings. The schema may not say which fields hold ids, and
    /// choosing by value would change a field's type for the one id in a thousand that is below 2^53.
    String,
}

/// Words that mark a JavaScript library: `ioredis`, `node-redis`, `GlideJS`, `deno-redis`.
const JAVASCRIPT_WORDS: [&str; 10] =
    ["ioredis", "iovalkey", "glidejs", "node", "nodejs", "js", "javascript", "typescript", "deno", "bun"];

impl IdFormat {
    /// The format for a library that announces this name with `CLIENT SETINFO LIB-NAME`.
    pub(crate) fn for_library(name: &str) -> IdFormat {
        // A suffix in parentheses names a framework on top of the library, not the library's language.
        let library = name.split('(').next().unwrap_or_default();
        let is_javascript = library
            .split(|c: char| !c.is_ascii_alphanumeric())
            .any(|word| JAVASCRIPT_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)));
        if is_javascript { IdFormat::String } else { IdFormat::Integer }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_javascript_libraries_get_string_ids() {
        for name in
            ["ioredis", "ioredis(bullmq_v5)", "node-redis", "node_redis", "iovalkey", "GlideJS", "redis.js"]
        {
            assert_eq!(IdFormat::for_library(name), IdFormat::String, "{name}");
        }
        for name in
            ["", "redis-py", "redis-py(node-agent_v1)", "go-redis(,go1.22)", "jedis", "GlidePy", "bunny"]
        {
            assert_eq!(IdFormat::for_library(name), IdFormat::Integer, "{name}");
        }
    }
}
