# The menu. Each target installs what it needs: the Rust target for handlers, and for tests Debian packages.
# `## text` after a target puts it into the menu, which must fit on a screen. docs/dev/testing.md lists the other targets.
.DEFAULT_GOAL := help
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

SECONDS ?= 60
ARCH =
REDIS =

# The release binary that a target runs, and the prerequisite that builds it.
BINARY = $(or $(HOURHAND_BIN),target/release/hourhand)
BINARY_BUILT = $(if $(HOURHAND_BIN),,build)

help:
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "make %-12s %s\n", $$1, $$2}' Makefile
	@printf '\ndocs/dev/testing.md lists the other targets and their options.\n'

demo: ## show Rust handlers with hot reload, on a debug build; on Redis: REDIS=URL
	@echo "demo: building target/debug/hourhand with wasmtime and SQLite, and four example handlers."
	@echo "demo: the first build takes about 10 minutes on two cores. The demo itself takes seconds."
	@$(MAKE) --no-print-directory toolchain
	@scripts/build/setup.sh demo
	@$(MAKE) --no-print-directory --jobs demo-binary demo-guests
	@scripts/demo.sh "$$REDIS"

test: test-tools format ## run the lints and the main tests, on both stores; installs Redis
	@scripts/test/test.sh

test-all: test setup ## run all tests, as CI does; installs databases, toolchains and a browser
	@scripts/test/test.sh further

check: toolchain format types advisories-if-possible ## check formatting, lints, types and known advisories
	cargo clippy --locked --workspace --all-targets -- --deny warnings
	cargo clippy --locked --workspace --test '*' -- --deny warnings

build: toolchain ## build target/release/hourhand
	cargo build --release --locked --package hourhand

docs: ## build the manual as a searchable site into target/manual; installs mdBook
	@scripts/build/docs.sh

# Parts of the build

setup:
	@scripts/build/setup.sh further

guests: toolchain
	@scripts/build/guests.sh

languages: setup
	@$(MAKE) --no-print-directory demo-binary
	@scripts/build/languages.sh

reference: toolchain ## write the generated pages of docs/reference again
	UPDATE_REFERENCE=1 cargo test -q --test e2e -- shipping::reference::

pictures: setup $(BINARY_BUILT)
	@scripts/build/guests.sh saga
	@scripts/build/pictures.py "$(BINARY)"

toolchain:
	@scripts/build/setup.sh build
	@scripts/build/compiled.sh take

test-tools:
	@scripts/build/setup.sh tests

# With the features of the tests, so that both share one build.
demo-binary:
	@scripts/build/linting-cargo.sh build --bin hourhand --features tokio/test-util

demo-guests:
	@nice scripts/build/guests.sh pay_timeout greet_v1 greet_v2 spin

# Single checks

types:
	@scripts/test/types.sh

kubernetes:
	@scripts/test/kubernetes.sh

workflows:
	@scripts/test/workflows.sh

advisories:
	@scripts/test/advisories.sh

advisories-if-possible:
	@scripts/test/advisories.sh if-possible

