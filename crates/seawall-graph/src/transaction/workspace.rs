//! Evaluates a transaction's operations on a private copy of their rows. Each sees the effects of those before it.

use std::collections::BTreeMap;

use super::{Access, Increment, Operation, OperationResult, Row, RowKey, directions, id_of};
use crate::call::{Data, GraphError, ObjectType, Time, Version, Write, WriteResult};
use crate::id::Id;
use crate::limits::MULTI_GET_BYTES_MAX;
use crate::message::ObjectState;
use crate::schema::{self, FieldType, FieldValue, ObjectKind, Schema};
use crate::storage::EdgeKey;
use crate::unique::{self, UniqueKey};

pub(crate) struct Workspace<'s> {
    schema: &'s Schema,
    rows: BTreeMap<RowKey, Access>,
    bytes_loaded: usize,
    bytes_returned: usize,
}

/// The unique values that objects give up and take.
#[derive(Default)]
pub(crate) struct UniqueChanges {
    released: Vec<(UniqueKey, Id)>,
    claimed: Vec<(UniqueKey, Id)>,
}

impl UniqueChanges {
    pub(crate) fn rows(&self) -> Vec<RowKey> {
        self.released.iter().chain(&self.claimed).map(|(key, _)| RowKey::Unique(*key)).collect()
    }
}

