#!/bin/sh
# Installs the dependencies of the images into /layers/{node,operator,all}. The Dockerfile runs it.
# Each layer holds only the packages that the layers before it lack, so the images share their files.
set -eu
site=$(/opt/raftkv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
layer() {
  /opt/build/bin/pip --python /opt/raftkv/bin/python install --no-cache-dir --no-warn-script-location \
    --root "/layers/$1" --constraint requirements-runtime.lock --requirement "$2"
  export PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}/layers/$1$site"
}
layer node node.txt
layer operator operator.txt
layer all requirements-runtime.lock
