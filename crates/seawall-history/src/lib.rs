//! Old chat messages on Cassandra or ScyllaDB.
