# Installs the other programs that the tests run, mostly into .build, and pins their versions.
# The Makefile includes this file, so paths start at the repository's root. Each suite's target
# depends on the programs that it needs. Debian packages are in .ci/install-packages.

# Install directory of `make test-real`.
REAL := .build/real
# The OpenID Connect provider of `make test-real` and `make test-browser`.
IDENTITY := .build/identity/provider.mjs
# Programs from conda-forge for `make test-operations`.
OPERATIONS := .build/operations
# Programs, stand-in base images and packages for `make test-containers`.
CONTAINERS := .build/containers
# Debian's files for the emulated machines, and a Rust that compiles for ARM.
MACHINES := .build/machines
# Python for Windows and the SDK's dependencies, which `make test-operations` runs under Wine.
WINDOWS := .build/windows
WINE := .build/wine
# ClickHouse's engine, with which these tests query an export.
CHDB := .build/chdb
LLAMA_SERVER ?= $(or $(shell command -v llama-server),$(REAL)/llama/bin/llama-server)
EXTENDED_PROGRAMS := $(REAL)/node/vercel.mjs $(REAL)/schemathesis/.stamp $(REAL)/openapi/.stamp \
	$(REAL)/jupyter/.stamp $(REAL)/grpcurl/bin/grpcurl $(REAL)/keycloak/.stamp \
	$(REAL)/ollama/bin/ollama
REAL_PROGRAMS := $(LLAMA_SERVER) $(REAL)/chat.gguf $(REAL)/embed.gguf $(IDENTITY) \
	$(if $(filter ci,$(SET)),,$(EXTENDED_PROGRAMS))
OPERATIONS_PROGRAMS := $(OPERATIONS)/bin/weed $(CHDB)/.stamp $(WINDOWS)/.stamp $(WINE)/.stamp

# Lines for recipes. Each stops with advice if a program is missing.
REQUIRE_MICROMAMBA = @command -v micromamba >/dev/null || { \
	echo "These tests need micromamba (https://mamba.readthedocs.io)." >&2; exit 1; }
require_programs = @for program in $(1); do command -v $$program >/dev/null || { \
	echo "These tests need $$program. Run .ci/install-packages --all" >&2; exit 1; }; done

# --- Steps that CI runs ahead of the tests --------------------------------------------------------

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

# Downloads the programs and models of `make test-real`, while other steps compute.
.PHONY: test-programs
test-programs: $(REAL_PROGRAMS)

# Only compiles for `test-upgrade`, while other steps leave a core free.
.PHONY: compile-release
compile-release:
	@$(BIN)/python -c 'from tests.released import programs; programs.build_last()'

# --- For test-real and test-browser ---------------------------------------------------------------

$(REAL)/llama/bin/llama-server:
	@command -v micromamba >/dev/null || { \
		echo "These tests need llama-server. Put it on PATH, set LLAMA_SERVER to its path, or" \
			"install micromamba (https://mamba.readthedocs.io), which downloads it." >&2; exit 1; }
	@echo "==> llama.cpp from conda-forge (1 GB)"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(REAL)/llama" \
		--override-channels --channel conda-forge 'llama.cpp=9222=cpu*'

$(REAL)/ollama/bin/ollama:
	$(REQUIRE_MICROMAMBA)
	@echo "==> Ollama from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(REAL)/ollama" --override-channels \
		--channel conda-forge 'ollama=0.24.0=cpu*'

$(REAL)/grpcurl/bin/grpcurl:
	$(REQUIRE_MICROMAMBA)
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

$(VENV)/.stamp-browser: tests/browser/requirements.txt | build
	@command -v chromium >/dev/null || { \
		echo "This needs Chromium: apt-get install chromium fonts-noto-cjk" >&2; exit 1; }
	@$(BIN)/pip install --quiet -c constraints.txt -r $<
	@touch $@

# --- For test-operations --------------------------------------------------------------------------

$(OPERATIONS)/bin/weed:
	$(REQUIRE_MICROMAMBA)
	@echo "==> SeaweedFS, Docker Compose and actionlint from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(OPERATIONS)" --override-channels \
		--channel conda-forge seaweedfs=4.18 docker-compose=5.5.1 actionlint=1.7.12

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

# --- For test-containers --------------------------------------------------------------------------

$(CONTAINERS)/.stamp-debian:
	$(call require_programs,buildah debootstrap ip nft bwrap)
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
	$(REQUIRE_MICROMAMBA)
	@echo "==> Docker Compose from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(CONTAINERS)/compose" \
		--override-channels --channel conda-forge docker-compose=5.5.1

$(CONTAINERS)/kubelet/bin/kubelet:
	$(REQUIRE_MICROMAMBA)
	@echo "==> the kubelet and CoreDNS from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(CONTAINERS)/kubelet" \
		--override-channels --channel conda-forge kubernetes-node=1.34.3 coredns=1.8.4

$(CONTAINERS)/kubernetes/bin/kubectl:
	$(REQUIRE_MICROMAMBA)
	@echo "==> Kubernetes and etcd from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(CONTAINERS)/kubernetes" \
		--override-channels --channel conda-forge \
		kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16

# --- For test-machines ----------------------------------------------------------------------------

$(MACHINES)/rust/bin/cargo:
	$(REQUIRE_MICROMAMBA)
	@echo "==> Rust for ARM from conda-forge"
	@micromamba create --quiet --yes --prefix "$(CURDIR)/$(MACHINES)/rust" --override-channels \
		--channel conda-forge --no-deps rust=1.94.0 \
		rust-std-x86_64-unknown-linux-gnu=1.94.0 rust-std-aarch64-unknown-linux-gnu=1.94.0

# --- For test-agents and fuzz ---------------------------------------------------------------------

define INSTALL_AGENTS
@npm install --prefix .build/agents --loglevel=error --no-audit --no-fund \
	@openai/codex@$(or $(AGENTS),0.177.4) @anthropic-ai/claude-code@$(or $(AGENTS),2.1.358) \
	@qwen-code/qwen-code@$(or $(AGENTS),0.24.4)
endef

# Only `make fuzz` needs atheris, which not every machine can install.
define INSTALL_ATHERIS
@$(if $(findstring --native,$(FUZZ)),true,$(BIN)/python -c 'import atheris' 2>/dev/null || \
	$(BIN)/pip install --quiet 'atheris>=3,<4' || { \
	echo "atheris cannot be installed; without it: make fuzz FUZZ=--native" >&2; exit 1; })
endef
