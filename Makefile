# RaftKV's commands. Each works on a clean clone with Python 3.11+, cargo, a C compiler, OpenSSL 3 headers, pkg-config and make.
#
#   make up      the playground with a sample cluster, until Ctrl-C
#   make check   lint and unit tests
#   make test    what CI runs: the short form of most suites
#   make test-all [SUITES=NAME,...]
#                every suite in its long form, with a summary table
#   make compiled
#                what a wheel and the image have, into build/compiled: the turn's modules compiled (docs/internals/map.md)
#   make package-test [SHORT=1]
#                installs the package elsewhere, from an archive of the sources and from git, and runs a cluster from it
#   make wheel   a wheel for other machines in dist/, checked in a fresh environment
#   make image [PUSH=REGISTRY/...] [PLATFORMS=linux/amd64,linux/arm64] [BASE=IMAGE]
#                raftkv, raftkv-node and raftkv-operator (packaging/build.sh)
#   make test-compiled
#                the tests of the node on it; benches, chaos and the demo run on it, too
#   make demo    the end-to-end scenario, unattended; the exit code tells
#   make e2e [ONLY=WORDS] [JOBS=N]
#                every end-to-end scenario under a writer and a checker, with a table; on the playground, KUBECONFIG's cluster,
#                or with REAL=1 on Kubernetes' own control plane (docs/internals/testing.md)
#   make cluster [WORKERS=3]
#                real Kubernetes in containers, with the operator; run it again to load a source change (docs/internals/real-cluster.md)
#   make cluster-down
#                deletes that cluster and its data
#   make e2e-cluster [ONLY=WORDS] [SHORT=1]
#                the end-to-end scenarios and the documented tasks on that cluster
#   make etcd-e2e [ONLY=PATTERN,...] [JOBS=2] [STORE=etcd]
#                etcd's own end-to-end tests, against raftkv node
#   make lint    format, lint, types, import contracts, clippy
#   make docs    the reference's tables from code and manifests; then links, names and examples are checked
#   make charts  the chart and the manifests rendered with many values, applied, and the alerts' rules tried
#   make test-moves
#                a living etcd is moved to RaftKV, and RaftKV to RaftKV and back to etcd, under load and kills (docs/internals/testing.md)
#   make conformance [OPERATIONS=100000] [SEED=N]
#                the same operations to etcd and to RaftKV, each answer compared
#   make kubernetes [STORE=etcd]
#                a real Kubernetes API server on RaftKV (docs/internals/testing.md)
#   make conformance-k8s RECORDING=DIR
#                the playground's API against a recording of a real Kubernetes
#   make clients [ONLY=NAME,...]
#                other people's clients run their own tests, on etcd and on RaftKV; PostgreSQL fails over by Patroni
#   make crash-states
#                every state that a power cut may leave of ring and disk, recovered and checked; CRASH_SECONDS=240
#   make test-dax [CUTS=N] [PLANT=NAME] [SEED=N]
#                power cuts in a virtual machine with a DAX file system (docs/internals/testing.md)
#   make chaos [CHAOS_SECONDS=N] [CHAOS_SEED=N]
#                real members under load, killed, stopped, cut off, with bad disks, lost rings and wrong clocks (docs/internals/testing.md)
#   make test-upgrade [SHORT=1]
#                members of earlier releases, built from history: upgraded under load, taken back, made final
#   make alerts [ONLY=NAME,...]
#                each shipped alert provoked for real, under a real Prometheus, with a table (docs/internals/testing.md)
#   make fuzz    every parser under a fuzzer, and a live engine under hostile clients; SECONDS_EACH=20
#   make freeze-release
#                keeps what the release leaves behind and shows, for the tests of all later ones (docs/internals/releases.md)
#   make bench [ROWS=NAME,...] [SCALE=0.1]
#                RaftKV against etcd, row by row, with a verdict on each (benchmarks/compare_with_etcd.py --list); about half an hour
#   make bench-plots
#                curves over the number of clients, as SVG, into docs/images
#   make dashboard-pictures
#                the Grafana dashboards, drawn from clusters that live for ten minutes, into docs/images
#   make bench-operator [CLUSTERS=200] [MEMBERS=3] [REST=125] [STARTS=5]
#                what the operator itself costs with so many clusters, and from kubectl apply to Available
#   make bench-engine
#                the engine alone against grpcio
SHELL := /bin/bash
# The distribution's interpreter first: it is what the image has, and built with profile-guided optimisation, which one that
# was compiled on the spot often is not; then every turn takes a third longer.
# (One that can make no virtual environments has no ensurepip.)
PYTHON ?= $(firstword $(patsubst /usr/lib/%/ensurepip,/usr/bin/%,$(wildcard $(foreach minor,13 12 11,/usr/lib/python3.$(minor)/ensurepip))) python3)
VENV := .venv
BIN := $(VENV)/bin
NATIVE := $(shell find node/native -name '*.rs' -not -path '*/target/*' 2>/dev/null) node/native/Cargo.toml node/native/Cargo.lock
CRASH_SECONDS ?= 240
SECONDS_EACH ?= 20
CRASH_SEED ?= 0
CUTS ?= 20
CHAOS_SECONDS ?= 720
CRASH_STATES ?= 512
COMPILED := $(CURDIR)/build/compiled
COMPILED_CORE := $(CURDIR)/build/compiled-core
WITH_COMPILED := PYTHONPATH=$(COMPILED)
CRATES := node/native $(dir $(wildcard tests/*/*/Cargo.toml))

