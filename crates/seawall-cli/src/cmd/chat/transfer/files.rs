//! Reads attachments from the export or downloads them, and uploads them.

use std::collections::HashMap;
use std::collections::hash_map::Entry as Slot;

use bytes::Bytes;
use http::header::LOCATION;
use http::{StatusCode, Uri};
use seawall_chat::id::Id;
use seawall_chat::import::{Entry, FILES_MAX, clean_name};
use serde_json::Value;

use super::api::CallError;
use super::import::Import;
use super::outline::FileRef;
use crate::cmd::http::{Address, Server};
use crate::exit::Failure;

/// An export must not make this machine request other addresses, such as those of its own network.
const ORIGINS: [&str; 4] = [
    "https://files.slack.com",
    "https://files-origin.slack.com",
    "https://cdn.discordapp.com",
    "https://media.discordapp.net",
];
const REDIRECTS_MAX: usize = 3;
/// Many messages may name one file. One run uploads this many times the export's size from it.
const COPIES_MAX: u64 = 10;
const NAME_MAX: usize = 255;
const DESCRIPTION_MAX: usize = 1024;

pub(super) struct Files<'a> {
    import: &'a Import<'a>,
    origins: Vec<Address>,
    servers: HashMap<String, Server>,
    bytes_left: u64,
}

/// The reason never contains the address, which may have a token.
fn unavailable(reason: &str) -> CallError {
    CallError::Rejected(format!("file {reason}"))
}

impl<'a> Files<'a> {
    pub(super) fn new(import: &'a Import<'a>) -> Files<'a> {
        let mut origins = import.args.download_from.clone();
        if origins.is_empty() {
            origins.extend(ORIGINS.iter().filter_map(|origin| origin.parse::<Address>().ok()));
        }

        let bytes_left = import.source.archive.total_size().saturating_mul(COPIES_MAX);
        Files { import, origins, servers: HashMap::new(), bytes_left }
    }

    /// Adds the files to a message. Returns false if it is to be left for a later run, which may have them all.
    pub(super) fn attach(
        &mut self,
        channel: Id,
        entry: &mut Entry,
        files: &[FileRef],
        label: &str,
    ) -> Result<bool, Failure> {
        for (position, file) in files.iter().enumerate() {
            let name = clean_name(&file.name, NAME_MAX).unwrap_or_else(|| "file".to_owned());
            let item = format!("{label}, {name}");
            if position >= FILES_MAX {
                self.import.report.skip(&item, "file beyond the tenth of a message");
                continue;
            }

            match self.upload(channel, &name, file) {
                Ok(attachment) => entry.files.push(attachment),
                Err(CallError::Failed(failure)) => return Err(failure),
                Err(CallError::Rejected(reason)) => {
                    self.import.report.skip(&item, reason);
                    if !self.import.args.skip_missing_files {
                        return Ok(false);
                    }
                    entry.content =
                        format!("{}\n(file not imported: {name})", entry.content).trim_start().to_owned();
                }
            }
        }

        self.import.report.totals().files += entry.files.len() as u64;
        Ok(true)
    }

    fn upload(&mut self, channel: Id, name: &str, file: &FileRef) -> Result<Value, CallError> {
        let content = self.content(file)?;
        if self.import.args.dry_run {
            return Ok(Value::Null);
        }

        let mut attachment = self.import.api.upload(channel, name, &content)?;
        if let Some(description) =
            file.description.as_deref().and_then(|text| clean_name(text, DESCRIPTION_MAX))
        {
            attachment["description"] = description.into();
        }
        Ok(attachment)
    }

    fn content(&mut self, file: &FileRef) -> Result<Bytes, CallError> {
        let Import { source, args, limits, .. } = self.import;
        let local = file.path.as_deref().and_then(|path| Some((path, source.archive.size(path)?)));
        if local.map_or(file.size, |(_, size)| size) > limits.file {
            return Err(unavailable("larger than chat.files.size_max"));
        }

        match (local, file.url.as_deref().filter(|_| !args.no_download)) {
            (Some((path, size)), _) => {
                let left = self.bytes_left.checked_sub(size);
                self.bytes_left =
                    left.ok_or_else(|| unavailable("beyond ten times the size of the export"))?;
                source
                    .archive
                    .bytes(path, size + 1)
                    .map(Bytes::from)
                    .map_err(|_| unavailable("that cannot be read"))
            }
            (None, Some(url)) => {
                let target = self
                    .allowed(url)
                    .ok_or_else(|| unavailable("on an origin that --download-from does not name"))?;
                if args.dry_run { Ok(Bytes::new()) } else { self.download(target) }
            }
            (None, None) => Err(unavailable("that is not in the export")),
        }
    }

    /// The origin and the path of an address that may be requested.
    fn allowed(&self, url: &str) -> Option<(Address, String)> {
        let uri: Uri = url.parse().ok()?;
        let origin: Address = format!("{}://{}", uri.scheme_str()?, uri.authority()?).parse().ok()?;
        let path = uri.path_and_query()?.to_string();
        self.origins.contains(&origin).then_some((origin, path))
    }

    fn download(&mut self, mut target: (Address, String)) -> Result<Bytes, CallError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.request(target).map_err(CallError::Failed)?;
            if response.status() == StatusCode::OK {
                return Ok(response.into_body());
            }

            let location = response.headers().get(LOCATION).and_then(|location| location.to_str().ok());
            let refused = || {
                unavailable(&format!("whose download got {}; its link may have expired", response.status()))
            };
            target = location.and_then(|url| self.allowed(url)).ok_or_else(refused)?;
        }
        Err(unavailable("behind too many redirects"))
    }

    /// A host that stays unreachable stops the import, or with `--skip-missing-files` an outage would lose files.
    fn request(&mut self, (origin, path): (Address, String)) -> Result<http::Response<Bytes>, Failure> {
        let server = match self.servers.entry(origin.host_and_port()) {
            Slot::Occupied(slot) => slot.into_mut(),
            Slot::Vacant(slot) => slot.insert(Server::public(origin)?),
        };
        let result = self.import.api.download(Some(&*server), &path, self.import.limits.file);
        result.map_err(|failure| {
            Failure::Failed(format!("cannot download a file (see --no-download): {failure}"))
        })
    }
}
