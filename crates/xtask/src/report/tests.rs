use std::path::PathBuf;
use std::time::Duration;

use super::results::{Build, Kind};
use super::*;
use crate::files;

/// A report's directory whose `seawall` is a script that acts as the drill's name says.
struct Fixture(PathBuf);

const SEAWALL: &str = r#"#!/bin/sh
report() { echo '{"measures":[{"name":"RTO","unit":"s","at_most":5,"repeats":['$1'],"verdict":"'$2'"}]}'; }
case $3 in
    passes) report '{"measured":1}' pass ;;
    misses) report '"never"' fail; exit 3 ;;
    fails) echo no redis >&2; exit 1 ;;
    hangs) exec sleep 60 ;;
esac
"#;

impl Fixture {
    fn new(name: &str) -> Fixture {
        let dir = std::env::temp_dir().join(format!("xtask-report-{name}-{}", std::process::id()));
        files::write(&dir.join("bench"), SEAWALL).unwrap();
        // Written by another process: a descriptor inherited by a concurrent test's child would make it "busy".
        run::checked(run::command("install").current_dir(&dir).args(["bench", "seawall"])).unwrap();
        Fixture(dir)
    }

    /// Runs `names`, and returns what was saved.
    fn report(&self, mut results: Results, names: &[&str]) -> Results {
        let file = self.0.join("results.json");
        let selected = select(&results, &words(names)).unwrap();
        run_selected(&mut results, &selected, &file, |job| jobs::run(job, true, &self.0)).unwrap();
        Results::load(&file).unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn drills(names: &[&str]) -> Results {
    Results { build: None, jobs: names.iter().map(|name| Job::new(name, Kind::Drill)).collect() }
}

#[test]
fn interrupted_report_resumes_and_a_name_repeats_its_job() {
    let fixture = Fixture::new("resume");
    let file = fixture.0.join("results.json");
    let interrupt = |job: &Job| if job.name == "passes" { Run::default() } else { panic!("interrupted") };
    std::panic::catch_unwind(|| run_selected(&mut drills(&["passes", "misses"]), &[0, 1], &file, interrupt))
        .unwrap_err();

    let runs = |results: &Results| Vec::from_iter(results.jobs.iter().map(|job| job.runs.len()));
    let saved = Results::load(&file).unwrap();
    assert_eq!(runs(&saved), [1, 0]);
    let resumed = fixture.report(saved, &[]);
    assert_eq!(runs(&resumed), [1, 1]);
    assert!(resumed.jobs[1].runs[0].figures[0].never);
    assert_eq!(conclude(&resumed).unwrap_err().code, 3);
    assert_eq!(runs(&fixture.report(resumed, &["passes"])), [2, 1]);
}

#[test]
fn failed_run_is_recorded_and_does_not_stop_the_others() {
    let fixture = Fixture::new("failure");
    let results = fixture.report(drills(&["fails", "prints-nothing", "passes"]), &[]);
    let verdicts = Vec::from_iter(results.jobs.iter().filter_map(Job::verdict));
    assert_eq!(verdicts, [Verdict::NotMeasured, Verdict::NotMeasured, Verdict::Met]);
    assert_eq!(files::read(&fixture.0.join("fails.1/log")).unwrap(), b"no redis\n");
    assert_eq!(conclude(&results).unwrap_err().code, 1);
}

#[test]
fn hanging_run_ends_at_its_time_limit() {
    let Fixture(dir) = &Fixture::new("hang");
    let run = jobs::execute(&Job::new("hangs", Kind::Drill), false, dir, dir, Duration::from_millis(100));
    assert!(run.unwrap().error.unwrap().starts_with("timed out"));
}

#[test]
fn report_continues_only_with_the_same_binaries_and_hardware() {
    let Fixture(dir) = &Fixture::new("mix");
    let mut build = Build { sha256: build::hashes(dir).unwrap(), ..Build::default() };
    assert!(build::check_same(&build, dir).unwrap_err().message.contains("this machine has"));
    build.hardware = build::hardware();
    assert_eq!(build::check_same(&build, dir), Ok(()));

    files::write(&dir.join("bench"), "another build").unwrap();
    for dir in [dir, &dir.join("absent")] {
        assert!(build::check_same(&build, dir).unwrap_err().message.contains("does not have its binaries"));
    }
}

#[test]
fn wrong_arguments_exit_2() {
    for args in
        [&["--fast"][..], &["--render", "links"], &["--built-from", "abc"], &["--new", "--built-from"]]
    {
        assert_eq!(Args::parse(&words(args)).unwrap_err().code, 2, "{args:?}");
    }
    assert_eq!(select(&drills(&["passes"]), &words(&["other"])).unwrap_err().code, 2);
}
