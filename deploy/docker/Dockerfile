# From the repository's root: docker build --file deploy/docker/Dockerfile --tag seawall .

# Debian or a derivative, with a glibc at least as new as the one that the binary was built against.
ARG BASE=debian:trixie-slim
# The stage that provides the binary: `build` compiles it, and `prebuilt` takes `seawall` from the build context.
ARG BINARY=build

FROM rust:1-trixie AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked --package seawall && strip -o /seawall target/release/seawall

FROM scratch AS prebuilt
COPY seawall /seawall

FROM ${BINARY} AS binary

FROM ${BASE}
# The data directory's parent is writable by any user, so that the container can run as the owner of its secrets.
RUN export DEBIAN_FRONTEND=noninteractive \
    && apt-get update && apt-get upgrade --yes && apt-get install --yes --no-install-recommends ca-certificates tzdata \
    && apt-get clean && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 seawall && useradd --no-log-init --uid 10001 --gid seawall seawall \
    && install -d -m 1777 /var/lib/seawall
COPY --from=binary /seawall /usr/local/bin/seawall
# Fails if the base's glibc is too old.
RUN ["/usr/local/bin/seawall", "--version"]
USER 10001:10001
WORKDIR /var/lib/seawall
VOLUME /var/lib/seawall
# The balancer: 8080 by default, 8443 in a configuration from `seawall cluster init`.
EXPOSE 8080 8443
HEALTHCHECK --interval=10s --start-period=2m CMD ["seawall", "status", "--local"]
ENTRYPOINT ["seawall"]
CMD ["up", "--data", "/var/lib/seawall/data"]
