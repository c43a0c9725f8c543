#!/bin/sh
# Checks for the packages that make cannot obtain without root, and prints one command that installs them.
# Usage: prerequisites.sh PYTHON [OS_RELEASE_FILE]
python=$1
os_release=${2:-/etc/os-release}

if [ "$(uname -s)" != Linux ]; then
  echo "RaftKV requires Linux, and this is $(uname -s). Run make in a Linux virtual machine or container." >&2
  exit 1
fi

if "$python" -c 'import sys; sys.exit(sys.version_info < (3, 16))' 2>/dev/null; then
  {
    echo "$python is too new: the packages that RaftKV pins support Python 3.11 to 3.15."
    echo "Install one of these versions, delete .venv if it exists, and run make again with, for example, PYTHON=python3.15."
    echo "To build an image, use a BASE that has one of these versions, such as Debian 13."
  } >&2
  exit 1
fi

missing=
require() {
  name=$1
  shift
  "$@" >/dev/null 2>&1 || missing="${missing:+$missing, }$name"
}
require "Python 3.11 or later with venv and headers" "$python" -c '
import ensurepip, os, sys, sysconfig
sys.exit(sys.version_info < (3, 11) or not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'
compiles() { echo '#include <stdio.h>' | cc -E -; }
require "a C compiler" compiles
require "pkg-config with the OpenSSL 3 headers" pkg-config --atleast-version=3 openssl
[ -n "$missing" ] || exit 0

[ ! -r "$os_release" ] || . "$os_release"
apt="apt-get update && sudo apt-get install gcc libc6-dev libssl-dev pkg-config"
case "$ID-$VERSION_ID $ID_LIKE" in
  ubuntu-22.04*) install="$apt python3.11-dev python3.11-venv" ;;
  *debian* | *ubuntu*) install="$apt python3-dev python3-venv" ;;
  fedora-*) install="dnf install gcc openssl-devel pkgconf-pkg-config python3-devel" ;;
  *rhel* | *fedora*) install="dnf install gcc openssl-devel pkgconf-pkg-config python3.12-devel" ;;
  *suse*) install="zypper install gcc libopenssl-3-devel pkg-config python313-devel" ;;
  *arch*) install="pacman -S --needed gcc openssl pkgconf python" ;;
  *) install= ;;
esac
{
  echo "This machine lacks: $missing."
  if [ -n "$install" ]; then
    printf 'Run this command, and then run make again:\n\n    sudo %s\n\n' "$install"
  else
    echo "Install these with your package manager, and then run make again."
  fi
} >&2
exit 1
