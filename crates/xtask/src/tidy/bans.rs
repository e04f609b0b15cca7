//! Bans constructs outside the crates that own them. Clippy bans some of these more precisely; this text
//! search also finds uses that an `expect` attribute hides from Clippy.

use super::source::{is_test_file, shipped};
use super::tree::{Problem, Tree, check_lines, crate_of};
use crate::test::declarations::check_of;

/// Development tools, which may measure real time and start real processes.
const TOOLS: &[&str] = &["xtask", "seawall-lab", "seawall-testkit"];

/// Tasks must be spawned through `Tasks`. A panic must stop the system or close its connection, and a bare
/// spawn swallows it.
pub(crate) fn spawning(tree: &Tree) -> Vec<Problem> {
    let words = ["tokio::spawn", "task::spawn", "task::spawn_blocking", "task::spawn_local"];
    banned_outside_net(tree, &words, "spawn through seawall_net's Tasks so that panics are detected")
}

/// Time must be passed as an argument; otherwise a drill that simulates a week would take a week.
pub(crate) fn clocks(tree: &Tree) -> Vec<Problem> {
    let words = ["Instant::now", "SystemTime::now"];
    banned_outside_net(tree, &words, "take `now` as an argument, or read it from the Clock")
}

/// A loop that counts its own attempts without a retry policy has no budget and no jitter.
pub(crate) fn retry_loops(tree: &Tree) -> Vec<Problem> {
    const COUNTERS: &[&str] = &["attempt", "attempts", "tries", "retries"];
    // Code that consults the policy, or executes an `Exchange`'s decision, has to count attempts for it.
    const POLICY_MARKERS: &[&str] = &["retry::", "Step::Retry"];
    let mut problems = Vec::new();
    for (path, text) in product_files(tree, &["seawall-policy", "seawall-drill", "seawall-rig"]) {
        let text = shipped(text);
        if POLICY_MARKERS.iter().any(|marker| text.contains(marker)) {
            continue;
        }
        problems.extend(check_lines(path, &text, |line| {
            let counted = COUNTERS.iter().any(|counter| {
                has_word(line, &format!("{counter} += 1")) || has_word(line, &format!("for {counter} in"))
            });
            counted.then(|| "hand-written retry loop: use seawall_policy::retry".to_owned())
        }));
    }
    problems
}

/// An ignored test must name the check that runs it; otherwise nothing would.
pub(crate) fn ignored_tests(tree: &Tree) -> Vec<Problem> {
    let check = |line: &str| {
        let is_ignored = line.trim_start().starts_with("#[ignore");
        let is_run = check_of(line).is_some_and(crate::verify::is_check);
        (is_ignored && !is_run)
            .then(|| "ignored test: its reason must be `cargo xtask verify CHECK`".to_owned())
    };
    tree.with_suffix(".rs").flat_map(|(path, text)| check_lines(path, text, check)).collect()
}

fn banned_outside_net(tree: &Tree, words: &[&str], advice: &str) -> Vec<Problem> {
    let check = |line: &str| {
        let word = words.iter().find(|word| has_word(line, word))?;
        Some(format!("`{word}` is not allowed here: {advice}"))
    };
    let files = product_files(tree, &["seawall-net"]);
    files.flat_map(|(path, text)| check_lines(path, &shipped(text), check)).collect()
}

/// The shipped Rust files outside `allowed_crates`. Examples are exempt, because external users bring their
/// own clock and tasks.
fn product_files<'a>(tree: &'a Tree, allowed_crates: &'a [&str]) -> impl Iterator<Item = (&'a str, &'a str)> {
    tree.with_suffix(".rs").filter(move |(path, _)| {
        let krate = crate_of(path).unwrap_or_default();
        let is_example = path.contains("/examples/");
        !is_test_file(path) && !is_example && !allowed_crates.contains(&krate) && !TOOLS.contains(&krate)
    })
}

pub(crate) fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(i, line)| (i + 1, line))
}

/// Whether `line` contains `word` other than as part of a longer identifier.
pub(crate) fn has_word(line: &str, word: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(is_name) && !after.is_some_and(is_name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree_with(path: &str, text: &str) -> Tree {
        Tree::from_files(&[(path, text)])
    }

    const LINKS: &str = "crates/seawall-links/src/service.rs";

    #[test]
    fn detects_bare_spawn_outside_net() {
        for line in ["tokio::spawn(f());", "use tokio::task::spawn_blocking;", "    task::spawn(f());"] {
            assert_eq!(spawning(&tree_with(LINKS, line)).len(), 1, "{line}");
            assert_eq!(spawning(&tree_with("crates/seawall-net/src/tasks.rs", line)), []);
        }
        assert_eq!(spawning(&tree_with(LINKS, "std::thread::spawn(f);\n// like tokio::spawn\n")), []);
    }

    #[test]
    fn detects_clock_reads_outside_net_tools_and_tests() {
        let line = "let now = Instant::now();";
        assert_eq!(clocks(&tree_with(LINKS, line)).len(), 1);
        assert_eq!(clocks(&tree_with(LINKS, "std::time::SystemTime::now()")).len(), 1);
        for allowed in [
            "crates/seawall-net/src/clock.rs",
            "crates/seawall-lab/src/lib.rs",
            "crates/seawall-links/tests/it/main.rs",
            "crates/seawall-policy/examples/breaker.rs",
        ] {
            assert_eq!(clocks(&tree_with(allowed, line)), [], "{allowed}");
        }
        let tested = format!("#[cfg(test)]\nmod tests {{\n    fn f() {{ {line} }}\n}}\n");
        assert_eq!(clocks(&tree_with(LINKS, &tested)), []);
    }

    #[test]
    fn detects_hand_written_retry_loop() {
        for line in ["attempt += 1;", "for attempt in 0..3 {", "self.retries += 1;"] {
            assert_eq!(retry_loops(&tree_with(LINKS, line)).len(), 1, "{line}");
        }
        for marker in ["use seawall_policy::retry::Policy;", "Step::Retry(target) => (),"] {
            assert_eq!(retry_loops(&tree_with(LINKS, &format!("{marker}\nattempt += 1;\n"))), []);
        }
        assert_eq!(retry_loops(&tree_with("crates/seawall-drill/src/load.rs", "attempts += 1;")), []);
        assert_eq!(retry_loops(&tree_with(LINKS, "entries += 1; // attempt += 1")), []);
    }

    #[test]
    fn reports_ignored_test_with_line_number() {
        let text = "#[test]\n#[ignore = \"slow\"]\nfn f() {}\n";
        let problems = ignored_tests(&tree_with("crates/a/tests/it/main.rs", text));
        assert_eq!(problems.len(), 1);
        assert!(problems[0].to_string().starts_with("crates/a/tests/it/main.rs:2:"));
        for (check, count) in [("scenarios", 0), ("nothing", 1)] {
            let text = text.replace("slow", &format!("cargo xtask verify {check}"));
            assert_eq!(ignored_tests(&tree_with("crates/a/tests/it/main.rs", &text)).len(), count);
        }
    }

    #[test]
    fn has_word_ignores_longer_identifiers() {
        assert!(has_word("x = Instant::now()", "Instant::now"));
        assert!(!has_word("MyInstant::now()", "Instant::now"));
        assert!(!has_word("Instant::nowhere()", "Instant::now"));
    }
}
