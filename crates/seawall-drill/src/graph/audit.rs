//! Reads the graph's final state from the database and compares it with the acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};

use super::client::GraphClient;
use super::ledger::{Ledger, List, TYPES, inverse};
use super::resp::Reply;
use super::worker::{matches_object, parse_range};

/// Edges per page of a list.
const PAGE_SIZE: usize = 500;
/// Pages per list; no list in a drill comes close.
const PAGES_MAX: usize = 1_000;
/// Limit on the problems described in a report; all are counted.
const EXAMPLES_MAX: usize = 10;

#[derive(Debug, Default)]
pub struct Findings {
    /// Objects, associations and lists in which an acknowledged write is missing, stale or undone.
    pub lost: u64,
    /// Objects and lists with more changes than were acknowledged.
    pub duplicated: u64,
    /// Lists whose count differs from their number of associations.
    pub miscounted: u64,
    /// Associations whose inverse is missing or different.
    pub unpaired: u64,
    /// Objects and lists that could not be read.
    pub unreadable: u64,
    /// Associations checked.
    pub edges: u64,
    /// Descriptions of the first few problems.
    pub examples: Vec<String>,
}

impl Findings {
    fn add_example(&mut self, description: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(description);
        }
    }
}

/// The (id2, time) entries of each scanned list, in list order.
type ScannedLists = BTreeMap<List, Vec<(u64, u64)>>;

/// Compares every object and list with the ledger.
pub async fn compare(ledger: &Ledger, client: &mut GraphClient) -> Findings {
    let mut findings = Findings::default();
    for id in ledger.objects.keys() {
        compare_object(ledger, *id, client, &mut findings).await;
    }
    let mut lists: BTreeSet<List> = ledger.versions.keys().copied().collect();
    lists.extend(unknown_lists(ledger));
    let scanned = scan_lists(&lists, client, &mut findings).await;
    for (list, actual) in &scanned {
        compare_list(ledger, *list, actual, client, &mut findings).await;
    }
    check_inverses(&scanned, &mut findings);
    findings
}

/// Counts the missing inverses left by abandoned writes, which the repair scan still has to fix.
pub async fn pending_repairs(ledger: &Ledger, client: &mut GraphClient) -> u64 {
    let mut findings = Findings::default();
    let scanned = scan_lists(&unknown_lists(ledger), client, &mut findings).await;
    check_inverses(&scanned, &mut findings);
    findings.unpaired + findings.unreadable
}

/// All lists of the ids involved in an abandoned write.
fn unknown_lists(ledger: &Ledger) -> BTreeSet<List> {
    let ids: BTreeSet<u64> = ledger.unknown_pairs.iter().flat_map(|pair| [pair.0, pair.1]).collect();
    ids.into_iter().flat_map(|id| TYPES.map(|atype| (id, atype))).collect()
}

async fn compare_object(ledger: &Ledger, id: u64, client: &mut GraphClient, findings: &mut Findings) {
    let expected = &ledger.objects[&id];
    if ledger.is_unknown(id, id) {
        return;
    }
    let text = id.to_string();
    let Some(reply) = client.send_with_retry(&["OBJ.GET", &text, "CRITICAL"]).await else {
        findings.unreadable += 1;
        return;
    };
    if !matches_object(&reply, expected) {
        findings.lost += 1;
        findings.add_example(format!("object {id}: {reply:?} instead of {expected:?}"));
    }
    match source_version(&["OBJ", &text], client).await {
        Some(version) if version > expected.version => {
            findings.duplicated += 1;
            findings
                .add_example(format!("object {id} has version {version} instead of {}", expected.version));
        }
        Some(_) => {}
        None => findings.unreadable += 1,
    }
}

async fn source_version(target: &[&str], client: &mut GraphClient) -> Option<u64> {
    let command = [&["GRAPH.VERSION", "SOURCE"], target].concat();
    client.send_with_retry(&command).await?.number()
}

