# The targets that build modules, programs, committed files and documentation. The root's Makefile includes this file.
WASM := wasm32-unknown-unknown
# The package NAME-module builds the module NAME. chat-v1 and journal-v2 are other versions of chat and journal, to test
# swaps of modules. Cargo unites the features of all packages in one call, so modules that need the feature
# `sql` of `service` have a list of their own.
PLAIN_MODULES := echo counter tally shop auction journal journal-v2 blocks hall workload mailer album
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

.PHONY: target chat-module chat-modules small-modules table-modules modules generate page screenshots embed-chat sqlite
.PHONY: engine licenses reference pgo-profile build api-docs manual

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
	$(call timed,small modules,$(call build_modules,$(PLAIN_MODULES),build))

table-modules: target
	$(call timed,modules with tables,$(call build_modules,$(TABLE_MODULES),build))

check_module_paths = ! grep -lF -e "$(CURDIR)/" -e "$${CARGO_HOME:-$$HOME/.cargo}/" $(MODULES_DIR)/*.wasm || { echo "these modules hold paths of this machine"; exit 1; }

modules: chat-modules small-modules table-modules ## Build the wasm modules into target/modules
	@$(check_module_paths)

# Each of these targets uses the results of those before it.
generate: ## Update the committed files that are built: runs page, sqlite, engine, embed-chat, licenses and reference
	@for part in page sqlite engine embed-chat licenses reference; do $(MAKE) --no-print-directory $$part; done

page: ## Build the web pages of the chat and the console from their sources, with Node.js 26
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

licenses: target ## Collect the licence notices of the programs and modules after a change of dependencies, with Node.js 26
	node replicator/package/licenses/collect.mjs

reference: small-modules ## Write the manual's lists of commands, metrics and error reasons from the program
	$(DEV) --bins
	UPDATE_GOLDEN=1 $(CARGO) test --locked --workspace --quiet --lib --test end_to_end reference_lists_every_

# No two recordings are equal, so this is no part of `make generate`.
pgo-profile: modules ## Record the profile by which `make` optimises the nodes: for a release, or if a benchmark shows that it is stale
	rustup component add llvm-tools
	$(call timed,counting programs,$(PLAIN_RELEASE) -p laboratory --bin replicator --bin laboratory --target-dir $(TARGET_DIR)/pgo \
	  --config "build.rustflags=[\"-Cprofile-generate=$(abspath $(TARGET_DIR))/pgo/counts\"]")
	@cp -r $(MODULES_DIR) $(TARGET_DIR)/pgo
	$(call timed,recording,$(PGO_DIR)/record.sh $(TARGET_DIR)/pgo/release/replicator)

build:
	$(call timed,programs,$(RELEASE))

api-docs: ## Build the API documentation of the SDK, `service` and the Rust client into target/doc
	$(call timed,docs,RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --no-deps --all-features -p statemachine -p service -p replicator-client)

manual: ## Build the manual as a site with a search into target/manual, with Python, mdbook and mdbook-mermaid
	@rm -rf $(TARGET_DIR)/manual
	@python3 -B replicator/package/manual/build.py $(TARGET_DIR)/manual
