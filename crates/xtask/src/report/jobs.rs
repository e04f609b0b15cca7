//! Lists what a report measures, and runs one benchmark or drill with a time limit.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use seawall_needs::Need;

use super::results::{Job, Kind, Run};
use super::{drill, footprint, versions};
use crate::run::{self, Failure, Termination};
use crate::{bench, files, last_release, setup, verify};

/// Only guards against a hang: the longest drills wait for 10 minutes or inject 50 faults.
const TIME_LIMIT: Duration = Duration::from_secs(45 * 60);
const QUICK_TIME_LIMIT: Duration = Duration::from_secs(12 * 60);

/// `dir` has the binaries.
pub(super) fn list(dir: &Path) -> Result<Vec<Job>, Failure> {
    let mut jobs = vec![Job::new("footprint", Kind::Footprint)];
    jobs.extend(bench::NEEDS.iter().map(|(name, _)| Job::new(name, Kind::Benchmark)));
    let drills = run::capture(run::command(dir.join("seawall")).args(["drill", "list", "--json"]))?;
    for line in drills.lines() {
        jobs.push(
            drill::job(line).map_err(|error| Failure::new(format!("cannot list the drills: {error}")))?,
        );
    }
    Ok(jobs)
}

pub(super) fn needs(job: &Job) -> Vec<&'static Need> {
    match job.kind {
        Kind::Footprint => Vec::new(),
        Kind::Benchmark => bench::needs_of(&job.name),
        Kind::Drill => verify::DRILL_NEEDS.to_vec(),
    }
}

/// A failure is part of the result, so that it does not stop the other jobs.
pub(super) fn run(job: &Job, quick: bool, dir: &Path) -> Run {
    let started = run::now();
    let output = dir.join(format!("{}.{}", job.name, job.runs.len() + 1));
    let attempt = files::empty_dir(&output).and_then(|()| match job.kind {
        Kind::Footprint => footprint::measure(&dir.join("seawall"), &output),
        Kind::Benchmark | Kind::Drill => {
            // That drill has no shorter form.
            let is_short = quick && job.name != last_release::DRILL;
            execute(job, quick, dir, &output, if is_short { QUICK_TIME_LIMIT } else { TIME_LIMIT })
        }
    });
    let run = attempt.unwrap_or_else(|failure| {
        eprintln!("    {}", failure.message);
        Run { error: Some("could not run".to_owned()), ..Run::default() }
    });
    if run.error.is_some() {
        eprintln!("    see {}", output.join("log").display());
    }
    Run { seconds: started.elapsed().as_secs(), ..run }
}

/// Leaves `log` and `output.json` in the directory `output`.
pub(super) fn execute(
    job: &Job,
    quick: bool,
    dir: &Path,
    output: &Path,
    limit: Duration,
) -> Result<Run, Failure> {
    let json = output.join("output.json");
    let log = output.join("log");
    let is_drill = job.kind == Kind::Drill;
    let mut run = Run { quick, ..Run::default() };

    let mut command = run::command(dir.join(if is_drill { "seawall" } else { "bench" }));
    if is_drill {
        // Reproducible, yet a repeated drill makes other random choices.
        let seed = job.runs.len() + 1;
        run.seed = Some(seed);
        command
            .args(["drill", "run", &job.name, "--json", "--seed", &seed.to_string()])
            .env(verify::CASSANDRA_JARS_VARIABLE, seawall_needs::catalog::CASSANDRA.dir())
            .stdout(append(&json)?);
        if job.name == last_release::DRILL {
            command.arg("--upgrade-from").arg(last_release::build()?);
        }
    } else {
        run.versions = versions::of(&job.name, dir);
        command.arg(&job.name).arg("--seawall").arg(dir.join("seawall"));
        command.arg("--json").arg(&json).stdout(append(&log)?);
    }
    command.args(quick.then_some("--quick")).env("PATH", setup::search_path()).stderr(append(&log)?);
    let termination = run::with_deadline(&mut command, run::now() + limit)?;

    let text = fs::read_to_string(&json).unwrap_or_default();
    let figures = if is_drill { drill::figures(&text) } else { serde_json::from_str(&text) };
    run.figures = figures.unwrap_or_default();
    run.error = match termination {
        Termination::Killed => Some(format!("timed out after {} min", limit.as_secs() / 60)),
        // 3 is a missed target.
        Termination::Exited(status) if !matches!(status.code(), Some(0 | 3)) => {
            Some(format!("failed with {status}"))
        }
        Termination::Exited(_) if run.figures.is_empty() => Some("wrote no readable results".to_owned()),
        Termination::Exited(_) => None,
    };
    Ok(run)
}

pub(super) fn append(path: &Path) -> Result<File, Failure> {
    File::options().create(true).append(true).open(path).map_err(Failure::io("create", path))
}
