#!/usr/bin/env bash
# Builds the images raftkv, raftkv-node and raftkv-operator, named after the version in pyproject.toml; `make image` calls it.
#   PUSH=registry.example/team   names them so, and pushes them
#   PLATFORMS=linux/amd64,linux/arm64   with PUSH, by docker's buildx and an emulator or a builder for each
#   BASE=...    another base image; BUILD_OPTIONS=...   more options for docker build
#   REFRESH=1   pulls the base image and the Rust image again, and updates the base image's packages
#   DEBIAN_MIRROR, PIP_INDEX_URL, CARGO_INDEX_URL, RUST_IMAGE   replace the sources of the downloads (docs/build.md)
#   TAG_SUFFIX=-arm64   is appended to the version in each tag
#   COSIGN_KEY=FILE   signs what was pushed
set -euo pipefail
cd "$(dirname "$0")/.."
version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
revision=$(git rev-parse HEAD 2>/dev/null || true)
stop() {
  echo "make image: $2" >&2
  exit "$1"
}
registry_digests() {
  docker image inspect --format '{{range .RepoDigests}}{{println .}}{{end}}' "$1"
}
pushed_digest() {
  if [ -n "${PLATFORMS:-}" ]; then
    docker buildx imagetools inspect "$1" | sed -n 's/^Digest: *//p'
  else
    local repository=${1%:*}
    registry_digests "$1" | sed -n "s|^${repository#docker.io/}@||p"
  fi
}
if [ -n "${PLATFORMS:-}" ] && [ -z "${PUSH:-}" ]; then
  stop 64 "PLATFORMS needs PUSH=REGISTRY/...: images of several platforms live in a registry only"
fi
docker info >/dev/null 2>&1 || stop 69 "no Docker engine answers; what 'docker info' says is why"
if [ -n "${PLATFORMS:-}" ] && ! docker buildx version >/dev/null 2>&1; then
  stop 69 "PLATFORMS needs docker's buildx, which is not installed here"
fi
build=(docker build)
[ -z "${PLATFORMS:-}" ] || build=(docker buildx build --platform "$PLATFORMS" --push)
for mirror in DEBIAN_MIRROR PIP_INDEX_URL CARGO_INDEX_URL RUST_IMAGE; do
  [ -z "${!mirror:-}" ] || build+=(--build-arg "$mirror")
done

# Later builds pass the same time. Without it, they would return to the outdated layers in Docker's cache.
refreshed=.cache/image-refreshed
if [ -n "${REFRESH:-}" ]; then
  for argument in BASE RUST_IMAGE; do
    image=${!argument:-$(sed -n "s/^ARG $argument=//p" Dockerfile)}
    # An image without a repository digest was created locally. The build itself pulls a missing image.
    if [[ $(registry_digests "$image" 2>/dev/null) == *@* ]] && ! docker pull "$image"; then
      echo "make image: cannot pull $image. The build uses the local copy, and updates Debian's packages." >&2
    fi
  done
  mkdir -p .cache
  date -u +%Y-%m-%dT%H:%M:%SZ >"$refreshed"
fi
[ ! -e "$refreshed" ] || build+=(--build-arg "REFRESHED=$(<"$refreshed")")

built=()
for target in "" node operator; do
  name="${PUSH:+${PUSH%/}/}raftkv${target:+-$target}:$version${TAG_SUFFIX:-}"
  [ -n "$target" ] || echo "building $name: the engine and the node are compiled once for all images, which takes some minutes"
  # shellcheck disable=SC2086  # several options are several words
  "${build[@]}" ${BUILD_OPTIONS:-} ${BASE:+--build-arg "BASE=$BASE"} ${target:+--target "$target"} \
    --build-arg "VERSION=$version" --build-arg "REVISION=$revision" --tag "$name" .
  if [ -n "${PUSH:-}" ]; then
    [ -n "${PLATFORMS:-}" ] || docker push "$name"
    [ -z "${COSIGN_KEY:-}" ] || cosign sign --yes --key "$COSIGN_KEY" "$name"
    name+=" with the digest $(pushed_digest "$name")"
  fi
  built+=("$name")
done
printf 'built %s\n' "${built[@]}"
