//! `seawall balancer import`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use seawall_balancer::import::{self, Import, Severity};
use serde_json::json;

use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct ImportArgs {
    /// nginx.conf, or one site's file
    #[arg(value_name = "FILE")]
    nginx_file: PathBuf,
    /// The directory that relative roots and logs are in, as nginx's -p
    #[arg(long, value_name = "DIR", default_value = "/usr/share/nginx")]
    prefix: PathBuf,
}

pub(super) fn run(args: &ImportArgs, json: bool) -> Result<(), Failure> {
    let Import { toml, mut notes, problems } = import::nginx(&args.nginx_file, &args.prefix)
        .map_err(|error| Failure::Failed(escape(&error.to_string())))?;

    let output = if json {
        format!("{}\n", json!({ "config": toml, "notes": notes, "problems": problems }))
    } else {
        toml
    };
    io::stdout()
        .write_all(output.as_bytes())
        .map_err(|error| Failure::cannot_write(Path::new("standard output"), error))?;
    if !json {
        // The most serious are last, where they stay on the screen.
        notes.sort_by_key(|note| note.severity);
        for note in &notes {
            eprintln!("{}", escape(&note.to_string()));
        }
    }

    if !problems.is_empty() {
        return Err(Failure::Config(problems));
    }
    if notes.iter().any(|note| note.severity == Severity::Refused) {
        return Err(Failure::Failed("the configuration was written, but does not serve all that nginx did; see the lines marked \"refused\"".to_owned()));
    }
    Ok(())
}
