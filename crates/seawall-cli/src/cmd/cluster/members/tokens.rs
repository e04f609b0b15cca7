//! What a change of members does to the hosts' `tokens.jsonl`.

use seawall_deploy::{host, patroni};
use seawall_net::access::Token;

#[derive(Default)]
pub(super) struct TokenChanges {
    /// Those of the new hosts.
    pub(super) new: Vec<Token>,
    /// For a new region, whose registry starts empty.
    inherited: Vec<Token>,
}

impl TokenChanges {
    /// Of each region's list, keeps the tokens that all accept, and those that any has revoked.
    pub(super) fn inherit(&mut self, lists: &[Vec<Token>]) {
        let counts = |token: &&Token| token.revoked || lists.iter().all(|list| list.contains(token));
        self.inherited = lists.iter().flatten().filter(counts).cloned().collect();
    }

    /// The new text of a token file.
    pub(super) fn apply(&self, text: &str, departure: Option<&str>, inherits: bool) -> String {
        let inherited: &[Token] = if inherits { &self.inherited } else { &[] };
        let is_revoked = |token: &Token| {
            departure.is_some_and(|host| belongs_to(token, host))
                || inherited.iter().any(|other| other.revoked && other.sha256 == token.sha256)
        };

        let mut updated = String::new();
        for line in text.lines() {
            updated += &match serde_json::from_str::<Token>(line) {
                Ok(token) if is_revoked(&token) => revoked(token).to_line(),
                _ => format!("{line}\n"),
            };
        }
        for token in inherited.iter().chain(&self.new) {
            if !updated.contains(&token.sha256) {
                updated += &token.to_line();
            }
        }
        updated
    }
}

pub(super) fn belongs_to(token: &Token, name: &str) -> bool {
    token.name == host::token_name(name) || token.name == patroni::token_name(name)
}

pub(super) fn revoked(mut token: Token) -> Token {
    token.revoked = true;
    token
}
