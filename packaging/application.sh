#!/bin/sh
# Builds the wheel and installs it into /application/{node,operator,all}, one directory for each image.
# The Dockerfile runs it after the steps that compile.
set -eu
site=$(/opt/raftkv/bin/python -c 'import sysconfig; print(sysconfig.get_path("purelib"))')
# The wheel takes the compiled modules from the build directory. RAFTKV_INTERPRETED only skips compiling them again.
# cargo rebuilds the engine if the interpreter's path differs from that of the earlier steps, so pip runs as a module.
RAFTKV_INTERPRETED=1 /opt/build/bin/python -m pip wheel --no-cache-dir --no-deps --no-build-isolation \
  --check-build-dependencies --wheel-dir /wheels .
/opt/build/bin/pip --python /opt/raftkv/bin/python install --no-cache-dir --no-deps --no-warn-script-location \
  --root /application/all /wheels/*.whl
PYTHONPATH="/application/all$site" /opt/raftkv/bin/python -c \
  'import raftkv_node, raftkv_node._engine; assert raftkv_node.compiled(), "the wheel lacks the compiled modules"'
install -D --mode=644 --target-directory=/application/all/usr/share/doc/raftkv \
  "/application/all$site/raftkv_node/THIRD_PARTY_NOTICES.txt"
install --mode=644 packaging/own-packages-first.pth "/application/all$site"
cp -a /application/all /application/operator
rm -r "/application/operator$site/raftkv_playground"
cp -a /application/operator /application/node
rm -r "/application/node$site/raftkv_operator" /application/node/opt/raftkv/bin/kubectl*-raftkv