impl<'s> Workspace<'s> {
    pub(crate) fn new(schema: &'s Schema) -> Workspace<'s> {
        Workspace { schema, rows: BTreeMap::new(), bytes_loaded: 0, bytes_returned: 0 }
    }

    /// Adds a row from the store.
    pub(crate) fn load(&mut self, row: Row) -> Result<(), GraphError> {
        if let Row::Object(_, state) = &row {
            add_size(state, &mut self.bytes_loaded)?;
        }
        self.rows.entry(row.key()).or_insert_with(|| Access::new(row));
        Ok(())
    }

    pub(crate) fn into_accesses(self) -> Vec<Access> {
        self.rows.into_values().collect()
    }

    /// Evaluates an operation whose [rows](Operation::rows) have been loaded.
    pub(crate) fn evaluate(&mut self, operation: &Operation) -> Result<OperationResult, GraphError> {
        match operation {
            Operation::Write(write) => self.write(write).map(OperationResult::Write),
            Operation::Update(update) => {
                let (kind, _) = self.existing(update.id)?;
                let set = update.references.encode(&kind.fields, update.set.clone())?;
                let names = update.unset.iter().map(Vec::as_slice);
                let unset = schema::unset(&kind.fields, names, &set).map_err(GraphError::Invalid)?;
                self.update(update.id, &set, &unset, update.if_version).map(OperationResult::Write)
            }
            Operation::Increment(increment) => self.increment(increment).map(OperationResult::Value),
            Operation::AssocAddIfAbsent(edge, time, data) => {
                let is_absent = self.edge(*edge).is_none();
                if is_absent {
                    self.replace_assoc(*edge, Some((*time, data.clone())));
                }
                Ok(OperationResult::Write(WriteResult::AssocAdded(is_absent)))
            }
            Operation::Unindex(key, id) => {
                self.unindex(*key, *id);
                Ok(OperationResult::Done)
            }
            Operation::Get(id) => {
                let state = self.object(*id).clone();
                add_size(&state, &mut self.bytes_returned)?;
                Ok(OperationResult::Object(*id, state))
            }
            Operation::Check(id, version) => self.check(*id, *version).map(|()| OperationResult::Done),
            Operation::Watch(id, version) if self.object(*id).version != *version => {
                Err(GraphError::WatchFailed(*id))
            }
            Operation::Watch(..) | Operation::Reindex(_) => Ok(OperationResult::Done),
        }
    }

    /// Compares each object's first and last state, so two objects can swap their values.
    pub(crate) fn unique_changes(&self, operations: &[Operation]) -> UniqueChanges {
        let mut changes = UniqueChanges::default();
        for access in self.rows.values() {
            let Row::Object(id, before) = &access.read else { continue };
            let before = before.object.as_ref();
            let after = self.object(*id).object.as_ref();
            let Some(kind) = before.or(after).and_then(|(otype, _)| self.schema.object_kind(*otype)) else {
                continue;
            };

            let is_reindexed =
                operations.iter().any(|op| matches!(op, Operation::Reindex(other) if other == id));
            let old = before.filter(|_| !is_reindexed).map(|(_, data)| data);
            let (released, claimed) = unique::diff(kind, old, after.map(|(_, data)| data));
            changes.released.extend(released.into_iter().map(|key| (key, *id)));
            changes.claimed.extend(claimed.into_iter().map(|key| (key, *id)));
        }
        changes
    }

    /// Applies `changes`, whose [rows](UniqueChanges::rows) have been loaded.
    pub(crate) fn change_uniques(&mut self, changes: UniqueChanges) -> Result<(), GraphError> {
        for (key, id) in changes.released {
            if self.holder(key) == Some(id) {
                self.set(Row::Unique(key, None));
            }
        }
        for (key, id) in changes.claimed {
            if let Some(holder) = self.holder(key).filter(|holder| *holder != id) {
                return Err(unique::taken(self.schema, key, holder));
            }
            self.set(Row::Unique(key, Some(id)));
        }
        Ok(())
    }

    fn unindex(&mut self, key: UniqueKey, id: Id) {
        let has_value = self
            .existing(id)
            .is_ok_and(|(kind, data)| unique::diff(kind, None, Some(&data)).1.contains(&key));
        if !has_value && self.holder(key) == Some(id) {
            self.set(Row::Unique(key, None));
        }
    }

    fn write(&mut self, write: &Write) -> Result<WriteResult, GraphError> {
        Ok(match *write {
            Write::ObjectAdd { otype, ref data, .. } => {
                let id = id_of(write);
                if self.object(id).version != Version(0) {
                    return Err(GraphError::IdUsed(id));
                }
                self.set_object(id, Some((otype, data.clone())));
                WriteResult::ObjectAdded(id)
            }
            Write::ObjectUpdate { id, ref set, ref unset, if_version } => {
                self.update(id, set, unset, if_version)?
            }
            Write::ObjectDelete { id } => self.delete(id),
            Write::ObjectPurge { id } => {
                self.access(RowKey::Object(id)).effect.purges = true;
                // An object that took the id later could have no associations.
                if self.object(id).version == Version(0) {
                    self.set_object(id, None);
                }
                self.delete(id)
            }
            Write::AssocAdd { id1, atype, id2, time, ref data } => {
                let old = self.replace_assoc(EdgeKey { id1, atype, id2 }, Some((time, data.clone())));
                WriteResult::AssocAdded(old.is_none())
            }
            Write::AssocDelete { id1, atype, id2 } => {
                WriteResult::AssocDeleted(self.replace_assoc(EdgeKey { id1, atype, id2 }, None).is_some())
            }
            Write::AssocChangeType { id1, from, id2, to } => {
                let edge = EdgeKey { id1, atype: from, id2 };
                let exists = self.edge(edge).is_some();
                if exists {
                    let value = self.replace_assoc(edge, None);
                    self.replace_assoc(EdgeKey { atype: to, ..edge }, value);
                }
                WriteResult::AssocChanged(exists)
            }
        })
    }

    fn update(
        &mut self,
        id: Id,
        set: &Data,
        unset: &[u8],
        if_version: Option<Version>,
    ) -> Result<WriteResult, GraphError> {
        let (kind, old) = self.existing(id)?;
        if let Some(version) = if_version {
            self.check(id, version)?;
        }

        let data = schema::merge(&old, set, unset);
        schema::check_required(&kind.fields, &data).map_err(GraphError::Invalid)?;
        schema::check_size(&kind.fields, kind.data_max, &data).map_err(GraphError::Invalid)?;
        Ok(WriteResult::ObjectUpdated(self.set_object(id, Some((kind.otype, data)))))
    }

    fn increment(&mut self, increment: &Increment) -> Result<i64, GraphError> {
        let Increment { id, field: ref name, by, min, max } = *increment;
        let (kind, data) = self.existing(id)?;
        let field =
            kind.fields.iter().find(|field| *field.name == **name && field.field_type == FieldType::Int);
        let Some(field) = field else {
            return Err(GraphError::Invalid(format!("`{}` has no int field `{name:.64}`", kind.name)));
        };

        let current = match schema::decode(std::slice::from_ref(field), data.bytes()).next() {
            Some((_, FieldValue::Int(number))) => number,
            _ => 0,
        };
        let Some(sum) = current.checked_add(by).filter(|sum| (min..=max).contains(sum)) else {
            return Err(GraphError::OutOfRange { id, field: name.clone(), current });
        };

        let set = schema::encode_text(&kind.fields, &[(name.as_bytes(), sum.to_string().as_bytes())]);
        self.update(id, &set.map_err(GraphError::Invalid)?, &[], None)?;
        Ok(sum)
    }

    fn delete(&mut self, id: Id) -> WriteResult {
        let exists = self.object(id).object.is_some();
        if exists {
            self.set_object(id, None);
        }
        WriteResult::ObjectDeleted(exists)
    }

    fn check(&self, id: Id, version: Version) -> Result<(), GraphError> {
        let current = self.object(id).version;
        if current == version { Ok(()) } else { Err(GraphError::VersionConflict { id, current }) }
    }

    fn existing(&self, id: Id) -> Result<(&'s ObjectKind, Data), GraphError> {
        let (otype, data) = self.object(id).object.clone().ok_or(GraphError::NoObject(id))?;
        Ok((self.schema.object_kind(otype).ok_or(GraphError::NoObject(id))?, data))
    }

    fn set_object(&mut self, id: Id, object: Option<(ObjectType, Data)>) -> Version {
        let version = self.object(id).version.next();
        self.set(Row::Object(id, ObjectState { version, object }));
        version
    }

    /// Sets both directions, and returns the former value.
    fn replace_assoc(&mut self, edge: EdgeKey, value: Option<(Time, Data)>) -> Option<(Time, Data)> {
        let old = self.edge(edge).cloned();
        for direction in directions(self.schema, edge) {
            self.set(Row::Edge(direction, value.clone()));
        }
        old
    }

    fn object(&self, id: Id) -> &ObjectState {
        match self.rows[&RowKey::Object(id)].current() {
            Row::Object(_, state) => state,
            _ => unreachable!("a row has the kind of its key"),
        }
    }

    fn edge(&self, edge: EdgeKey) -> Option<&(Time, Data)> {
        let Row::Edge(_, value) = self.rows[&RowKey::Edge(edge)].current() else { return None };
        value.as_ref()
    }

    fn holder(&self, key: UniqueKey) -> Option<Id> {
        let Row::Unique(_, holder) = self.rows[&RowKey::Unique(key)].current() else { return None };
        *holder
    }

    fn set(&mut self, row: Row) {
        self.access(row.key()).set(row);
    }

    fn access(&mut self, key: RowKey) -> &mut Access {
        self.rows.get_mut(&key).expect("the row was loaded")
    }
}

fn add_size(state: &ObjectState, total: &mut usize) -> Result<(), GraphError> {
    *total += state.object.as_ref().map_or(0, |(_, data)| data.bytes().len());
    if *total <= MULTI_GET_BYTES_MAX {
        return Ok(());
    }
    Err(GraphError::Invalid(format!("a transaction reads at most {} MiB", MULTI_GET_BYTES_MAX >> 20)))
}
