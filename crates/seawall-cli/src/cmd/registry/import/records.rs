//! Copies ACL records and prepared queries under their ids, which Terraform's state and Vault's leases refer to.

use std::collections::{BTreeMap, HashMap};

use http::StatusCode;
use seawall_cluster::registry::Request;
use serde_json::Value;

use super::report::{Kind, Outcome};
use super::tables::{
    AUTH_METHODS, BINDING_RULES, BUILTIN_POLICIES, HIDDEN, POLICIES, QUERIES, ROLES, TOKENS, Table,
    fingerprint, is_empty, is_reissued, is_unused_anonymous, without_link,
};
use super::{Consul, Import, Part, has_no_acls, is_refused, refusal, send};
use crate::cmd::registry::client::decode;
use crate::cmd::registry::{list, text};
use crate::exit::Failure;

/// By id. A record is `null` if it was listed and then not found.
type Records = BTreeMap<String, Value>;

/// The last pass's records by their entry in the list, which has their modify index. The flag is set for Consul's.
pub(super) type RecordCache = HashMap<(Kind, bool), HashMap<String, Value>>;

/// One table's records on both sides.
struct Pair {
    table: &'static Table,
    theirs: Records,
    ours: Records,
}

impl Pair {
    fn is_gone(&self, id: &str) -> bool {
        self.theirs.get(id).is_none_or(|new| self.ours.get(id).is_some_and(|old| is_reissued(new, old)))
    }

    /// Whether a deletion precedes the writes: it is a revocation, or frees a name. The others follow, so that a token
    /// gets its new policy before it loses the old one.
    fn is_urgent(&self, id: &str) -> bool {
        let Some(name) = self.ours.get(id).and_then(|old| old["Name"].as_str()) else {
            return self.table.kind == Kind::Token;
        };
        self.theirs.values().any(|new| text(&new["Name"]).eq_ignore_ascii_case(name))
    }
}

