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
# Folders or modules for `make test-thorough`. Empty for all.
TESTS ?=
# These check the repository's style, documents and public names.
REPOSITORY_TESTS := tests/test_tidy.py tests/test_docs.py tests/project \
	tests/released/test_public_api.py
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
# Install directory of `make test-real`.
REAL := .build/real
# The OpenID Connect provider of `make test-real` and `make test-browser`.
IDENTITY := .build/identity/provider.mjs
# Programs from conda-forge for `make test-operations`.
OPERATIONS := .build/operations
# Programs, stand-in base images and packages for `make test-containers`.
CONTAINERS := .build/containers
# Python for Windows and the SDK's dependencies, which `make test-operations` runs under Wine.
WINDOWS := .build/windows
WINE := .build/wine
# ClickHouse's engine, with which these tests query an export.
CHDB := .build/chdb
LLAMA_SERVER ?= $(or $(shell command -v llama-server),$(REAL)/llama/bin/llama-server)
EXTENDED_PROGRAMS := $(REAL)/node/vercel.mjs $(REAL)/schemathesis/.stamp $(REAL)/openapi/.stamp \
	$(REAL)/jupyter/.stamp $(REAL)/grpcurl/bin/grpcurl $(REAL)/keycloak/.stamp
REAL_PROGRAMS := $(LLAMA_SERVER) $(REAL)/ollama/bin/ollama $(REAL)/chat.gguf $(REAL)/embed.gguf \
	$(IDENTITY) $(if $(filter ci,$(SET)),,$(EXTENDED_PROGRAMS))
OPERATIONS_PROGRAMS := $(OPERATIONS)/bin/weed $(CHDB)/.stamp $(WINDOWS)/.stamp $(WINE)/.stamp

.PHONY: help
help:
	@echo "make build   the virtual environment, the native core, the packages"
	@echo "make economy a day of a token economy; ECONOMY='--requests 500 --seconds 30'"
	@echo "make demo    three nodes settle real usage and survive a kill"
	@echo "make test    the tests to run while working: minutes"
	@echo "make test-all   all checks, in parts that resume; PARTS='node real'"
	@echo "make test-real  the gateway with a real model server and real clients"
	@echo "make test-browser  the web console in Chromium"
	@echo "make check   format, lint, types, make test, and the repository's own rules"
	@echo "make lint    the first three of these"
	@echo "make bench   the benchmark; BENCH='--nodes 3 --profile packed --seconds 20'"
	@echo "make proto   the generated code of proto/tallystick_proto/v1"
	@echo "make layouts what Rust and the documents say of record kinds and state rows"
	@echo "make docs    the documentation site, in .build/site"
	@echo "make fmt     format everything, Python and Rust"
	@echo "make locust  locust users load three nodes; LOCUST='--users 50 --seconds 30'"
	@echo "make fuzz    the fuzzers; FUZZ_SECONDS=600 for each, FUZZ='--target frame'"
	@echo "make wheel   one file to install elsewhere, in dist/"
	@echo "make clean   remove all that these made"

# conda-forge builds Python with profile-guided optimization, which pyenv does not. The tests then
# take a quarter less processor time. Virtual environments that are created afterwards use it.
.PHONY: optimized-python
optimized-python: $(OPTIMIZED_PYTHON)

