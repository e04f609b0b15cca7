//! Reads the manual's tutorials: `sh` blocks are commands, and `text` blocks are their output.

use std::path::Path;

use regex::Regex;

/// Reads a page at run time, so that editing it needs no rebuild. `name` is relative to `docs/`.
pub(crate) fn read(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(name)).unwrap()
}

/// The page's commands, as one script.
pub(crate) fn commands(page: &str) -> String {
    blocks(page, "```sh\n")
}

/// The first line of the page's output that `printed` does not have, in the page's order. `…` matches any text,
/// and the width of columns does not matter.
pub(crate) fn missing_output(page: &str, printed: &str) -> Option<String> {
    let mut printed = printed.lines().map(single_spaced);
    let shown = blocks(page, "```text\n");
    shown.lines().map(single_spaced).filter(|line| line != "…").find(|line| {
        let pattern = Regex::new(&format!("^{}$", regex::escape(line).replace('…', ".*"))).unwrap();
        !printed.any(|line| pattern.is_match(&line))
    })
}

fn blocks(page: &str, fence: &str) -> String {
    assert!(page.contains(fence), "the page has no {fence:?} block");
    page.split(fence).skip(1).map(|rest| rest.split("```").next().unwrap()).collect()
}

fn single_spaced(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn changed_or_reordered_output_is_noticed() {
    let page = "```text\nid  … added\n…\n20 blue\n```";
    assert_eq!(missing_output(page, "id 7 added\nother\n  20 blue"), None);
    for printed in ["id 7 added", "id 7 added\n120 blue", "20 blue\nid 7 added"] {
        assert_eq!(missing_output(page, printed).as_deref(), Some("20 blue"), "{printed}");
    }
}
