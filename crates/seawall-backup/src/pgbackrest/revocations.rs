//! Reads the revocations after a restored moment from a scratch copy of the newest one.

use seawall_net::host::chain;
use seawall_store::uploads::Shards;

use super::server::Server;
use super::verify::{DATA, Scratch};
use super::{Error, PgBackRest, Sets, Stage, Target, shards};
use crate::disk::free_bytes;
use crate::revocations::{repeat, unavailable};

const SOURCE: &str = "the newest backup";

impl PgBackRest {
    /// Returns lines for the user. Fails only if it is interrupted.
    pub(super) fn repeat_revocations(
        &self,
        restored: &Server,
        sets: Sets,
        report: &dyn Fn(Stage),
    ) -> Result<Vec<String>, Error> {
        report(Stage::Revoking);
        match self.compare_with_newest(restored, sets) {
            Err(error) if !matches!(error, Error::Stopped) => Ok(vec![unavailable(SOURCE, &chain(&error))]),
            result => result,
        }
    }

    fn compare_with_newest(&self, restored: &Server, sets: Sets) -> Result<Vec<String>, Error> {
        let plan = self.plan(&self.info()?, &Target::Latest)?;
        let scratch = Scratch::create(self)?;
        // The restored server may be on the same disk.
        let needed = plan.backup.database_bytes + plan.backup.database_bytes / 4;
        if free_bytes(&scratch.dir) < needed {
            return Err(Error::Setup(format!("it needs {needed} free bytes in backup.postgres.work_dir")));
        }

        let data_dir = scratch.dir.join(DATA);
        self.runner.create_dir(&data_dir)?;
        let _private = self.recover(&plan, &data_dir, Some(&scratch.dir.join("tablespaces")), &|_| ())?;
        let newest = shards_of(&Server::find(&self.runner, &data_dir)?, sets)?;
        Ok(repeat(self.credentials, &shards_of(restored, sets)?, &newest, SOURCE, &self.clock))
    }
}

fn shards_of(server: &Server, sets: Sets) -> Result<Shards, Error> {
    let mut databases = Vec::new();
    for name in shards::databases(server, sets)? {
        let database = seawall_store::Server::parse(&shards::url(server, &name)?, None);
        databases.push(database.map_err(|error| Error::Setup(error.to_string()))?);
    }
    Ok(Shards::Databases(databases))
}
