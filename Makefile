# The menu. Each target installs what it needs: the Rust target for handlers, and for tests Debian packages.
# `## text` after a target puts it into the menu, and `##@ title` begins a group.
.DEFAULT_GOAL := help
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

SECONDS ?= 60
COST_SECONDS ?= 60
JOBS ?= 200000
RELOADS ?= 500
RUNNERS ?= 200
STAGES ?= 500000 128
ARCH =
REDIS =

help:
	@awk -F':.*## ' '/^##@ /{printf "\n%s\n", substr($$0, 5)} /^[a-z-]+:.*## /{ \
		sub(/^full-/, "  AREA=", $$1) || $$1 != "bench-check" && sub(/^bench-/, "  PART=", $$1) || sub(/^/, "make ", $$1); \
		printf "  %-23s %s\n", $$1, $$2}' Makefile

demo: ## build target/debug/hourhand, and show Rust handlers with hot reload; installs sqlite3; on Redis: REDIS=redis://127.0.0.1:6379
	@echo "demo: building target/debug/hourhand with wasmtime and SQLite, and four example handlers."
	@echo "demo: the first build takes about 10 minutes on two cores. The demo itself takes seconds."
	@$(MAKE) --no-print-directory toolchain
	@scripts/build/setup.sh demo
	@$(MAKE) --no-print-directory --jobs demo-binary demo-guests
	@scripts/demo.sh "$$REDIS"

test: test-tools format ## formatting, lints, cargo test, and the same rules and scenarios on Redis; installs Redis
	@scripts/test/test.sh

test-all: test setup ## make test, then all other tests; installs databases, toolchains and a browser; CI runs this
	@scripts/test/test.sh further

check: toolchain format types advisories-if-possible ## formatting, lints and known advisories of everything
	cargo clippy --locked --workspace --all-targets -- --deny warnings
	cargo clippy --locked --workspace --test '*' -- --deny warnings

build: toolchain ## build target/release/hourhand
	cargo build --release --locked --package hourhand

docs: ## build the manual as a site with a search, and the Rust SDK's rustdoc, into target/manual; installs mdBook
	@scripts/build/docs.sh

##@ Parts of the build

setup: ## install what make test-all needs and is missing: a Rust target, and servers and tools from Debian
	@scripts/build/setup.sh further

guests: toolchain ## build the example handlers into target/guests
	@scripts/build/guests.sh

languages: setup ## build the examples in other languages into target/languages (minutes the first time)
	@$(MAKE) --no-print-directory demo-binary
	@scripts/build/languages.sh

reference: toolchain ## write the generated pages of docs/reference again
	UPDATE_REFERENCE=1 cargo test -q --test e2e -- shipping::reference::

pictures: setup ## take the manual's pictures of the dashboard again (some five minutes after the build)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/build/guests.sh saga
	@scripts/build/pictures.py "$(or $(HOURHAND_BIN),target/release/hourhand)"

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

##@ Single checks

types: ## types, lints and formatting of JavaScript, TypeScript and Python; needs npm, which make setup installs
	@scripts/test/types.sh

kubernetes: ## check examples/kubernetes against the schemas of Kubernetes; needs python3-venv, which make setup installs
	@scripts/test/kubernetes.sh

workflows: ## check the workflows with actionlint; needs micromamba, or actionlint and shellcheck
	@scripts/test/workflows.sh

advisories: ## known advisories, licences and sources of all dependencies; needs cargo-deny and a network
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

##@ Packages

package: package-tools ## build a .deb, a tarball, a wheel and an npm tarball into target/package; ARCH=arm64 installs a cross compiler and qemu-user
	@PACKAGE_ARCH="$(ARCH)" scripts/build/package.sh

try-package: package-tools ## run real jobs on the tarball that make package has built: ARCH=arm64
	@scripts/build/guests.sh echo spin recurse command
	@PACKAGE_ARCH="$(ARCH)" scripts/build/try-package.sh

package-tools: toolchain
	@PACKAGE_ARCH="$(ARCH)" scripts/build/setup.sh package

##@ Long tests

FULL_AREAS = $(filter-out full-all,$(shell sed -n 's/^\(full-[a-z-]*\):.*/\1/p' Makefile))
TESTS = faults cluster $(FULL_AREAS) mutants mutants-crossings mutants-rust soak-handlers newest-servers crates service soak fuzz live-upgrade bench-cost

long-tests: setup guests ## each test and area of this group, and PART=cost, with a table of the results (two to three hours): TESTS="fuzz full-keys"
	@scripts/test/long-tests.sh $(TESTS)

faults: setup guests ## every fault at full size, with ledger and doctor: SEED=7 SCENARIO=kills (half an hour for all)
	@scripts/test/faults.sh "$(SEED)" "$(SCENARIO)"

fuzz: toolchain ## random input for every parser, with caps on time and memory: SECONDS=600 SEED=7 TARGET=cron
	HOURHAND_FUZZ_SECONDS=$(SECONDS) HOURHAND_TEST_SEED=$(SEED) cargo test -q --test fuzz -- --nocapture --test-threads=32 $(TARGET)

