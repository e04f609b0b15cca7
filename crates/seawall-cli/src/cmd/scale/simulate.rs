//! `seawall scale simulate`: compares autoscaling policies on a traffic trace.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use seawall_operator::simulate::{self, Column, Model, Outcome, Trace};
use seawall_policy::autoscale::{PRESETS, Policy};
use seawall_policy::duration;
use seawall_policy::file::Set;
use serde_json::{Value, json};

use crate::cmd::terminal;
use crate::config::{ConfigSource, policies};
use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile, ValueArgs, positive};

/// Gaps and jumps listed as text. JSON has all of them.
const LISTED_MAX: usize = 5;
/// The capacity that suits the generated trace and the default policies' ranges.
const EXAMPLE_CAPACITY: f64 = 100.0;

#[derive(Args)]
pub(crate) struct SimulateArgs {
    /// Policies to compare: presets, or names under [policy.autoscale] in the configuration
    #[arg(value_name = "POLICY", num_args = 1..=8)]
    #[arg(default_values = ["cpu-70", "cpu-70-forecast", "balancer-resources"])]
    #[allow(rustdoc::broken_intra_doc_links, reason = "help text")]
    names: Vec<String>,
    /// Table or JSON with a time and a rate or count, or one row per request; - is standard input (default: a
    /// generated week)
    #[arg(long, value_name = "FILE", requires = "capacity")]
    trace: Option<PathBuf>,
    /// Requests per second that one instance can serve; required with --trace
    #[arg(long, value_name = "RATE", value_parser = positive)]
    capacity: Option<f64>,
    /// Time until a new instance serves requests
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = up_to_a_day)]
    startup: Duration,
    /// Age of the metrics when the policy sees them
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = up_to_a_day)]
    metric_delay: Duration,
    /// Price of one instance for one hour
    #[arg(long, default_value = "0.10", value_parser = positive)]
    price: f64,
    /// p99 latency of an idle instance, for policies that use latency
    #[arg(long, value_name = "DURATION", default_value = "10ms", value_parser = up_to_a_day)]
    latency: Duration,
    /// Connections of an instance at full capacity, for policies that use connections
    #[arg(long, value_name = "COUNT", default_value = "100000", value_parser = positive)]
    connections: f64,
    /// Multiply the trace's rates
    #[arg(long, value_name = "FACTOR", default_value = "1", value_parser = positive)]
    multiply: f64,
    /// Replace each policy's minimum number of instances
    #[arg(long, value_name = "COUNT")]
    min: Option<u32>,
    /// Replace each policy's maximum number of instances
    #[arg(long, value_name = "COUNT")]
    max: Option<u32>,
    /// Write a chart of load and capacity to this SVG file
    #[arg(long, value_name = "FILE", value_parser = svg_file)]
    chart: Option<PathBuf>,
    /// The trace's column of requests per second
    #[arg(long, value_name = "NAME", requires = "trace")]
    rate_column: Option<String>,
    /// The trace's column of requests per row
    #[arg(long, value_name = "NAME", requires = "trace", conflicts_with = "rate_column")]
    count_column: Option<String>,
    /// Read policies from this policies-only file instead of the configuration
    #[arg(long, value_name = "FILE", conflicts_with_all = ["config", "set"])]
    policies: Option<PathBuf>,
    #[command(flatten)]
    encoding: EncodingArg,
    #[command(flatten)]
    values: ValueArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn svg_file(text: &str) -> Result<PathBuf, String> {
    let file = PathBuf::from(text);
    let is_other_format = file.extension().is_some_and(|extension| !extension.eq_ignore_ascii_case("svg"));
    if is_other_format {
        Err("the chart is SVG; use a name that ends with .svg".to_owned())
    } else {
        Ok(file)
    }
}

fn up_to_a_day(text: &str) -> Result<Duration, String> {
    let value = duration::parse(text).map_err(|error| error.to_string())?;
    if value <= duration::period::DAY { Ok(value) } else { Err("use at most 24h".to_owned()) }
}

