# Builds and tests replicator. `make help` lists the targets.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := all

CARGO ?= cargo
# If this were exported, Cargo would pass it on to build scripts, which expect the path of a program.
unexport CARGO
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)
WASM := wasm32-unknown-unknown
# The package NAME-module builds the module NAME. chat-v1 and journal-v2 are other versions of chat and journal, to test
# swaps of modules. Cargo unites the features of all packages in one call, so modules that need the feature
# `sessionless` or `sql` of `service` have lists of their own.
PLAIN_MODULES := echo counter tally shop auction journal journal-v2 blocks transfers transfers-spacetimedb
SESSIONLESS_MODULES := hall workload mailer album
TABLE_MODULES := shop-tables bank journal-tables judge notes
# The chat modules that the program `replicator` embeds.
EMBEDDED_DIR := replicator/tools/dev/generated
WASM_DIR := $(TARGET_DIR)/$(WASM)/release
MODULES_DIR := $(TARGET_DIR)/modules
# Panic messages contain paths of source files, but a module must have the same hash wherever it is built. If the
# sources of the standard library are installed (rustup component rust-src), the compiler uses their folder instead of
# /rustc/COMMIT, and this maps it back. .cargo/module-rustc replaces the paths of dependencies.
RUST_SOURCE = $$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$$(rustc -vV | sed -n 's/^commit-hash: //p')
MODULE_FLAGS = --remap-path-prefix="$(CURDIR)=." --remap-path-prefix="$(RUST_SOURCE)" -C codegen-units=1 -C embed-bitcode=yes -C strip=debuginfo
# Generated sources are in the target folder.
MODULE_FLAGS += $(if $(CARGO_TARGET_DIR),--remap-path-prefix="$$(realpath -ms "$(TARGET_DIR)")=./target")
# $(call build_modules,NAMES,CARGO COMMAND,LAST ARGUMENTS) builds modules by one call of Cargo, into MODULES_DIR. The
# flags are encoded, because their paths may have spaces.
build_modules = flags=($(MODULE_FLAGS)); CARGO_ENCODED_RUSTFLAGS=$$(IFS=$$'\x1f'; echo "$${flags[*]}") \
  MODULE_RUSTC_WRAPPER="$${RUSTC_WRAPPER:-}" RUSTC_WRAPPER="$(CURDIR)/.cargo/module-rustc" \
  $(CARGO) $(2) --locked --release --target $(WASM) --lib $(1:%=-p %-module) $(3); mkdir -p $(MODULES_DIR); \
  for m in $(1); do cp $(WASM_DIR)/$${m//-/_}_module.wasm $(MODULES_DIR)/$$m.wasm; done
# Unoptimised programs are built with --workspace, as the tests are. Both then share all compiled dependencies.
DEV := $(CARGO) build --locked --workspace
# Optimised programs for tests name the packages of `make` too, so that they share all compiled dependencies.
PLAIN_RELEASE := $(CARGO) build --locked --release -p replicator -p chat
# The profile for profile-guided optimisation fits only the compiler that has recorded it. RUSTFLAGS replaces these flags.
PGO_DIR := replicator/package/pgo
USE_PGO := --config "build.rustflags=[\"-Cprofile-use=$$PWD/$(PGO_DIR)/generated/nodes.profdata\", '-Cllvm-args=-no-pgo-warn-mismatch']"
RELEASE = $(PLAIN_RELEASE) $(if $(shell rustc -vV | cmp -s - $(PGO_DIR)/generated/compiler.txt && echo fits),$(USE_PGO))
# The engine and the compiler for TypeScript are workspaces of their own.
COMPILER := --manifest-path statemachine/typescript/compiler/Cargo.toml
ENGINE := --manifest-path statemachine/typescript/Cargo.toml
# tests/install.sh puts tools here that the system lacks, or has in a version that is too old.
export PATH := $(abspath $(TARGET_DIR))/tools/bin:$(PATH)
# Selects the share of `make test-share`, and browsers, proxies, replication modes and seeds where not all combinations
# fit. RELEASED is an optional folder with released programs and more of their data.
test-share test-release test-all: export CHOICE ?= $(shell echo $$((0x$$(git rev-parse --short=6 HEAD 2>/dev/null || echo 0) % 1009)))
# The number of shares. It has no factor in common with the numbers of modes, browsers and proxies, so that a test gets
# each of them with some CHOICE.
CI_SHARES := 5
ROUNDS ?= 50
# For `make faults`: how often to run each test, the first seed, a pattern for the names of the tests, and the kinds of
# faults.
RUNS ?= 1
SEED ?= 1
TEST ?=
FAULTS ?= cuts power disks transfers modes
# For `make test-proxies`: WAYS selects the ways to the nodes, such as "nginx slow"; empty means all.
# MEASURE=only skips the tests, and only measures how long people wait.
WAYS ?=
MEASURE ?=
# For `make fuzz` and `make sim`: how many seconds to spend on each target. SEED, TARGET and CASE repeat a single case.
SECONDS_EACH := $(if $(filter command line environment,$(origin SECONDS)),$(SECONDS),60)
TARGET ?=
CASE ?=
# The default of SEED is only for `make faults`. `make fuzz` and `make sim` use random seeds, unless SEED was set by the
# user.
GIVEN_SEED := $(if $(filter file,$(origin SEED)),,$(SEED))

# $(call timed,NAME,COMMAND) runs a command, and prints how long it took.
timed = @began=$$SECONDS; $(2); echo "$(1): $$((SECONDS - began)) s"

.PHONY: all help target chat-module chat-modules small-modules table-modules test-modules modules page screenshots generate embed-chat sqlite engine licenses reference pgo-profile build simulation demo test end-to-end-tests other-tests test-share test-release test-all test-arm test-proxies package test-upgrade torture faults sim fuzz judge api-docs manual check check-format-and-layers verify advisories fix bench clean

all: modules build ## Build the wasm modules, and the programs `replicator` and `chat`, into target/release
	@echo "built target/release/replicator and target/release/chat; next: make demo, or target/release/replicator --help"

help: ## List the targets
	@echo "replicator: a wasm state machine, identical on several computers"
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)$$/  make \1\t\2/' | expand -t 18

