# Images whose ENTRYPOINT is `raftkv`; the arguments select what runs. `make image` builds them all.
#
#   docker build -t raftkv .                                 node, operator, playground and all commands
#   docker build -t raftkv-node --target node .              what a member needs, and what works on its data
#   docker build -t raftkv-operator --target operator .      the operator, and kubectl raftkv
#   docker build -t raftkv --build-arg BASE=my-debian .      another base: Debian 13 or newer, best by its digest
#
# Each step copies only the files that it needs. A Python change therefore rebuilds neither the engine nor the
# dependencies, and a change to the operator compiles nothing.
ARG BASE=debian:trixie-slim
# Debian's Rust is too old. The build takes only the toolchain from this image.
ARG RUST_IMAGE=rust:1.100-slim-trixie

FROM ${RUST_IMAGE} AS rust

FROM ${BASE} AS python
# A new value makes Docker repeat the next step instead of using its cache. `make image REFRESH=1` passes the time.
ARG REFRESHED=""
ARG DEBIAN_MIRROR=""
RUN if [ -n "$DEBIAN_MIRROR" ]; then \
      find /etc/apt -path '/etc/apt/sources.list*' -type f -exec sed -Ei "s|https?://deb.debian.org|${DEBIAN_MIRROR%/}|" {} +; \
    fi \
 && apt-get update --error-on=any \
 && DEBIAN_FRONTEND=noninteractive apt-get upgrade --yes --with-new-pkgs --no-install-recommends \
 && apt-get install --yes --no-install-recommends ca-certificates python3 \
 && rm -rf /var/lib/apt/lists/* \
 && useradd --uid 65532 --no-create-home --shell /usr/sbin/nologin raftkv \
 && python3 -m venv --without-pip /opt/raftkv

FROM python AS tools
RUN apt-get update \
 && apt-get install --yes --no-install-recommends gcc libc6-dev libssl-dev pkg-config python3-dev python3-venv \
 && rm -rf /var/lib/apt/lists/*
COPY --from=rust /usr/local/rustup/toolchains/* /opt/rust/
ENV PATH=/opt/rust/bin:$PATH
WORKDIR /src
# Mirrors of PyPI and crates.io (docs/build.md). The finished images do not derive from this stage, so they contain neither URL.
ARG PIP_INDEX_URL=""
ARG CARGO_INDEX_URL=""
ENV PIP_INDEX_URL=$PIP_INDEX_URL
RUN if [ -n "$CARGO_INDEX_URL" ]; then \
      mkdir .cargo && printf '[source]\ncrates-io.replace-with = "mirror"\nmirror.registry = "%s"\n' "$CARGO_INDEX_URL" >.cargo/config.toml; \
    fi
COPY requirements-tools.lock tools/prerequisites.sh ./
RUN sh prerequisites.sh python3 \
 && python3 -m venv /opt/build \
 && /opt/build/bin/pip install --no-cache-dir --no-compile --constraint requirements-tools.lock \
    pip setuptools setuptools-rust mypy types-protobuf prometheus-client cyclonedx-python-lib packageurl-python

# --- The dependencies, as three layers in /layers that add up: node, operator, all. The Kubernetes client alone is
# larger than everything that a member needs.
FROM tools AS dependencies
COPY requirements-runtime.lock packaging/node.txt packaging/operator.txt packaging/dependencies.sh ./
RUN sh dependencies.sh
COPY pyproject.toml node/native/Cargo.lock packaging/parts.py ./
RUN /opt/build/bin/python parts.py /sbom/node.json /layers/node \
 && /opt/build/bin/python parts.py /sbom/operator.json /layers/node /layers/operator \
 && /opt/build/bin/python parts.py /sbom/all.json /layers/node /layers/operator /layers/all

# --- The modules that mypyc compiles. The engine has a stage of its own, so its section of pyproject.toml is removed.
# Lower optimization levels, here and below, shorten the build and slow the image down. The tests set them.
FROM tools AS modules
ARG MYPYC_OPT_LEVEL
COPY pyproject.toml setup.py LICENSE ./
COPY node/raftkv_node node/raftkv_node
RUN sed -i '/^\[\[tool.setuptools-rust/,/^$/d' pyproject.toml \
 && mkdir -p operator/raftkv_operator playground/raftkv_playground && touch README.md \
 && /opt/build/bin/python setup.py --quiet build_ext --parallel "$(nproc)" \
 && mkdir /compiled && mv build/lib.* /compiled && rm -rf build .mypy_cache

# --- The engine's crates, then the engine, then the wheel.
FROM tools AS build
ARG CARGO_PROFILE_RELEASE_OPT_LEVEL
ARG CARGO_PROFILE_RELEASE_LTO
# The wheel has no debug information, so none is generated.
ENV CARGO_PROFILE_RELEASE_DEBUG=false
COPY pyproject.toml setup.py LICENSE ./
COPY node/native/Cargo.toml node/native/Cargo.lock node/native/
RUN mkdir -p node/native/src node/raftkv_node operator/raftkv_operator playground/raftkv_playground \
 && touch README.md node/native/src/lib.rs \
 && /opt/build/bin/python setup.py --quiet build_rust
COPY node/native node/native
# cargo compares modification times, and the copied sources may be older than the empty placeholder.
RUN touch node/native/src/lib.rs && /opt/build/bin/python setup.py --quiet build_rust
COPY --from=modules /compiled build
COPY . .
RUN sh packaging/application.sh

# --- Shared by all images.
FROM python AS run
# A new Docker volume takes the owner of the directory on which it is mounted.
RUN install --directory --owner=65532 --group=65532 /var/lib/raftkv /var/cache/raftkv
COPY LICENSE /usr/share/doc/raftkv/LICENSE
COPY --from=dependencies /layers/node /
ENV PATH=/opt/raftkv/bin:$PATH PYTHONUNBUFFERED=1
ARG VERSION=""
ARG REVISION=""
LABEL org.opencontainers.image.title="RaftKV" \
      org.opencontainers.image.description="Strongly consistent key-value clusters that speak the etcd v3 API" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
USER 65532:65532
# PID 1 discards a SIGTERM that arrives while Python starts, unless the signal is blocked. `raftkv` unblocks it.
ENTRYPOINT ["/usr/bin/env", "--block-signal=TERM", "/opt/raftkv/bin/raftkv"]
CMD ["--help"]

FROM run AS run-operator
COPY --from=dependencies /layers/operator /

FROM run AS node
COPY --from=dependencies /sbom/node.json /opt/raftkv/sbom.cdx.json
COPY --from=build /application/node /

FROM run-operator AS operator
COPY --from=dependencies /sbom/operator.json /opt/raftkv/sbom.cdx.json
COPY --from=build /application/operator /

# --- The last stage is the default target.
FROM run-operator
# The playground downloads Kubernetes into /var/cache/raftkv. No image contains it, because members also run this one.
ENV XDG_CACHE_HOME=/var/cache
COPY --from=dependencies /layers/all /
COPY --from=dependencies /sbom/all.json /opt/raftkv/sbom.cdx.json
COPY --from=build /application/all /
