//! `seawall links stats`.

use std::process::ExitCode;

use clap::Args;
use http::Method;
use jiff::ZonedDateTime;
use seawall_links::analytics::{Count, Interval, Point, Stats};

use super::client::{Call, with_query};
use super::name::LinkName;
use crate::cmd::confirm::Confirm;
use crate::cmd::http::{ApiClient, decode, response_error};
use crate::cmd::terminal::{self, escape, table};
use crate::cmd::time::{TimeArg, ZoneArg};
use crate::exit::Failure;

/// Rows in the table of referrers, of countries and so on. JSON and CSV have all.
const ROWS_MAX: usize = 10;

#[derive(Args)]
pub(super) struct StatsArgs {
    /// A code, CODE@DOMAIN or a short URL
    link: LinkName,
    /// Start: 2027-03-01, '2027-03-01 09:00', RFC 3339, or a period before now such as 7d (default: 30 days ago;
    /// by hour, 48 hours)
    #[arg(long, alias = "since", value_name = "TIME")]
    from: Option<TimeArg>,
    /// End; a date is included (default: now)
    #[arg(long, alias = "until", value_name = "TIME")]
    to: Option<TimeArg>,
    /// Length of one row (default: day)
    #[arg(long, value_parser = ["hour", "day"])]
    interval: Option<String>,
    #[command(flatten)]
    zone: ZoneArg,
    /// Print CSV
    #[arg(long)]
    csv: bool,
    /// Delete all of the link's statistics
    #[arg(long, conflicts_with_all = ["from", "to", "interval", "csv"])]
    erase: bool,
    #[command(flatten)]
    confirm: Confirm,
}

pub(super) async fn run(links: &ApiClient, args: &StatsArgs) -> Result<ExitCode, Failure> {
    if args.csv && links.json {
        return Err(Failure::Usage("pass either --csv or --json".to_owned()));
    }
    let (method, path) = match args.erase {
        true => {
            args.confirm.ask(&format!("delete the statistics of {}", args.link))?;
            (Method::DELETE, args.link.path("/stats"))
        }
        false => (Method::GET, query(args, &args.zone.now()?)?),
    };
    let response = Call::new(method, &path).send(links).await?;
    if !response.status().is_success() {
        return Err(response_error(&response));
    }
    if args.csv {
        let lines: Vec<String> = String::from_utf8_lossy(response.body()).lines().map(escape).collect();
        terminal::print_line(&lines.join("\n"))?;
    } else if !args.erase {
        let stats: Stats = decode(&response)?;
        links.print(&stats, || describe(&stats))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn query(args: &StatsArgs, now: &ZonedDateTime) -> Result<String, Failure> {
    let time = |time: TimeArg| match time {
        TimeArg::Day(date) => Ok(date.to_string()),
        TimeArg::Period(period) => TimeArg::Period(-period.abs()).resolve(now),
        other => other.resolve(now),
    };
    let (from, to) = (args.from.map(time).transpose()?, args.to.map(time).transpose()?);
    // The server may have no time zone database, and needs none for an offset.
    let name = now.time_zone().iana_name().filter(|name| !["", "UTC", "Etc/UTC"].contains(name));
    let zone = name.map_or_else(|| now.strftime("%:z").to_string(), str::to_owned);
    let parameters = [
        ("from", from.as_deref()),
        ("to", to.as_deref()),
        ("interval", args.interval.as_deref()),
        ("time_zone", Some(zone.as_str())),
        ("format", args.csv.then_some("csv")),
    ];
    Ok(with_query(&args.link.path("/stats"), &parameters))
}

/// The totals, the intervals that had requests, and a table per dimension.
fn describe(stats: &Stats) -> String {
    let Stats { from, to, clicks, visitors, bots, total_clicks, .. } = stats;
    let (from, to) = (escape(from), escape(to));
    let mut sections = vec![format!(
        "period     {from} to {to}\nclicks     {clicks} ({total_clicks} in the link's lifetime)\nvisitors   {visitors}\nbots       {bots}"
    )];
    let (unit, len) = match stats.interval {
        Interval::Hour => ("HOUR", "2027-03-01T09:00".len()),
        Interval::Day => ("DAY", "2027-03-01".len()),
    };
    let row = |point: &Point| {
        let start = point.start.get(..len).unwrap_or(&point.start).replace('T', " ");
        [start, point.clicks.to_string(), point.visitors.to_string(), point.bots.to_string()]
    };
    let rows: Vec<_> = stats.series.iter().filter(|point| point.clicks + point.bots > 0).map(row).collect();
    sections.extend((!rows.is_empty()).then(|| table([unit, "CLICKS", "VISITORS", "BOTS"], rows)));
    for (name, counts) in [
        ("REFERRER", &stats.referrers),
        ("COUNTRY", &stats.countries),
        ("DEVICE", &stats.devices),
        ("SYSTEM", &stats.systems),
        ("BROWSER", &stats.browsers),
        ("BOT", &stats.bot_names),
    ] {
        let (shown, rest) = counts.split_at(counts.len().min(ROWS_MAX));
        let rest = (!rest.is_empty()).then(|| Count {
            name: format!("({} more)", rest.len()),
            clicks: rest.iter().map(|count| count.clicks).sum(),
        });
        let rows = shown.iter().chain(&rest).map(|count| [count.name.clone(), count.clicks.to_string()]);
        sections.extend((!shown.is_empty()).then(|| table([name, "CLICKS"], rows)));
    }
    sections.join("\n\n")
}