pub(super) fn run(args: &SimulateArgs) -> Result<ExitCode, Failure> {
    let set = match &args.policies {
        Some(file) => policies::read(file)?.set,
        None => args.source.load()?.policies,
    };
    let policies = args.names.iter().map(|name| args.policy(&set, name)).collect::<Result<Vec<_>, _>>()?;
    let mut trace = args.trace()?;
    trace.multiply(args.multiply);
    let SimulateArgs { startup, metric_delay, price, latency, connections, .. } = *args;
    let capacity = args.capacity.unwrap_or(EXAMPLE_CAPACITY);
    let model = Model { capacity, startup, metric_delay, price, latency, connections };
    let mut outcomes = vec![simulate::fixed(&trace, &model).map_err(Failure::Usage)?];
    for (name, policy) in args.names.iter().zip(&policies) {
        outcomes.push(simulate::simulate(name, policy, &trace, &model).map_err(Failure::Usage)?);
    }
    if let Some(file) = &args.chart {
        std::fs::write(file, simulate::chart(&trace, &model, &outcomes))
            .map_err(|e| Failure::cannot_write(file, e))?;
    }
    terminal::print(args.json, &to_json(&trace, &model, &outcomes), || to_text(&trace, &model, &outcomes))?;
    Ok(ExitCode::SUCCESS)
}

impl SimulateArgs {
    fn policy(&self, set: &Set, name: &str) -> Result<Policy, Failure> {
        let short = name.trim_start_matches("policy.").trim_start_matches("autoscale.");
        let mut policy: Policy = set.get(short).ok_or_else(|| {
            let presets: Vec<&str> =
                PRESETS.iter().copied().filter(|name| !name.ends_with("-advice")).collect();
            Failure::Usage(format!(
                "unknown autoscaling policy {name:?}; the presets are {}",
                presets.join(", ")
            ))
        })?;
        policy.min = self.min.unwrap_or(policy.min.min(self.max.unwrap_or(u32::MAX)));
        policy.max = self.max.unwrap_or(policy.max.max(policy.min));
        policy.check().first().map_or(Ok(()), |problem| Err(Failure::Usage(format!("--{problem}"))))?;
        Ok(policy)
    }

    fn trace(&self) -> Result<Trace, Failure> {
        let Some(path) = &self.trace else { return Ok(Trace::example()) };
        let file = InputFile::open(path, &self.encoding)?;
        let column =
            self.rate_column.clone().map(Column::Rate).or(self.count_column.clone().map(Column::Count));
        let trace = simulate::read(&file, &self.values.conventions(), column.as_ref());
        file.print_notes();
        trace.map_err(|error| file.failure(&error))
    }
}

fn to_json(trace: &Trace, model: &Model, outcomes: &[Outcome]) -> Value {
    json!({
        "trace": {
            "seconds": trace.seconds(), "mean_rate": trace.mean(), "peak_rate": trace.peak(),
            "gaps": trace.gaps(), "jumps": trace.jumps(),
        },
        "instance": {
            "capacity": model.capacity, "price": model.price, "startup_seconds": model.startup.as_secs_f64(),
            "metric_delay_seconds": model.metric_delay.as_secs_f64(),
        },
        "results": outcomes,
    })
}

fn to_text(trace: &Trace, model: &Model, outcomes: &[Outcome]) -> String {
    let row = |outcome: &Outcome| {
        [
            outcome.policy.clone(),
            format!("{:.2}", outcome.cost),
            format!("{:.1}", outcome.instance_hours),
            format!("{}-{}", outcome.instances_min, outcome.instances_max),
            Trace::length(outcome.seconds_over_capacity),
            outcome.percent_over_capacity(),
            (outcome.scale_outs + outcome.scale_ins).to_string(),
        ]
    };
    let header = ["POLICY", "COST", "INSTANCE-HOURS", "INSTANCES", "TIME OVER", "REQUESTS OVER", "ACTIONS"];
    let (description, length) = (terminal::escape(&trace.description), Trace::length(trace.seconds()));
    let [startup, delay] = [model.startup, model.metric_delay].map(duration::format);
    let Model { capacity, price, .. } = model;
    let mut lines = vec![
        format!("trace:    {description}; {length}, mean {:.1}/s, peak {:.1}/s", trace.mean(), trace.peak()),
        format!(
            "instance: {capacity} requests/s, {price} per hour, starts in {startup}; metrics are {delay} old\n"
        ),
        terminal::table(header, outcomes.iter().map(row)),
    ];
    let mut notes = trace.warnings(LISTED_MAX);
    notes.extend(
        outcomes.iter().flat_map(|o| o.notes.iter().map(|note| format!("note: {}: {note}", o.policy))),
    );
    lines.extend((!notes.is_empty()).then(|| format!("\n{}", notes.join("\n"))));
    lines.join("\n")
}