soak: setup guests ## random steps against a model of the stores: SECONDS=60
	@scripts/test/soak.sh $(SECONDS)

soak-handlers: setup guests ## a runner's memory over 200,000 jobs and 500 replaced handlers, then odd modules and random deployments for SECONDS=60 each (some ten minutes)
	@scripts/test/soak-handlers.sh $(JOBS) $(RELOADS) $(SECONDS)

cluster: setup guests ## the rules of the stores on a Redis Cluster, and what a runner does there (some ten minutes)
	@scripts/test/cluster.sh

crates: setup ## try each crate of the table on the page about Rust, each driver of PostgreSQL, and hourhand-jobs next to sqlx, diesel and SeaORM (some ten minutes)
	cargo test -q --test e2e -- --include-ignored examples::ecosystem databases::drivers shipping::rust_application

newest-servers: setup ## the suite of the stores on the newest Redis and the newest Valkey of conda-forge; needs micromamba
	@scripts/test/newest-servers.sh

live-upgrade: setup ## a fleet of the last release, stopped and upgraded under load, and random stores, migrated with kills: BEFORE=its binary, beside its directory guests; BACKLOG=20000 SEED=7 (five minutes after the builds)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@before=$$(scripts/bench/earlier.sh "$(or $(BEFORE),release)") && after="$(or $(HOURHAND_BIN),target/release/hourhand)" && \
		scripts/test/live_upgrade.py "$$before" "$$after" $(if $(BACKLOG),--backlog $(BACKLOG)) && \
		scripts/test/random_upgrade.py "$$before" "$$after" $(if $(SEED),--seed $(SEED))

service: setup guests ## the package under the real systemd, by the manual's commands, and the image's last stage; needs root: BEFORE as above (five minutes after the builds)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/test/service.sh "$(or $(HOURHAND_BIN),target/release/hourhand)" "$(BEFORE)"

mutants: setup guests ## deliberate faults in the stores: the conformance suite must notice each (some three minutes)
	python3 tests/mutants/run.py

mutants-crossings: setup guests ## deliberate faults where features meet: the random test of whole runners must notice each (some ten minutes)
	python3 tests/mutants/crossings.py

mutants-rust: setup guests ## deliberate faults in the Rust source, with one build for each: a fixed test must notice each
	python3 tests/mutants/rust.py

full: full-$(or $(AREA),all) ## all tests at their full sizes, or one area at length: make full AREA=keys

full-%: export HOURHAND_TEST_FULL = 1

full-all: setup guests
	cargo test -q --no-fail-fast --lib --test '*'
	cargo test -q --doc

E2E = cargo test -q --test e2e -- --nocapture

full-canaries: setup guests ## 200 simulated ramps of each kind of bad version and 1,000 of equal ones, 100,000 jobs on each store, 100 replays (some ten minutes)
	cargo test -q --test handlers -- --nocapture --test-threads=1 rules::
	$(E2E) --test-threads=1 canar replays::

full-copies: setup guests ## random work on two stores, copies in both directions and backups, against a model: SECONDS=600, or SEED=7 again
	HOURHAND_TEST_SECONDS=$(SECONDS) HOURHAND_TEST_SEED="$(SEED)" $(E2E) copying_random::

full-crossings: setup guests ## whole runners with random manifests, jobs and verbs, on both stores: SECONDS=600, or SEED=7 again
	HOURHAND_TEST_SECONDS=$(SECONDS) HOURHAND_TEST_SEED="$(SEED)" $(E2E) crossings::random::

full-databases: setup guests ## SQL from handlers on each database with each store: 5,000 jobs while runners are killed, and outages of a minute
	HOURHAND_TEST_SEED="$(SEED)" $(E2E) --test-threads=2 databases::

full-keys: setup guests ## order, limits and rates with four runners that are killed, and a million jobs behind one key (some six minutes)
	$(E2E) --test-threads=1 keys::

full-month: setup guests ## a simulated month of mixed use: both stores stop growing, at the size that `hourhand plan` gives (some minutes)
	$(E2E) --test-threads=1 stores::month::

full-outbox: setup guests ## the outbox table on each database with each store: 20,000 rows while runners are killed and the store loses 10 s; random rows and outages against a model
	HOURHAND_TEST_SEED="$(SEED)" $(E2E) --test-threads=2 outbox::
	HOURHAND_TEST_SEED="$(SEED)" HOURHAND_TEST_SECONDS=60 cargo test --lib -- --include-ignored outbox::model::

full-planning: setup guests ## what `hourhand plan` says, beside a minute of the load that it was asked about (some two minutes)
	$(E2E) --include-ignored --test-threads=1 planning::

full-scale: toolchain setup ## the size of a job, and the steps of each operation, with a million jobs in Redis (a minute, and half a gigabyte)
	cargo test -q --test redis_details -- --ignored scale::a_million

full-schedules: setup guests ## a schedule of seconds on both stores, while runners and stores are killed: SECONDS=300
	HOURHAND_TEST_SECONDS=$(SECONDS) $(E2E) --test-threads=1 schedules::on_