# Tests start thousands of Python processes. Where this is set, as in many images, each would compile all that it imports.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: cluster cluster-images cluster-down e2e-cluster etcd-e2e check test-all test-unit test-sources test-rust releases venv compiled docs wheel image package-test test test-compiled test-compiled-node test-compiled-core lint format up demo e2e test-upgrade test-moves clients conformance conformance-k8s kubernetes crash-states fuzz alerts charts chaos test-dax soak bench bench-plots dashboard-pictures bench-engine bench-operator packages clean protocol freeze-release

venv: $(VENV)/.built

$(VENV)/.deps: requirements.lock
	$(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install --quiet --requirement requirements.lock
	touch $@

$(VENV)/.built: $(VENV)/.deps pyproject.toml $(NATIVE)
	$(BIN)/python -m pip install --quiet --no-deps --no-build-isolation --editable .
	@# Tests start other interpreters that import tests.support, tools and benchmarks, whatever their directory.
	echo "$(CURDIR)" > "$$($(BIN)/python -c 'import site; print(site.getsitepackages()[0])')/raftkv-checkout.pth"
	touch $@

# In place there are only sources, so that what is edited is what runs. Operator and playground are never compiled.
compiled: $(COMPILED)/.built

$(COMPILED)/.built: $(VENV)/.built setup.py $(shell find node operator playground -name '*.py' -o -name '*.pyi')
	rm -rf $(COMPILED) $(COMPILED_CORE) build/lib* build/bdist*
	MYPY_CACHE_DIR=$(CURDIR)/build/mypy $(BIN)/python -m pip install --quiet --no-deps --no-build-isolation --target $(COMPILED) .
	rm -rf $(COMPILED)/raftkv_operator $(COMPILED)/raftkv_playground
	cp -r $(COMPILED) $(COMPILED_CORE)
	find $(COMPILED_CORE)/raftkv_node/{api,server,store} -name '*.so' -delete
	$(WITH_COMPILED) $(BIN)/raftkv --version | grep compiled
	touch $@

# tools/suites.py lists the suites of each level, runs them, and prints a summary table.
RUN_LEVEL = MAKE="$(MAKE)" $(BIN)/python -m tools.suites $@ $(if $(SUITES),--only $(SUITES))
check: venv
	@$(RUN_LEVEL)

test: venv
	@$(RUN_LEVEL)

test-all: venv
	@$(RUN_LEVEL)

PYTEST := $(BIN)/python -m pytest --durations 25 $(if $(REPORTS),--junitxml=$(REPORTS)/$$$$.xml)
# A script exits with 77 when this machine lacks one of its prerequisites. That is a failure only in CI.
OR_SKIP := $(if $(filter true 1,$(CI)),,|| { code=$$?; [ $$code -eq 77 ] || exit $$code; echo skipped >>"$${SKIP_NOTE:-/dev/null}"; })

# Without the operator's crash sweeps, random scenarios and processes, which take minutes.
UNIT := tests/node/raft tests/node/store tests/operator tests/histories tests/test_documentation.py
test-unit: venv
	$(PYTEST) -n 2 --dist worksteal -m 'not slow' $(UNIT)

# These tests run on the compiled modules, as wheels and images ship them. With ONCE=1, test-sources leaves them out.
ON_COMPILED := tests/node/raft/ tests/node/store/ tests/node/server/ tests/node/bench/ tests/node/cli/ tests/node/config/ \
	tests/histories/ tests/chaos/ tests/benchmarks/test_instructions.py
test-sources: venv
	$(if $(ONCE),TESTED_COMPILED="$(ON_COMPILED) tests/simulation/") $(PYTEST) -n 2 --dist loadfile --no-loadscope-reorder

test-rust:
	cargo test --quiet --locked --no-default-features --manifest-path node/native/Cargo.toml
	cargo test --quiet --locked --release --manifest-path tests/support/slowfs/Cargo.toml

# The simulation replaces parts of the server, so only the consensus core is compiled for it.
test-compiled: test-compiled-node test-compiled-core

test-compiled-node: compiled
	TEST_COMPILED=all $(WITH_COMPILED) $(PYTEST) -n 2 --dist loadfile --no-loadscope-reorder $(ON_COMPILED)

test-compiled-core: compiled
	TEST_COMPILED=core PYTHONPATH=$(COMPILED_CORE) $(PYTEST) -n 2 --dist worksteal tests/simulation

package-test: venv
	$(BIN)/python -m tools.check_package

# auditwheel names the oldest system that it runs on.
wheel: venv
	rm -rf build/wheel && mkdir -p build/wheel dist
	@echo "compiling the engine and the turn's modules: some minutes"
	$(BIN)/python -m pip wheel --no-deps --no-build-isolation --wheel-dir build/wheel .
	$(PYTHON) -m venv build/wheel/tools && build/wheel/tools/bin/pip install --quiet auditwheel patchelf
	PATH="$(CURDIR)/build/wheel/tools/bin:$$PATH" auditwheel repair --wheel-dir dist build/wheel/*.whl
	$(BIN)/python -m tools.check_package --wheel "$$(ls -t dist/*.whl | head -1)"

image:
	PUSH="$(PUSH)" PLATFORMS="$(PLATFORMS)" BASE="$(BASE)" packaging/build.sh

lint: venv
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports
	cd client && ../$(BIN)/lint-imports
	$(BIN)/python -m pytest -q tests/test_source_rules.py
	for crate in $(CRATES); do cargo fmt --manifest-path $$crate/Cargo.toml --check || exit 1; done
	cargo clippy --quiet --locked --manifest-path node/native/Cargo.toml --all-targets -- -D warnings

charts: venv
	$(BIN)/python -m pytest -q tests/chart tests/e2e/test_chart.py

docs: venv
	$(BIN)/python -m tools.reference
	$(BIN)/python -m pytest -q tests/test_documentation.py tests/node/adr/test_log_library.py

format: venv
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	for crate in $(CRATES); do cargo fmt --manifest-path $$crate/Cargo.toml; done

# The playground with a sample cluster; Ctrl-C ends both.
up: venv
	$(BIN)/raftkv playground up --sample deploy/samples/three-nodes.yaml

# Whole clusters from seeds: SEEDS=N or A:B, or SOAK_SECONDS=; INTO=FILE adds figures up (of
# other commits or of the same seeds only with MIX=1); GOAL=1000: fail below; REPLAY='...' shows a failure. CORE=compiled: with
# the compiled consensus core.
soak: $(if $(CORE),compiled,venv)
	$(if $(CORE),PYTHONPATH=$(COMPILED_CORE)) $(BIN)/python -m tests.simulation.soak $(if $(SEEDS),--seeds $(SEEDS)) $(if $(SOAK_SECONDS),--seconds $(SOAK_SECONDS)) \
	  $(if $(INTO),--into $(INTO)) $(if $(MIX),--mix) $(if $(GOAL),--goal $(GOAL)) $(if $(REPLAY),--replay '$(REPLAY)')

demo: compiled
	$(WITH_COMPILED) $(BIN)/python -m tests.e2e.demo

# The short scenarios are in `make test`, too. ONLY= chooses by names, as pytest's -k does.
e2e: venv
	LONG=1 AWAY_SECONDS=$(or $(AWAY_SECONDS),600) $(if $(REAL),$(BIN)/python -m tests.kubernetes.whole_cluster --operator) $(BIN)/python -m pytest -q tests/e2e $(if $(ONLY),-k '$(ONLY)') $(if $(JOBS),-n $(JOBS) --dist loadfile)

CLUSTER := $(BIN)/python -m tests.cluster.real_cluster
cluster-images: venv
	$(CLUSTER) images $(OR_SKIP)

cluster: venv
	$(CLUSTER) up $(if $(WORKERS),--workers $(WORKERS))

cluster-down: venv
	$(CLUSTER) down

e2e-cluster: venv
	$(CLUSTER) e2e $(if $(SHORT),--short) $(if $(ONLY),--only '$(ONLY)') $(OR_SKIP)

etcd-e2e: compiled
	$(WITH_COMPILED) $(BIN)/python -m tests.conformance.etcd_e2e.run $(if $(ONLY),--only '$(ONLY)') \
	  $(if $(JOBS),--jobs $(JOBS)) $(if $(STORE),--etcd) $(OR_SKIP)

# The short form is in `make test`.
test-moves: venv
	MOVES=full $(BIN)/python -m pytest -q -s --durations 0 tests/moves

# Against Debian's newest etcd, which is unpacked into .cache. ONLY=N,N,... repeats what was found; exit code 77: there is no etcd.
conformance: venv
	$(BIN)/python -m tests.conformance.etcd.run $(if $(OPERATIONS),--operations $(OPERATIONS)) \
	  $(if $(SEED),--seed $(SEED)) $(if $(ONLY),--only $(ONLY)) $(OR_SKIP)

# Their sources come by name from PyPI and crates.io into .cache/clients. Exit code 77: this machine cannot run them.
clients: venv
	$(BIN)/python -m tests.clients.run $(if $(ONLY),--only $(ONLY)) $(OR_SKIP)

# The playground's API server against a recording of a real one: make conformance-k8s RECORDING=DIR
conformance-k8s: venv
	@if [ -z "$(RECORDING)" ]; then echo "conformance-k8s: skipped, no RECORDING=DIR given"; \
	else $(BIN)/python -m tests.conformance.kubernetes.replay "$(RECORDING)"; fi

ON_KUBERNETES := $(BIN)/python -m tests.kubernetes.whole_cluster

# Kubernetes' programs come from conda-forge into .cache. STORE=etcd: the first part on an etcd, to compare.
kubernetes: venv
	$(if $(STORE),STORE=$(STORE)) $(BIN)/python -m pytest tests/kubernetes
	$(if $(STORE),,$(BIN)/python -m tests.kubernetes.isolated $(BIN)/python -m pytest tests/kubernetes/kubeadm_scenarios.py)
	$(if $(STORE),,$(ON_KUBERNETES) $(BIN)/python -m pytest tests/e2e/test_chart.py)
	$(if $(STORE),,$(ON_KUBERNETES) --operator $(BIN)/python -m pytest tests/e2e)

# Its bounds and seeds: tests/support/adr/crash_table.py.
crash-states: venv
	CRASH_SECONDS=$(CRASH_SECONDS) CRASH_SEED=$(CRASH_SEED) CRASH_STATES=$(CRASH_STATES) CRASH_ONLY="$(CRASH_ONLY)" $(BIN)/python -m tests.support.adr.crash_table

fuzz: venv
	SECONDS_EACH=$(SECONDS_EACH) FUZZ_ONLY="$(FUZZ_ONLY)" $(BIN)/python -m tests.fuzz.run

# Real members under overlapping faults, their clients' histories checked. With PLANT=NAME, 0 means that it was found.
chaos: compiled
	$(WITH_COMPILED) $(BIN)/python -m tests.chaos.run --seconds $(CHAOS_SECONDS) $(if $(CHAOS_SEED),--seed $(CHAOS_SEED)) $(if $(PLANT),--plant $(PLANT))

# Exit code 77: there is no Prometheus for this machine.
alerts: venv
	$(BIN)/python -m tests.alerts.run $(if $(ONLY),--only $(ONLY)) $(OR_SKIP)

# Released versions beside this one, standalone and under the operator. SHORT=1: only the previous release. SEED= repeats a run.
releases: venv
	$(BIN)/python -m tools.releases $(if $(SHORT),--previous)

test-upgrade: compiled releases
	$(if $(SHORT),SHORT=1) $(if $(SEED),SEED=$(SEED)) TEST_COMPILED=all $(WITH_COMPILED) \
	  $(PYTEST) $(if $(SHORT),-n 3,-s) tests/upgrade/standalone_scenarios.py tests/upgrade/operator_scenarios.py

# Power cuts on a real DAX file system. Exit code 77 says that this machine cannot run it, and why.
test-dax: venv
	$(BIN)/python -m compileall -q node/raftkv_node
	$(BIN)/python -m tests.dax.power_cuts --cuts $(CUTS) $(if $(PLANT),--plant $(PLANT)) $(if $(SEED),--seed $(SEED)) $(OR_SKIP)

freeze-release: venv
	PYTHONPATH=client $(BIN)/python -m tests.compat.freeze

bench: compiled
	$(WITH_COMPILED) $(BIN)/python -m benchmarks.compare_with_etcd $(if $(ROWS),--rows $(ROWS)) $(if $(ROUNDS),--rounds $(ROUNDS)) $(if $(SCALE),--scale $(SCALE))

bench-plots: compiled
	$(WITH_COMPILED) $(BIN)/python -m benchmarks.plots $(if $(ROUNDS),--rounds $(ROUNDS))

dashboard-pictures: compiled
	$(WITH_COMPILED) $(BIN)/python -m benchmarks.dashboard_images

bench-operator: compiled
	$(WITH_COMPILED) $(BIN)/python -m benchmarks.operator_cost $(if $(CLUSTERS),--clusters $(CLUSTERS)) $(if $(MEMBERS),--members $(MEMBERS)) \
	  $(if $(REST),--rest $(REST)) $(if $(STARTS),--starts $(STARTS))

bench-engine: venv
	$(BIN)/python -m benchmarks.engine_throughput

# Debian's packages that the tests drive: etcdctl, h2load, QEMU and what a virtual
# machine with persistent memory needs, valgrind to count instructions, a browser, zsh, kubectl where there is none.
PACKAGES := busybox-static chromium debootstrap e2fsprogs etcd-client fuse3 libpython3-dev libssl-dev ndctl nghttp2-client pkg-config python3-dev python3-venv \
  qemu-system-x86 valgrind zsh
packages:
	command -v apt-get >/dev/null || { echo "no apt-get here: install $(PACKAGES) and kubectl by hand"; exit 1; }
	apt-get -qq update
	DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends $(PACKAGES) \
	  $$(command -v kubectl >/dev/null || echo kubernetes-client) >/dev/null

clean:
	[ ! -d build/cluster ] || $(CLUSTER) down
	rm -rf $(VENV) build dist node/native/target

# Regenerates the committed protocol code from node/raftkv_node/pb/*.proto.
protocol: venv
	cd node && ../$(BIN)/python -m grpc_tools.protoc -I . --python_out=. --pyi_out=. --grpc_python_out=. raftkv_node/pb/*.proto
	rm -f node/raftkv_node/pb/{kv,auth}_pb2_grpc.py
	$(BIN)/python -m tools.client_protocol
