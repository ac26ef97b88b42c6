# Everything lives in .venv, .build and core/target; nothing outside this directory is touched.
# `make` alone lists the targets.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory

OPTIMIZED_PYTHON := .build/python/bin/python3.11
PYTHON ?= $(or $(abspath $(wildcard $(OPTIMIZED_PYTHON))),$(shell \
	command -v python3.11 || command -v python3 || echo python3))
VENV := .venv
BIN := $(VENV)/bin
export PIP_DISABLE_PIP_VERSION_CHECK := 1
export HF_HUB_DISABLE_TELEMETRY := 1
# Tests start hundreds of processes. Without cached bytecode, each would recompile its imports.
unexport PYTHONDONTWRITEBYTECODE

# Cargo profile (core/Cargo.toml): `dev` builds fast, `release` runs fast.
CARGO_PROFILE ?= dev
export SETUPTOOLS_RUST_CARGO_PROFILE = $(CARGO_PROFILE)
# A fixed path, because cargo rebuilds pyo3 and the core whenever the path to Python changes.
export PYO3_PYTHON := $(CURDIR)/$(BIN)/python

# Stamp files: a step runs again if its stamp is older than one of its dependencies.
TOOLS_STAMP := $(VENV)/.stamp-tools
CORE_STAMP := $(VENV)/.stamp-core-$(CARGO_PROFILE)
BUILD_STAMP := $(VENV)/.stamp-build
CORE_SOURCES := setup.py $(wildcard core/Cargo.*) $(shell find core/src core/server -type f)

# Same condition as in setup.py.
QUICK_SIGNING = $(shell printf 'cargo 1.89\n%s\n' "$$(cargo --version)" | \
	sort -CV && echo ,quick-signing)

