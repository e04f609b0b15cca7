//! Every need of the tests, the benchmarks and the checks.

use crate::Source::{self, Maven, Npm, Pip};
use crate::{Need, Privilege};

type Names = &'static [&'static str];

const fn debian(files: Names, debian: Names) -> Source {
    Source::Files { files, debian, conda: &[] }
}

const fn conda(files: Names, conda: Names) -> Source {
    Source::Files { files, debian: &[], conda }
}

/// Each entry is `NAME = source;` or `NAME: REQUIREMENT, … = source;`.
macro_rules! catalog {
    ($($(#[$doc:meta])* $name:ident $(: $($required:ident),+)? = $source:expr;)*) => {
        $(
            $(#[$doc])*
            pub const $name: &Need =
                &Need { name: stringify!($name), source: $source, requires: &[$($($required),+)?] };
        )*
        pub const ALL: &[&Need] = &[$($name),*];
    };
}

catalog! {
    /// Several hosts on a private network.
    HOSTS: IPROUTE = Source::Privilege(Privilege::Namespaces);
    /// Hosts with systemd and sshd.
    MACHINES: HOSTS = debian(&["systemd-nspawn", "sshd", "ssh"], &["systemd-container", "openssh-server", "openssh-client"]);
    /// A disk that can fill up or fail.
    DISK: EXT4 = Source::Privilege(Privilege::LoopDevices);

    // Servers.
    ALERTMANAGER = debian(&["prometheus-alertmanager"], &["prometheus-alertmanager"]);
    BIRD = debian(&["bird", "birdc"], &["bird2"]);
    /// Runs on Java 11 or 17.
    CASSANDRA: MAVEN = Maven(&["org.apache.cassandra:cassandra-all:5.0.9"]);
    /// The version that the responses of the differential tests were recorded from.
    CONSUL = conda(&["consul"], &["consul=1.7.3"]);
    ETCD = debian(&["etcd"], &["etcd-server"]);
    GUNICORN = debian(&["gunicorn"], &["gunicorn"]);
    MARIADB = debian(&["mariadbd", "mariadb", "mariadb-install-db"], &["mariadb-server"]);
    UWSGI = debian(&["uwsgi_python3"], &["uwsgi-plugin-python3"]);
    GDNSD = debian(&["gdnsd"], &["gdnsd"]);
    HAPROXY = debian(&["haproxy"], &["haproxy"]);
    KUBERNETES: ETCD = conda(&["kube-apiserver", "kubectl"], &["kubernetes-server", "kubernetes-client"]);
    NATS = debian(&["nats-server"], &["nats-server"]);
    NCHAN: NGINX = debian(&["ngx_nchan_module.so"], &["libnginx-mod-nchan"]);
    NGINX = debian(&["nginx", "ngx_stream_module.so"], &["nginx-light", "libnginx-mod-stream"]);
    PATRONI: POSTGRES = debian(&["patroni", "patronictl", "consul/base.py"], &["patroni", "python3-consul"]);
    /// An ACME certificate authority, with a DNS server for its validation.
    PEBBLE = debian(&["pebble", "pebble-challtestsrv"], &["pebble"]);
    PGBACKREST: POSTGRES = debian(&["pgbackrest"], &["pgbackrest"]);
    PGBOUNCER: POSTGRES = debian(&["pgbouncer"], &["pgbouncer"]);
    POSTGRES = Source::Files {
        files: &["postgres", "initdb", "psql", "pg_basebackup", "pgbench"],
        debian: &["postgresql"],
        conda: &["postgresql=15"],
    };
    REDIS = Source::Files {
        files: &["redis-server", "redis-cli", "redis-benchmark"],
        debian: &["redis-server", "redis-tools"],
        conda: &["redis-server=7"],
    };
    /// An S3 service.
    SEAWEEDFS: CURL = conda(&["weed"], &["seaweedfs=4.18"]);
    VARNISH = debian(&["varnishd"], &["varnish"]);

    // Clients and tools.
    AGE = debian(&["age", "age-keygen"], &["age"]);
    CHROMIUM = debian(&["chromium", "chromedriver"], &["chromium", "chromium-driver"]);
    COMPOSE = conda(&["docker-compose"], &["docker-compose"]);
    CURL = debian(&["curl"], &["curl"]);
    DEBOOTSTRAP = debian(&["debootstrap", "keyrings/debian-archive-keyring.gpg"], &["debootstrap", "debian-archive-keyring"]);
    DIG = debian(&["dig"], &["bind9-dnsutils"]);
    DNSPERF = debian(&["dnsperf"], &["dnsperf"]);
    DPKG = debian(&["dpkg-deb"], &["dpkg"]);
    EXT4 = debian(&["mkfs.ext4"], &["e2fsprogs"]);
    FAKETIME = debian(&["faketime"], &["faketime"]);
    HASHICORP_CLIENTS = conda(
        &["nomad", "vault", "tofu"],
        &["nomad=1.11.3", "vault=2.0.1", "opentofu=1.11.5", "terraform-provider-consul=2.23.0"],
    );
    IPROUTE = debian(&["ip", "ss"], &["iproute2"]);
    MAVEN = debian(&["mvn", "javac"], &["maven", "default-jdk-headless"]);
    NEXTEST = conda(&["cargo-nextest"], &["cargo-nextest=0.9.132"]);
    NFTABLES = debian(&["nft"], &["nftables"]);
    NGHTTP = debian(&["nghttp", "h2load"], &["nghttp2-client"]);
    NODE = debian(&["node", "npm"], &["nodejs", "npm"]);
    OPENSSL = debian(&["openssl"], &["openssl"]);
    PIP: PYTHON = debian(&["pip3"], &["python3-pip"]);
    PODMAN = debian(&["podman", "runc"], &["podman", "runc"]);
    PROMTOOL = debian(&["promtool"], &["prometheus"]);
    PYTHON = debian(&["python3"], &["python3"]);
    /// Runs a command on a terminal.
    SCRIPT = debian(&["script"], &["bsdutils"]);
    STRACE = debian(&["strace"], &["strace"]);
    SHELLCHECK = debian(&["shellcheck"], &["shellcheck"]);
    TCPDUMP = debian(&["tcpdump"], &["tcpdump"]);
    TZDATA = debian(&["zoneinfo/Europe/Berlin"], &["tzdata"]);
    VALGRIND = debian(&["valgrind", "vgdb"], &["valgrind"]);
    WRK = debian(&["wrk"], &["wrk"]);
    /// Reads QR codes.
    ZBAR = debian(&["zbarimg"], &["zbar-tools"]);

    // Client libraries.
    DISCORD_PY: PIP = Pip(&["discord.py==2.7.1"]);
    GRPCIO: PIP = Pip(&["grpcio==1.86.1"]);
    HIKARI: PIP = Pip(&["hikari==2.7.0"]);
    HTTP_ECE: PIP = Pip(&["http-ece==1.2.3"]);
    JSONSCHEMA: PIP = Pip(&["jsonschema==4.26.0"]);
    SLACK_SDK: PIP = Pip(&["slack_sdk==3.53.1"]);
    OPENTELEMETRY_PY: PIP = Pip(&["opentelemetry-exporter-otlp-proto-http==1.46.2"]);
    PY_CONSUL: PIP = Pip(&["py-consul==1.9.0"]);
    PY_EUREKA: PIP = Pip(&["py-eureka-client==0.13.3"]);
    REDIS_PY: PIP = Pip(&["redis==8.2.1"]);
    SHLINK_JS: NODE = Npm(&["@shlinkio/shlink-js-sdk@3.2.1"]);
    YOURLS_PY: PIP = Pip(&["yourls==1.2.3"]);
    /// Speaks RESP2, whereas ioredis 6 speaks RESP3.
    IOREDIS_5: NODE = Npm(&["ioredis@5.11.1"]);
    REDIS_JS: NODE = Npm(&["ioredis@6.2.0", "redis@6.4.0", "iovalkey@0.4.0"]);

    // Frameworks of users' applications.
    AXE: NODE = Npm(&["axe-core@4.14.2"]);
    EXPRESS: NODE = Npm(&["express@5.3.0"]);
    FASTAPI: PIP = Pip(&["fastapi==0.171.0", "uvicorn==0.59.1"]);
    GO = debian(&["go", "gofmt"], &["golang-go"]);

    // An identity provider.
    OIDC_PROVIDER: NODE = Npm(&["oidc-provider@9.17.0"]);

    // Linters and type checkers.
    JAVASCRIPT_LINTERS: NODE = Npm(&["eslint@10.17.0", "@eslint/js@10.0.1", "globals@17.16.0", "typescript@7.1.2"]);
    PYTHON_LINTERS: PIP = Pip(&["ruff==0.17.9", "mypy==2.5.0"]);
}
