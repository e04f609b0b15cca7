# Read only when the cluster is created. Afterwards, change `dcs` with `patronictl edit-config`.
bootstrap:
  # Unused, since `postgresql.pg_hba` replaces it, but `patroni --validate-config` of 3.0 requires it.
  pg_hba:
    - local all postgres peer
  initdb:
    - encoding: UTF8
    - locale: C.UTF-8
    - data-checksums
  # Patroni appends the connection string.
  post_bootstrap: "{bin_dir}/psql --no-psqlrc --set=ON_ERROR_STOP=1 --file=/etc/patroni/bootstrap.sql --dbname"
  dcs:
{failover}
    postgresql:
      use_pg_rewind: true
      # A new primary creates its slots a loop after its promotion, and no standby could confirm commits until then.
      use_slots: false
      parameters:
        # A standby that falls further behind needs the WAL archive, or `patronictl reinit`.
        wal_keep_size: 4GB
        max_connections: {connections}
        password_encryption: scram-sha-256
        # A server that stops waits this long for a client that was lost while it logged in.
        authentication_timeout: 10s
        # Commits wait this long for a silent synchronous standby before Patroni replaces it.
        wal_sender_timeout: 10s
        wal_receiver_timeout: 10s
        wal_retrieve_retry_interval: 200ms
{more}
