//! `seawall plan`: the capacity needed for a workload, or for the live cluster.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use seawall_operator::plan::{
    self, Finding, Horizon, Live, Plan, Service, Sizing, Workload, number, percent,
};
use serde_json::json;

use super::http::{ApiClient, ServerArgs, block_on, encode_segment};
use super::terminal::{self, escape};
use crate::config::ConfigSource;
use crate::exit::Failure;
use crate::input::{positive, read_text};

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(group(ArgGroup::new("load").multiple(true).conflicts_with_all(["file", "addr", "window"])))]
pub(crate) struct PlanArgs {
    /// Workload file in TOML (default: the flags below, or else the operator's live metrics)
    #[arg(conflicts_with_all = ["addr", "window"])]
    file: Option<PathBuf>,
    /// Peak requests per second
    #[arg(long, value_name = "RATE", group = "load", value_parser = positive)]
    requests: Option<f64>,
    /// Peak concurrent connections to chat
    #[arg(long, value_name = "COUNT", group = "load", value_parser = positive, requires = "system")]
    connections: Option<f64>,
    /// The system that serves this load, whose published capacity applies
    #[arg(long, requires = "load", value_parser = plan::published_systems())]
    system: Option<String>,
    /// Requests per second that fully use one instance, instead of a published capacity
    #[arg(long, value_name = "RATE", requires = "requests", value_parser = positive)]
    capacity: Option<f64>,
    /// Cores of one instance (default: 4)
    #[arg(long, value_name = "COUNT", requires = "system", conflicts_with = "capacity", value_parser = positive)]
    cores: Option<f64>,
    /// Instances running now
    #[arg(long, value_name = "COUNT", requires = "load")]
    instances: Option<u32>,
    /// Horizons, as multiples of today's load (default: 2,10)
    #[arg(long, value_name = "FACTORS", value_delimiter = ',', value_parser = positive)]
    growth: Option<Vec<f64>>,
    /// Growth per year, such as 0.5 for 50%: plans for 1, 3 and 5 years
    #[arg(long, value_name = "SHARE", value_parser = positive)]
    yearly_growth: Option<f64>,
    /// Equal regions, any one of which may be lost
    #[arg(long, value_name = "COUNT")]
    regions: Option<u32>,
    /// Price of one instance for one month
    #[arg(long, value_parser = positive)]
    price: Option<f64>,
    /// Plan this multiple of the load as capacity, instead of a utilization of 70%
    #[arg(long, value_name = "FACTOR", value_parser = positive)]
    safety_factor: Option<f64>,
    /// Take the live peak from this period, 1m to 8d
    #[arg(long, value_name = "PERIOD", default_value = "24h")]
    window: String,
    /// Show each number's formula
    #[arg(long)]
    explain: bool,
    /// Print the workload as a file to edit, instead of a plan
    #[arg(long, conflicts_with_all = ["explain", "json"])]
    print_workload: bool,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    source: ConfigSource,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: &PlanArgs) -> Result<ExitCode, Failure> {
    let in_file = |error: String| match &args.file {
        Some(file) => Failure::Failed(format!("{}: {}", file.display(), escape(&error))),
        None => Failure::Usage(escape(&error)),
    };
    let given = match &args.file {
        Some(file) => Some(Workload::parse(&read_text(file)?).map_err(in_file)?),
        None => args.service()?.map(|service| Workload { service: vec![service], ..Workload::default() }),
    };
    let Live { mut workload, unsized_services, notes, redundancy } = match given {
        Some(workload) => Live { workload, ..Live::default() },
        None => args.live()?,
    };
    let is_unmeasured = !redundancy.is_empty() && workload == Workload::default();
    workload.growth = args.growth.clone().or(workload.growth.filter(|_| args.yearly_growth.is_none()));
    workload.yearly_growth = args.yearly_growth.or(workload.yearly_growth);
    workload.regions = args.regions.or(workload.regions);
    workload.price = args.price.or(workload.price);
    workload.safety_factor = args.safety_factor.or(workload.safety_factor);
    if args.print_workload {
        workload
            .service
            .splice(..0, unsized_services.into_iter().filter(|service| service.requests.is_some()));
        return terminal::write_stdout(workload.to_toml().as_bytes()).map(|_| ExitCode::SUCCESS);
    }
    let mut plan = if is_unmeasured { Plan::default() } else { plan::plan(&workload).map_err(in_file)? };
    plan.add_unsized(&unsized_services);
    plan.notes.extend(notes);
    let mut value = json!(plan);
    value["redundancy"] = json!(redundancy);
    terminal::print(args.json, &value, || to_text(&plan, &redundancy, args.explain))?;
    Ok(ExitCode::SUCCESS)
}

