//! Tests of parsing, of the most specific rule, and of the tokens of release 0.2.0.

use proptest::prelude::*;

use super::*;

fn joined(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn policies_are_parsed_or_refused_with_the_cause() {
    for (text, expected) in [
        (r#"Key "a" { Policy = "Write" } acl = "" mesh = "read""#, r#"key:"a"=write"#),
        (r#"key "a" { policy = "deny" } key "a" { policy = "write" }"#, r#"key:"a"=deny"#),
        (r#"{"key_prefix": [{"a": [{"policy": "list"}]}]}"#, r#"key_prefix:"a"=read"#),
        (r#"service "a" { policy = "read", intentions = "write" }"#, r#"service:"a"=read"#),
        (r#"namespace "default" { policy = "read" acl = "read" }"#, "acl=read"),
        (r#"acl = "write" acl = "read""#, "acl=read"),
        (r#"namespace "a" { acl = "read" }"#, r#"unsupported rule "namespace a""#),
        (r#"keys "a" { policy = "read" }"#, r#"unsupported rule "keys""#),
        (r#"key "a" {}"#, r#"the rule "key a" has no policy"#),
        (r#"node "a" { policy = "list" }"#, r#"invalid policy "list": use read, write or deny"#),
    ] {
        let parsed = Rules::parse(text).map(|rules| joined(rules.merged().as_slice()));
        assert_eq!(parsed.unwrap_or_else(|error| error.to_string()), expected);
    }
}

#[test]
fn older_token_keeps_scopes_while_they_can_express_its_rules() {
    for (text, expected) in [
        ("", Some("read:self")),
        (
            r#"key_prefix "a" { policy = "write" } session_prefix "" { policy = "write" }"#,
            Some("write:key:a"),
        ),
        (
            r#"agent_prefix "" { policy = "read" } service "a" { policy = "read" }"#,
            Some("metrics read:exact-service:a"),
        ),
        (r#"acl = "write" operator = "read""#, Some("admin:acl read:operator")),
        (r#"key_prefix "" { policy = "read" } key "a" { policy = "deny" }"#, None),
        (r#"key "a" { policy = "write" } session_prefix "" { policy = "deny" }"#, None),
        (r#"service "a" { policy = "read" } node "b" { policy = "deny" }"#, None),
        (r#"query "a" { policy = "write" }"#, None),
    ] {
        let rules = Rules::parse(text).unwrap();
        let mut old = Token::new("old", "old", Vec::from_iter(scopes::named("write:key:")));
        rules.apply(&mut old, false).unwrap();
        assert_eq!(joined(&old.scopes).replace("registry:", ""), expected.unwrap_or("read:self"), "{text}");
        assert_eq!(old.rules.is_none(), expected.is_some(), "{text}");

        let beside_older_servers = rules.apply(&mut Token::new("new", "new", Vec::new()), true);
        assert_eq!(beside_older_servers.is_ok(), expected.is_some(), "{text}");
    }
}

fn key_rules() -> impl Strategy<Value = Rules> {
    let right = prop::sample::select(vec![Right::Read, Right::Write, Right::Deny]);
    let rule = ("[ab]{0,2}", any::<bool>(), right).prop_map(|(name, is_exact, right)| {
        if is_exact {
            Rule::exact(RuleKind::Key, &name, right)
        } else {
            Rule::prefix(RuleKind::Key, &name, right)
        }
    });
    prop::collection::vec(rule, 0..6).prop_map(|list| Rules { list, is_management: false })
}

/// A key for each way to match the rules of [`key_rules`].
const KEYS: [&str; 14] = ["", "c", "a", "ac", "b", "bc", "aa", "aac", "ab", "abc", "ba", "bac", "bb", "bbc"];

fn scan(rules: &Rules, level: Level, key: &str) -> bool {
    let matching = rules.list.iter().filter(|rule| rule.matches(key));
    let decisive = matching.max_by_key(|rule| (rule.is_exact, rule.name.len(), rule.right));
    decisive
        .is_some_and(|rule| rule.right == Right::Write || (rule.right == Right::Read && level == Level::Read))
}

proptest! {
    #[test]
    fn most_specific_rule_decides(rules in key_rules(), has_older_servers in any::<bool>()) {
        let mut token = Token::new("a", "a", Vec::new());
        prop_assume!(rules.apply(&mut token, has_older_servers).is_ok());
        let token: Token = serde_json::from_str(&token.to_line()).unwrap();

        for (key, level) in KEYS.into_iter().flat_map(|key| [(key, Level::Read), (key, Level::Write)]) {
            let has_tree = KEYS.iter().all(|inner| !inner.starts_with(key) || scan(&rules, level, inner));
            prop_assert_eq!(token.allows(SYSTEM, level, Resource::Key(key)), scan(&rules, level, key));
            prop_assert_eq!(token.allows(SYSTEM, level, Resource::Tree(key)), has_tree);
        }
    }

    #[test]
    fn rules_include_those_that_allow_no_more(wide in key_rules(), narrow in key_rules()) {
        let is_kept = |level| KEYS.iter().all(|key| scan(&wide, level, key) || !scan(&narrow, level, key));
        prop_assert_eq!(wide.merged().includes(&narrow.merged()), is_kept(Level::Read) && is_kept(Level::Write));
    }
}
