//! What only who runs the server may: levels and models.

use std::path::PathBuf;

use clap::Subcommand;
use http::Method;
use seawall_feed::api::{ModelRow, NewModel, Pin, UseModel};
use seawall_feed::degrade::Report;

use super::call::{As, Feed};
use crate::cmd::terminal::plain;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum ModelVerb {
    /// List those that are kept, newest first
    List,
    /// Keep a model and use it; prints its version
    ///
    /// Refused unless it was shown to rank better than the order of time.
    Add {
        /// The file that training wrote
        file: PathBuf,
    },
    /// Go back, or forth, to a version; 0 is the built-in one
    Use {
        /// As `list` shows it
        version: u64,
    },
}

pub(super) async fn level(feed: &Feed, pin: Option<u8>, release: bool) -> Result<(), Failure> {
    let path = "/operator/ladder";
    let report: Report = if pin.is_some() || release {
        feed.call(As::Operator, Method::PUT, path, Some(&Pin { level: pin })).await?
    } else {
        feed.get(As::Operator, path).await?
    };
    feed.peer.print(&report, || standings(&report))
}

fn standings(report: &Report) -> String {
    let kept = if report.pinned.is_some() { ", pinned" } else { "" };
    let mut text = format!("level {}{kept}", report.level);
    for rung in &report.rungs {
        let holds = if rung.active { "holds" } else { "-" };
        let line = format!("\n{}  {:<22}  {holds:<5}  {}", rung.level, plain(&rung.name), plain(&rung.why));
        text.push_str(line.trim_end());
    }
    text
}

pub(super) async fn model(feed: &Feed, verb: ModelVerb) -> Result<(), Failure> {
    match verb {
        ModelVerb::List => {
            let models: Vec<ModelRow> = feed.get(As::Operator, "/operator/models").await?;
            models.iter().try_for_each(|model| feed.peer.print(model, || row(model)))
        }
        ModelVerb::Add { file } => {
            let read = crate::input::read_to_string(&file);
            let model = read.map_err(|e| Failure::Failed(format!("cannot read {}: {e}", file.display())))?;
            let new = NewModel { model };
            let added: UseModel =
                feed.call(As::Operator, Method::POST, "/operator/models", Some(&new)).await?;
            feed.peer.print(&added, || added.version.to_string())
        }
        ModelVerb::Use { version } => {
            let wanted = UseModel { version };
            let path = "/operator/models/in-use";
            let used: UseModel = feed.call(As::Operator, Method::PUT, path, Some(&wanted)).await?;
            feed.peer.print(&used, || used.version.to_string())
        }
    }
}

fn row(model: &ModelRow) -> String {
    let how = match &model.trained {
        Some(trained) => {
            let gain = trained.gain;
            format!(
                "NDCG@10 {:+.3} ({:+.3} to {:+.3}) over the order of time",
                gain.value, gain.low, gain.high
            )
        }
        None => "built in".to_owned(),
    };
    format!("{:<4}  {:<6}  {how}", model.version, if model.in_use { "in use" } else { "-" })
}
