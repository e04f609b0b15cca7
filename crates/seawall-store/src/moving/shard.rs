//! A shard of a move: finding out where it stands, and making both sides ready for rows.

use std::path::PathBuf;
use std::time::Duration;

use seawall_net::auth::redact;
use seawall_policy::Rng;

use super::back::{COMPLETED, Left};
use super::file::File;
use super::source::Source;
use super::way::Way;
use super::{Move, MoveError, Moved, forward, spread};
use crate::error::OpenError;
use crate::files::Migration;
use crate::sql::postgres::{self, Arrival, Departure, Place, Visit};
use crate::sql::schema::{Identity, Said};

pub(super) struct Shard<'m> {
    pub(super) job: &'m Move,
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) place: Place,
    pub(super) identity: Identity,
    pub(super) id: i64,
    migrations: &'static [Migration],
    pub(super) has_moved: bool,
    pub(super) is_completed: bool,
}

impl Move {
    /// The shards of the folder, as its files have them.
    pub(super) fn shards(&self) -> Result<Vec<Shard<'_>>, MoveError> {
        let server = forward::server(&self.to, self.password_file.as_deref());
        let server = server.map_err(|why| MoveError::Place { to: redact(&self.to), why })?;
        let mut shards = Vec::new();
        for (set, migrations) in &self.sets {
            let path = |index: u32| self.from.join(format!("{set}-{index}.db"));
            if !path(0).exists() {
                continue;
            }
            let first = File::open(&path(0), self.seed)?.said()?;
            let count = u32::try_from(first.number("shards")).unwrap_or(0);
            let all = (0..count).map(|index| File::open(&path(index), self.seed)?.said());
            let all = all.collect::<Result<Vec<Said>, MoveError>>()?;
            // As many bits as every reader of JSON takes; the same for all shards, whichever was begun with.
            let drawn = (Rng::new(self.seed).next_u64() >> 11).cast_signed();
            let id = all.iter().map(|said| said.number("id")).find(|id| *id >= 0).unwrap_or(drawn);
            for (index, said) in (0..count).zip(&all) {
                let spread = spread(said);
                let identity = Identity { set, index, shards: count, spread };
                said.check(&path(index).display().to_string(), &identity, migrations)?;
                let moved_to = said.0.get(forward::URL);
                if let Some(to) = moved_to.filter(|to| **to != self.to) {
                    let shard = path(index).display().to_string();
                    return Err(MoveError::Elsewhere { shard, to: to.clone() });
                }
                shards.push(Shard {
                    job: self,
                    name: format!("{set}-{index}"),
                    path: path(index),
                    place: Place { server: server.clone(), schema: format!("{set}_{index}") },
                    identity,
                    id,
                    migrations,
                    has_moved: moved_to.is_some(),
                    is_completed: said.0.contains_key(COMPLETED),
                });
            }
        }
        if shards.is_empty() {
            return Err(MoveError::Nothing { path: self.from.clone() });
        }
        Ok(shards)
    }
}

impl Shard<'_> {
    /// Its file, which no other move has meanwhile.
    pub(super) fn file(&self) -> Result<File, MoveError> {
        File::hold(&self.path, self.job.seed)
    }

    /// What became of one that is where it should be already.
    pub(super) fn untouched(&self) -> Moved {
        Moved { shard: self.name.clone(), rows: 0, pause: Duration::ZERO }
    }

    /// From its file to the server.
    pub(super) fn way(&self) -> Result<Way<'_, File, Arrival>, MoveError> {
        // Before anything is begun: an address that is wrong leaves no trace.
        let (visit, mut file) = self.hold()?;
        let schema = file.said()?.number("schema");
        if !file.is_noted(&self.job.to)? {
            // What was copied while nobody noted changes is worth nothing.
            postgres::withdraw(&self.place, &self.job.clock, self.id)?;
            file.begin(&self.job.to, self.id, schema)?;
        }
        let opened = Arrival::open(visit, &self.identity, self.id, self.up_to(schema), &file.tables);
        if matches!(opened, Err(OpenError::Occupied { .. })) {
            // It moves to another place, if anywhere.
            file.stop_noting()?;
        }
        Way::new(self, file, opened?, schema)
    }

    /// From the server to its file.
    pub(super) fn way_back(&self) -> Result<Way<'_, Departure, Left>, MoveError> {
        let (mut there, mut left) = self.both()?;
        let said = there.said()?;
        said.check(&self.place.to_string(), &self.identity, self.migrations)?;
        let schema = said.number("schema");
        if schema != left.0.said()?.number("schema") || !there.is_noted()? {
            // In this order, so that wherever it is broken off, no notes are taken for all of them.
            there.stop_noting()?;
            left.renew(self.up_to(schema))?;
            there.begin(left.tables())?;
        }
        Way::new(self, there, left, schema)
    }

    /// Gives up the way back.
    pub(super) fn complete(&self) -> Result<(), MoveError> {
        if !self.is_completed {
            let (mut there, mut left) = self.both()?;
            there.stop_noting()?;
            left.empty()?;
        }
        Left(self.file()?).shrink()
    }

    /// Both sides of a shard that has moved, if the server's may stand for the file's.
    fn both(&self) -> Result<(Departure, Left), MoveError> {
        let (visit, file) = self.hold()?;
        let left = Left(file);
        let there = Departure::open(visit, &self.job.clock, left.tables())?;
        let [seq] = left.0.row("SELECT seq FROM moved_sw_shard")?;
        match there.head()?.seq < seq {
            true => Err(MoveError::Older { shard: self.name.clone() }),
            false => Ok((there, left)),
        }
    }

    /// Keeps other moves out, of either side, for as long as these last.
    fn hold(&self) -> Result<(Visit, File), MoveError> {
        let mut visit = Visit::new(&self.place, &self.job.clock)?;
        let (file, is_held) = (self.file()?, visit.hold()?);
        let said = file.said()?;
        // Another may also have moved it since we looked.
        if !is_held || said.0.contains_key(forward::URL) != self.has_moved {
            return Err(MoveError::Another { shard: self.name.clone() });
        }
        said.check(&self.path.display().to_string(), &self.identity, self.migrations)?;
        Ok((visit, file))
    }

    /// The migrations that lead to a version.
    fn up_to(&self, schema: i64) -> &'static [Migration] {
        &self.migrations[..self.migrations.partition_point(|m| i64::from(m.version) <= schema)]
    }
}
