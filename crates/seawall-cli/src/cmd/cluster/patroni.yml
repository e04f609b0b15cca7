# Patroni on {host}. This directory belongs in /etc/patroni, owned by the user postgres.
scope: {scope}
namespace: /{namespace}/
name: "{host}"

# Seawall's registry. Patroni takes one address; failsafe_mode covers the loss of that host.
consul:
  url: "https://{registry}"
  cacert: /etc/patroni/ca.pem
  verify: true
  token: "{token}"

# Requests that change anything need the password.
restapi:
  listen: "{any_address}:{api_port}"
  connect_address: "{api_address}"
  certfile: /etc/patroni/server.pem
  cafile: /etc/patroni/ca.pem
  authentication:
    username: {api_user}
    password: "{api_password}"

ctl:
  cacert: /etc/patroni/ca.pem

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
    # A failover begins this many seconds after the primary's last sign of life. It is the minimum: Patroni asks for
    # a session of half as long, and the registry, like Consul, grants no less than 10 s.
    ttl: 20
    # Commits on a new primary wait until the remaining standby follows it, which takes up to one loop.
    loop_wait: 1
    retry_timeout: 6
    # Patroni makes one standby synchronous, promotes only that one, and gives its role to the other if it fails.
    # No host has the tag nosync, which would rule that out.
    synchronous_mode: true
    synchronous_node_count: 1
    # Without a standby, commits wait instead of being acknowledged with one copy.
    synchronous_mode_strict: true
    # The synchronous standby has every acknowledged commit, so lag is no reason to leave the cluster without a primary.
    maximum_lag_on_failover: 1073741824
    # A crashed server gets this many seconds to recover in place before a standby takes over.
    primary_start_timeout: 15
    # Without the registry, the primary stays as long as it reaches all other members.
    failsafe_mode: true
    postgresql:
      use_pg_rewind: true
      # A new primary creates its slots a loop after its promotion, and no standby could confirm commits until then.
      use_slots: false
      parameters:
        # A standby that falls further behind needs the WAL archive, or `patronictl reinit`.
        wal_keep_size: 4GB
        max_connections: {connections}
        password_encryption: scram-sha-256
        # Commits wait this long for a silent synchronous standby before Patroni replaces it.
        wal_sender_timeout: 10s
        wal_receiver_timeout: 10s
        wal_retrieve_retry_interval: 200ms
{archive}
postgresql:
  listen: "*:{port}"
  connect_address: "{address}"
  data_dir: {data_dir}
  bin_dir: "{bin_dir}"
  pgpass: /var/lib/postgresql/.pgpass-{scope}
  use_unix_socket: true
  use_unix_socket_repl: true
  authentication:
    # It has no password, and can log in only on this host.
    superuser:
      username: postgres
    replication:
      username: replicator
      password: "{replication_password}"
      sslmode: verify-full
      sslrootcert: /etc/patroni/ca.pem
    rewind:
      username: rewinder
      password: "{rewind_password}"
      sslmode: verify-full
      sslrootcert: /etc/patroni/ca.pem
  parameters:
    unix_socket_directories: /var/run/postgresql
    # Tells Seawall that a promoted server was the synchronous standby, so that it keeps its caches.
    seawall.standby_name: "{host}"
    ssl: "on"
    ssl_cert_file: /etc/patroni/server.pem
    ssl_key_file: /etc/patroni/server.pem
  basebackup:
    checkpoint: fast
  pg_hba:
    - local all postgres peer
    - local replication replicator scram-sha-256
    - hostssl replication replicator all scram-sha-256
    - hostssl postgres rewinder all scram-sha-256
    - hostssl seawall seawall all scram-sha-256