impl PlanArgs {
    /// The service that the flags describe, if they give a load.
    fn service(&self) -> Result<Option<Service>, Failure> {
        if self.requests.is_none() && self.connections.is_none() {
            return Ok(None);
        }
        if self.system.is_none() && self.capacity.is_none() {
            return Err(Failure::Usage(
                "the capacity of an instance is unknown; pass --system or --capacity".into(),
            ));
        }
        let name = self.system.clone().unwrap_or_else(|| "service".to_owned());
        let PlanArgs { requests, connections, instances, .. } = *self;
        let mut service = Service { name, requests, connections, instances, ..Service::default() };
        (service.instance.requests, service.instance.cores) = (self.capacity, self.cores);
        Ok(Some(service))
    }

    fn live(&self) -> Result<Live, Failure> {
        let server = self.server.server(&self.source, |config| config.operator.listener.listen)?;
        let (token, path) =
            (self.server.token()?, format!("/v1/capacity?window={}", encode_segment(&self.window)));
        block_on(TIMEOUT, async |http| ApiClient::new(http, server, token, false).get(&path).await)
    }
}

fn to_text(plan: &Plan, redundancy: &[Finding], explain: bool) -> String {
    let list = |title: &str, lines: &[String]| {
        let items: String = lines.iter().map(|line| format!("\n  {}", escape(line))).collect();
        (!lines.is_empty()).then(|| format!("{title}{items}"))
    };
    let mut blocks = Vec::new();
    blocks.extend((!plan.running.is_empty()).then(|| section("Running now", &plan.running, explain)));
    blocks.extend(plan.horizons.iter().map(|horizon| section(&title(horizon), &horizon.components, explain)));
    blocks.extend(list("Notes", &plan.notes));
    blocks.extend(list("Capacity", &plan.capacities));
    let row = |f: &Finding| {
        [f.component.clone(), f.status.as_str().to_owned(), f.required.clone(), f.detail.clone()]
    };
    let table = terminal::table(["COMPONENT", "STATUS", "REQUIRED", "DETAIL"], redundancy.iter().map(row));
    blocks.extend((!redundancy.is_empty()).then(|| format!("Redundancy\n{table}")));
    blocks.join("\n\n")
}

fn title(horizon: &Horizon) -> String {
    let cost = horizon.monthly_cost.map(|cost| format!(": {} a month", number(cost)));
    let per_million =
        horizon.cost_per_million_requests.map(|cost| format!(", {} per million requests", number(cost)));
    format!("Needed {}{}{}", horizon.name, cost.unwrap_or_default(), per_million.unwrap_or_default())
}

fn section(title: &str, sizings: &[Sizing], explain: bool) -> String {
    let share = |share: Option<f64>| match share {
        None => "-".to_owned(),
        Some(f64::INFINITY) => "down".to_owned(),
        Some(share) if share > 1.0 + 1e-9 => format!("{} overload", percent(share)),
        Some(share) => percent(share),
    };
    let row = |s: &Sizing| {
        let [used, one, two, region, wait] =
            [s.utilization, s.one_lost, s.two_lost, s.region_lost, s.wait_probability].map(share);
        let cost = s.monthly_cost.map_or("-".to_owned(), number);
        [s.name.clone(), s.instances.to_string(), s.bound_by.clone(), used, one, two, region, wait, cost]
    };
    let header =
        ["COMPONENT", "INSTANCES", "BOUND BY", "USED", "1 LOST", "2 LOST", "REGION LOST", "WAITING", "COST"];
    let mut text = format!("{title}\n{}", terminal::table(header, sizings.iter().map(row)));
    for sizing in sizings.iter().filter(|sizing| explain && !sizing.formulas.is_empty()) {
        text += &format!("\n  {}\n    {}", escape(&sizing.name), sizing.formulas.join("\n    "));
    }
    text
}
