//! Reads what each test declares from its source, so that its needs can be installed while it compiles.

use seawall_needs::Need;

use crate::tidy::source::code;
use crate::tidy::tree::{Problem, Tree, check_lines, crate_of};

const NEEDS: &str = "needs!(";
const IGNORE: &str = "#[ignore = \"cargo xtask verify ";

/// A test function.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Declaration<'a> {
    pub(crate) package: &'a str,
    pub(crate) function: &'a str,
    pub(crate) needs: Vec<&'static Need>,
    /// The check of `cargo xtask verify` that runs it, if it is in the long tier.
    pub(crate) check: Option<&'a str>,
}

pub(crate) fn all(tree: &Tree) -> Vec<Declaration<'_>> {
    tree.with_suffix(".rs").flat_map(|(path, text)| in_file(path, text)).collect()
}

/// The check that an `ignore` attribute names.
pub(crate) fn check_of(line: &str) -> Option<&str> {
    line.trim().strip_prefix(IGNORE)?.strip_suffix("\"]")
}

/// Relies on rustfmt's layout: each attribute and the function's name begin a line.
fn in_file<'a>(path: &'a str, text: &'a str) -> Vec<Declaration<'a>> {
    let package = crate_of(path).unwrap_or_default();
    let mut tests = Vec::new();
    let mut is_test = false;
    let mut check = None;
    let mut rest = text;
    while let Some((line, after)) = rest.split_once('\n') {
        rest = after;
        let line = line.trim_start();
        is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
        check = check.or_else(|| check_of(line));
        let signature = line.trim_start_matches("async ").strip_prefix("fn ");
        if is_test && let Some((function, _)) = signature.and_then(|signature| signature.split_once('(')) {
            tests.push(Declaration { package, function, needs: needs_of(rest), check: check.take() });
            is_test = false;
        }
    }
    tests
}

/// The compiler rejects a name that is not in the catalog.
fn needs_of(body: &str) -> Vec<&'static Need> {
    // After a long name, the brace has a line of its own.
    let arguments =
        body.trim_start_matches([' ', '\n', '{']).trim_start_matches("seawall_testkit::").strip_prefix(NEEDS);
    let (names, _) = arguments.and_then(|arguments| arguments.split_once(')')).unwrap_or_default();
    names.split(',').filter_map(|name| Need::named(name.trim())).collect()
}

/// A rule of `tidy`: a need that is declared elsewhere would not be installed.
pub(crate) fn misplaced(tree: &Tree) -> Vec<Problem> {
    let is_misplaced = |(path, text): &(&str, &str)| {
        let read = in_file(path, text).iter().filter(|test| !test.needs.is_empty()).count();
        text.contains(NEEDS) && code(text).matches(NEEDS).count() != read
    };
    let files = tree.with_suffix(".rs").filter(is_misplaced);
    files
        .map(|(path, _)| Problem::in_file(path, "`needs!` must be the first line of a test function"))
        .collect()
}

/// A rule of `tidy`: `needs::command` checks that the test has declared the program, and finds it in the cache.
pub(crate) fn unchecked_programs(tree: &Tree) -> Vec<Problem> {
    let check = |line: &str| {
        let (program, _) = line.split_once("Command::new(\"")?.1.split_once('"')?;
        Need::providing(program).map(|_| format!("run {program} with seawall_testkit::needs::command"))
    };
    let tests = tree.with_suffix(".rs").filter(|(path, _)| path.contains("/tests"));
    tests.flat_map(|(path, text)| check_lines(path, text, check)).collect()
}

#[cfg(test)]
mod tests {
    use seawall_needs::catalog::{HOSTS, POSTGRES, REDIS};

    use super::*;

    fn tree(lines: &[&str]) -> Tree {
        Tree::from_files(&[("crates/a/tests/it/b.rs", &lines.join("\n"))])
    }

    #[test]
    fn reads_the_needs_and_the_tier_of_each_test() {
        let tree = tree(&[
            "#[tokio::test(flavor = \"multi_thread\")]\n#[ignore = \"cargo xtask verify scenarios\"]",
            "async fn long()\n {\n    needs!(\n        HOSTS,\n        REDIS\n    );\n}",
            "fn helper() {\n}",
            "    #[test]\n    fn short() {\n        seawall_testkit::needs!(POSTGRES);\n    }",
            "#[test]\nfn pure() {\n    run(REDIS);\n}",
        ]);
        let test = |function, needs, check| Declaration { package: "a", function, needs, check };
        let expected = [
            test("long", vec![HOSTS, REDIS], Some("scenarios")),
            test("short", vec![POSTGRES], None),
            test("pure", vec![], None),
        ];
        assert_eq!(all(&tree), expected);
        assert_eq!(misplaced(&tree), []);
    }

    #[test]
    fn reports_needs_that_it_would_not_read() {
        for text in
            ["fn helper() {\n    needs!(REDIS);\n}", "#[test]\nfn late() {\n    a();\n    needs!(REDIS);\n}"]
        {
            assert_eq!(misplaced(&tree(&[text])).len(), 1, "{text}");
        }
    }

    #[test]
    fn reports_a_program_of_the_catalog_that_is_run_directly() {
        assert_eq!(unchecked_programs(&tree(&["Command::new(\"curl\")", "Command::new(\"sh\")"])).len(), 1);
    }
}
