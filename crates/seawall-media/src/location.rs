//! Opens the object storage, and verifies that it is the one that all processes use.
//!
//! The first upload writes a marker object and records its name in the store. A process that does not find that
//! object has another directory or bucket, or lacks a mount. It would store files that the others cannot read, and
//! delete rows whose objects it cannot reach, so it does neither.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use seawall_net::host::{Fault, Host};
use seawall_net::random;
use seawall_net::telemetry::Gauge;
use seawall_store::claim::{Claim, RENEW_INTERVAL};
use seawall_store::objects::{Location, Objects, S3Settings};
use seawall_store::uploads::{MARKER_CONTENTS, MARKER_PREFIX, claim_location};
use seawall_store::{Op, Sql};
use tokio::sync::OnceCell;

use crate::access::{Access, Permission, Rows};
use crate::table::{Table, read};
use crate::{Config, Error, Members, Setup};

/// How long a release may delay the stop. Without it the claim expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

const MARKER: Sql = Sql { name: "the files' marker", text: "SELECT marker FROM media_location WHERE hk = 0" };
const SET_MARKER: Sql = Sql {
    name: "set the files' marker",
    text: "INSERT INTO media_location (hk, marker) VALUES (0, $1) ON CONFLICT (hk) DO NOTHING",
};

pub(crate) struct SharedLocation {
    pub(crate) system: &'static str,
    location: Location,
    s3: S3Settings,
    data_dir: PathBuf,
    is_in_data_dir: bool,
    members: Members,
    is_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// Outlasts a refused first upload, because it times the other holders.
    access: OnceCell<Arc<Access>>,
    verified: OnceCell<FileStore>,
    blocked: Gauge,
    host: Host,
}

/// A location that has the marker.
pub(crate) struct FileStore {
    pub(crate) objects: Objects,
    pub(crate) marker: String,
    /// `None` in the data directory, which no other copy uses.
    pub(crate) access: Option<Arc<Access>>,
}

impl SharedLocation {
    pub(crate) fn new(config: &Config, setup: Setup<'_>, host: &Host) -> Result<SharedLocation, Fault> {
        let Setup { system, files, members, is_leader, .. } = setup;
        Ok(SharedLocation {
            system,
            location: config.location(system, files.data_dir()).map_err(Fault::new)?,
            s3: config.s3.settings(),
            data_dir: files.data_dir().to_owned(),
            is_in_data_dir: config.url.is_empty(),
            members,
            is_leader,
            access: OnceCell::new(),
            verified: OnceCell::new(),
            blocked: host
                .metrics
                .gauge("files_blocked", "1 while the file store lacks its marker or is not claimed"),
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

    pub(crate) fn opened(&self) -> Option<&FileStore> {
        self.verified.get()
    }

    pub(crate) async fn store(&self, table: &Table) -> Result<&FileStore, Error> {
        self.verified.get_or_try_init(|| Box::pin(self.open(table))).await
    }

    /// Needs no database, so it also works before the store is opened. A missing object is a response.
    pub(crate) async fn responds(&self) -> bool {
        let connected;
        let (objects, key) = if let Some(store) = self.opened() {
            (&store.objects, store.marker.as_str())
        } else {
            connected = self.connect(self.location.clone()).await;
            let Ok(objects) = &connected else { return false };
            (objects, "probe")
        };
        objects.download(key).await.err().is_none_or(|error| error.is_not_found())
    }

    /// Acquires or renews the claim when that is due. One process renews it for an idle system.
    pub(crate) async fn keep_claim(&self) -> Result<(), Error> {
        if let Some(access) = self.access.get()
            && (access.last() != Some(Permission::Full) || (self.is_leader)())
        {
            access.check(RENEW_INTERVAL).await?;
        }
        Ok(())
    }

    pub(crate) async fn release(&self) {
        if let Some(access) = self.access.get() {
            drop(tokio::time::timeout(RELEASE_TIMEOUT, access.release()).await);
        }
    }

    async fn open(&self, table: &Table) -> Result<FileStore, Error> {
        let objects = self.connect(self.location.clone()).await?;
        if marker(table).await?.is_none() {
            if let Some(access) = self.access(table, false).await? {
                access.check_upload().await?;
            }
            let name =
                format!("{MARKER_PREFIX}{}", random::hex_id().map_err(|e| Error::Storage(e.to_string()))?);
            objects.put(&name, Bytes::from_static(MARKER_CONTENTS)).await?;
            table.write(0, vec![Op::any(&SET_MARKER, vec![name.into()])]).await?;
        }

        let marker = marker(table).await?.ok_or(Error::Busy)?;
        let contents: Vec<Bytes> = match objects.download(&marker).await {
            Err(error) if error.is_not_found() => {
                self.blocked.set(1);
                return Err(Error::NoMarker(format!(
                    "the files are stored elsewhere, since {} has no {marker}; set {}.files.url to their location, \
                     copy them here, or run `seawall files restore`",
                    self.location, self.system
                )));
            }
            pieces => pieces?.try_collect().await?,
        };
        self.blocked.set(0);

        let access = self.access(table, contents.concat() != MARKER_CONTENTS).await?;
        Ok(FileStore { objects, marker, access })
    }

    async fn access(&self, table: &Table, predates_claims: bool) -> Result<Option<Arc<Access>>, Error> {
        let Some(identity) = table.shards.identity().filter(|_| !self.is_in_data_dir) else {
            return Ok(None);
        };
        let create = || async {
            let objects = self.connect(claim_location(&self.location, identity)).await?;
            let clock = self.host.clock.clone();
            let claim = Claim::new(objects, identity.clone(), &self.data_dir, clock.clone());
            let claim = claim.map_err(|error| Error::Storage(error.to_string()))?;
            let distrusts_absence = predates_claims && identity.is_restored();
            let rows = Rows { data: self.data_dir.clone(), set: self.system };
            Ok(Arc::new(Access::new(claim, rows, distrusts_absence, self.blocked.clone(), clock)))
        };
        self.access.get_or_try_init(create).await.cloned().map(Some)
    }

    async fn connect(&self, location: Location) -> Result<Objects, Error> {
        let s3 = self.s3.clone();
        let host = self.host.clone();
        let open = move || location.create().and_then(|()| location.open(&s3, host.clock, host.tasks));
        Ok(self.host.tasks.blocking(open).await.map_err(|e| Error::Storage(e.to_string()))??)
    }
}

/// The marker's name; `None` before the first upload.
pub(crate) async fn marker(table: &Table) -> Result<Option<String>, Error> {
    let rows = read(table.shards.of(0), &MARKER, Vec::new()).await?;
    rows.first().map(|row| Ok(row.text(0)?.to_owned())).transpose()
}
