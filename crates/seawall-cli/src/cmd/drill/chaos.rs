//! The options of `seawall drill run chaos`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use seawall_drill::scenario::chaos::{self, Plan, Run, Schedule, Topology};
use seawall_drill::scenario::{Options, Report};
use seawall_policy::Clock;

use crate::exit::Failure;
use crate::input::read_text;

/// Every run's record stays in memory for the report.
const SEEDS_MAX: i64 = 100;

#[derive(Args, Default, PartialEq)]
#[command(next_help_heading = "Options of the drill chaos")]
pub(crate) struct ChaosArgs {
    /// Draw schedules for one-machine (default), three-hosts, two-regions or two-sites; separate several by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    topology: Vec<Topology>,
    /// Number of consecutive seeds for each topology (default: 1)
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=SEEDS_MAX))]
    seeds: Option<u8>,
    /// Play these schedule files, instead of drawing schedules
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["topology", "seeds", "seed", "quick"])]
    schedule: Vec<PathBuf>,
    /// Report or shrink earlier runs from their run.json, instead of drawing schedules
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["topology", "seeds", "seed", "quick"])]
    include: Vec<PathBuf>,
    /// Check and print the schedules without playing them
    #[arg(long, conflicts_with_all = ["include", "report", "shrink", "json"])]
    pub(super) dry_run: bool,
    /// Write an HTML report to this file
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Reduce the first schedule that fails to the events that matter, and write it to this file
    #[arg(long, value_name = "FILE")]
    shrink: Option<PathBuf>,
}

impl ChaosArgs {
    /// Fails if any option is set.
    pub(super) fn reject(&self) -> Result<(), Failure> {
        if *self == ChaosArgs::default() {
            return Ok(());
        }
        let flags = "--topology, --seeds, --schedule, --include, --dry-run, --report and --shrink";
        Err(Failure::Usage(format!("{flags} apply only to chaos")))
    }

    pub(super) fn print_schedules(&self, options: &Options) -> Result<(), Failure> {
        chaos::check_options(options).map_err(super::failure)?;
        let texts: Vec<String> = self.schedules(options)?.iter().map(Schedule::to_string).collect();
        print!("{}", texts.join("\n"));
        Ok(())
    }

    pub(super) fn play(
        &self,
        options: &Options,
        clock: &Arc<dyn Clock>,
        as_json: bool,
    ) -> Result<Report, Failure> {
        let plan = Plan {
            schedules: self.schedules(options)?,
            earlier: self.include.iter().map(|path| read_run(path)).collect::<Result<_, _>>()?,
            report: self.report.clone(),
            shrink: self.shrink.clone(),
            is_brief: !as_json,
        };
        let mut report = chaos::play(plan, options, clock).map_err(super::failure)?;

        let command = &mut report.command;
        if self.has_files() {
            *command = command.replace(&format!(" --seed {}", options.seed), "");
        }
        command.extend(self.topology.iter().map(|topology| format!(" --topology {topology}")));
        command.extend(self.seeds.map(|count| format!(" --seeds {count}")));
        command.extend(self.schedule.iter().map(|path| format!(" --schedule {}", path.display())));
        command.extend(self.include.iter().map(|path| format!(" --include {}", path.display())));
        Ok(report)
    }

    fn has_files(&self) -> bool {
        !self.schedule.is_empty() || !self.include.is_empty()
    }

    fn schedules(&self, options: &Options) -> Result<Vec<Schedule>, Failure> {
        if self.has_files() {
            return self.schedule.iter().map(|path| read_schedule(path)).collect();
        }
        if self.topology.is_empty() && self.seeds.is_none() {
            return Ok(vec![Schedule::default_for(options)]);
        }
        let topologies = if self.topology.is_empty() { &[Topology::OneMachine] } else { &self.topology[..] };
        let count = usize::from(self.seeds.unwrap_or(1));
        let runs = topologies.iter().flat_map(|topology| std::iter::repeat_n(*topology, count)).zip(0..);
        let draw =
            |(topology, index)| Schedule::draw(topology, options.seed.wrapping_add(index), options.quick);
        Ok(runs.map(draw).collect())
    }
}

fn read_schedule(path: &Path) -> Result<Schedule, Failure> {
    read_text(path)?.parse().map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))
}

fn read_run(path: &Path) -> Result<Run, Failure> {
    serde_json::from_str(&read_text(path)?)
        .map_err(|error| Failure::Usage(format!("{} is not the run.json of a run: {error}", path.display())))
}