format: toolchain
	cargo fmt --all --check
	cargo fmt --manifest-path guest-examples/Cargo.toml --all --check
	cargo fmt --manifest-path guest-examples/ecosystem/Cargo.toml --all --check
	cargo fmt --manifest-path examples/plain-rust/Cargo.toml --check
	rustfmt --edition 2024 --check examples/rust-shop/app/src/main.rs examples/rust-shop/stand-ins/src/main.rs examples/rust-shop/*/src/lib.rs
	cargo fmt --manifest-path tests/clients/rust/Cargo.toml --check
	cargo fmt --manifest-path scripts/bench/peers/apalis/Cargo.toml --check
	cargo fmt --manifest-path scripts/bench/peers/chasquimq/Cargo.toml --check

# Packages

package: package-tools ## build a .deb, a tarball, a wheel and an npm tarball into target/package
	@PACKAGE_ARCH="$(ARCH)" scripts/build/package.sh

try-package: package-tools
	@scripts/build/guests.sh echo spin recurse command
	@PACKAGE_ARCH="$(ARCH)" scripts/build/try-package.sh

package-tools: toolchain
	@PACKAGE_ARCH="$(ARCH)" scripts/build/setup.sh package

# Long tests

AREAS = canaries copies crossings databases keys month outbox planning scale schedules steps
TESTS = faults cluster $(AREAS:%=full-%) mutants mutants-crossings mutants-rust soak-handlers newest-servers crates service soak fuzz live-upgrade cost

long-tests: setup guests ## run the faults, mutants, soaks and other long tests (two to three hours)
	@scripts/test/long-tests.sh $(TESTS)

faults: setup guests
	@scripts/test/faults.sh "$(SEED)" "$(SCENARIO)"

fuzz: toolchain
	HOURHAND_FUZZ_SECONDS=$(SECONDS) HOURHAND_TEST_SEED=$(SEED) cargo test -q --test fuzz -- --nocapture --test-threads=32 $(TARGET)

soak: setup guests
	@scripts/test/soak.sh $(SECONDS)

soak-handlers: setup guests
	@scripts/test/soak-handlers.sh "$(JOBS)" "$(RELOADS)" $(SECONDS)

cluster: setup guests
	@scripts/test/cluster.sh

crates: setup
	cargo test -q --test e2e -- --include-ignored examples::ecosystem databases::drivers shipping::rust_application

newest-servers: setup
	@scripts/test/newest-servers.sh

live-upgrade: setup $(BINARY_BUILT)
	@before=$$(scripts/bench/earlier.sh "$(or $(BEFORE),release)") && after="$(BINARY)" && \
		scripts/test/live_upgrade.py "$$before" "$$after" $(if $(BACKLOG),--backlog $(BACKLOG)) && \
		scripts/test/random_upgrade.py "$$before" "$$after" $(if $(SEED),--seed $(SEED))

service: setup guests $(BINARY_BUILT)
	@scripts/test/service.sh "$(BINARY)" "$(BEFORE)"

mutants: setup guests
	python3 tests/mutants/run.py

mutants-crossings: setup guests
	python3 tests/mutants/crossings.py

mutants-rust: setup guests
	python3 tests/mutants/rust.py

cost: setup guests $(BINARY_BUILT)
	@scripts/test/cost.sh "$(BINARY)" "$(COST_SECONDS)" "$(JOBS)"

full: setup guests ## run the Rust tests at their full sizes, or one area at length: AREA=keys
	@scripts/test/full.sh "$(AREA)" "$(SECONDS)" "$(SEED)"

# Benchmarks

BENCH_ROUNDS = $(addprefix --rounds ,$(ROUNDS))
BENCH_BUILD = $(if $(HOURHAND_BIN),,--build plain)
BENCH_PARTS = $(addprefix --part ,$(PART))

bench-check: setup guests $(BINARY_BUILT) ## check that a job takes no more CPU time than before your work (ten minutes)
	@before=$$(scripts/bench/earlier.sh "$(BEFORE)") && \
		scripts/bench/peers/compare_builds.py "$$before" "$(BINARY)" $(BENCH_ROUNDS) $(BENCH_PARTS) $(BENCH)

bench: bench-stores bench-kinds bench-peers ## measure the figures of docs/reference/performance.md (half an hour)

bench-stores: setup guests $(BINARY_BUILT)
	@scripts/bench/stores.sh "$(BINARY)" $(BENCH_ROUNDS) $(or $(BENCH),--jobs 50000 --backlog 100000)

bench-kinds: setup $(BINARY_BUILT)
	@scripts/bench/peers/kinds.py $(BENCH_BUILD) $(BENCH_ROUNDS) $(BENCH)

bench-peers: setup guests $(BINARY_BUILT)
	@scripts/bench/peers/bench.py $(PEERS) $(BENCH_BUILD) $(BENCH_ROUNDS) $(BENCH_PARTS) $(BENCH)