async fn scan_lists(
    lists: &BTreeSet<List>,
    client: &mut GraphClient,
    findings: &mut Findings,
) -> ScannedLists {
    let mut scanned = ScannedLists::new();
    for (id, atype) in lists {
        let id_text = id.to_string();
        let mut actual = Vec::new();
        for page in 0..PAGES_MAX {
            let (pos, limit) = ((page * PAGE_SIZE).to_string(), PAGE_SIZE.to_string());
            let range =
                client.send_with_retry(&["ASSOC.RANGE", &id_text, atype, &pos, &limit, "CRITICAL"]).await;
            let Some(entries) = range.as_ref().and_then(parse_range) else {
                findings.unreadable += 1;
                findings.add_example(format!("list {id} {atype}: {range:?}"));
                break;
            };
            let is_last = entries.len() < PAGE_SIZE;
            actual.extend(entries);
            if is_last {
                break;
            }
        }
        let count = client.send_with_retry(&["ASSOC.COUNT", &id_text, atype, "CRITICAL"]).await;
        match count.as_ref().and_then(Reply::number) {
            Some(count) if count == actual.len() as u64 => {}
            Some(count) => {
                findings.miscounted += 1;
                findings
                    .add_example(format!("list {id} {atype} has count {count} but {} entries", actual.len()));
            }
            None => findings.unreadable += 1,
        }
        findings.edges += actual.len() as u64;
        scanned.insert((*id, *atype), actual);
    }
    scanned
}

async fn compare_list(
    ledger: &Ledger,
    list: List,
    actual: &[(u64, u64)],
    client: &mut GraphClient,
    findings: &mut Findings,
) {
    let (id, atype) = list;
    // An abandoned write may or may not have been applied.
    let known = |end: &&(u64, u64)| !ledger.is_unknown(id, end.0);
    let expected = ledger.list(list);
    if !actual.iter().filter(known).eq(expected.iter().filter(known)) {
        findings.lost += 1;
        findings.add_example(format!("list {id} {atype}: {actual:?} instead of {expected:?}"));
    }
    if ledger.has_unknown(id) {
        return;
    }
    let expected = ledger.versions.get(&list).copied().unwrap_or(0);
    match source_version(&["LIST", &id.to_string(), atype], client).await {
        Some(version) if version == expected => {}
        Some(version) if version > expected => {
            findings.duplicated += 1;
            findings.add_example(format!("list {id} {atype} has version {version} instead of {expected}"));
        }
        Some(version) => {
            findings.lost += 1;
            findings.add_example(format!("list {id} {atype} has version {version} instead of {expected}"));
        }
        None => findings.unreadable += 1,
    }
}

/// Checks that every association has an inverse with the same time, if the inverse list was scanned.
fn check_inverses(scanned: &ScannedLists, findings: &mut Findings) {
    for ((id, atype), actual) in scanned {
        for (id2, time) in actual {
            let (other, other_type, _) = inverse((*id, atype, *id2));
            let Some(inverse_list) = scanned.get(&(other, other_type)) else { continue };
            if !inverse_list.contains(&(*id, *time)) {
                findings.unpaired += 1;
                findings.add_example(format!("{id} {atype} {id2} at {time} has no matching inverse"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ledger::{FRIEND, LIKED_BY, LIKES};
    use super::*;

    #[test]
    fn detects_missing_or_mismatched_inverse() {
        let count = |scanned: ScannedLists| {
            let mut findings = Findings::default();
            check_inverses(&scanned, &mut findings);
            findings.unpaired
        };
        let complete = ScannedLists::from([((1, LIKES), vec![(2, 10)]), ((2, LIKED_BY), vec![(1, 10)])]);
        assert_eq!(count(complete), 0);
        let older = ScannedLists::from([((1, LIKES), vec![(2, 10)]), ((2, LIKED_BY), vec![(1, 9)])]);
        assert_eq!(count(older), 2);
        let missing = ScannedLists::from([((1, LIKES), vec![]), ((2, LIKED_BY), vec![(1, 9)])]);
        assert_eq!(count(missing), 1);
        assert_eq!(
            count(ScannedLists::from([((1, FRIEND), vec![(1, 5)])])),
            0,
            "a self-edge is its own inverse"
        );
    }
}
