# The six targets that a user needs. The files that are included at the end have those for contributors.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c

CARGO ?= cargo
# If this were exported, Cargo would pass it on to build scripts, which expect the path of a program.
unexport CARGO
TARGET_DIR := $(or $(CARGO_TARGET_DIR),target)

.PHONY: all demo test package clean help

all: modules build ## Build the wasm modules, and the programs `replicator` and `chat`, into target/release
	@echo "built target/release/replicator and target/release/chat; next: make demo, or target/release/replicator --help"

demo: ## Run a replicated chat, kill its primary and swap its module
	$(call timed,programs,$(DEV) --bin replicator --bin chat)
	@# Without a terminal, nobody could stop the nodes, so the demo ends by itself.
	@if [ -t 0 ]; then stay=--stay; else stay=; fi; $(TARGET_DIR)/debug/replicator demo --script $$stay

test: ## Run the tests that need only Rust: unit, property and golden tests, simulations, and real processes
	@# Each of the two builds leaves a core idle at times, so they run side by side.
	$(call timed,all builds,$(MAKE) --no-print-directory test-modules & modules=$$!; trap wait EXIT; \
	  $(DEV) --bins; $(CARGO) test --locked --workspace --no-run --quiet; wait $$modules)
	@CARGO="$(CARGO)" tests/run.sh

package: modules build ## Build a tar file and a Debian package with the programs, modules, manual pages and systemd units, in target/packages
	@replicator/package/build.sh $(TARGET_DIR) $(TARGET_DIR)/packages
	@$(PGO_DIR)/check.sh $(TARGET_DIR)/release/replicator

clean: ## Remove everything that was built
	$(CARGO) clean

help: ## List the targets
	@echo "replicator: a wasm state machine, identical on several computers"
	@$(call list_targets,Makefile)
	@printf '\nFor contributors, to build:\n'; $(call list_targets,replicator/package/build.mk)
	@printf '\nTo test, lint and measure:\n'; $(call list_targets,tests/tests.mk)

list_targets = sed -nE 's/^([a-z-]+):.*\#\# (.*)$$/  make \1\t\2/p' $(1) | expand -t 23
# $(call timed,NAME,COMMAND) runs a command, and prints how long it took.
timed = @began=$$SECONDS; $(2); echo "$(1): $$((SECONDS - began)) s"
# tests/install.sh puts tools here that the system lacks, or has in a version that is too old.
export PATH := $(abspath $(TARGET_DIR))/tools/bin:$(PATH)

include replicator/package/build.mk tests/tests.mk