impl Import<'_> {
    pub(super) async fn acls_from_consul(&mut self, consul: &Consul) -> Result<(), Failure> {
        let theirs = consul.send(Request::get(POLICIES.list_path)).await?;
        let ours = send(&self.registry, Request::get(POLICIES.list_path)).await?;
        let is_required =
            self.args.only.contains(&Part::Acls) || self.ledger.names(Kind::Token).next().is_some();

        if has_no_acls(&theirs) {
            return if is_required {
                self.report.problem("all", "ACLs", "Consul has ACLs disabled")
            } else {
                Ok(())
            };
        }
        if has_no_acls(&ours) {
            let reason = "the registry has ACLs disabled; set exposure.token_file and exposure.shared_tokens";
            return if is_required {
                self.report.problem("all", "ACLs", reason)
            } else {
                self.report.skipped("all", "ACLs", reason)
            };
        }
        for (response, reason) in [
            (&theirs, "Consul's token may not read them; see --from-token-file and --only"),
            (&ours, "the registry's token may not read them; see --token-file and --only"),
        ] {
            if response.status() == StatusCode::FORBIDDEN {
                return self.report.problem("all", "ACLs", reason);
            }
        }

        self.copy_tables(consul, &[&POLICIES, &ROLES, &AUTH_METHODS, &BINDING_RULES, &TOKENS]).await
    }

    pub(super) async fn queries_from_consul(&mut self, consul: &Consul) -> Result<(), Failure> {
        self.copy_tables(consul, &[&QUERIES]).await
    }

    /// A table's records may refer to those of the tables before it.
    async fn copy_tables(&mut self, consul: &Consul, tables: &[&'static Table]) -> Result<(), Failure> {
        let mut pairs = Vec::new();
        for &table in tables {
            let theirs = self.read_table(Some(consul), table).await?;
            if !theirs.is_empty() || self.ledger.names(table.kind).next().is_some() {
                pairs.push(Pair { table, theirs, ours: self.read_table(None, table).await? });
            }
        }

        let mut gone = Vec::new();
        for (position, pair) in pairs.iter().enumerate().rev() {
            let ids = self.ledger.names(pair.table.kind).filter(|id| pair.is_gone(id));
            gone.extend(ids.map(|id| (position, id.clone())));
        }
        if !gone.is_empty() && !self.may_delete(consul).await? {
            gone.clear();
        }
        let (urgent, others): (Vec<_>, Vec<_>) =
            gone.into_iter().partition(|(position, id)| pairs[*position].is_urgent(id));

        for (position, id) in urgent {
            self.delete_record(&mut pairs, position, &id).await?;
        }
        // A registry that is full refuses writes, and must still get the deletions.
        let written = self.write_records(&mut pairs).await;
        for (position, id) in others {
            self.delete_record(&mut pairs, position, &id).await?;
        }
        written
    }

    /// Reads from Consul, or else from the registry.
    async fn read_table(&mut self, consul: Option<&Consul>, table: &Table) -> Result<Records, Failure> {
        let listed = match consul {
            Some(consul) => consul.get(table.list_path, &mut self.report).await?,
            None => decode(&send(&self.registry, Request::get(table.list_path).consistent()).await?)?,
        };

        let cache_key = (table.kind, consul.is_some());
        let mut cached = self.cache.remove(&cache_key).unwrap_or_default();
        let mut records = Records::new();
        for entry in list(&listed) {
            let id = text(&entry[table.id_field]).to_ascii_lowercase();
            if table.kind == Kind::Policy && BUILTIN_POLICIES.contains(&id.as_str()) {
                continue;
            }
            if id.is_empty() || table.detail.is_none_or(|field| entry.get(field).is_some()) {
                records.insert(id, entry.clone());
                continue;
            }

            let version = entry.to_string();
            let record = match cached.remove(&version) {
                Some(record) => record,
                None => self.read_record(consul, table.get(text(&entry[table.id_field]))).await?,
            };
            if record.is_object() && record["SecretID"] != HIDDEN {
                self.cache.entry(cache_key).or_default().insert(version, record.clone());
            }
            records.insert(id, record);
        }
        Ok(records)
    }

    async fn read_record(&self, consul: Option<&Consul>, request: Request) -> Result<Value, Failure> {
        let Some(consul) = consul else { return decode(&send(&self.registry, request.consistent()).await?) };

        let response = consul.send(request).await?;
        match response.status() {
            StatusCode::OK => decode(&response),
            StatusCode::NOT_FOUND | StatusCode::FORBIDDEN => {
                // The response is the same if the import's own token is gone, but then this fails too.
                consul.fetch(POLICIES.list_path).await?;
                Ok(Value::Null)
            }
            _ => Err(consul.failure(&response)),
        }
    }

    async fn write_records(&mut self, pairs: &mut [Pair]) -> Result<(), Failure> {
        for pair in pairs {
            let kind = pair.table.kind;
            for (id, new) in &pair.theirs {
                let mut outcome = self.compare_record(kind, id, new, pair.ours.get(id));
                if outcome.is_write() && !self.args.dry_run {
                    outcome = self.change_record(pair.table.import(new), outcome).await?;
                }
                if outcome.is_write() {
                    self.ledger.confirm(kind, id);
                    pair.ours.insert(id.clone(), new.clone());
                }
                self.report.add(kind, label(id, new), &outcome)?;
            }
        }
        Ok(())
    }

    fn compare_record(&mut self, kind: Kind, id: &str, new: &Value, old: Option<&Value>) -> Outcome {
        if let Some(outcome) = obstacle(kind, id, new, old) {
            return outcome;
        }

        let may_overwrite =
            self.args.overwrite || (old.is_some_and(is_unused_anonymous) && !self.ledger.has(kind, id));
        let outcome = self.ledger.decide(kind, id, old.map(fingerprint), fingerprint(new), may_overwrite);
        if kind == Kind::Token {
            self.ledger.track(kind, id);
        }
        outcome
    }

    async fn delete_record(&mut self, pairs: &mut [Pair], position: usize, id: &str) -> Result<(), Failure> {
        let table = pairs[position].table;
        let Some(old) = pairs[position].ours.get(id).cloned() else {
            self.ledger.forget(table.kind, id);
            return Ok(());
        };

        // A revoked secret must stop working even if its token was edited here.
        if table.kind != Kind::Token && !self.ledger.is_copy(table.kind, id, fingerprint(&old)) {
            self.ledger.forget(table.kind, id);
            return self.report.add(table.kind, label(id, &old), &Outcome::kept());
        }

        self.ledger.intend(table.kind, id, Some(fingerprint(&old)), None);
        let unlinked = self.intend_unlinking(pairs, id);
        let outcome = self.change_record(table.delete(id), Outcome::Deleted).await?;
        if outcome == Outcome::Deleted {
            self.ledger.forget(table.kind, id);
            pairs[position].ours.remove(id);
            for (position, id, record) in unlinked {
                pairs[position].ours.insert(id, record);
            }
        }
        self.report.add(table.kind, label(id, &old), &outcome)
    }

    /// Deleting `target` changes the records that link to it, which must not look like a client's edit. Returns the
    /// position, id and new contents of each.
    fn intend_unlinking(&mut self, pairs: &[Pair], target: &str) -> Vec<(usize, String, Value)> {
        let mut unlinked = Vec::new();
        for (position, pair) in pairs.iter().enumerate() {
            for (id, old) in &pair.ours {
                let Some(new) = without_link(old, target) else { continue };
                if self.ledger.is_copy(pair.table.kind, id, fingerprint(old)) {
                    self.ledger.intend(pair.table.kind, id, Some(fingerprint(old)), Some(fingerprint(&new)));
                }
                unlinked.push((position, id.clone(), new));
            }
        }
        unlinked
    }

    async fn change_record(&mut self, request: Request, success: Outcome) -> Result<Outcome, Failure> {
        self.ledger.save()?;
        let response = send(&self.registry, request).await?;

        // As in Consul, an invalid query gets 500.
        if is_refused(&response) || matches!(response.status().as_u16(), 403 | 404 | 500) {
            return Ok(Outcome::NotCopied(refusal(&response)));
        }
        decode(&response).map(|_| success)
    }
}

