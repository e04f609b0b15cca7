//! docs/chat/overview.md lists exactly the routes that are served.

use std::collections::BTreeSet;

#[test]
fn manual_lists_exactly_the_routes_of_the_router() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/chat/overview.md")).unwrap();
    let section = manual.split("\n## ").find(|section| section.starts_with("Routes\n")).unwrap();
    let mut listed = BTreeSet::new();
    for row in section.lines().filter_map(|line| line.strip_prefix("| `")) {
        let (path, methods) = row.split_once("` |").unwrap();
        let methods = methods.split('|').next().unwrap().split_whitespace();
        listed.extend(methods.map(|method| format!("{method} {path}")));
    }
    let served = seawall_chat::api::routes().into_iter();
    let served: BTreeSet<_> =
        served.map(|(method, path)| format!("{method} {}", path.replace("_id}", "}"))).collect();
    let (missing, extra) =
        (Vec::from_iter(served.difference(&listed)), Vec::from_iter(listed.difference(&served)));
    assert!(missing.is_empty() && extra.is_empty(), "not listed: {missing:#?}\nnot served: {extra:#?}");
}
