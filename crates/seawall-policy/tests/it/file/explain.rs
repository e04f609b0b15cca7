//! Plain-text explanations of policies.

use seawall_policy::file;

use super::conflicts::AMPLIFICATION;
use super::{ALL_SYSTEMS, load};
use crate::assert_contains;

#[test]
fn policies_are_explained_by_short_or_full_name() {
    let set = load(ALL_SYSTEMS).unwrap().set;
    for name in [
        "consecutive-failures",
        "breaker.consecutive-failures",
        "policy.breaker.consecutive-failures",
        "edge",
        "degradation.feed",
        "create-link",
    ] {
        let explanation = set.explain(name).unwrap_or_else(|| panic!("{name}"));
        assert!(
            !explanation.is_empty() && explanation.iter().all(|s| s.ends_with(['.', ':'])),
            "{name}: {explanation:#?}"
        );
    }
    assert_eq!(set.explain("nothing"), None);
    assert_eq!(set.explain("breaker.edge"), None);
    assert_eq!(set.nearest("failure-rato"), ["failure-ratio"]);
    assert_eq!(set.nearest("retry.discvery"), ["retry.discovery"]);
}

#[test]
fn ambiguous_name_is_explained_for_each_kind() {
    let set = load(&format!("{ALL_SYSTEMS}[policy.breaker.chat]")).unwrap().set;
    let kinds: Vec<_> = set.find("chat").iter().map(ToString::to_string).collect();
    assert_eq!(kinds, ["breaker.chat", "shed.chat", "degradation.chat"]);
    let explanation = set.explain("chat").unwrap();
    for kind in kinds {
        assert!(explanation.contains(&format!("{kind}:")), "{explanation:#?}");
    }
}

#[test]
fn call_explanation_gives_worst_case_and_load() {
    let set = load(ALL_SYSTEMS).unwrap().set;
    let explanation = set.explain("backend").unwrap().join("\n");
    let parts = [
        "A call times out after 10s in total, and a single attempt after 3s.",
        "In the worst case a call takes 9s300ms: 3 attempts totalling 9s and 300ms of backoff.",
        "At 1,000 requests per second, a failed callee receives 1210 calls per second until the \
         breaker opens.",
        "The budget for retries and hedges is edge",
        "The callee calls redis, ranking, graph, post",
    ];
    assert_contains(&explanation, &parts);
    let explanation = load(AMPLIFICATION).unwrap().set.explain("client").unwrap().join("\n");
    let parts = [
        "receives 4000 calls per second.",
        "One request may become 4 × 3 × 4 = 48 calls along client → balancer → graph.",
        "Warning: policy.call.client.calls: use a budget at each layer",
    ];
    assert_contains(&explanation, &parts);
}

#[test]
fn sets_with_the_same_values_are_equal() {
    let one = load("[policy.breaker.x]\npreset = 'failure-count'\n").unwrap().set;
    let same = load("[policy.breaker.x]\nwindow = '10s'\n").unwrap().set;
    let other = load("[policy.breaker.x]\nwindow = '11s'\n").unwrap().set;
    assert_eq!(one, same);
    assert_ne!(one, other);
    assert_ne!(one, file::Set::default());
}
