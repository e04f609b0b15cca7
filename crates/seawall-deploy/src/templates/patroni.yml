# Patroni on {host}. This directory belongs in /etc/patroni, owned by the user postgres.
scope: {scope}
namespace: /{namespace}/
name: "{host}"

# seawall-relay.service, which passes each connection to a ready server in the file `registries`.
consul:
  url: "https://127.0.0.1:8520"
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

{bootstrap}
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
  # With a slot, an unfinished copy would confirm commits while there is no synchronous standby.
  basebackup:
    - checkpoint: fast
    - no-slot
{clone}
  pg_hba:
    - local all postgres peer
    - local replication replicator scram-sha-256
    - hostssl replication replicator all scram-sha-256
    - hostssl postgres rewinder all scram-sha-256
    - hostssl seawall seawall all scram-sha-256
