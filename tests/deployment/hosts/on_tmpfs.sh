#!/bin/sh
# Runs a command with 64 MiB of /dev/shm, as in a default container, and with TMPDIR on a tmpfs, as on Debian 13.
set -eu
unshare="unshare --mount"
[ "$(id -u)" = 0 ] || unshare="$unshare --map-root-user"
$unshare true || { echo "this host does not allow a mount namespace" >&2; exit 77; }
directory=$(mktemp --directory)
trap 'rmdir "$directory"' EXIT
TMPDIR=$directory $unshare sh -ec 'mount -t tmpfs -o size=64m shm /dev/shm; mount -t tmpfs tmp "$TMPDIR"; exec "$@"' sh "$@"
