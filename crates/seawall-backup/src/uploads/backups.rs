//! Reads and writes ledgers, and lists the backups that they record.

use seawall_net::host::chain;

use super::ledger::{Ledger, Moment, Period};
use super::pool;
use super::session::{Directory, Session, optional};
use crate::catalog::{Catalog, Manifest, Span};
use crate::format::{decode_document, encode_document};
use crate::keys::Keys;
use crate::{Error, Repository};

/// A ledger's key in a host's backups is its pool's path and this. It is not encrypted, so pruning needs no key.
pub(super) const LEDGER_SUFFIX: &str = ".json.zst";

pub(super) fn read_ledger(host: &Directory<'_>, pool: &str) -> Result<Option<Ledger>, Error> {
    let key = format!("{pool}{LEDGER_SUFFIX}");
    let Some(sealed) = optional(host.read(&key))? else { return Ok(None) };
    decode_document(&key, &pool::open(&Keys::default(), &key, &sealed)?).map(Some)
}

/// A new one if it is absent or damaged.
pub(super) fn ledger_or_new(host: &Directory<'_>, pool: &str) -> Result<Ledger, Error> {
    match read_ledger(host, pool) {
        Err(Error::Damaged { .. }) => Ok(Ledger::default()),
        ledger => Ok(ledger?.unwrap_or_default()),
    }
}

/// Of two processes that write at once, either may win: a ledger without one round is only less precise.
pub(super) fn write_ledger(host: &Directory<'_>, pool: &str, ledger: &Ledger) -> Result<(), Error> {
    let key = format!("{pool}{LEDGER_SUFFIX}");
    host.write(&key, pool::seal(&Keys::default(), &key, &encode_document(ledger))?)
}

/// Everything that can be restored. Fails if a backup may be hidden, since its files would be pruned.
pub(super) fn list(
    session: &Session,
    repository: &Repository,
    ledger: &Ledger,
) -> Result<Vec<Period>, Error> {
    let catalog = repository.catalog()?;
    if let Some(problem) = catalog.unreadable.values().next() {
        return Err(Error::Refused(format!("deleted files stay in the backups, because {problem}")));
    }

    let postgres = of_postgres(session, ledger).map_err(|error| {
        let cause = chain(&error);
        Error::Refused(format!(
            "deleted files stay in the backups until this user can list PostgreSQL's: {cause}"
        ))
    })?;
    Ok([of_data_directory(&catalog), postgres].concat())
}

fn of_data_directory(catalog: &Catalog) -> Vec<Period> {
    let moment = |snapshot: &Manifest| Moment { name: snapshot.id.clone(), time: Some(snapshot.time) };
    let spans = catalog.spans();
    let current = catalog.note.as_ref().map(|note| &note.series);
    let growing = spans.iter().rposition(|span| Some(&span.snapshots[0].series) == current);
    let period = |(index, span): (usize, &Span<'_>)| {
        let first = span.snapshots[0];
        // With PostgreSQL, the rows change without a new checkpoint.
        let end = Moment { name: format!("{}/{}/{}", first.series, span.last, span.until.0), time: None };
        let end = if span.segments.is_empty() && span.from == span.until { moment(first) } else { end };
        Period { start: moment(first), end: (Some(index) != growing).then_some(end) }
    };

    // Pruning can make any snapshot the start or the whole of a span, so the ledger must know each from the beginning.
    let snapshots = catalog.snapshots.iter().map(|it| Period { start: moment(it), end: Some(moment(it)) });
    spans.iter().enumerate().map(period).chain(snapshots).collect()
}

/// pgBackRest creates `backup/STANZA/LABEL` when a backup starts, and writes its manifest last. The data directory's
/// archive stands in for the WAL between the backups: `backup.keep.archive` applies to both.
fn of_postgres(session: &Session, ledger: &Ledger) -> Result<Vec<Period>, Error> {
    let Some(stanzas) = optional(session.backups(&["postgres", "backup"]))? else { return Ok(Vec::new()) };
    let mut periods = Vec::new();
    for stanza in stanzas.directories()? {
        let labels = session.backups(&["postgres", "backup", &stanza])?.directories()?;
        for label in labels.iter().filter(|label| label.starts_with(|c: char| c.is_ascii_digit())) {
            let manifest = format!("{stanza}/{label}/backup.manifest");
            let is_complete = ledger.knows(&manifest) || stanzas.has(&manifest)?;
            periods.push(Period {
                start: Moment { name: format!("{stanza}/{label}"), time: None },
                end: is_complete.then_some(Moment { name: manifest, time: None }),
            });
        }
    }
    Ok(periods)
}
