//! The graph's tables and migrations.
//!
//! An object's row has the shard-key hash (`hk`) of its logical shard, and a list's rows have that of `id1`.
//! Co-located ids are therefore adjacent, and moving a logical shard moves one range of each table.

use seawall_store::Migration;

/// The shard set's name; its files are `graph-0.db` and so on.
pub const SET: &str = "graph";

/// The scope of a leader of all ranges. A range's own is `graph/N`.
pub const OWNER_SCOPE: &str = "graph";

pub const SCHEMA: &[Migration] = &[
    Migration {
        version: 1,
        sql: "
        -- A deleted object keeps its row as a tombstone, so its id is never reused and its version is kept.
        CREATE TABLE graph_objects (
            hk BIGINT NOT NULL,
            id BIGINT NOT NULL,
            otype BIGINT NOT NULL,
            version BIGINT NOT NULL,
            data BYTEA,
            PRIMARY KEY (hk, id)
        );

        CREATE TABLE graph_assocs (
            hk BIGINT NOT NULL,
            id1 BIGINT NOT NULL,
            atype BIGINT NOT NULL,
            id2 BIGINT NOT NULL,
            time BIGINT NOT NULL,
            data BYTEA NOT NULL,
            PRIMARY KEY (hk, id1, atype, id2)
        );
        -- List order; scanned backwards.
        CREATE INDEX graph_assocs_time ON graph_assocs (hk, id1, atype, time, id2);

        -- step: the last change's effect on the count. The statement that updates the count returns it, which
        -- tells the caller whether the association existed, without a read between the batch's statements.
        CREATE TABLE graph_lists (
            hk BIGINT NOT NULL,
            id1 BIGINT NOT NULL,
            atype BIGINT NOT NULL,
            count BIGINT NOT NULL,
            version BIGINT NOT NULL,
            step BIGINT NOT NULL,
            PRIMARY KEY (hk, id1, atype)
        );

        -- Cross-shard writes in progress, stored with the lower id; at most one for each pair.
        -- what: 1 add, 2 delete, 3 change of type. No index by age: the table holds only writes that are in
        -- progress or were interrupted.
        CREATE TABLE graph_intents (
            hk BIGINT NOT NULL,
            low BIGINT NOT NULL,
            high BIGINT NOT NULL,
            number BYTEA NOT NULL,
            fingerprint BIGINT NOT NULL,
            at BIGINT NOT NULL,
            what BIGINT NOT NULL,
            id1 BIGINT NOT NULL,
            atype BIGINT NOT NULL,
            id2 BIGINT NOT NULL,
            inverse BIGINT,
            to_atype BIGINT,
            to_inverse BIGINT,
            time BIGINT NOT NULL,
            data BYTEA NOT NULL,
            PRIMARY KEY (hk, low, high)
        );

        -- One row, on shard 0.
        CREATE TABLE graph_schema (
            hk BIGINT NOT NULL,
            number BIGINT NOT NULL,
            text TEXT NOT NULL,
            PRIMARY KEY (hk)
        );
        -- One row, on shard 0: the leader's lease.
        CREATE TABLE graph_leader (
            hk BIGINT NOT NULL,
            holder TEXT NOT NULL,
            address TEXT NOT NULL,
            renewed_at BIGINT NOT NULL,
            PRIMARY KEY (hk)
        );",
    },
    Migration {
        version: 2,
        sql: "
        -- Microseconds within the second of the time column; 0 where the client chose the time.
        ALTER TABLE graph_assocs ADD COLUMN micros BIGINT NOT NULL DEFAULT 0;
        ALTER TABLE graph_intents ADD COLUMN micros BIGINT NOT NULL DEFAULT 0;
        DROP INDEX graph_assocs_time;
        CREATE INDEX graph_assocs_time ON graph_assocs (hk, id1, atype, time, micros, id2);",
    },
    Migration {
        version: 3,
        sql: "
        -- At most one row, on shard 0: the history of each shard when all associations last matched their inverses.
        CREATE TABLE graph_verified (
            hk BIGINT NOT NULL,
            histories BYTEA NOT NULL,
            PRIMARY KEY (hk)
        );",
    },
    Migration { version: 4, sql: concat!("ALTER TABLE graph_leader ADD COLUMN secret TEXT NOT NULL DEFAULT '';", seawall_cluster::ownership_migration!("graph_leader")) },
    Migration {
        version: 5,
        sql: "
        -- 1 while a schema change checks which types are in use. No term begins meanwhile.
        ALTER TABLE graph_schema ADD COLUMN is_locked BIGINT NOT NULL DEFAULT 0;",
    },
    Migration { version: 6, sql: super::transaction::MIGRATION },
    Migration { version: 7, sql: super::indexes::MIGRATION },
];

/// Where the processes record who owns each range.
pub const OWNERSHIP: &seawall_cluster::ownership::Statements =
    seawall_cluster::ownership_table!("graph_leader");