PROTO_SOURCES := $(wildcard proto/tallystick_proto/v1/*.proto)
PROTO_OUT ?= proto

# Without this, cargo warns that it cannot reach the job server of a parallel make.
ALONE := env -u MAKEFLAGS -u MFLAGS

PYTEST_FLAGS ?=
# Test workers: tests/scheduling.py. The thorough suite gets one more, because its tests often wait
# for nodes. A crashed worker aborts the run, which would otherwise hang.
PARALLEL ?= -n 3 --no-loadscope-reorder --max-worker-restart=0
# Directory for JUnit test reports. Empty for no reports.
REPORTS ?=
# `ci` or `extended`: run only this tier of a slow suite (tests/tiers.py). Empty for both.
SET ?=
# Folders or modules for `make test-thorough` and `make test-machines`. Empty for all.
TESTS ?=
# These check the repository's style, documents and public names.
REPOSITORY_TESTS := tests/test_tidy.py tests/test_docs.py tests/project
# Parts of `make test-all` (.ci/parts.py). Empty for all.
PARTS ?=
SUITE_FLAGS = $(if $(SET),--test-set=$(SET)) \
	$(if $(REPORTS),--junitxml=$(REPORTS)/$@$(SET:%=-%).xml) $(PYTEST_FLAGS)
# Modules, folders or areas for `make test-mutants`. Empty for all.
MUTANTS ?=
SEEDS ?= 1
ECONOMY ?=
BENCH ?= --nodes 3 --profile bulk --seconds 20
LOCUST ?=
WHEELS ?= dist
FUZZ_SECONDS ?= 15
# Blocks that the kernel applied from the saved corpus, to check against the specification.
REPLAYED := .build/replayed-blocks
FUZZ ?=

.PHONY: help
help:
	@echo "make build         create .venv, compile the native core, and install the packages"
	@echo "make demo          three nodes settle real usage and survive a kill"
	@echo "make economy       a day of a token economy; ECONOMY='--requests 500 --seconds 30'"
	@echo
	@echo "make test          run the quick tests, in a few minutes"
	@echo "make check         run make lint, make test, and the repository's own rules"
	@echo "make test-ci       run what CI runs, in about half an hour"
	@echo "make test-all      run every check, in parts that resume; PARTS='node real'"
	@echo "make test-real     test the gateway with a real model server and real clients"
	@echo "make test-browser  test the web console in Chromium"
	@echo "make fuzz          run the fuzzers; FUZZ_SECONDS=600 for each, FUZZ='--target frame'"
	@echo "                   tests/README.md lists the other suites."
	@echo
	@echo "make fmt           format Python and Rust"
	@echo "make lint          check formatting, lint and types"
	@echo "make layouts       regenerate code and reference pages from their Python sources"
	@echo "make proto         regenerate the code in proto/tallystick_proto/v1"
	@echo "make docs          build the documentation site in .build/site"
	@echo
	@echo "make bench         run the benchmark; BENCH='--nodes 3 --profile packed --seconds 20'"
	@echo "make locust        load-test three nodes; LOCUST='--users 50 --seconds 30'"
	@echo "make wheel         build a wheel in dist/, to install elsewhere"
	@echo "make clean         remove .venv and build output; .build stays, with its downloads"

# The recipes that install other programs for the tests, with their pinned versions.
include tests/programs.mk

# --- Building -------------------------------------------------------------------------------------

# Follows a step that has failed. Dependencies may not have wheels for a newer Python yet.
OR_NAME_VERSIONS = || { $(BIN)/python -c 'import sys; sys.exit(sys.version_info < (3, 15))' && \
	echo "Tallystick supports Python 3.11 to 3.14, and $(VENV) has $$($(BIN)/python --version)." \
		"Try: make clean && make build PYTHON=/path/to/python3.14" >&2; exit 1; }

# Compiles the core while pip waits for the package index, so the download adds no time.
.PHONY: build
build: $(TOOLS_STAMP)
	@$(MAKE) --silent -j2 $(CORE_STAMP) $(BUILD_STAMP)

$(TOOLS_STAMP): constraints.txt
	@"$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { \
		found=$$("$(PYTHON)" --version 2>/dev/null || echo "not there"); \
		echo "Tallystick needs Python 3.11 to 3.14; '$(PYTHON)' is $$found." \
			"Try: make $(MAKECMDGOALS) PYTHON=/path/to/python3.11" >&2; exit 1; }
	@echo "==> virtual environment ($$("$(PYTHON)" --version))"
	@test -x $(BIN)/python || "$(PYTHON)" -m venv $(VENV)
	@# The pip that comes with Python 3.11 takes a minute longer to choose the packages.
	@$(BIN)/pip install --quiet -c constraints.txt --upgrade pip setuptools setuptools-rust \
		$(OR_NAME_VERSIONS)
	@touch $@

$(CORE_STAMP): $(TOOLS_STAMP) $(CORE_SOURCES)
	@command -v cargo >/dev/null && command -v cc >/dev/null || { \
		echo "The native core needs cargo and a C compiler: https://rustup.rs" >&2; exit 1; }
	@echo "==> native core, profile $(CARGO_PROFILE) (some minutes the first time)"
	@$(ALONE) TALLYSTICK_CORE=yes $(BIN)/python setup.py --quiet build_ext --inplace \
		$(OR_NAME_VERSIONS)
	@rm -f $(VENV)/.stamp-core-* && touch $@

# An editable install, so this step does not depend on the core's build. Bytecode is compiled on
# first import, since only a fifth of the installed code is used. Type checkers cannot run the
# install's import hook, so a .pth file also lists the source folders.
$(BUILD_STAMP): $(TOOLS_STAMP) pyproject.toml setup.py
	@echo "==> Python packages (a minute the first time)"
	@TALLYSTICK_CORE=no PYTHONWARNINGS=ignore $(BIN)/pip install --quiet --no-build-isolation \
		--no-compile -c constraints.txt -e '.[node,cluster,loadtests,gateway,dev]' \
		$(OR_NAME_VERSIONS)
	@$(BIN)/python -c 'import pathlib, sysconfig, tomllib; \
		project = tomllib.loads(pathlib.Path("pyproject.toml").read_text("utf-8")); \
		folders = project["tool"]["setuptools"]["packages"]["find"]["where"]; \
		listing = pathlib.Path(sysconfig.get_path("purelib"), "tallystick-sources.pth"); \
		listing.write_text("".join(f"{pathlib.Path(x).resolve()}\n" for x in folders))'
	@touch $@
	@echo "==> installed: $$($(BIN)/tallystick --version)"

# The wheel runs on the same or a later glibc. auditwheel determines the minimum version.
.PHONY: wheel
wheel: CARGO_PROFILE = release
wheel: $(TOOLS_STAMP)
	@echo "==> wheel (some minutes the first time)"
	@$(BIN)/pip install --quiet -c constraints.txt auditwheel patchelf
	@rm -rf build
	@TALLYSTICK_CORE=yes $(BIN)/pip wheel --quiet --no-deps --no-build-isolation \
		--wheel-dir build/wheel .
	@PATH="$(CURDIR)/$(BIN):$$PATH" auditwheel repair --wheel-dir "$(WHEELS)" build/wheel/*.whl \
		2>build/auditwheel.log || { cat build/auditwheel.log >&2; exit 1; }
	@ls "$(WHEELS)"/tallystick-*.whl

# Adds the SDK's pure wheel, the source archive and checksums to the wheels in WHEELS.
.PHONY: release
release: $(TOOLS_STAMP)
	@ls "$(WHEELS)"/tallystick-*-manylinux*.whl >/dev/null || { \
		echo "First run: make wheel" >&2; exit 1; }
	@rm -rf build
	@TALLYSTICK_CORE=no $(BIN)/python -c 'import sys; from setuptools import build_meta; \
		folder = sys.argv[1]; build_meta.build_sdist(folder); build_meta.build_wheel(folder)' \
		"$(WHEELS)" >/dev/null
	@cd "$(WHEELS)" && sha256sum tallystick-* | tee SHA256SUMS

# Keeps .build, which has downloaded programs, test results and what the fuzzers have found.
.PHONY: clean
clean:
	@rm -rf $(VENV) core/target core/python/tallystick_core/*.so build dist ./*.egg-info \
		.mypy_cache .pytest_cache .ruff_cache .hypothesis
	@find ledger client node cli apps cluster loadtests proto tests core \
		-name __pycache__ -type d -prune -exec rm -rf {} +

# --- Demos ----------------------------------------------------------------------------------------

.PHONY: demo
demo: build
	@$(BIN)/tallystick demo

.PHONY: economy
economy: build
	@$(BIN)/tallystick demo economy $(ECONOMY)

# --- Tiers of tests -------------------------------------------------------------------------------

.PHONY: test
test: build
	@$(BIN)/pytest $(PARALLEL) $(if $(REPORTS),--junitxml=$(REPORTS)/test.xml) $(PYTEST_FLAGS)

.PHONY: check
check: lint test
	@$(MAKE) test-thorough SET=ci PARALLEL= TESTS='$(REPOSITORY_TESTS)'

.PHONY: test-ci
test-ci:
	@.ci/run --no-install

.PHONY: test-all
test-all:
	@"$(PYTHON)" .ci/parts.py $(PARTS)

.PHONY: test-extended
test-extended: test-all

# Imports the tests of all tiers and suites, and runs none.
.PHONY: collect-tests
collect-tests: $(VENV)/.stamp-browser
	@$(BIN)/pytest --collect-only -q -m '' | grep -v '^tests/.*::'

# --- Test suites, which tests/README.md describes -------------------------------------------------

.PHONY: test-thorough
test-thorough: build
	@$(BIN)/pytest $(if $(PARALLEL),$(PARALLEL) -n 4) -m thorough $(TESTS) $(SUITE_FLAGS)

# Runs the Rust tests, then checks the blocks from the saved corpus against the specification.
.PHONY: test-core
test-core: build
	@mkdir -p .build && rm -f $(REPLAYED)
	@cd core && TALLYSTICK_BLOCKS="$(CURDIR)/$(REPLAYED)" cargo test --quiet --no-default-features
	@$(BIN)/python -m tests.fuzz.compare $(REPLAYED)

# The data that each release has stored: tests/stored/README.md.
.PHONY: test-stored
test-stored: build
	@$(BIN)/pytest -m '' tests/stored $(SUITE_FLAGS)

# Installs into empty environments: from a git URL, from a release's files, alongside LiteLLM, at
# the lower bounds of the dependencies, and on conda-forge's newest Python.
.PHONY: test-install
test-install: build
	@$(BIN)/pytest $(if $(PARALLEL),$(PARALLEL) -n 2) -m install tests/project \
		$(SUITE_FLAGS)

# A rolling upgrade from the last release, which is built from the git history.
.PHONY: test-upgrade
test-upgrade: build
	@$(BIN)/pytest -m install tests/released $(SUITE_FLAGS)

# Three years of a ledger and a hub for each of SEEDS. The thorough tests have a short version.
.PHONY: test-ageing
test-ageing: build
	@for seed in $(SEEDS); do $(BIN)/python -m tests.ageing --seed $$seed; done

# Fails if the quick tests miss a generated fault in a module of tests/mutation/modules.toml.
.PHONY: test-mutants
test-mutants: build
	@$(BIN)/python -m tests.mutation $(MUTANTS)

# Disk failures under a running node, injected with libfiu.
.PHONY: test-faults
test-faults: build
	@command -v fiu-run >/dev/null || { \
		echo "These tests need libfiu: apt-get install fiu-utils libfiu0" >&2; exit 1; }
	@$(BIN)/pytest $(if $(PARALLEL),$(PARALLEL) -n 2) -m faults tests/faults $(SUITE_FLAGS)

# Tests the gateway with llama-server, Ollama and client libraries. The first run downloads them.
.PHONY: test-real
test-real: build $(REAL_PROGRAMS) $(VENV)/.stamp-browser
	@LLAMA_SERVER="$(abspath $(LLAMA_SERVER))" $(BIN)/pytest -m real tests/real $(SUITE_FLAGS)

# The real Codex, Claude Code and Qwen Code, in a network namespace with only loopback.
# AGENTS=latest selects their newest versions.
.PHONY: test-agents
test-agents: build
	$(INSTALL_AGENTS)
	@unshare --map-root-user --net sh -c 'ip link set lo up && exec "$$@"' - \
		$(BIN)/pytest -m agents tests/agents $(SUITE_FLAGS)

# The console in a real browser. Playwright drives the system's Chromium, and downloads none.
.PHONY: test-browser
test-browser: $(VENV)/.stamp-browser $(IDENTITY)
	@$(BIN)/pytest -m browser tests/browser $(SUITE_FLAGS)

# Deployment, object storage and monitoring, with the real programs. Needs root, for network
# namespaces and small file systems.
.PHONY: test-operations
test-operations: build $(OPERATIONS_PROGRAMS)
	$(call require_programs,ip nft bwrap caddy curl prometheus promtool prometheus-alertmanager \
		systemd-analyze)
	@PATH="$$PATH:$(CURDIR)/$(OPERATIONS)/bin" $(BIN)/pytest -m operations tests/operations \
		$(SUITE_FLAGS)

# Builds the image, and runs the Compose file and the Kubernetes pods. Needs root, and no registry.
# Buildah leaves its storage mounted, so it gets a mount namespace.
.PHONY: test-containers
test-containers: build $(CONTAINERS)/.stamp-debian $(CONTAINERS)/.stamp-podman \
		$(CONTAINERS)/kubernetes/bin/kubectl $(CONTAINERS)/compose/bin/docker-compose \
		$(CONTAINERS)/kubelet/bin/kubelet
	$(call require_programs,caddy prometheus qemu-system-x86_64 mmdebstrap cpio)
	@echo "==> image"
	@unshare --mount $(BIN)/python -m tests.containers.image
	@PATH="$(CURDIR)/$(CONTAINERS)/kubernetes/bin:$$PATH" unshare --mount \
		$(BIN)/pytest -m containers tests/containers $(SUITE_FLAGS)

# Power cuts, the systemd units and ARM, on machines that QEMU emulates. Needs root.
.PHONY: test-machines
test-machines: build $(OPERATIONS)/bin/weed $(MACHINES)/rust/bin/cargo
	$(call require_programs,ip nft qemu-system-x86_64 mmdebstrap cpio)
	@PATH="$$PATH:$(CURDIR)/$(OPERATIONS)/bin" $(BIN)/pytest -m machines -rP \
		$(or $(TESTS),tests/machines) $(SUITE_FLAGS)

# Tests against other projects' data, which is not in the repository: tests/external/README.md.
.PHONY: test-external
test-external: build
	@test -d "$${EXTERNAL_DATA:-}" || { \
		echo "Set EXTERNAL_DATA to the folder with the data: tests/external/README.md" >&2; exit 1; }
	@$(BIN)/pytest tests/external $(SUITE_FLAGS)

# See tests/fuzz/README.md.
.PHONY: fuzz
fuzz: build
	$(INSTALL_ATHERIS)
	@$(BIN)/python -m tests.fuzz.run --seconds $(FUZZ_SECONDS) $(FUZZ)

# Uses the same inputs on every run, so results depend only on the code. Skips the Python targets,
# which need atheris; `make test` replays their saved inputs.
.PHONY: fuzz-again
fuzz-again:
	@$(MAKE) fuzz FUZZ_SECONDS=45 FUZZ='--native --seed 1 --inputs 15000 --jobs 2'

# --- Style, generated files and the manual --------------------------------------------------------

.PHONY: fmt
fmt: build
	@$(BIN)/ruff format --quiet
	@$(BIN)/ruff check --quiet --fix
	@cd core && cargo fmt --all

.PHONY: lint
lint: build
	@$(MAKE) --silent -j2 lint-python lint-rust

.PHONY: lint-python
lint-python:
	@$(BIN)/ruff format --check --quiet
	@$(BIN)/ruff check --quiet
	@$(BIN)/mypy

.PHONY: lint-rust
lint-rust:
	@cd core && cargo fmt --all --check
	@cd core && $(ALONE) cargo clippy --quiet --all-targets --no-default-features -- -D warnings
	@cd core && $(ALONE) cargo clippy --quiet --workspace --features python$(QUICK_SIGNING) \
		-- -D warnings

# Generates the Rust code and docs for record kinds, state rows and codes from Python.
.PHONY: layouts
layouts: $(BUILD_STAMP)
	@$(BIN)/python core/generate_layouts.py
	@$(BIN)/python docs/generate.py
	@$(BIN)/python client/generate.py

.PHONY: proto
proto: $(TOOLS_STAMP)
	@$(BIN)/python -c 'import grpc_tools' 2>/dev/null || \
		$(BIN)/pip install --quiet -c constraints.txt grpcio-tools
	@$(BIN)/python -m grpc_tools.protoc -Iproto --python_out=$(PROTO_OUT) \
		--pyi_out=$(PROTO_OUT) $(PROTO_SOURCES)
	@$(BIN)/python -m grpc_tools.protoc -Iproto --grpc_python_out=$(PROTO_OUT) \
		$(filter-out %/peer.proto,$(PROTO_SOURCES))
	@$(BIN)/python proto/lower_versions.py $(PROTO_OUT)

# The documentation site, in .build/site. A broken link fails the build.
.PHONY: docs
docs: build
	@test -x $(BIN)/mkdocs || \
		$(BIN)/pip install --quiet -c constraints.txt mkdocs-material mkdocstrings-python
	@mkdir -p .build/docs
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --config-file docs/mkdocs.yml

# Every page in .build/screenshots, and the README's picture.
.PHONY: screenshots
screenshots: $(VENV)/.stamp-browser $(IDENTITY)
	@$(BIN)/python -m tests.browser.screenshots .build/screenshots docs/console.png

# Pins the newest versions that pyproject.toml allows.
.PHONY: constraints
constraints: build
	@TALLYSTICK_CORE=no $(BIN)/pip install --quiet --upgrade --upgrade-strategy eager \
		--no-build-isolation -e '.[node,cluster,loadtests,gateway,dev,docs]' setuptools
	@{ sed -n '/^#/p' constraints.txt; \
		$(BIN)/pip list --format=freeze | grep -vE '^(pip|tallystick)'; } > constraints.new
	@mv constraints.new constraints.txt

# --- Measurements ---------------------------------------------------------------------------------

.PHONY: bench
bench:  # measures what a wheel would install
	@$(MAKE) build CARGO_PROFILE=release
	@$(BIN)/tallystick bench $(BENCH)

.PHONY: locust
locust: build
	@LOCUST_HTML="$${LOCUST_HTML:-.build/locust.html}" \
		$(BIN)/python -m tallystick_loadtests.swarm run $(LOCUST)

# Prints the headline table of docs/benchmarks.md. Run it on an idle machine. loadtests/README.md
# says how to install etcd and PostgreSQL.
.PHONY: headline
headline:
	@$(MAKE) build CARGO_PROFILE=release
	@$(BIN)/python -m tests.loadtests.measure_headline

# Repeats the long run of docs/benchmarks.md, and redraws its plot. It needs an idle machine for
# 80 minutes, and 25 GB of free disk.
.PHONY: plot
plot:
	@$(MAKE) build CARGO_PROFILE=release
	@rm -rf .build/long-run
	@$(BIN)/python -m tests.cluster.measure_long_run .build/long-run --minutes 75 --rate 1500
	@cp .build/long-run/long-run.svg docs/long-run.svg
