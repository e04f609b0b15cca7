//! `seawall links qr`.

use std::io::{IsTerminal, stdout};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use http::Method;

use super::client::{Call, with_query};
use super::name::LinkName;
use crate::cmd::http::{ApiClient, response_error};
use crate::cmd::terminal;
use crate::exit::Failure;

const FORMATS: [&str; 2] = ["svg", "png"];

#[derive(Args)]
pub(super) struct QrArgs {
    /// A code, CODE@DOMAIN or a short URL
    link: LinkName,
    /// File to write (default: standard output)
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Image format (default: the file's extension, or svg)
    #[arg(long, value_parser = FORMATS)]
    format: Option<String>,
    /// Width and height, 128 to 4096 (default: 512)
    #[arg(long, value_name = "PIXELS")]
    size: Option<u32>,
}

pub(super) async fn run(links: &ApiClient, args: &QrArgs) -> Result<ExitCode, Failure> {
    let output = args.output.as_deref().filter(|file| *file != Path::new("-"));
    let extension =
        output.and_then(Path::extension).map(|extension| extension.to_string_lossy().to_lowercase());
    let format = args.format.as_deref().or(extension.as_deref()).unwrap_or("svg");
    let usage = match () {
        () if links.json => Some("a QR code has no JSON form; leave out --json"),
        () if !FORMATS.contains(&format) => Some("name the file .svg or .png, or pass --format"),
        () if output.is_none() && stdout().is_terminal() => {
            Some("pass --output FILE, or redirect the output")
        }
        () => None,
    };
    if let Some(message) = usage {
        return Err(Failure::Usage(message.to_owned()));
    }
    let size = args.size.map(|size| size.to_string());
    let path = with_query(&args.link.path("/qr"), &[("format", Some(format)), ("size", size.as_deref())]);
    let response = Call::new(Method::GET, &path).send(links).await?;
    match output {
        _ if !response.status().is_success() => return Err(response_error(&response)),
        Some(file) => std::fs::write(file, response.body()).map_err(|e| Failure::cannot_write(file, e))?,
        None => _ = terminal::write_stdout(response.body())?,
    }
    Ok(ExitCode::SUCCESS)
}
