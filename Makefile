# `make` lists the targets. Longer recipes are scripts in setup/.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory

# Options for ktcw-vm: make up SIZE="--etcd 1 --workers 0" ARGS="--accel tcg"
SIZE ?=
ARGS ?=
# Debian mirror for the VM image. Needed if apt has no Debian mirror configured, as on Ubuntu. See www.debian.org/mirror/list
export MIRROR ?=
# Other versions than the default ones: make up VERSIONS="--kubernetes 1.36 --etcd-version 3.6"
VERSIONS ?=
# A file or an address of `ktcw-vm image export`, instead of a build of the VM image: make up IMAGE=image.tar.gz [IMAGE_SHA256=DIGEST]
# Many environments have a variable IMAGE for something else, so only the command line counts.
from_command_line = $(if $(findstring command line,$(origin $1)),$(value $1))
export KTCW_IMAGE_SOURCE := $(patsubst ~/%,$(HOME)/%,$(call from_command_line,IMAGE))
export KTCW_IMAGE_SHA256 := $(call from_command_line,IMAGE_SHA256)

ktcw := bin/ktcw-vm
scripts := $(wildcard setup/*.sh setup/debian/* images/*/*.sh tests/*.sh tests/*/*.sh examples/*/*.sh) cloud-init/disk.sh $(shell find crates -name '*.sh') .ci/run bin/ktcw-vm
# The Python that runs on the nodes, and that of tests. Older files are not checked.
python_sources := crates/engine/src/apply/time_source clients/client_support.py
python_tests := tests/desktop tests/clients/test_tls_options.py tests/clients/test_support.py
target := $(or $(CARGO_TARGET_DIR),target)
# Tests set KTCW_PROGRAM to a program that is already built.
program := $(or $(KTCW_PROGRAM),$(target)/debug/ktcw-vm)
progress = $(if $(filter up,$(MAKECMDGOALS)),@setup/progress.sh $@)
# Go's compiler cache is as large as a cluster. `make up` uses its own, and deletes it once the image is built.
temporary_go_cache :=
up: temporary_go_cache := $(target)/go-build

##@ Cluster

.PHONY: up
up: setup build preflight images ## install dependencies, build, and create a cluster
	$(progress)
	@$(ktcw) up $(SIZE) $(VERSIONS) $(ARGS)
	@echo; echo "Run 'make shell' before these commands, or type $(ktcw) instead of ktcw-vm."

# Check the settings and the host before the long image build.
.PHONY: preflight
preflight: build
	@$(ktcw) up --preflight $(SIZE) $(VERSIONS) $(ARGS)

.PHONY: status
status: ## show the cluster's nodes
	@$(ktcw) status $(ARGS)

.PHONY: verify
verify: ## check the health of the cluster
	@$(ktcw) verify $(ARGS)

# A shell exits with the code of its last command, which make would report as an error of its own. Only a script needs that code.
.PHONY: shell
shell: ## open a shell with ktcw-vm and access to the cluster
	@echo "You can use ktcw-vm in this shell. To leave it, type exit."
	@PATH="$(CURDIR)/bin:$$PATH" no_proxy="$${no_proxy:-$${NO_PROXY:-}},127.0.0.1" $(ktcw) libvirt exec -- sh -c '"$${SHELL:-bash}" || [ -t 0 ]'

.PHONY: down
down: ## delete the cluster; on a terminal, it asks first
	@[ -x $(program) ] || $(MAKE) build
	@$(ktcw) down $(if $(filter --yes -y,$(ARGS)),,$$([ -t 0 ] || echo --yes)) $(ARGS)
	@$(ktcw) libvirt stop

##@ Build

.PHONY: setup
setup: ## install dependencies and get access to libvirt
	$(progress)
	@setup/install.sh build run access

.PHONY: build
build: ## build the program (bin/ktcw-vm)
	$(progress)
	$(if $(KTCW_PROGRAM),,@setup/install.sh build)
	$(if $(KTCW_PROGRAM),@:,cargo build --locked --bin ktcw-vm)

.PHONY: images
images: build ## build the VM image, or import it (IMAGE=FILE or IMAGE=URL)
	$(progress)
	@$(if $(temporary_go_cache),GOCACHE="$$(realpath -m "$(temporary_go_cache)")") \
	  setup/images.sh $(program) $(VERSIONS)
	$(if $(temporary_go_cache),@rm -rf -- "$(temporary_go_cache)")

.PHONY: dist
dist: ## create the files of a release in dist/
	@setup/install.sh build run dist
	@setup/dist.sh $(VERSIONS)

##@ Checks

.PHONY: examples
examples: ## build the container images of examples/ (only some: APPS=redis)
	@setup/install.sh examples
	@for app in $(or $(APPS),redis etcd postgresql nats nats-releases cloudnative-pg); do setup/container-images.sh examples/$$app >/dev/null || exit; done

.PHONY: test
test: ## run the quick tests, which need no VM image
	@setup/install.sh build run test $(if $(CI),ci)
	@tests/quick.sh
	@setup/go.sh test

.PHONY: test-clients
test-clients: ## test the ready-made clients against their real servers (only one: ARGS="-k kafka")
	@$(if $(ARGS),tests/clients/run.sh $(ARGS),setup/e2e.sh run --part clients --since now)

.PHONY: test-page
test-page: ## test the page of ui in Chromium, on simulated clusters (pictures: KTCW_SCREENSHOTS=DIR)
	@setup/install.sh build browser
	cargo test --locked --workspace --test page

.PHONY: e2e
e2e: ## test an emulated cluster, KVM, and drills on etcd processes
	@setup/install.sh build run test $(if $(KTCW_NO_BROWSER),,browser) $(if $(CI),ci)
	@setup/e2e.sh run --ci

.PHONY: e2e-full
e2e-full: ## run the core VM tests that have not passed yet (options: SINCE=2027-01-02 BUDGET=2h PARTS=labs)
	@setup/install.sh build run test e2e $(if $(KTCW_NO_BROWSER),,browser) $(if $(CI),ci)
	@setup/e2e.sh run $(addprefix --part=,$(PARTS) $(PART)) $(addprefix --tier=,$(TIER)) $(addprefix --since=,$(SINCE)) \
	  $(addprefix --budget=,$(BUDGET)) $(if $(filter-out 0,$(FAIL_FAST)),--fail-fast) $(if $(filter-out 0,$(UNCHANGED)),--unchanged) \
	  $(if $(filter-out 0,$(IMAGE_KERNEL)),--image-kernel)

.PHONY: e2e-clean
e2e-clean: ## delete the clusters that the tests have kept
	@if [ -e $(target)/e2e/sandbox ] || [ -e $(target)/e2e/kept ]; then setup/e2e.sh clean; fi

.PHONY: conformance
conformance: setup images ## run the Kubernetes conformance suite (results in target/conformance)
	@setup/install.sh e2e
	@tests/conformance/run.sh $(ARGS)

# KTCW_SOAK_SECONDS and KTCW_SOAK_SEED change its length and order.
.PHONY: soak
soak: ## run random operations on one cluster for an hour
	@setup/install.sh build run test $(if $(CI),ci)
	@setup/e2e.sh run --part soak --since now

.PHONY: bench
bench: ## run the benchmarks (results in target/bench)
	@setup/install.sh build run test $(if $(CI),ci)
	@tests/drills_native/run.sh bench
	@setup/e2e.sh run --part bench --since now

.PHONY: compare
compare: ## compare the times of up and of a drill with those of another commit (COMMIT=main)
	@setup/install.sh build run test
	@KTCW_BASELINE="$(or $(COMMIT),$(error name the other commit: make compare COMMIT=main))" setup/e2e.sh run --part compare --since now

.PHONY: newest
newest: ## try newer releases of Kubernetes, etcd, containerd and CoreDNS (results in target/newest)
	@setup/newest.sh

.PHONY: lint
lint: ## check formatting, layers, lints and licences
	@setup/install.sh build test
	cargo fmt --all --check
	setup/layers.sh
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo clippy --locked --workspace --test drills_native --test page -- -D warnings # `--all-targets` leaves them out, as `cargo test` does
	@setup/go.sh fmt
	shellcheck -x $(scripts)
	"$$(setup/tool.sh ruff)" check --quiet --no-cache --target-version py313 $(python_sources) $(python_tests)
	"$$(setup/tool.sh mypy)" --strict --no-error-summary --cache-dir $(target)/mypy --python-version 3.13 $(python_sources)
	"$$(setup/tool.sh tsc)" --project crates/ui/page
	eslint=$$(setup/tool.sh eslint) && NODE_PATH="$${eslint%/bin/*}/node_modules" "$$eslint" --config setup/eslint.config.cjs crates/ui/page tests/page
	"$$(setup/tool.sh actionlint)" .github/workflows/*.yml
	"$$(setup/tool.sh cargo-deny)" --locked --log-level error check --hide-inclusion-graph licenses bans sources

# Not part of `lint`: without Go's cache, which `make up` does not keep, this compiles Kubernetes again.
.PHONY: vet
vet: ## run go vet on the programs of the VM image
	@setup/go.sh vet

.PHONY: audit
audit: ## check dependencies for known vulnerabilities
	@setup/audit.sh

.PHONY: fuzz
fuzz: ## fuzz every parser for five minutes
	@fuzz/run.sh

##@ Documentation

.PHONY: docs
docs: ## build the documentation in target/docs
	"$$(command -v mdbook || setup/tool.sh mdbook)" build docs

.PHONY: pictures
pictures: build ## update the pictures in docs/ (needs a running cluster with 3 + 2 nodes)
	@setup/install.sh browser pictures
	@setup/pictures.sh

##@ Housekeeping

.PHONY: clean
clean: e2e-clean ## delete build results, but not the cache
	cargo clean
	rm -rf dist

.PHONY: clean-cache
clean-cache: ## delete cached VM images and tools
	@. setup/env.sh; rm -rf -- "$${cache:?}"; echo "removed $$cache"

.PHONY: help
help: ## show this help
	@awk 'BEGIN { FS = ":.*## " } \
	  /^##@/ { printf "\n%s\n", substr($$0, 5) } \
	  /^[a-z0-9-]+:.*## / { printf "  %-12s %s\n", $$1, $$2 }' $(firstword $(MAKEFILE_LIST))
	@echo
	@echo 'Example: make up SIZE="--etcd 1 --workers 0" ARGS="--accel tcg"'
