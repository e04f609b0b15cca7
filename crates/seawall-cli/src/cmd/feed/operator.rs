//! Feed operator commands: degradation levels and ranking models.

use std::path::PathBuf;

use clap::Subcommand;
use http::Method;
use seawall_feed::api::{ModelInfo, NewModel, UseModel};
use seawall_net::degradation::{self, LadderReport, PinRequest, Report};

use super::client::{Auth, FeedClient};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Subcommand)]
pub(super) enum ModelVerb {
    /// List stored models, newest first
    List,
    /// Store and activate a model, and print its version
    ///
    /// The model is rejected unless its evaluation shows that it beats chronological order.
    Add {
        /// Model file written by `seawall feed train`
        file: PathBuf,
    },
    /// Activate a stored version; 0 is the built-in model
    Use {
        /// Version, as shown by `list`
        version: u64,
    },
}

pub(super) async fn level(feed: &FeedClient, pin: Option<u8>, release: bool) -> Result<(), Failure> {
    let path = degradation::PATH;
    let report: Report = if pin.is_some() || release {
        feed.call(Auth::Operator, Method::PUT, path, Some(&PinRequest { level: pin, shard: None })).await?
    } else {
        feed.get(Auth::Operator, path).await?
    };
    feed.api.print(&LadderReport::from(report.clone()), || format_levels(&report))
}

fn format_levels(report: &Report) -> String {
    let pinned = if report.pinned.is_some() { ", pinned" } else { "" };
    let mut text = format!("level {}{pinned}", report.level);
    for level in &report.levels {
        let state = if level.active { "active" } else { "-" };
        let line =
            format!("\n{}  {:<22}  {state:<5}  {}", level.level, escape(&level.name), escape(&level.reason));
        text.push_str(line.trim_end());
    }
    text
}

pub(super) async fn model(feed: &FeedClient, verb: ModelVerb) -> Result<(), Failure> {
    match verb {
        ModelVerb::List => {
            let models: Vec<ModelInfo> = feed.get(Auth::Operator, "/operator/models").await?;
            models.iter().try_for_each(|model| feed.api.print(model, || format_model(model)))
        }
        ModelVerb::Add { file } => {
            let text = crate::input::read_to_string(&file);
            let model = text.map_err(|e| Failure::Failed(format!("cannot read {}: {e}", file.display())))?;
            let request = NewModel { model };
            let added: UseModel =
                feed.call(Auth::Operator, Method::POST, "/operator/models", Some(&request)).await?;
            feed.api.print(&added, || added.version.to_string())
        }
        ModelVerb::Use { version } => {
            let request = UseModel { version };
            let path = "/operator/models/in-use";
            let active: UseModel = feed.call(Auth::Operator, Method::PUT, path, Some(&request)).await?;
            feed.api.print(&active, || active.version.to_string())
        }
    }
}

fn format_model(model: &ModelInfo) -> String {
    let summary = match &model.trained {
        Some(trained) => {
            let gain = trained.gain;
            format!(
                "NDCG@10 {:+.3} ({:+.3} to {:+.3}) over chronological order",
                gain.value, gain.low, gain.high
            )
        }
        None => "built in".to_owned(),
    };
    let heavy =
        model.heavy_gain.map(|gain| format!("; heavy model {:+.3} more", gain.value)).unwrap_or_default();
    format!("{:<4}  {:<6}  {summary}{heavy}", model.version, if model.in_use { "in use" } else { "-" })
}
