//! Opens the object storage, and verifies that it is the one that all processes use.
//!
//! The first upload writes a marker object and records its name in the store. A process that does not find that
//! object has another directory or bucket, or lacks a mount. It would store files that the others cannot read, and
//! delete rows whose objects it cannot reach, so it does neither.

use std::net::SocketAddr;

use bytes::Bytes;
use seawall_net::host::{Fault, Host};
use seawall_net::random;
use seawall_store::Sql;
use seawall_store::objects::{Location, Objects, S3Settings};
use tokio::sync::OnceCell;

use crate::table::{Table, any, read};
use crate::{Config, Error, Members, Setup};

const MARKER: Sql = Sql { name: "the files' marker", text: "SELECT marker FROM media_location WHERE hk = 0" };
const SET_MARKER: Sql = Sql {
    name: "set the files' marker",
    text: "INSERT INTO media_location (hk, marker) VALUES (0, $1) ON CONFLICT (hk) DO NOTHING",
};

pub(crate) struct SharedLocation {
    system: &'static str,
    location: Location,
    s3: S3Settings,
    is_in_data_dir: bool,
    members: Members,
    verified: OnceCell<Objects>,
    host: Host,
}

impl SharedLocation {
    pub(crate) fn new(config: &Config, setup: Setup<'_>, host: &Host) -> Result<SharedLocation, Fault> {
        let Setup { system, data_dir, members, .. } = setup;
        let root = match config.url.as_str() {
            "" => Location::Directory(data_dir.join("files")),
            url => {
                Location::parse(url).map_err(|error| Fault::new(format!("{system}.files.url: {error}")))?
            }
        };
        Ok(SharedLocation {
            system,
            location: root.join(system),
            s3: config.s3.settings(),
            is_in_data_dir: config.url.is_empty(),
            members,
            verified: OnceCell::new(),
            host: host.clone(),
        })
    }

    /// Refuses uploads to a data directory that other hosts cannot read.
    pub(crate) fn check_shared(&self) -> Result<(), Error> {
        let is_one_host =
            |members: Vec<SocketAddr>| members.windows(2).all(|pair| pair[0].ip() == pair[1].ip());
        if !self.is_in_data_dir || is_one_host((self.members)()) {
            return Ok(());
        }
        let system = self.system;
        Err(Error::Misconfigured(format!(
            "{system} runs on several hosts; set {system}.files.url to s3://BUCKET/PREFIX or a directory that they share"
        )))
    }

    pub(crate) fn is_open(&self) -> bool {
        self.verified.initialized()
    }

    pub(crate) async fn objects(&self, table: &Table) -> Result<&Objects, Error> {
        self.verified.get_or_try_init(|| Box::pin(self.open(table))).await
    }

    async fn open(&self, table: &Table) -> Result<Objects, Error> {
        let (location, s3, host) = (self.location.clone(), self.s3.clone(), self.host.clone());
        let open = move || location.create().and_then(|()| location.open(&s3, host.clock, host.tasks));
        let objects = self.host.tasks.blocking(open).await.map_err(|e| Error::Storage(e.to_string()))??;
        if marker(table).await?.is_none() {
            let name = format!("marker-{}", random::hex_id().map_err(|e| Error::Storage(e.to_string()))?);
            objects.put(&name, Bytes::from_static(b"Seawall recognises its files by this object.\n")).await?;
            table.write(0, vec![any(&SET_MARKER, vec![name.into()])]).await?;
        }
        let name = marker(table).await?.ok_or(Error::Busy)?;
        match objects.download(&name).await {
            Ok(_) => Ok(objects),
            Err(error) if error.is_not_found() => Err(Error::Misconfigured(format!(
                "the files are stored elsewhere, since {} has no {name}; set {}.files.url to their location, or copy \
                 them here",
                self.location, self.system
            ))),
            Err(error) => Err(error.into()),
        }
    }
}

/// The marker's name; `None` before the first upload.
pub(crate) async fn marker(table: &Table) -> Result<Option<String>, Error> {
    let rows = read(table.shards.of(0), &MARKER, Vec::new()).await?;
    rows.first().map(|row| Ok(row.text(0)?.to_owned())).transpose()
}
