//! Parses mentions (`<@id>`, `<@!id>`, `<@&id>`, `@everyone`, `@here`) and `allowed_mentions`.

use serde::Deserialize;
use serde_json::Value;

use crate::id::Id;
use crate::markup::{has_word, without_code};

/// Maximum user mentions, and role mentions, per message; further ones are ignored.
const MENTIONS_MAX: usize = 100;

/// The mentions in a text, deduplicated, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mentions {
    pub users: Vec<Id>,
    pub roles: Vec<Id>,
    /// `@everyone` or `@here`.
    pub everyone: bool,
}

#[must_use]
pub fn parse_mentions(text: &str) -> Mentions {
    if !text.contains('@') {
        return Mentions::default();
    }

    let text = without_code(text);
    let everyone = has_word(&text, "@everyone") || has_word(&text, "@here");
    let mut found = Mentions { everyone, ..Mentions::default() };
    for part in text.split("<@").skip(1) {
        let Some((inside, _)) = part.split_once('>') else { continue };
        let (list, digits) = match inside.strip_prefix('&') {
            Some(role) => (&mut found.roles, role),
            None => (&mut found.users, inside.strip_prefix('!').unwrap_or(inside)),
        };
        if let Ok(id) = digits.parse::<Id>()
            && !list.contains(&id)
            && list.len() < MENTIONS_MAX
        {
            list.push(id);
        }
    }
    found
}

/// Discord's `allowed_mentions`. A malformed value allows nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct AllowedMentions {
    parse: Vec<String>,
    users: Vec<Id>,
    roles: Vec<Id>,
    replied_user: bool,
}

impl AllowedMentions {
    /// Parses the request field; if it is absent, everything is allowed.
    #[must_use]
    pub fn from_json(value: Option<&Value>) -> AllowedMentions {
        match value {
            None | Some(Value::Null) => AllowedMentions {
                parse: ["users", "roles", "everyone"].map(str::to_owned).to_vec(),
                replied_user: true,
                ..AllowedMentions::default()
            },
            Some(value) => serde_json::from_value(value.clone()).unwrap_or_default(),
        }
    }

    #[must_use]
    pub fn user(&self, id: Id) -> bool {
        self.allows_all("users") || self.users.contains(&id)
    }

    #[must_use]
    pub fn role(&self, id: Id) -> bool {
        self.allows_all("roles") || self.roles.contains(&id)
    }

    #[must_use]
    pub fn everyone(&self) -> bool {
        self.allows_all("everyone")
    }

    /// Whether a reply mentions the original message's author.
    #[must_use]
    pub fn replied(&self) -> bool {
        self.replied_user
    }

    fn allows_all(&self, kind: &str) -> bool {
        self.parse.iter().any(|p| p == kind)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mentions_are_deduplicated_in_order() {
        let found = parse_mentions("<@2> <@!1> <@2> <@&9> <@x> <@ <@&> <@+3> hi");
        assert_eq!(found, Mentions { users: vec![Id(2), Id(1)], roles: vec![Id(9)], everyone: false });
        assert!(parse_mentions("so @here").everyone);
    }

    #[test]
    fn code_and_escapes_mention_no_one() {
        for text in
            ["`@everyone`", "``a ` <@1>``", "```\n`<@&1>` @here\n```", r"\@here", "a@hereford.example"]
        {
            assert_eq!(parse_mentions(text), Mentions::default(), "{text}");
        }
        for text in ["`a` @here `b`", "` @everyone", r"\` @here `", "||@everyone||", "__@here__"] {
            assert!(parse_mentions(text).everyone, "{text}");
        }
    }

    #[test]
    fn mentions_are_capped_at_one_hundred() {
        let text = (0..500).map(|i| format!("<@{i}>")).collect::<String>();
        assert_eq!(parse_mentions(&text).users.len(), MENTIONS_MAX);
    }

    #[test]
    fn allowed_mentions_default_to_all_otherwise_only_listed() {
        let all = AllowedMentions::from_json(None);
        assert!(all.user(Id(1)) && all.role(Id(1)) && all.everyone() && all.replied());
        let none = AllowedMentions::from_json(Some(&json!({ "parse": [] })));
        assert!(!none.user(Id(1)) && !none.role(Id(1)) && !none.everyone() && !none.replied());
        let one = AllowedMentions::from_json(Some(&json!({ "users": ["7"], "replied_user": true })));
        assert!(one.user(Id(7)) && !one.user(Id(8)) && one.replied());
        assert_eq!(AllowedMentions::from_json(Some(&json!(3))), AllowedMentions::default());
    }
}
