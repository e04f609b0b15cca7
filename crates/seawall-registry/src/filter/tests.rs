//! Limits, and the properties of `cargo xtask fuzz registry-filter`. The differential script `filter.txt` covers the language.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::syntax::{BYTES_MAX, COMPARISONS_MAX, DEPTH_MAX, PATTERNS_MAX};
use super::*;
use crate::machine::Machine;
use crate::machine::tests::{check, node, register, web};

/// Whether the expression selects an instance with the id `id`, on the node `n1`, with the checks `a` and `b`.
fn selects(id: &str, text: &str) -> Result<bool, String> {
    let mut machine = Machine::new();
    machine.apply(2, &register(node("n1"), Some(web(id)), vec![check("a", id), check("b", id)]));
    let mut instances = vec![machine.instance("n1", id).unwrap()];
    Filter::new(Kind::HealthService, text)?.retain(&mut instances, Record::instance);
    Ok(!instances.is_empty())
}

#[test]
fn each_limit_admits_its_maximum_and_no_more() {
    let nested = |depth| format!("{}Node.Node == n1{}", "not not (".repeat(depth), ")".repeat(depth));
    let long = |bytes| format!("{:<bytes$}", "Node.Node == n1");
    let comparisons = |count| vec!["Node.Node == n1"; count].join(" and ");
    let patterns = |count| vec!["Node.Node matches n"; count].join(" and ");
    let cases: [(&dyn Fn(usize) -> String, usize); 4] = [
        (&nested, DEPTH_MAX),
        (&long, BYTES_MAX),
        (&comparisons, COMPARISONS_MAX),
        (&patterns, PATTERNS_MAX),
    ];
    for (text, max) in cases {
        assert_eq!(selects("w", &text(max)), Ok(true), "{max}");
        assert!(selects("w", &text(max + 1)).unwrap_err().contains(&max.to_string()), "{max}");
    }
}

#[test]
fn json_pointer_escapes_are_decoded() {
    assert_eq!(selects("w", r#""/Node/Meta/a~1b" != x"#), Ok(true));
    assert_eq!(selects("w", r#""/a~1b~01" == x"#), Err(r#"Selector "a/b~1" is not valid"#.to_owned()));
}

#[test]
fn worst_inputs_fit_a_small_stack() {
    let run = || {
        assert!(selects("w", &"(".repeat(BYTES_MAX)).is_err());
        assert_eq!(selects("w", &format!("{}Node.Node == n1", "not ".repeat(2001))), Ok(false));
        assert!(selects("w", &format!("Node{} == a", ".a".repeat(4000))).is_err());
        for pattern in [format!("{}a{}", "(".repeat(4000), ")".repeat(4000)), "(a{1000}){1000}".to_owned()] {
            assert!(selects("w", &format!("Node.Node matches `{pattern}`")).is_err());
        }
    };
    std::thread::Builder::new().stack_size(512 * 1024).spawn(run).unwrap().join().unwrap();
}

/// An expression and its value. The flag says that `not` or `and` can take it without parentheses.
fn expression() -> impl Strategy<Value = (String, bool, bool)> {
    let leaves = [
        ("Node.Node==n1", true),
        ("\"/Node/Node\" != `n1`", false),
        ("Checks.CheckID != a", true),
        ("Checks is empty", false),
        ("x not in Service.Meta.missing", true),
        ("Service.ID not contains w", false),
    ];
    let leaf = select(leaves.to_vec()).prop_map(|(text, value)| (text.to_owned(), value, true));
    let tight = |(text, _, is_tight): &(String, bool, bool)| match is_tight {
        true => text.clone(),
        false => format!("( {text})"),
    };
    leaf.prop_recursive(6, 40, 3, move |inner| {
        prop_oneof![
            inner.clone().prop_map(move |a| (format!("not {}", tight(&a)), !a.1, true)),
            // `and` binds more tightly than `or`.
            (inner.clone(), inner.clone(), inner.clone()).prop_map(move |(a, b, c)| {
                (format!("{} or {} and {}", a.0, tight(&b), tight(&c)), a.1 || (b.1 && c.1), false)
            }),
            (inner.clone(), inner).prop_map(move |(a, b)| (
                format!("{}\tand\n{}", tight(&a), tight(&b)),
                a.1 && b.1,
                false
            )),
        ]
    })
}

const TOKENS: &str = r#"( ) not and or in is empty contains matches == != . [ ] " ` \ \x \u00e9 \7 - 0 1.5 é / ~1
    Node Node.Meta Service Service.Port Service.Tags Checks Checks.Status Service.Proxy.Upstreams "/Service/ID" `\w{9}`"#;

proptest! {
    #[test]
    fn tokens_parse_or_fail(tokens in vec((select(TOKENS.split_whitespace().collect::<Vec<_>>()), " ?"), 0..12)) {
        let text: String = tokens.into_iter().map(|(token, space)| format!("{token}{space}")).collect();
        drop(selects("w", &text));
    }

    #[test]
    fn damaged_expressions_parse_or_fail((text, ..) in expression(), at: prop::sample::Index, noise in ".{0,3}") {
        let (before, after) = text.split_at(at.index(text.len()));
        drop(selects("w", &format!("{before}{noise}{}", &after[1..])));
    }

    #[test]
    fn expressions_follow_boolean_logic((text, value, _) in expression()) {
        prop_assert_eq!(selects("w", &text), Ok(value), "{}", text);
    }

    #[test]
    fn escaped_strings_equal_their_text(id in ".{1,12}") {
        let bytes: String = id.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
        let chars: String = id.chars().map(|c| format!("\\U{:08x}", u32::from(c))).collect();
        let plain = id.replace('\\', "\\\\").replace('"', "\\\"");
        for escaped in [bytes, chars, plain] {
            prop_assert_eq!(selects(&id, &format!("Service.ID == \"{escaped}\"")), Ok(true));
        }
    }

    #[test]
    fn patterns_compile_or_fail(pattern in r"[\\\[\](){}|*+?^$.,0-9adwsbé<-]{0,16}") {
        drop(selects("w", &format!("Service.ID matches `{pattern}`")));
    }
}