target:
	@if command -v rustup >/dev/null; then \
	  rustup target list --installed | grep -qx $(WASM) || rustup target add $(WASM); \
	elif [ ! -d "$$(rustc --print sysroot)/lib/rustlib/$(WASM)" ]; then \
	  echo "this Rust can't build $(WASM); install rustup, or your distribution's wasm target for Rust"; exit 1; \
	fi

# Link-time optimisation makes the embedded modules small. It is a compiler flag here: with a separate Cargo profile, all
# build tools would be compiled a second time.
build_chat = $(call timed,$(1).wasm,$(call build_modules,$(1),rustc,--crate-type cdylib -- -C lto=fat))

chat-module: target ## Build only the chat, as target/modules/chat.wasm
	$(call build_chat,chat)

chat-modules: chat-module ## Also build its first version, target/modules/chat-v1.wasm, to try a swap
	$(call build_chat,chat-v1)

small-modules: target
	$(call timed,small modules,$(call build_modules,$(PLAIN_MODULES),build); $(call build_modules,$(SESSIONLESS_MODULES),build))

table-modules: target
	$(call timed,modules with tables,$(call build_modules,$(TABLE_MODULES),build))

# The modules of `make test`. The chat takes longest to build, so its committed modules serve while they are up to date.
test-modules: small-modules
	@if tests/prebuilt.sh check chat; then cp $(EMBEDDED_DIR)/*.wasm $(MODULES_DIR); else $(MAKE) --no-print-directory chat-modules; fi

check_module_paths = ! grep -lF -e "$(CURDIR)/" -e "$${CARGO_HOME:-$$HOME/.cargo}/" $(MODULES_DIR)/*.wasm || { echo "these modules hold paths of this machine"; exit 1; }

modules: chat-modules small-modules table-modules ## Build the wasm modules into target/modules
	@$(check_module_paths)

# Each of these targets uses the results of those before it.
generate: ## Update the committed files that are built: runs page, sqlite, engine, embed-chat, licenses and reference
	@for part in page sqlite engine embed-chat licenses reference; do $(MAKE) --no-print-directory $$part; done

page: ## Build the web pages of the chat and the console from their sources, with Node.js 20
	cd statemachine/chat/web && npm ci --silent && npm run --silent proto && npm run --silent build
	cd replicator/tools/console/web && npm ci --silent && npm run --silent build

screenshots: build ## Take screenshots of the chat and the console for the README, with Node.js and Chromium
	cd statemachine/chat/web && npm ci --silent && node screenshots.mjs $(abspath $(TARGET_DIR))/release/replicator
	cd replicator/tools/console/web && npm ci --silent && node screenshots.mjs $(abspath $(TARGET_DIR))/release/replicator

embed-chat: chat-modules ## Update the chat modules that are embedded in the program `replicator`
	@cp $(MODULES_DIR)/chat.wasm $(MODULES_DIR)/chat-v1.wasm $(EMBEDDED_DIR)
	@tests/prebuilt.sh record chat

sqlite: ## Build the SQLite that modules with tables link, with the clang and wasi-libc of Debian 12
	$(call timed,sqlite,statemachine/service/sqlite/build.sh)
	@tests/prebuilt.sh record sqlite

engine: target ## Build the TypeScript engine and the compiler that are embedded in the program `replicator`, with the same clang
	$(call timed,engine,statemachine/typescript/build.sh)
	@tests/prebuilt.sh record engine

licenses: target ## Collect the licence notices of the programs and modules after a change of dependencies, with Node.js 20
	node replicator/package/licenses/collect.mjs

reference: small-modules ## Write the manual's lists of commands, metrics and error reasons from the program
	$(DEV) --bins
	UPDATE_GOLDEN=1 $(CARGO) test --locked --workspace --quiet --lib --test end_to_end reference_lists_every_

# No two recordings are equal, so this is no part of `make generate`.
pgo-profile: modules ## Record the profile by which `make` optimises the nodes: for a release, or if a benchmark shows that it is stale
	rustup component add llvm-tools
	$(call timed,counting program,$(PLAIN_RELEASE) --bin replicator --target-dir $(TARGET_DIR)/pgo \
	  --config "build.rustflags=[\"-Cprofile-generate=$(abspath $(TARGET_DIR))/pgo/counts\"]")
	@cp -r $(MODULES_DIR) $(TARGET_DIR)/pgo
	$(call timed,recording,$(PGO_DIR)/record.sh $(TARGET_DIR)/pgo/release/replicator)

build:
	$(call timed,programs,$(RELEASE))

# Only the debug build has the planted bugs.
simulation:
	$(call timed,simulation,$(if $(BUGS),$(DEV),$(RELEASE) -p simulation) --bin simulation)

demo: ## Run a replicated chat, kill its primary and swap its module
	$(call timed,programs,$(DEV) --bin replicator --bin chat)
	@# Without a terminal, nobody could stop the nodes, so the demo ends by itself.
	@if [ -t 0 ]; then stay=--stay; else stay=; fi; $(TARGET_DIR)/debug/replicator demo --script $$stay

test: ## Run the tests that need only Rust: unit, property and golden tests, simulations, and real processes
	@# Each of the two builds leaves a core idle at times, so they run side by side.
	$(call timed,all builds,$(MAKE) --no-print-directory test-modules & modules=$$!; trap wait EXIT; \
	  $(DEV) --bins; $(CARGO) test --locked --workspace --no-run --quiet; wait $$modules)
	@CARGO="$(CARGO)" tests/run.sh

# The two halves of `make test`.
end-to-end-tests:
	@$(CARGO) test --locked --workspace --test end_to_end
other-tests:
	@$(CARGO) test --locked --workspace --exclude replicator-tests --no-fail-fast

test-share: test table-modules ## Run `make test`, and a share of each long suite on the same programs, as CI does. As root, after tests/install.sh. CHOICE=N selects the share
	@$(check_module_paths)
	@CARGO="$(CARGO)" PROGRAMS=debug SHARES=$(CI_SHARES) tests/all.sh --long

test-release: all ## Test the optimised programs, as root: tests that depend on speed, torture, the package, and the data of releases
	@CARGO="$(CARGO)" tests/all.sh --release

test-all: test all simulation ## Run everything, as root: all shares on the optimised programs, `make test-release`, new seeds, and rebuilds of the committed binaries
	@$(RELEASE) -p replicator-wrong --bin wrong-replicator
	@CARGO="$(CARGO)" tests/all.sh

test-arm: test-modules ## Check that Arm computes the same results as x86-64, under qemu-user: the tests of `machine`, and replays of stored logs
	@$(DEV) --bin replicator --bin chat
	@CARGO="$(CARGO)" tests/arm.sh

test-proxies: modules build ## Test pages, logins and clients behind each proxy and on each line that people have, and print what they see: WAYS="nginx slow" for some
	@CARGO="$(CARGO)" PROGRAMS=release MEASURE="$(MEASURE)" tests/street.sh $(WAYS)

package: modules build ## Build a tar file and a Debian package with the programs, modules, manual pages and systemd units, in target/packages
	@replicator/package/build.sh $(TARGET_DIR) $(TARGET_DIR)/packages
	@$(PGO_DIR)/check.sh $(TARGET_DIR)/release/replicator

test-upgrade: build ## Build the last release from its commit, and upgrade its clusters to this build under load
	$(call timed,last release,CARGO="$(CARGO)" tests/released/build.sh)
	@for mode in majority chain; do tests/released/upgrade.sh $$mode; done

torture: modules build ## Kill, stop and wipe nodes under load, and check every request: ROUNDS=50 with random seeds. As root, also fill their disks
	@for nodes in 3 3 3 5; do $(TARGET_DIR)/release/replicator torture --rounds $(ROUNDS) --nodes $$nodes; done
	@for order in backups-first parallel; do $(TARGET_DIR)/release/replicator torture --mode chain --persist-order $$order --rounds $(ROUNDS); done
	@for mode in majority chain; do $(TARGET_DIR)/release/replicator torture --mode $$mode --swap --rounds $(ROUNDS); done
	@full=--full-disk; if [ "$$(id -u)" != 0 ]; then full=; echo "SKIPPED full disks: only root can mount the small disks that are filled"; fi; \
	for mode in majority chain; do $(TARGET_DIR)/release/replicator torture --mode $$mode --wipe $$full --rounds $(ROUNDS); done

faults: modules build ## Test failures of links, power, disks and transfers, as root: RUNS=20 times each, FAULTS=power or TEST=primary for some
	@CARGO="$(CARGO)" PROGRAMS=release RUNS=$(RUNS) SEED=$(SEED) TEST="$(TEST)" tests/faults.sh $(FAULTS)

sim: simulation $(if $(NODES),modules) ## Simulate clusters with random seeds for a minute, or for SECONDS=N or HOURS=N. SEED=N repeats one. NODES=real: real nodes. BUGS=all: look for planted bugs
	@$(TARGET_DIR)/$(if $(BUGS),debug,release)/simulation $(if $(NODES),--nodes $(NODES)) \
	  $(if $(BUGS),--bugs,$(if $(GIVEN_SEED),--seeds $(GIVEN_SEED),--seconds $(if $(HOURS),$$((3600 * $(HOURS))),$(SECONDS_EACH))))

fuzz: ## Test random and damaged modules and output lists: SECONDS=60 for each. SEED=, TARGET=loader and CASE= repeat a case
	@FUZZ_SECONDS=$(SECONDS_EACH) FUZZ_SEED=$(GIVEN_SEED) FUZZ_TARGET=$(TARGET) FUZZ_CASE=$(CASE) $(CARGO) test --locked --release --workspace --test fuzz -- --nocapture

judge: MODULES_DIR := $(TARGET_DIR)/judge
judge: target ## Compare a module's SQLite, built with its assertions, with Python's, and test its live queries: SEED=1-10 for more rounds. Needs the tools of `make sqlite`
	statemachine/service/sqlite/build.sh $(MODULES_DIR) -DSQLITE_DEBUG -O1
	@touch tests/modules/judge/src/lib.rs # Cargo doesn't know that the C library is new.
	@$(call build_modules,judge,rustc,-- -L native=$(abspath $(MODULES_DIR)))
	@grep -qF 'is_in_place(p)' $(MODULES_DIR)/judge.wasm || { echo "the module lacks SQLite's assertions"; exit 1; }
	$(DEV) --bins
	JUDGE_MODULE=$(abspath $(MODULES_DIR))/judge.wasm JUDGE_SEEDS=$(SEED) $(CARGO) test --locked --workspace --test end_to_end -- --ignored random_statements_in_rust
	JUDGE_MODULE=$(abspath $(MODULES_DIR))/judge.wasm JUDGE_SEEDS=$(SEED) JUDGE_WRITES=100000 \
	  $(CARGO) test --locked --workspace --test live_tables -- --ignored --nocapture

api-docs: ## Build the API documentation of the SDK, `service` and the Rust client into target/doc
	$(call timed,docs,RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --all-features -p statemachine -p service -p replicator-client)

manual: ## Build the manual as a site with a search into target/manual, with Python, mdbook and mdbook-mermaid
	@rm -rf $(TARGET_DIR)/manual
	@python3 -B replicator/package/manual/build.py $(TARGET_DIR)/manual

check: ## Check the formatting, lints and layers of the Rust code, before each commit; changes nothing
	@# Clippy checks the users of an edited crate one after the other, which leaves a core for the other checks.
	@$(MAKE) --no-print-directory check-format-and-layers & others=$$!; trap wait EXIT; \
	  $(CARGO) clippy --locked --workspace $(CLIPPY_TARGETS) -- -D warnings; wait $$others; echo "check: $$SECONDS s"

check-format-and-layers:
	$(CARGO) fmt --all --check
	$(CARGO) fmt $(ENGINE) -p typescript-engine -p typescript-crypto --check
	$(CARGO) fmt $(COMPILER) --check
	tests/layers.sh

# With its tests, clippy checks each crate twice.
verify: CLIPPY_TARGETS := --all-targets
verify: check target api-docs ## Also check the lints of tests, other languages, API documentation, the manual's site, generated files, alerts and licences, before a push; changes nothing
	tests/lint.sh
	tests/pages.sh
	@if command -v mdbook-mermaid >/dev/null; then $(MAKE) --no-print-directory manual; else tests/missing.sh mdbook-mermaid; fi
	@if command -v node >/dev/null; then node replicator/package/licenses/collect.mjs --check; else tests/missing.sh node; fi
	@if command -v promtool >/dev/null; then \
	  promtool check rules docs/monitoring/alerts.yml && promtool test rules docs/monitoring/alerts.test.yml; \
	else tests/missing.sh promtool; fi
	@if command -v cargo-deny >/dev/null; then \
	  $(CARGO) fetch --locked --quiet && $(CARGO) deny --offline check bans licenses sources; \
	  for crate in "$(ENGINE)" "$(COMPILER)"; do \
	    $(CARGO) fetch --locked --quiet $$crate && $(CARGO) deny $$crate --offline check --allow license-not-encountered licenses sources; \
	  done; \
	else tests/missing.sh cargo-deny; fi

advisories: ## Check the dependencies against RustSec's security advisories, with cargo-deny and network access
	for crate in "" "$(ENGINE)" "$(COMPILER)"; do $(CARGO) deny $$crate check --allow advisory-not-detected advisories; done

fix: ## Format the code, and apply automatic fixes of clippy
	$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) fmt --all
	$(CARGO) fmt $(ENGINE) -p typescript-engine -p typescript-crypto
	$(CARGO) fmt $(COMPILER)

bench: modules ## Run benchmarks: the machine (guest calls, session table, digest), the log, and the comparison of two modules
	$(CARGO) bench --locked -p replicator-machine
	$(CARGO) bench --locked -p replicator-storage
	$(CARGO) bench --locked -p replicator-offline

clean: ## Remove everything that was built
	$(CARGO) clean

# Released names of the targets above.
.PHONY: carried docs released street
carried: embed-chat
docs: api-docs
released: test-upgrade
street: test-proxies
