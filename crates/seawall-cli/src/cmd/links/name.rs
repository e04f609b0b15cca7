//! The ways to name a link, in arguments and on standard input.

use std::collections::HashSet;
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use clap::Args;
use seawall_input::lines::Lines;
use seawall_input::{Error, LINE_MAX, quote};
use seawall_links::api::Link;
use seawall_links::import::split_short_link;
use seawall_links::{name, safety};

use super::client::with_query;
use crate::exit::Failure;
use crate::input::{EncodingArg, InputFile};

/// Lines of standard input. All are checked, and so kept, before anything is changed.
const LINES_MAX: usize = 1_000_000;

/// A link's code, and its domain unless that is the default one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct LinkName {
    pub(super) code: String,
    pub(super) domain: Option<String>,
}

impl LinkName {
    pub(super) fn of(link: &Link) -> LinkName {
        LinkName { code: link.code.clone(), domain: link.domain.clone() }
    }

    /// The API's path for this link, followed by `suffix`.
    pub(super) fn path(&self, suffix: &str) -> String {
        with_query(
            &format!("/api/v1/links/{}{suffix}", name::in_segment(&self.code)),
            &[("domain", self.domain.as_deref())],
        )
    }
}

impl FromStr for LinkName {
    type Err = String;

    fn from_str(text: &str) -> Result<LinkName, String> {
        let (host, code) = match text.split_once('@') {
            Some((code, host)) if !host.contains('/') && name::is_valid(code) => (Some(host), code),
            _ => split_short_link(text.split(['?', '#']).next().unwrap_or(text)),
        };
        let code = name::from_url(code);
        match host.map(safety::canonical) {
            domain @ (None | Some(Some(_))) if name::is_valid(&code) => {
                Ok(LinkName { code, domain: domain.flatten() })
            }
            _ => Err(format!("{} is not a code, CODE@DOMAIN or a short URL", quote(text))),
        }
    }
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.domain {
            Some(domain) => write!(f, "{}@{domain}", self.code),
            // Without the slash, `node.js/notes` would be read back as a short URL.
            None if split_short_link(&self.code).0.is_some() => write!(f, "/{}", self.code),
            None => f.write_str(&self.code),
        }
    }
}

#[derive(Args)]
pub(super) struct Names {
    /// A code, CODE@DOMAIN or a short URL; - reads one per line from standard input, such as the output of `ls`
    #[arg(required = true, value_name = "LINK")]
    links: Vec<String>,
}

impl Names {
    pub(super) fn reads_stdin(&self) -> bool {
        self.links.iter().any(|link| link == "-")
    }

    /// The links in order, each once.
    pub(super) fn read(&self) -> Result<Vec<LinkName>, Failure> {
        let mut names = Vec::new();
        for argument in &self.links {
            match argument.as_str() {
                "-" => names.extend(read_stdin(name_in_line)?),
                text => names.push(text.parse().map_err(Failure::Usage)?),
            }
        }
        let mut seen = HashSet::new();
        names.retain(|name| seen.insert(name.clone()));
        Ok(names)
    }
}

/// Reads the first word of a line, or a link in JSON.
fn name_in_line(line: &str) -> Result<LinkName, String> {
    if line.starts_with('{') {
        let link = serde_json::from_str(line).map_err(|_| "not a link in JSON".to_owned())?;
        return LinkName::of(&link).to_string().parse();
    }
    line.split_whitespace().next().unwrap_or_default().parse()
}

/// Parses every line of standard input that is not blank or a comment.
pub(super) fn read_stdin<T>(parse: fn(&str) -> Result<T, String>) -> Result<Vec<T>, Failure> {
    let input = InputFile::open(Path::new("-"), &EncodingArg::default())?;
    input.progress().finish_and_clear();
    input.begin_last_pass();
    let read = || {
        let (mut lines, mut items) = (Lines::new(&input, LINE_MAX)?, Vec::new());
        while let Some((number, line)) = lines.next_text()? {
            if items.len() == LINES_MAX {
                return Err(Error::fatal(number, format!("more than {LINES_MAX} lines; split the input")));
            }
            items.push(parse(&line).map_err(|message| Error::fatal(number, message))?);
        }
        Ok(items)
    };
    read().map_err(|error| input.failure(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_named_by_code_or_short_url() {
        for (line, expected) in [
            ("abc          https://example.org/", "abc"),
            ("abc@Go.Example.org", "abc@go.example.org"),
            ("https://go.example.org:8443/abc/?from=a@b", "abc@go.example.org"),
            ("https://go.example.org/go/caf%C3%A9", "go/café@go.example.org"),
            ("sale/2027@go.example.org", "sale/2027@go.example.org"),
            (r#"{"code":"node.js/notes"}"#, "/node.js/notes"),
            ("go.example.org/abc", "abc@go.example.org"),
            (r#"{"code":"abc","domain":"go.example.org","title":"a b"}"#, "abc@go.example.org"),
        ] {
            assert_eq!(name_in_line(line).unwrap().to_string(), expected);
        }
        for line in ["a//b", "https://example.org", "abc@", "..", "{}", "{"] {
            assert!(name_in_line(line).is_err(), "{line}");
        }
    }
}
