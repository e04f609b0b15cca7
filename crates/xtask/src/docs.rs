//! Documentation checks: rustdoc warnings are errors, every relative Markdown link must point to an
//! existing file and heading, and the manual must be complete as a book.

use std::collections::BTreeSet;

use crate::run::{self, Failure};
use crate::tidy::tree::{Problem, Tree};

const MANUAL: &str = "docs/";
const INDEX: &str = "docs/README.md";
const SUMMARY: &str = "docs/SUMMARY.md";

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    run::reject_arguments("docs", args)?;
    run::checked(run::cargo(["doc", "--workspace", "--no-deps"]).env("RUSTDOCFLAGS", "-D warnings"))
}

/// A `tidy` rule: reports broken relative links.
pub(crate) fn dead_links(tree: &Tree) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (path, text) in tree.with_suffix(".md") {
        for (number, line) in prose_lines(text) {
            for link in links(&line) {
                if let Err(reason) = check_link(tree, path, link) {
                    problems.push(Problem::at(path, number, format!("link `{link}`: {reason}")));
                }
            }
        }
    }
    problems
}

/// A `tidy` rule: reports pages that the summary lacks, which mdBook would leave out without a warning.
pub(crate) fn unlisted_pages(tree: &Tree) -> Vec<Problem> {
    let targets = tree.text(SUMMARY).lines().flat_map(links);
    let listed: BTreeSet<String> = targets.filter_map(|link| resolve(SUMMARY, link).ok()).collect();
    tree.with_suffix(".md")
        .filter(|(path, _)| path.starts_with(MANUAL) && *path != SUMMARY && !listed.contains(*path))
        .map(|(path, _)| Problem::in_file(path, format!("is not listed in {SUMMARY}")))
        .collect()
}

/// Whether the book has this file under its own name. mdBook renames the index and does not render the summary.
fn is_in_book(path: &str) -> bool {
    path.starts_with(MANUAL) && path != INDEX && path != SUMMARY
}

/// Lines outside fenced code, inline code blanked, numbered from 1.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, String)> {
    let mut fenced = false;
    text.lines().enumerate().filter_map(move |(i, line)| {
        if line.trim_start().starts_with("```") {
            fenced = !fenced;
            return None;
        }
        let without_code = line.split('`').step_by(2).collect::<Vec<_>>().join("code");
        (!fenced).then_some((i + 1, without_code))
    })
}

/// Targets of `[text](target)` and `[name]: target`.
fn links(line: &str) -> Vec<&str> {
    let inline = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let definition = line.strip_prefix('[').and_then(|rest| rest.split_once("]: ")).map(|(_, target)| target);
    // A title may follow the target: `(file.md "Title")`.
    inline.chain(definition).filter_map(|target| target.split_whitespace().next()).collect()
}

fn check_link(tree: &Tree, from: &str, link: &str) -> Result<(), String> {
    if link.contains("://") || link.starts_with("mailto:") {
        return Ok(());
    }
    let (file, anchor) = link.split_once('#').map_or((link, None), |(file, anchor)| (file, Some(anchor)));
    let path = if file.is_empty() { from.to_owned() } else { resolve(from, file)? };
    if !tree.has(&path) {
        return Err(format!("{path} does not exist"));
    }
    if from.starts_with(MANUAL) && from != SUMMARY && !file.is_empty() && !is_in_book(&path) {
        return Err(format!("the book has no {path}; name the file without a link"));
    }
    match anchor {
        Some(anchor) if path.ends_with(".md") && !headings(tree.text(&path)).contains(anchor) => {
            Err(format!("{path} has no heading #{anchor}"))
        }
        _ => Ok(()),
    }
}

/// Resolves `file`, relative to the file `from`, to a path from the repository root.
fn resolve(from: &str, file: &str) -> Result<String, String> {
    let mut parts: Vec<&str> = match file.strip_prefix('/') {
        Some(_) => Vec::new(),
        None => from.split('/').rev().skip(1).collect::<Vec<_>>().into_iter().rev().collect(),
    };
    for part in file.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop().ok_or("points outside the repository")?;
        } else {
            parts.push(part);
        }
    }
    Ok(parts.join("/"))
}

/// The heading anchors, as GitHub generates them: lowercase, spaces to hyphens, punctuation removed.
fn headings(text: &str) -> BTreeSet<String> {
    let mut fenced = false;
    let mut anchors = BTreeSet::new();
    for line in text.lines() {
        fenced ^= line.starts_with("```");
        let title = line.trim_start_matches('#');
        if !fenced && title.len() < line.len() && title.starts_with(' ') {
            anchors.insert(anchor(title.trim()));
        }
    }
    anchors
}

fn anchor(title: &str) -> String {
    title
        .to_lowercase()
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'))
        .map(|c| if c == ' ' { '-' } else { c })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(readme: &str) -> Tree {
        Tree::from_files(&[
            ("README.md", readme),
            ("docs/why.md", "# Why?\n\n## What it is, and not\n[up](../docs/why.md)\n"),
            ("crates/seawall/src/main.rs", ""),
        ])
    }

    #[test]
    fn valid_and_external_links_pass() {
        let text = "[a](docs/why.md) [b](docs/why.md#what-it-is-and-not) [c](crates/seawall) [d](https://example.com/x)\n[e]: docs/why.md\n";
        assert_eq!(dead_links(&tree(text)), []);
    }

    #[test]
    fn dead_link_is_reported_with_line_number() {
        for dead in ["[a](docs/how.md)", "[a](docs/why.md#how)", "[a](../x.md)", "[a]: docs/how.md"] {
            let problems = dead_links(&tree(&format!("first line\n{dead}\n")));
            assert_eq!(problems.len(), 1, "{dead}");
            assert!(problems[0].to_string().starts_with("README.md:2: "), "{}", problems[0]);
        }
    }

    #[test]
    fn links_that_break_only_in_the_book_are_reported() {
        for link in ["[a](../README.md)", "[a](README.md)", "[a](SUMMARY.md)"] {
            let files = [("README.md", ""), (INDEX, ""), (SUMMARY, "[a](README.md)"), ("docs/a.md", link)];
            assert_eq!(dead_links(&Tree::from_files(&files)).len(), 1, "{link}");
        }
    }

    #[test]
    fn page_missing_from_the_summary_is_reported() {
        let files = [("README.md", ""), (SUMMARY, "- [A](x/a.md)"), ("docs/x/a.md", ""), ("docs/a.md", "")];
        let expected = Problem::in_file("docs/a.md", "is not listed in docs/SUMMARY.md");
        assert_eq!(unlisted_pages(&Tree::from_files(&files)), [expected]);
    }

    #[test]
    fn links_inside_code_are_ignored() {
        assert_eq!(dead_links(&tree("`x[0](gone.md)`\n```\n[a](gone.md)\n```\n")), []);
    }
}
