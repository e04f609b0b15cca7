# Three hosts and PostgreSQL on one machine, to try a cluster. docs/operations/containers.md has the commands.
name: seawall

x-host: &host
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  # The files from `seawall cluster init` are private to the user who ran it.
  user: ${SEAWALL_USER:?set it to the output of echo $$(id -u):$$(id -g)}
  environment:
    SEAWALL_CONFIG: /etc/seawall/seawall.toml
  depends_on: [postgres]
  restart: unless-stopped
  # Longer than up.drain.
  stop_grace_period: 30s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  seawall-1:
    <<: *host
    ports: ["127.0.0.1:8443:8443"]
    volumes: ["./cluster/seawall-1:/etc/seawall:ro", "seawall-1:/var/lib/seawall"]
  seawall-2:
    <<: *host
    ports: ["127.0.0.1:8444:8443"]
    volumes: ["./cluster/seawall-2:/etc/seawall:ro", "seawall-2:/var/lib/seawall"]
  seawall-3:
    <<: *host
    ports: ["127.0.0.1:8445:8443"]
    volumes: ["./cluster/seawall-3:/etc/seawall:ro", "seawall-3:/var/lib/seawall"]
  postgres:
    image: postgres:17
    environment:
      POSTGRES_USER: seawall
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres-password
    secrets: [postgres-password]
    volumes: ["postgres:/var/lib/postgresql/data"]
    restart: unless-stopped

secrets:
  postgres-password:
    file: ./cluster/seawall-1/postgres.password

volumes:
  seawall-1:
  seawall-2:
  seawall-3:
  postgres:
