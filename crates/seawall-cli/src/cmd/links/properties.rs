//! The options that `shorten` and `edit` share.

use clap::Args;
use seawall_links::edit::LinkUpdate;
use seawall_links::link::Rule;

use super::password::PasswordArgs;
use super::rule;
use crate::cmd::time::{TimeArg, ZoneArg};
use crate::exit::Failure;

#[derive(Args)]
pub(super) struct PropertyArgs {
    /// Title, for lists and search
    #[arg(long, allow_hyphen_values = true)]
    title: Option<String>,
    /// Add a tag; repeat it, or separate tags by commas
    #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
    /// Redirect only from this time on: 2027-03-01, '2027-03-01 09:00', RFC 3339, or a period such as 7d
    #[arg(long, value_name = "TIME")]
    not_before: Option<TimeArg>,
    /// Stop redirecting at this time; a date means its start
    #[arg(long, alias = "expires", value_name = "TIME")]
    expires_at: Option<TimeArg>,
    #[command(flatten)]
    zone: ZoneArg,
    /// Stop redirecting after this many visits
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_visits: Option<u32>,
    #[command(flatten)]
    password: PasswordArgs,
    /// HTTP status of the redirect: 301, 302 (the default), 307 or 308
    #[arg(long, value_name = "STATUS")]
    redirect_status: Option<u16>,
    /// Add a visit's query parameters to the target
    #[arg(long)]
    forward_query: bool,
    /// Add a rule that sends some visitors elsewhere: 'device=ios,android language=de country=AT,CH URL'; the first
    /// match wins
    #[arg(long = "rule", value_name = "RULE", value_parser = rule::parse)]
    rules: Vec<Rule>,
}

impl PropertyArgs {
    /// Sets what the options name. `is_stdin_taken` says that the command reads its links from standard input.
    pub(super) fn to_update(&self, is_stdin_taken: bool) -> Result<LinkUpdate, Failure> {
        let time =
            |time: Option<TimeArg>| time.map(|time| time.resolve(&self.zone.now()?).map(Some)).transpose();
        Ok(LinkUpdate {
            title: self.title.clone().map(Some),
            tags: Some(self.tags.clone()).filter(|tags| !tags.is_empty()),
            not_before: time(self.not_before)?,
            expires_at: time(self.expires_at)?,
            max_visits: self.max_visits.map(Some),
            password: self.password.read(is_stdin_taken)?.map(Some),
            redirect_status: self.redirect_status.map(Some),
            forward_query: self.forward_query.then_some(true),
            rules: Some(self.rules.clone()).filter(|rules| !rules.is_empty()),
            ..LinkUpdate::default()
        })
    }
}