full-steps: setup guests ## handlers with steps on both stores: 500 runs while runners are killed, and 1,000 events that race with their waits
	HOURHAND_TEST_SEED="$(SEED)" $(E2E) --test-threads=2 steps::

##@ Benchmarks

bench-check: setup guests ## whether a job takes more core time than before your work: BEFORE=release, a commit or a binary (some ten minutes after the builds)
	@scripts/build/setup.sh peers
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@before=$$(scripts/bench/earlier.sh "$(BEFORE)") && scripts/bench/peers/compare_builds.py "$$before" "$(or $(HOURHAND_BIN),target/release/hourhand)" \
		$(addprefix --rounds ,$(ROUNDS)) $(addprefix --part ,$(filter-out check,$(PART))) $(BENCH)

bench-async: setup guests ## the core time of a POST from Rust: blocking (before) and awaited (after)
	@scripts/build/setup.sh peers
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/async.sh "$(or $(HOURHAND_BIN),target/release/hourhand)" $(addprefix --rounds ,$(ROUNDS))

bench: bench-$(or $(firstword $(PART)),stores) ## both stores beside their budgets: BENCH="--rounds 5 --seconds 60" (half an hour and more); or one other part: make bench PART=peers

bench-stores: setup guests
	@scripts/bench/bench.sh $(BENCH)

bench-api-load: setup guests ## the HTTP API under 1,000 requests/s beside jobs, on both stores: SECONDS=60 each (a release build first)
	HOURHAND_LOAD_SECONDS=$(SECONDS) cargo test --release -q -p hourhand --test e2e -- --ignored --nocapture --test-threads=1 api_load::

bench-application: setup ## webhook jobs on two gunicorn workers and on Node.js: executions, time, and a customer's longest wait (some three minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/application.py $(BENCH)

bench-cost: setup guests ## measure a runner that is idle, cut off from its store, and flooded (some fifteen minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/cost.sh "$(or $(HOURHAND_BIN),target/release/hourhand)" $(COST_SECONDS) $(JOBS)

bench-kinds: setup ## runs and bulk enqueues with 1, 30 and 300 kinds, on both stores: BENCH="--store redis --kinds 300" (some four minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/kinds.py $(if $(HOURHAND_BIN),,--build plain) $(addprefix --rounds ,$(ROUNDS)) $(BENCH)

bench-loop: setup ## how soon a change of a handler shows, and what jobs in JavaScript and Python cost: BEFORE=path/to/an/earlier/hourhand (some five minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/loop.py "$(or $(HOURHAND_BIN),target/release/hourhand)" $(if $(BEFORE),--before "$(BEFORE)") $(BENCH)

bench-many-runners: setup guests ## what a large fleet costs its Redis, and how it shares the work: RUNNERS=200 (a release build first; 60 MB for each)
	HOURHAND_TEST_RUNNERS=$(RUNNERS) cargo test --release -q -p hourhand --test e2e -- --ignored --nocapture many_runners::

bench-modules: setup ## a runner's start and a hot reload with 10, 100 and 1,000 modules (some four minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/modules.py $(addprefix --rounds ,$(ROUNDS)) $(BENCH)

bench-native: setup guests build ## a handler that computes beside the same code run natively (some three minutes)
	@scripts/test/photographs.sh
	@scripts/bench/native.py

bench-neighbours: setup guests ## a good kind's start delay next to each bad kind, and the rate of a computing backlog (some two minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/neighbours.py $(BENCH)

bench-clients: setup guests ## enqueues and cancels through the command, each client and the outbox table: BENCH="--store redis" ROUNDS=1 (five minutes for each round and store)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/clients.py $(addprefix --rounds ,$(ROUNDS)) $(BENCH)

bench-outbox: setup guests ## the outbox table on each database with each store: rows/s, commit to start, and idle reads (up to three minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/outbox.py $(BENCH)

bench-peers: setup guests ## whole jobs, and jobs that only POST, update a row or do nothing, beside bee-queue, BullMQ, Celery, apalis-redis, ChasquiMQ and DBOS: PART="peers https http" PEERS=bullmq (half an hour for all)
	@scripts/build/setup.sh peers
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/bench.py $(PEERS) $(if $(HOURHAND_BIN),,--build plain) $(if $(QUICK),--quick,$(addprefix --rounds ,$(ROUNDS)) --jobs $(JOBS)) $(addprefix --part ,$(filter-out peers,$(PART))) $(BENCH)

bench-scale: toolchain setup ## the longest script of each operation with a million jobs in Redis, and Redis's time for a job (a minute, and half a gigabyte)
	cargo test -q --test redis_details -- --ignored --nocapture --test-threads=1 scale::measure

bench-shards: setup guests ## one queue in 1, 2 and 4 shards of a cluster: jobs/s, and the core time of its nodes (some three minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/shards.py $(ROUNDS)

bench-stages: setup guests build ## where the time of a job goes, by thread and script: STAGES="500000 256"
	@scripts/bench/stages.py $(STAGES)

full-% bench-%:
	@echo "error: there is no area or part '$*': make lists them" >&2; exit 2
