# The targets that test, lint and measure. The root's Makefile includes this file, after replicator/package/build.mk.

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

.PHONY: test-modules laboratory simulation end-to-end-tests other-tests test-share test-release test-all test-arm
.PHONY: test-proxies test-upgrade torture faults sim fuzz judge check check-format-and-layers verify advisories fix
.PHONY: bench

# The modules of `make test`. The chat takes longest to build, so its committed modules serve while they are up to date.
test-modules: small-modules
	@if tests/prebuilt.sh check chat; then cp $(EMBEDDED_DIR)/*.wasm $(MODULES_DIR); else $(MAKE) --no-print-directory chat-modules; fi

laboratory: modules build ## Build target/release/laboratory, which tortures and measures clusters, and compares them with other systems
	$(call timed,laboratory,$(RELEASE) -p laboratory --bin laboratory)

# Only the debug build has the planted bugs.
simulation:
	$(call timed,simulation,$(if $(BUGS),$(DEV),$(RELEASE) -p simulation) --bin simulation)

# The two halves of `make test`.
end-to-end-tests:
	@$(CARGO) test --locked --workspace --test end_to_end
other-tests:
	@$(CARGO) test --locked --workspace --exclude replicator-tests --no-fail-fast

test-share: test table-modules ## Run `make test`, and a share of each long suite on the same programs, as CI does. As root, after tests/install.sh. CHOICE=N selects the share
	@$(check_module_paths)
	@CARGO="$(CARGO)" PROGRAMS=debug SHARES=$(CI_SHARES) tests/all.sh --long

test-release: all laboratory ## Test the optimised programs, as root: tests that depend on speed, torture, the package, and the data of releases
	@CARGO="$(CARGO)" tests/all.sh --release

test-all: test all laboratory simulation ## Run everything, as root: all shares on the optimised programs, `make test-release`, new seeds, and rebuilds of the committed binaries
	@$(RELEASE) -p replicator-wrong --bin wrong-replicator
	@CARGO="$(CARGO)" tests/all.sh

test-arm: test-modules ## Check that Arm computes the same results as x86-64, under qemu-user: the tests of `machine`, and replays of stored logs
	@$(DEV) --bin replicator --bin chat
	@CARGO="$(CARGO)" tests/arm.sh

test-proxies: modules build ## Test pages, logins and clients behind each proxy and on each line that people have, and print what they see: WAYS="nginx slow" for some
	@CARGO="$(CARGO)" PROGRAMS=release MEASURE="$(MEASURE)" tests/street.sh $(WAYS)

test-upgrade: build ## Build the last release from its commit, and upgrade its clusters to this build under load
	$(call timed,last release,CARGO="$(CARGO)" tests/released/build.sh)
	@for mode in majority chain; do tests/released/upgrade.sh $$mode; done

torture: laboratory ## Kill, stop and wipe nodes under load, and check every request: ROUNDS=50 with random seeds. As root, also fill their disks
	@for nodes in 3 3 3 5; do $(TARGET_DIR)/release/laboratory torture --rounds $(ROUNDS) --nodes $$nodes; done
	@for order in backups-first parallel; do $(TARGET_DIR)/release/laboratory torture --mode chain --persist-order $$order --rounds $(ROUNDS); done
	@for mode in majority chain; do $(TARGET_DIR)/release/laboratory torture --mode $$mode --swap --rounds $(ROUNDS); done
	@full=--full-disk; if [ "$$(id -u)" != 0 ]; then full=; echo "SKIPPED full disks: only root can mount the small disks that are filled"; fi; \
	for mode in majority chain; do $(TARGET_DIR)/release/laboratory torture --mode $$mode --wipe $$full --rounds $(ROUNDS); done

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
