#!/bin/bash
# Cross-compiles the engine, and writes build/arm64/raftkv, which runs an interpreted arm64 member under qemu-user.
# Run it as root in a checkout, in a disposable Debian container. It registers no binary format with the kernel.
set -euo pipefail
into=$PWD/build/arm64
python=$(readlink /usr/bin/python3)
target=aarch64-unknown-linux-gnu
mkdir -p "$into/site"

# The standard library for arm64 comes with the compiler of Debian's backports, which can be one release behind.
sed -n 's/ trixie / trixie-backports /p' /etc/apt/sources.list >/etc/apt/sources.list.d/backports.list
dpkg --add-architecture arm64
apt-get -qq update
export DEBIAN_FRONTEND=noninteractive
apt-get -qq install --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user \
  {libexpat1,"lib$python-stdlib",libssl-dev,libstdc++6}:arm64 >/dev/null
apt-get -qq install --no-install-recommends --target-release trixie-backports cargo libstd-rust-dev:arm64 >/dev/null
(cd "$into" && apt-get -qq download "$python-minimal:arm64" && dpkg-deb --extract ./*.deb .)
.venv/bin/python -m pip install --quiet --target "$into/site" --only-binary :all: \
  --platform=manylinux{2014,_2_28,_2_34}_aarch64 --constraint requirements-runtime.lock --requirement packaging/node.txt

CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_PROFILE_DEV_DEBUG=false \
  PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_PATH=/usr/lib/aarch64-linux-gnu/pkgconfig PATH=/usr/bin \
  cargo build --quiet --locked --ignore-rust-version --manifest-path node/native/Cargo.toml \
  --target $target --target-dir "$into/target"
cp -r node/raftkv_node .venv/lib/*/site-packages/raftkv-*.dist-info "$into/site"
rm "$into"/site/raftkv_node/_engine*.so
cp "$into/target/$target/debug/lib_engine.so" "$into/site/raftkv_node/_engine.abi3.so"
.venv/bin/python -m compileall -q "$into/site/raftkv_node" # Compiling under emulation would delay each start.

# With -0, sys.executable is the script, so a member's child processes are emulated too.
cat >"$into/python" <<END
#!/bin/sh
PYTHONHOME=/usr PYTHONPATH="$into/site" exec qemu-aarch64 -0 "\$0" "$into/usr/bin/$python" "\$@"
END
cat >"$into/raftkv" <<END
#!/bin/sh
exec "$into/python" "$PWD/.venv/bin/raftkv" "\$@"
END
chmod +x "$into/python" "$into/raftkv"
"$into/python" -c 'import platform, raftkv_node._engine; assert platform.machine() == "aarch64"'
