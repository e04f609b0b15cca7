//! A visitor's country, from a header that a CDN sets or from the operator's MaxMind DB file.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use http::HeaderName;
use maxminddb::{LookupResult, PathElement, Reader};
use seawall_net::host::{Fault, Host};
use seawall_net::tasks::Tasks;
use seawall_net::telemetry::Gauge;
use serde::{Deserialize, Serialize};

use super::Visit;

/// A code of ISO 3166-1, in upper case.
pub type Country = [u8; 2];

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A file is refused if none of its first networks has a country.
const SAMPLE_NETWORKS: usize = 10_000;
/// Where a record has the country: MaxMind and DB-IP; IPinfo Lite; IPinfo's other files.
const LAYOUTS: [&[PathElement<'static>]; 3] = [
    &[PathElement::Key("country"), PathElement::Key("iso_code")],
    &[PathElement::Key("country_code")],
    &[PathElement::Key("country")],
];

/// The `[links.geo]` section.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct GeoConfig {
    /// An `.mmdb` file with countries or cities. Reloaded when it changes.
    pub database_file: PathBuf,
    /// A request header with the country, such as `CF-IPCountry`. It takes precedence over the file.
    pub header: String,
}

impl GeoConfig {
    /// Every error, each starting with its key.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let is_valid = self.header.is_empty() || HeaderName::try_from(&self.header).is_ok();
        Vec::from_iter(
            (!is_valid).then(|| "header: use a header's name, such as \"CF-IPCountry\"".to_owned()),
        )
    }

    /// Why `database_file` cannot be used, if it is set and cannot.
    #[must_use]
    pub fn check_file(&self) -> Option<String> {
        Database::load(self.file()?).err()
    }

    fn file(&self) -> Option<&Path> {
        Some(self.database_file.as_path()).filter(|file| !file.as_os_str().is_empty())
    }
}

/// Cheap to clone. The default knows no countries.
#[derive(Clone, Default)]
pub struct Geo {
    header: Option<HeaderName>,
    database: Option<Arc<ArcSwap<Database>>>,
}

impl Geo {
    pub(crate) async fn open(config: &GeoConfig, host: &Host) -> Result<Geo, Fault> {
        let failing =
            host.metrics.gauge("geo_reload_failing", "1 while links.geo.database_file cannot be reloaded");
        let header = HeaderName::try_from(&config.header).ok();
        let Some(file) = config.file().map(Path::to_owned) else { return Ok(Geo { header, database: None }) };
        let (version, loaded) = (Version::of(&file), load(&file, &host.tasks).await.map_err(Fault::new)?);
        let database = Arc::new(ArcSwap::from_pointee(loaded));
        host.tasks
            .critical("geo-reload", reload(file, version, database.clone(), failing, host.tasks.clone()));
        Ok(Geo { header, database: Some(database) })
    }

    /// Whether any source of countries is configured.
    #[must_use]
    pub fn is_configured(&self) -> bool {
        self.header.is_some() || self.database.is_some()
    }

    #[must_use]
    pub fn country(&self, visit: &Visit<'_>) -> Option<Country> {
        let sent = self.header.as_ref().and_then(|name| parse(visit.headers.get(name)?.as_bytes()));
        sent.or_else(|| self.database.as_ref()?.load().country(visit.address))
    }
}

/// `XX` and `ZZ` stand for an unknown country, and Cloudflare's `T1` for Tor.
fn parse(code: &[u8]) -> Option<Country> {
    let code = Country::try_from(code).ok()?.map(|letter| letter.to_ascii_uppercase());
    (code.iter().all(u8::is_ascii_uppercase) && !matches!(&code, b"XX" | b"ZZ")).then_some(code)
}

/// Read into memory rather than mapped, so that overwriting the file cannot crash the process.
struct Database {
    reader: Reader<Vec<u8>>,
    layout: &'static [PathElement<'static>],
}

impl Database {
    fn load(file: &Path) -> Result<Database, String> {
        let problem = |what: String| format!("links.geo.database_file: {} {what}", file.display());
        let bytes = std::fs::read(file).map_err(|error| problem(format!("cannot be read ({error})")))?;
        let invalid = |error| problem(format!("is not a complete, unpacked .mmdb file ({error})"));
        let reader = Reader::from_source(bytes).map_err(invalid)?;
        let mut sample =
            reader.networks(Default::default()).map_err(invalid)?.take(SAMPLE_NETWORKS).flatten();
        let layout =
            sample.find_map(|record| LAYOUTS.into_iter().find(|path| country_in(&record, path).is_some()));
        drop(sample);
        let layout =
            layout.ok_or_else(|| problem("has no countries; use a country or city database".to_owned()))?;
        Ok(Database { reader, layout })
    }

    fn country(&self, address: IpAddr) -> Option<Country> {
        country_in(&self.reader.lookup(address.to_canonical()).ok()?, self.layout)
    }
}

fn country_in(record: &LookupResult<'_, Vec<u8>>, layout: &[PathElement<'_>]) -> Option<Country> {
    parse(record.decode_path::<&str>(layout).ok()??.as_bytes())
}

/// Changes when the file does.
#[derive(PartialEq)]
struct Version(Option<(SystemTime, u64)>);

impl Version {
    fn of(file: &Path) -> Version {
        Version(file.metadata().ok().and_then(|metadata| Some((metadata.modified().ok()?, metadata.len()))))
    }
}

async fn load(file: &Path, tasks: &Tasks) -> Result<Database, String> {
    let file = file.to_owned();
    tasks.blocking(move || Database::load(&file)).await.map_err(|panic| panic.to_string())?
}

async fn reload(
    file: PathBuf,
    mut seen: Version,
    database: Arc<ArcSwap<Database>>,
    failing: Gauge,
    tasks: Tasks,
) {
    failing.set(0);
    while tasks.sleep(CHECK_INTERVAL).await {
        let version = Version::of(&file);
        // After a failure, try again even so: mending the file's permissions does not change its version.
        let has_changed = std::mem::replace(&mut seen, version) != seen;
        if !has_changed && failing.get() == 0 {
            continue;
        }
        match load(&file, &tasks).await {
            Ok(loaded) => {
                database.store(Arc::new(loaded));
                failing.set(0);
                tracing::info!(file = %file.display(), "reloaded the country database");
            }
            Err(error) if failing.set(1) == 0 => {
                tracing::error!(error, "keeping the previous country database")
            }
            Err(_) => {}
        }
    }
}