/// Why a record cannot be copied, as far as a dry run can tell.
fn obstacle(kind: Kind, id: &str, new: &Value, old: Option<&Value>) -> Option<Outcome> {
    let has = |field: &str| !is_empty(&new[field]);
    let reason = match kind {
        _ if !new.is_object() => return Some(Outcome::LeftOut("deleted during the import")),
        Kind::Query if has("Session") => {
            return Some(Outcome::LeftOut("bound to a session, and sessions are not copied"));
        }
        Kind::Query if has("Token") => "it has a stored token, and a query here runs with its caller's",
        Kind::AuthMethod if new["Type"] != "jwt" => "only the type jwt is supported",
        Kind::Token if id.is_empty() || has("Rules") || has("Legacy") => {
            "a legacy token; give it policies in Consul"
        }
        Kind::Token if old.is_none() && new["SecretID"] == HIDDEN => {
            "Consul shows its secret only to a token with acl = \"write\""
        }
        Kind::Token if old.is_some_and(|old| is_reissued(new, old)) => {
            "the registry has another token with this accessor id; delete that one"
        }
        _ if has("TemplatedPolicies") => "templated policies are not supported",
        _ => return None,
    };
    Some(Outcome::NotCopied(reason.to_owned()))
}

fn label<'a>(id: &'a str, record: &'a Value) -> &'a str {
    record["Name"].as_str().filter(|name| !name.is_empty()).unwrap_or(id)
}
