//! `cargo xtask report`: measures one release build, and generates the manual's figures from the results.
//!
//! ```text
//! build.rs       copies the binaries, and checks that a report continues with the same ones
//! jobs.rs        lists the benchmarks and drills, and runs one
//! drill.rs       reads a drill's JSON
//! footprint.rs   measures an idle `seawall up`
//! versions.rs    reads the baselines' versions
//! results.rs     the results file
//! render/        turns it into tables, charts and the planner's costs
//! ```

mod build;
mod drill;
mod footprint;
mod jobs;
pub(crate) mod render;
mod results;
#[cfg(test)]
mod tests;
mod versions;

use std::path::Path;

use self::results::{Job, Results, Run, Verdict};
use crate::run::{self, Failure};
use crate::setup;

pub(crate) const USAGE: &str = "[--new [--built-from COMMIT]] [--quick] [NAME...] | --render";

#[derive(Debug, Default)]
struct Args {
    new: bool,
    /// The release binaries exist already, and were built from this commit.
    built_from: Option<String>,
    quick: bool,
    names: Vec<String>,
}

impl Args {
    fn parse(words: &[String]) -> Result<Args, Failure> {
        let usage = || Failure::usage(format!("usage: cargo xtask report {USAGE}"));
        let mut args = Args::default();
        let mut words = words.iter();
        while let Some(word) = words.next() {
            match word.as_str() {
                "--new" => args.new = true,
                "--quick" => args.quick = true,
                "--built-from" => args.built_from = Some(words.next().ok_or_else(usage)?.clone()),
                option if option.starts_with('-') => return Err(usage()),
                _ => args.names.push(word.clone()),
            }
        }
        if args.built_from.is_some() && !args.new {
            return Err(usage());
        }
        Ok(args)
    }
}

pub(crate) fn run(args: &[String]) -> Result<(), Failure> {
    if args == ["--render"] {
        return render::write();
    }
    let args = Args::parse(args)?;
    let file = Path::new(results::FILE);
    let dir = run::target_dir().join("report");
    // Two reports at once would disturb each other's measurements and overwrite each other's results.
    let _lock = lock(&dir.with_extension("lock"))?;

    let mut results = if args.new { Results::default() } else { Results::load(file)? };
    if let Some(build) = &results.build {
        build::check_same(build, &dir)?;
    } else {
        results.build = Some(build::start(args.built_from.as_deref(), &dir)?);
        results.jobs = jobs::list(&dir)?;
        results.save(file)?;
    }

    let selected = select(&results, &args.names)?;
    let needs: Vec<_> = selected.iter().flat_map(|index| jobs::needs(&results.jobs[*index])).collect();
    // What cannot be installed fails only the runs that need it.
    setup::install(&needs);
    println!("report: {} to run; their output goes to {}", selected.len(), dir.display());
    run_selected(&mut results, &selected, file, |job| jobs::run(job, args.quick, &dir))?;
    render::write()?;
    conclude(&results)
}

fn lock(path: &Path) -> Result<std::fs::File, Failure> {
    crate::files::write(path, "")?;
    let file = std::fs::File::open(path).map_err(Failure::io("open", path))?;
    file.try_lock().map_err(|error| Failure::new(format!("another report is running: {error}")))?;
    Ok(file)
}

/// The indexes of the named jobs, or without names of those that have not run.
fn select(results: &Results, names: &[String]) -> Result<Vec<usize>, Failure> {
    let jobs = &results.jobs;
    if names.is_empty() {
        return Ok((0..jobs.len()).filter(|index| jobs[*index].runs.is_empty()).collect());
    }
    let known: Vec<&str> = jobs.iter().map(|job| job.name.as_str()).collect();
    let mut selected = Vec::new();
    for name in names {
        let Some(index) = known.iter().position(|known| known == name) else {
            return Err(Failure::usage(format!("unknown name `{name}`; use {}", known.join(", "))));
        };
        selected.push(index);
    }
    Ok(selected)
}

/// Saves after each run, so that an interruption loses only the run in progress.
fn run_selected(
    results: &mut Results,
    selected: &[usize],
    file: &Path,
    mut measure: impl FnMut(&Job) -> Run,
) -> Result<(), Failure> {
    for (done, index) in selected.iter().enumerate() {
        let job = &mut results.jobs[*index];
        println!("[{}/{}] {}", done + 1, selected.len(), job.name);
        let run = measure(job);
        println!("    {} ({} s)", run.error.as_deref().unwrap_or(run.verdict().label()), run.seconds);
        job.runs.push(run);
        results.save(file)?;
    }
    Ok(())
}

/// Exits like a drill: 3 if the report has a miss, and otherwise 1 if a run could not be measured.
fn conclude(results: &Results) -> Result<(), Failure> {
    let names = |verdict: Option<Verdict>| -> Vec<&str> {
        results.jobs.iter().filter(|job| job.verdict() == verdict).map(|job| job.name.as_str()).collect()
    };
    let missed = names(Some(Verdict::Missed));
    let failed = names(Some(Verdict::NotMeasured));
    println!("report: {} missed, {} not measured, {} not run", missed.len(), failed.len(), names(None).len());
    if !missed.is_empty() {
        return Err(Failure { code: 3, message: format!("targets missed: {}", missed.join(", ")) });
    }
    if !failed.is_empty() {
        return Err(Failure::new(format!("not measured: {}", failed.join(", "))));
    }
    Ok(())
}