$(OPTIMIZED_PYTHON):
	@command -v micromamba >/dev/null || { \
		echo "This needs micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> Python from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/.build/python" --override-channels \
		--channel conda-forge python=3.11.17

# Compiles the core while pip waits for the package index, so the download adds no time.
.PHONY: build
build: $(TOOLS_STAMP)
	@$(MAKE) --silent -j2 $(CORE_STAMP) $(BUILD_STAMP)

$(TOOLS_STAMP): constraints.txt
	@"$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { \
		found=$$("$(PYTHON)" --version 2>/dev/null || echo "not there"); \
		echo "Tallystick needs Python 3.11 or later; '$(PYTHON)' is $$found." \
			"Try: make $(MAKECMDGOALS) PYTHON=/path/to/python3.11" >&2; exit 1; }
	@echo "==> virtual environment ($$("$(PYTHON)" --version))"
	@test -x $(BIN)/python || "$(PYTHON)" -m venv $(VENV)
	@# The pip that comes with Python 3.11 takes a minute longer to choose the packages.
	@$(BIN)/pip install --quiet -c constraints.txt --upgrade pip setuptools setuptools-rust
	@touch $@

$(CORE_STAMP): $(TOOLS_STAMP) $(CORE_SOURCES)
	@command -v cargo >/dev/null && command -v cc >/dev/null || { \
		echo "The native core needs cargo and a C compiler: https://rustup.rs" >&2; exit 1; }
	@echo "==> native core, profile $(CARGO_PROFILE) (some minutes the first time)"
	@$(ALONE) TALLYSTICK_CORE=yes $(BIN)/python setup.py --quiet build_ext --inplace
	@rm -f $(VENV)/.stamp-core-* && touch $@

# An editable install, so this step does not depend on the core's build. Bytecode is compiled on
# first import, since only a fifth of the installed code is used. Type checkers cannot run the
# install's import hook, so a .pth file also lists the source folders.
$(BUILD_STAMP): $(TOOLS_STAMP) pyproject.toml setup.py
	@echo "==> Python packages (a minute the first time)"
	@TALLYSTICK_CORE=no PYTHONWARNINGS=ignore $(BIN)/pip install --quiet --no-build-isolation \
		--no-compile -c constraints.txt -e '.[node,cluster,loadtests,gateway,dev]'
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

.PHONY: demo
demo: build
	@$(BIN)/tallystick demo

.PHONY: economy
economy: build
	@$(BIN)/tallystick demo economy $(ECONOMY)

.PHONY: test
test: build
	@$(BIN)/pytest $(PARALLEL) $(if $(REPORTS),--junitxml=$(REPORTS)/test.xml) $(PYTEST_FLAGS)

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

# Downloads the programs and models of `make test-real`, while other steps compute.
.PHONY: test-programs
test-programs: $(REAL_PROGRAMS)

.PHONY: test-thorough
test-thorough: build
	@$(BIN)/pytest $(if $(PARALLEL),$(PARALLEL) -n 4) -m thorough $(TESTS) $(SUITE_FLAGS)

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

# The last release's own tests of the public API, from the git history, against today's code.
.PHONY: test-last-release
test-last-release: build
	@$(BIN)/python -m tests.released.own_tests $(PARALLEL) $(PYTEST_FLAGS)

# The data that each release has stored: tests/stored/README.md.
.PHONY: test-stored
test-stored: build
	@$(BIN)/pytest -m '' tests/stored $(SUITE_FLAGS)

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

# Deployment, object storage and monitoring, with the real programs. Needs root, for network
# namespaces and small file systems.
.PHONY: test-operations
test-operations: build $(OPERATIONS_PROGRAMS)
	@for program in ip nft bwrap caddy curl prometheus promtool prometheus-alertmanager \
		systemd-analyze; do command -v $$program >/dev/null || { \
			echo "These tests need $$program. Run .ci/install-packages --all" >&2; exit 1; }; done
	@PATH="$$PATH:$(CURDIR)/$(OPERATIONS)/bin" $(BIN)/pytest -m operations tests/operations \
		$(SUITE_FLAGS)

$(OPERATIONS)/bin/weed:
	@command -v micromamba >/dev/null || { \
		echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> SeaweedFS, Docker Compose and actionlint from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(OPERATIONS)" --override-channels \
		--channel conda-forge seaweedfs=4.18 docker-compose=5.5.1 actionlint=1.7.12

# Builds the image, and runs the Compose file and the Kubernetes pods. Needs root, and no registry.
# Buildah leaves its storage mounted, so it gets a mount namespace.
.PHONY: test-containers
test-containers: build $(CONTAINERS)/.stamp-debian $(CONTAINERS)/.stamp-podman \
		$(CONTAINERS)/kubernetes/bin/kubectl $(CONTAINERS)/compose/bin/docker-compose
	@for program in caddy prometheus; do command -v $$program >/dev/null || { \
		echo "These tests need $$program. Run .ci/install-packages --all" >&2; exit 1; }; done
	@echo "==> image"
	@unshare --mount $(BIN)/python -m tests.containers.image
	@PATH="$(CURDIR)/$(CONTAINERS)/kubernetes/bin:$$PATH" unshare --mount \
		$(BIN)/pytest -m containers tests/containers $(SUITE_FLAGS)

$(CONTAINERS)/.stamp-debian:
	@for program in buildah debootstrap ip nft bwrap; do \
		command -v $$program >/dev/null || { \
			echo "These tests need $$program. Run .ci/install-packages" >&2; exit 1; }; done
	@echo "==> Debian, as a stand-in for the base images"
	@rm -rf --one-file-system $(@D)/debian && mkdir -p $(@D)
	@unshare --mount debootstrap --variant=minbase \
		--include=python3-venv,python-is-python3,ca-certificates,netbase,tzdata \
		bookworm $(@D)/debian >$(@D)/debian.log || { tail $(@D)/debian.log >&2; exit 1; }
	@touch $@

$(CONTAINERS)/.stamp-podman: | $(CONTAINERS)/.stamp-debian
	@echo "==> Podman and Docker's client from Debian 13"
	@rm -rf --one-file-system $(@D)/podman
	@unshare --mount debootstrap --variant=minbase \
		--include=podman,crun,netavark,aardvark-dns,nftables,catatonit,docker-cli,curl,openssl \
		trixie $(@D)/podman >$(@D)/podman.log || { tail $(@D)/podman.log >&2; exit 1; }
	@touch $@

$(CONTAINERS)/compose/bin/docker-compose:
	@command -v micromamba >/dev/null || { \
		echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> Docker Compose from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(CONTAINERS)/compose" \
		--override-channels --channel conda-forge docker-compose=5.5.1

$(CONTAINERS)/kubernetes/bin/kubectl:
	@command -v micromamba >/dev/null || { \
		echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> Kubernetes and etcd from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(CONTAINERS)/kubernetes" \
		--override-channels --channel conda-forge \
		kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16

# Debian 12's Wine lacks a library that extensions written in Rust need.
$(WINE)/.stamp:
	@command -v debootstrap >/dev/null || { \
		echo "These tests need debootstrap. Run .ci/install-packages" >&2; exit 1; }
	@echo "==> Wine from Debian 13"
	@rm -rf --one-file-system $(@D)/debian && mkdir -p $(@D)
	@unshare --mount debootstrap --variant=minbase --include=wine,wine64 \
		trixie $(@D)/debian >$(@D)/debian.log || { tail $(@D)/debian.log >&2; exit 1; }
	@touch $@

# On Linux, micromamba puts pip into the folder where Python for Linux would look.
$(WINDOWS)/.stamp: pyproject.toml constraints.txt | build
	@echo "==> Python for Windows from conda-forge, and wheels for it"
	@rm -rf $(@D)
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(@D)/python" --platform win-64 \
		--override-channels --channel conda-forge python=3.11 pip
	@cp -r $(@D)/python/lib/python3.11/site-packages $(@D)/python/Lib/ && rm -r $(@D)/python/lib
	@$(BIN)/python -c 'import tomllib; settings = tomllib.load(open("pyproject.toml", "rb")); \
		print(*settings["project"]["dependencies"], *settings["build-system"]["requires"], \
		"colorama", sep="\n")' >$(@D)/requirements.txt
	@$(BIN)/pip download --quiet --only-binary=:all: --platform win_amd64 --python-version 3.11 \
		-c constraints.txt -r $(@D)/requirements.txt --dest $(@D)/wheels
	@touch $@

$(CHDB)/.stamp:
	@echo "==> chdb"
	@"$(PYTHON)" -m venv $(@D)
	@$(@D)/bin/pip install --quiet --no-compile chdb==4.6.0
	@touch $@

# The console in a real browser. Playwright drives the system's Chromium, and downloads none.
.PHONY: test-browser
test-browser: $(VENV)/.stamp-browser $(IDENTITY)
	@$(BIN)/pytest -m browser tests/browser $(SUITE_FLAGS)

# Every page in .build/screenshots, and the README's picture.
.PHONY: screenshots
screenshots: $(VENV)/.stamp-browser $(IDENTITY)
	@$(BIN)/python -m tests.browser.screenshots .build/screenshots docs/console.png

$(VENV)/.stamp-browser: tests/browser/requirements.txt | build
	@command -v chromium >/dev/null || { \
		echo "This needs Chromium: apt-get install chromium fonts-noto-cjk" >&2; exit 1; }
	@$(BIN)/pip install --quiet -c constraints.txt -r $<
	@touch $@

# Tests against other projects' data, which is not in the repository: tests/external/README.md.
.PHONY: test-external
test-external: build
	@test -d "$${EXTERNAL_DATA:-}" || { \
		echo "Set EXTERNAL_DATA to the folder with the data: tests/external/README.md" >&2; exit 1; }
	@$(BIN)/pytest tests/external $(SUITE_FLAGS)

# Tests the gateway with llama-server, Ollama and client libraries. The first run downloads them.
.PHONY: test-real
test-real: build $(REAL_PROGRAMS) $(VENV)/.stamp-browser
	@LLAMA_SERVER="$(abspath $(LLAMA_SERVER))" $(BIN)/pytest -m real tests/real $(SUITE_FLAGS)

# The real Codex, Claude Code and Qwen Code, in a network namespace with only loopback.
# AGENTS=latest selects their newest versions.
.PHONY: test-agents
test-agents: build
	@npm install --prefix .build/agents --loglevel=error --no-audit --no-fund \
		@openai/codex@$(or $(AGENTS),0.177.4) @anthropic-ai/claude-code@$(or $(AGENTS),2.1.358) \
		@qwen-code/qwen-code@$(or $(AGENTS),0.24.4)
	@unshare --map-root-user --net sh -c 'ip link set lo up && exec "$$@"' - \
		$(BIN)/pytest -m agents tests/agents $(SUITE_FLAGS)

$(REAL)/llama/bin/llama-server:
	@command -v micromamba >/dev/null || { \
		echo "These tests need llama-server. Put it on PATH, set LLAMA_SERVER to its path, or" \
			"install micromamba (https://mamba.readthedocs.io), which downloads it." >&2; exit 1; }
	@echo "==> llama.cpp from conda-forge (1 GB)"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(REAL)/llama" \
		--override-channels --channel conda-forge 'llama.cpp=9222=cpu*'

$(REAL)/ollama/bin/ollama:
	@command -v micromamba >/dev/null || { \
		echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> Ollama from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(REAL)/ollama" --override-channels \
		--channel conda-forge 'ollama=0.24.0=cpu*'

$(REAL)/grpcurl/bin/grpcurl:
	@command -v micromamba >/dev/null || { \
		echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
	@echo "==> grpcurl from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(REAL)/grpcurl" --override-channels \
		--channel conda-forge grpcurl=1.9.3

$(REAL)/keycloak/.stamp:
	@command -v mvn >/dev/null || { \
		echo "These tests need Maven. Run .ci/install-packages --all" >&2; exit 1; }
	@echo "==> Keycloak from Maven Central, and Java from conda-forge"
	@rm -rf $(@D) && mkdir -p $(@D)/server
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(@D)/java" --override-channels \
		--channel conda-forge openjdk=25
	@mvn --quiet --batch-mode dependency:copy -DoutputDirectory=$(@D) \
		-Dartifact=org.keycloak:keycloak-quarkus-dist:26.7.3:tar.gz
	@tar -xf $(@D)/*.tar.gz -C $(@D)/server --strip-components=1 && rm $(@D)/*.tar.gz
	@touch $@

# A separate environment: LangChain installs a pytest plugin, and packages that uvicorn would use.
$(REAL)/venv/.stamp: tests/real/requirements.txt constraints.txt
	@echo "==> LangChain and the model converter's libraries"
	@"$(PYTHON)" -m venv $(@D)
	@$(@D)/bin/pip install --quiet -c constraints.txt --upgrade pip
	@$(@D)/bin/pip install --quiet --no-compile -c constraints.txt -r $<
	@touch $@

$(REAL)/schemathesis/.stamp:
	@echo "==> schemathesis"
	@"$(PYTHON)" -m venv $(@D)
	@$(@D)/bin/pip install --quiet --no-compile schemathesis==4.32.5
	@touch $@

$(REAL)/openapi/.stamp:
	@echo "==> openapi-python-client"
	@"$(PYTHON)" -m venv $(@D)
	@$(@D)/bin/pip install --quiet --no-compile openapi-python-client==0.29.1
	@touch $@

$(REAL)/jupyter/.stamp:
	@echo "==> ipykernel"
	@"$(PYTHON)" -m venv $(@D)
	@$(@D)/bin/pip install --quiet --no-compile ipykernel==7.4.0
	@touch $@

$(REAL)/%.gguf: tests/real/convert.py | $(REAL)/venv/.stamp
	@echo "==> downloading and converting the $* model"
	@$(REAL)/venv/bin/python -m tests.real.convert $* $@

# Node looks for packages beside the script, so the script is copied there.
$(REAL)/node/vercel.mjs: $(addprefix tests/real/clients/,vercel.mjs grpc.mjs package.json \
	package-lock.json)
$(IDENTITY): $(addprefix tests/real/identity/,provider.mjs package.json package-lock.json)
$(REAL)/node/vercel.mjs $(IDENTITY):
	@command -v npm >/dev/null || { \
		echo "These tests need Node.js 18 or later: apt-get install nodejs npm" >&2; exit 1; }
	@echo "==> npm packages for $(@F)"
	@mkdir -p $(@D) && cp $^ $(@D)
	@cd $(@D) && npm ci --loglevel=error --ignore-scripts --no-audit --no-fund

# Runs the Rust tests, then checks the blocks from the saved corpus against the specification.
.PHONY: test-core
test-core: build
	@mkdir -p .build && rm -f $(REPLAYED)
	@cd core && TALLYSTICK_BLOCKS="$(CURDIR)/$(REPLAYED)" cargo test --quiet --no-default-features
	@$(BIN)/python -m tests.fuzz.compare $(REPLAYED)

# Only compiles for `test-upgrade`, while other tests wait.
.PHONY: compile-release
compile-release:
	@$(BIN)/python -c 'from tests.released import programs; programs.build_last()'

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

.PHONY: check
check: lint test
	@$(MAKE) test-thorough SET=ci PARALLEL= TESTS='$(REPOSITORY_TESTS)'

.PHONY: bench
bench:  # measures what a wheel would install
	@$(MAKE) build CARGO_PROFILE=release
	@$(BIN)/tallystick bench $(BENCH)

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

.PHONY: locust
locust: build
	@LOCUST_HTML="$${LOCUST_HTML:-.build/locust.html}" \
		$(BIN)/python -m tallystick_loadtests.swarm run $(LOCUST)

# Only this target needs atheris, which not every machine can install. See tests/fuzz/README.md.
.PHONY: fuzz
fuzz: build
	@$(if $(findstring --native,$(FUZZ)),true,$(BIN)/python -c 'import atheris' 2>/dev/null || \
		$(BIN)/pip install --quiet 'atheris>=3,<4' || { \
		echo "atheris cannot be installed; without it: make fuzz FUZZ=--native" >&2; exit 1; })
	@$(BIN)/python -m tests.fuzz.run --seconds $(FUZZ_SECONDS) $(FUZZ)

# Uses the same inputs on every run, so results depend only on the code. Skips the Python targets,
# which need atheris; `make test` replays their saved inputs.
.PHONY: fuzz-again
fuzz-again:
	@$(MAKE) fuzz FUZZ_SECONDS=45 FUZZ='--native --seed 1 --inputs 15000 --jobs 2'

.PHONY: proto
proto: $(TOOLS_STAMP)
	@$(BIN)/python -c 'import grpc_tools' 2>/dev/null || \
		$(BIN)/pip install --quiet -c constraints.txt grpcio-tools
	@$(BIN)/python -m grpc_tools.protoc -Iproto --python_out=$(PROTO_OUT) \
		--pyi_out=$(PROTO_OUT) --grpc_python_out=$(PROTO_OUT) $(PROTO_SOURCES)
	@$(BIN)/python proto/lower_versions.py $(PROTO_OUT)

# Generates the Rust code and docs for record kinds, state rows and codes from Python.
.PHONY: layouts
layouts: $(BUILD_STAMP)
	@$(BIN)/python core/generate_layouts.py
	@$(BIN)/python docs/generate.py
	@$(BIN)/python client/generate.py

# The documentation site, in .build/site. A broken link fails the build.
.PHONY: docs
docs: build
	@test -x $(BIN)/mkdocs || \
		$(BIN)/pip install --quiet -c constraints.txt mkdocs-material mkdocstrings-python
	@mkdir -p .build/docs
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build --config-file docs/mkdocs.yml

.PHONY: fmt
fmt: build
	@$(BIN)/ruff format --quiet
	@$(BIN)/ruff check --quiet --fix
	@cd core && cargo fmt --all

# Pins the newest versions that pyproject.toml allows.
.PHONY: constraints
constraints: build
	@TALLYSTICK_CORE=no $(BIN)/pip install --quiet --upgrade --upgrade-strategy eager \
		--no-build-isolation -e '.[node,cluster,loadtests,gateway,dev,docs]' setuptools
	@{ sed -n '/^#/p' constraints.txt; \
		$(BIN)/pip list --format=freeze | grep -vE '^(pip|tallystick)'; } > constraints.new
	@mv constraints.new constraints.txt

.PHONY: clean
clean:
	@rm -rf $(VENV) core/target core/python/tallystick_core/*.so build dist ./*.egg-info \
		.mypy_cache .pytest_cache .ruff_cache .hypothesis
	@find ledger client node cli apps cluster loadtests proto tests core \
		-name __pycache__ -type d -prune -exec rm -rf {} +
