//! `seawall drill run chaos`.

use seawall_drill::scenario::{Report, Verdict};
use seawall_testkit::needs;

use crate::harness::{assert_contains, assert_exit, seawall, stdout_of};

/// The measures that do not depend on the machine's speed.
const SAFETY: [&str; 9] = [
    "lost writes",
    "doubled writes",
    "resurrected items",
    "messages out of order",
    "keys not linearizable",
    "changed sums",
    "races without one winner",
    "revoked credentials accepted",
    "differences after the restore",
];

fn chaos(args: &[&str]) -> std::process::Output {
    seawall(&[&["drill", "run", "chaos"], args].concat())
}

#[test]
fn short_seed_on_one_machine_keeps_the_data_safe() {
    needs!(MACHINES, DISK, NFTABLES, POSTGRES);
    let dir = tempfile::tempdir().unwrap();
    let html = dir.path().join("chaos.html");
    // A stalled disk would block other tests' `sync`, and most actions copy the whole debug binary.
    let schedule = stdout_of(&chaos(&["--seed", "581", "--quick", "--dry-run"]));
    let kinds: Vec<&str> = schedule.lines().filter_map(|line| line.split('"').nth(3)).collect();
    assert_eq!(
        kinds,
        ["seawall", "seawall", "revoke", "power-cut", "silence", "erase"],
        "choose another seed"
    );

    let output = chaos(&["--seed", "581", "--quick", "--json", "--report", html.to_str().unwrap()]);

    let report: Report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    for measure in SAFETY {
        assert_eq!(report.verdict_of(measure), Verdict::Pass, "{measure}\n{}", report.table());
    }
    assert_contains(&std::fs::read_to_string(html).unwrap(), &["power-cut", "write is lost"]);
}

#[test]
fn printed_schedule_is_read_back_and_checked() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("schedule.toml");
    let read_back = |text: &str| {
        std::fs::write(&file, text).unwrap();
        chaos(&["--dry-run", "--schedule", file.to_str().unwrap()])
    };
    let printed = stdout_of(&chaos(&["--dry-run", "--topology", "two-sites", "--seed", "7"]));
    let from_notepad = format!("\u{feff}{}", printed.replace('\n', "\r\n"));
    assert_eq!(stdout_of(&read_back(&from_notepad)), printed);
    assert_exit(
        &read_back(&printed.replace("two-sites", "one-machine")),
        2,
        &["schedule.toml", "one-machine has no"],
    );
}

#[test]
fn options_that_would_be_ignored_are_refused() {
    assert_exit(&seawall(&["drill", "run", "balancer-spike", "--dry-run"]), 2, &["only to chaos"]);
    assert_exit(&chaos(&["--schedule", "a.toml", "--seed", "1"]), 2, &["--seed"]);
    assert_exit(&chaos(&["--topology", "ring"]), 2, &["three-hosts"]);
    assert_exit(&chaos(&["--kills", "1"]), 2, &["--kills"]);
    assert_exit(&chaos(&["--dry-run", "--failpoint", "typo"]), 2, &["keep-comments"]);
}
