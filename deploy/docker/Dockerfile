# From the repository's root: docker build --file deploy/docker/Dockerfile --tag seawall .

FROM rust:1-trixie AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked --package seawall && strip -o /seawall target/release/seawall

FROM debian:trixie-slim
# The data directory's parent is writable by any user, so that the container can run as the owner of its secrets.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates tzdata && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 seawall && useradd --no-log-init --uid 10001 --gid seawall seawall \
    && install -d -m 1777 /var/lib/seawall
COPY --from=build /seawall /usr/local/bin/seawall
USER 10001:10001
WORKDIR /var/lib/seawall
VOLUME /var/lib/seawall
EXPOSE 8443
HEALTHCHECK --interval=10s --start-period=2m CMD ["seawall", "status", "--local"]
ENTRYPOINT ["seawall"]
CMD ["up", "--data", "/var/lib/seawall/data"]
