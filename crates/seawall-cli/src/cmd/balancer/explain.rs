//! `seawall balancer explain`.

use clap::Args;
use http::Uri;
use seawall_balancer::api::Explanation;

use crate::cmd::http::{ApiClient, encode_segment};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct ExplainArgs {
    /// The request's URL; without a scheme, http
    url: String,
    /// Request method
    #[arg(short = 'X', long, default_value = "GET")]
    method: String,
    /// A request header; may be repeated
    #[arg(short = 'H', long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// The listener that receives it (default: by the URL's scheme and port)
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
}

pub(super) async fn run(admin: &ApiClient, args: ExplainArgs) -> Result<(), Failure> {
    let invalid = || Failure::Usage(format!("invalid URL {:?}; example: https://example.org/path", args.url));
    let has_scheme = args.url.split_once("://").is_some_and(|(start, _)| !start.contains(['/', '?']));
    let url = if has_scheme { args.url.clone() } else { format!("http://{}", args.url) };
    let url: Uri = url.parse().map_err(|_| invalid())?;
    let scheme = match url.scheme_str() {
        Some("http" | "ws") => "http",
        Some("https" | "wss") => "https",
        _ => return Err(invalid()),
    };
    let host =
        url.authority().and_then(|authority| authority.as_str().rsplit('@').next()).ok_or_else(invalid)?;
    let path = url.query().map_or_else(|| url.path().to_owned(), |query| format!("{}?{query}", url.path()));

    let mut parameters = vec![("scheme", scheme), ("host", host), ("path", &path), ("method", &args.method)];
    parameters.extend(args.header.iter().map(|header| ("header", header.as_str())));
    parameters.extend(args.listener.as_deref().map(|name| ("listener", name)));
    let query: Vec<String> =
        parameters.iter().map(|(name, value)| format!("{name}={}", encode_segment(value))).collect();
    let explanation: Explanation = admin.get(&format!("/explain?{}", query.join("&"))).await?;
    admin.print(&explanation, || {
        let eligible = explanation.candidates.iter().map(|address| format!("  {address}: eligible"));
        let others = explanation.others.iter().map(|other| format!("  {}: {}", other.address, other.why_not));
        let lines = std::iter::once(explanation.decision.clone()).chain(eligible).chain(others);
        lines.map(|line| escape(&line)).collect::<Vec<_>>().join("\n")
    })
}
