# Builds the image from the sources, on any machine with Docker. The context is the root of the repository.
# `scripts/package.sh image` makes a smaller one, and needs Debian.
ARG BUILDER=rust:1.100.1-bookworm
ARG BASE=debian:bookworm-slim

FROM $BUILDER AS build
WORKDIR /source
COPY . .
# The installed toolchain is the right one. With this file, rustup would download the linters too.
RUN rm rust-toolchain.toml
RUN --mount=type=cache,target=/source/target --mount=type=cache,target=/usr/local/cargo/registry \
    cargo build --release --locked --package bifro-uring --package bifro-bench \
    && install -D -t /programs target/release/bifro-uring target/release/bifroctl target/release/bifro-bench

FROM $BASE
RUN groupadd --gid 1883 bifro-uring \
    && useradd --uid 1883 --gid 1883 --home-dir /var/lib/bifro-uring --shell /bin/false bifro-uring \
    && install -d -o 1883 -g 0 -m 770 /var/lib/bifro-uring /etc/bifro-uring/secrets
COPY --from=build /programs/ /usr/bin/
COPY LICENSE /usr/share/doc/bifro-uring/
COPY scripts/package/image/node.toml /etc/bifro-uring/node.toml

ENV TMPDIR=/var/lib/bifro-uring
USER 1883:1883
VOLUME /var/lib/bifro-uring
EXPOSE 1883 8083
HEALTHCHECK --interval=10s --timeout=20s --start-period=60s \
    CMD ["bifroctl", "health", "--ready", "--config", "/etc/bifro-uring/node.toml"]
ENTRYPOINT ["bifro-uring", "--config", "/etc/bifro-uring/node.toml"]
