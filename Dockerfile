# A runner with its store and its handlers in one volume: docs/operate/kubernetes.md has the line that starts it.

# The engines for JavaScript and Python, as WebAssembly.
FROM node:26-bookworm-slim AS engines
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates python3 python3-venv
WORKDIR /src
COPY wit wit
COPY sdk sdk
COPY runner/crates/tools/templates/js runner/crates/tools/templates/js
COPY scripts/build/engines.sh scripts/build/
RUN scripts/build/engines.sh /engines

FROM rust:1.100-slim-bookworm AS build
# Python collects the notices of third parties.
RUN apt-get update && apt-get install -y --no-install-recommends python3
WORKDIR /src
COPY . .
RUN cargo build --release --locked -p hourhand \
    && install -s -D target/release/hourhand /out/bin/hourhand \
    && install -D -m 644 LICENSE /out/doc/LICENSE \
    && python3 scripts/build/notices.py "$(rustc --print host-tuple)" /out/doc
COPY --from=engines /engines /engines
# The binary writes them into /out/lib/hourhand/engines.
RUN /out/bin/hourhand __compile-engines /engines/javascript.wasm /engines/python.wasm

FROM debian:bookworm-slim
# Certificates: for a Redis behind TLS.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/hourhand --shell /usr/sbin/nologin hourhand \
    && install -d -o hourhand -g hourhand -m 755 /var/lib/hourhand /var/lib/hourhand/handlers
COPY --from=build /out/bin/hourhand /usr/local/bin/hourhand
COPY --from=build /out/lib /usr/local/lib
COPY --from=build /out/doc /usr/share/doc/hourhand

# Defaults: the settings file and other variables come first.
ENV HOURHAND_DEFAULT_STORE=sqlite:///var/lib/hourhand/hourhand.db \
    HOURHAND_DEFAULT_HANDLERS=/var/lib/hourhand/handlers \
    HOURHAND_DEFAULT_STATE_DIR=/var/lib/hourhand \
    HOURHAND_DEFAULT_CACHE_DIR=/var/lib/hourhand/cache
# The runner reads hourhand.toml here. Before USER, so that root owns the directory, and not the user who installs handlers.
WORKDIR /etc/hourhand
USER 10001:10001
VOLUME /var/lib/hourhand
STOPSIGNAL SIGTERM
ENTRYPOINT ["hourhand"]
CMD ["run"]
