# The menu. Each target installs what it needs: the Rust target for handlers, and for tests Debian packages.
.DEFAULT_GOAL := help
.PHONY: help setup toolchain build package-tools package try-package workflows docs reference guests languages demo demo-binary demo-guests check format types kubernetes advisories advisories-if-possible test full faults fuzz soak schedules keys crossings copies canaries databases outbox old-projects cluster newest-servers planning month many-runners scale soak-handlers mutants mutants-crossings bench bench-check bench-loop bench-peers bench-outbox bench-shards bench-stages bench-native cost api-load

help: ## show this menu
	@awk -F':.*## ' '/^[a-z-]+:.*## /{printf "  make %-13s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

toolchain:
	@scripts/build/setup.sh build
	@scripts/build/compiled.sh take

setup: ## install what is missing: wasm32-wasip1, and for tests redis-server, postgresql, pgbouncer, mariadb-server, sqlite3, jq, python3-venv, openssl, faketime, nodejs, npm, php-cli, default-jdk-headless, chromium, chromium-driver
	@scripts/build/setup.sh tests

build: toolchain ## build target/release/hourhand
	cargo build --release --locked --package hourhand

ARCH =
package-tools: toolchain
	@PACKAGE_ARCH="$(ARCH)" scripts/build/setup.sh package

package: package-tools ## build a .deb, a tarball, a wheel and an npm tarball into target/package; make package ARCH=arm64 installs a cross compiler and qemu-user
	@PACKAGE_ARCH="$(ARCH)" scripts/build/package.sh

try-package: package-tools ## run real jobs on the tarball that make package has built: make try-package ARCH=arm64
	@scripts/build/guests.sh echo spin recurse command
	@PACKAGE_ARCH="$(ARCH)" scripts/build/try-package.sh

workflows: ## check the release workflow with actionlint; needs micromamba, or actionlint and shellcheck
	@scripts/test/workflows.sh

docs: ## build the manual as a site with a search, into target/manual; installs mdBook
	@scripts/build/docs.sh

reference: toolchain ## write the generated pages of docs/reference again
	UPDATE_REFERENCE=1 scripts/build/cargo.sh test -q --test e2e -- shipping::reference::

guests: toolchain ## build the example handlers into target/guests
	@scripts/build/guests.sh

languages: setup ## build the examples in other languages into target/languages (minutes the first time)
	@$(MAKE) --no-print-directory demo-binary
	@scripts/build/languages.sh

demo: toolchain ## build target/debug/hourhand, and show a runner with a few real jobs; installs sqlite3
	@scripts/build/setup.sh demo
	@$(MAKE) --no-print-directory --jobs demo-binary demo-guests
	@scripts/demo.sh

# There are no examples: asking for them turns on the features of dev-dependencies, so that `make test` reuses this build.
demo-binary:
	@scripts/build/cargo.sh build --bins --examples

demo-guests:
	@nice scripts/build/guests.sh faults thumbnail

check: toolchain format types advisories-if-possible ## formatting, lints and known advisories of everything
	@scripts/test/lint.sh

types: ## types, lints and formatting of JavaScript, TypeScript and Python; needs npm, which make setup installs
	@scripts/test/types.sh

kubernetes: ## check examples/kubernetes against the schemas of Kubernetes; needs python3-venv, which make setup installs
	@scripts/test/kubernetes.sh

advisories: ## known advisories, licences and sources of all dependencies; needs cargo-deny and a network
	@scripts/test/advisories.sh

advisories-if-possible:
	@scripts/test/advisories.sh if-possible

format: toolchain
	cargo fmt --all --check
	cargo fmt --manifest-path guest-examples/Cargo.toml --all --check
	cargo fmt --manifest-path examples/plain-rust/Cargo.toml --check
	cargo fmt --manifest-path scripts/bench/peers/apalis/Cargo.toml --check

test: setup format ## everything that must hold: what check looks at, and all tests against real servers
	@scripts/test/test.sh

full: setup guests ## all tests of make test at their full sizes; the fault scenarios have make faults
	HOURHAND_TEST_FULL=1 scripts/build/cargo.sh test -q --no-fail-fast

SEED ?=
SCENARIO ?=
faults: setup guests ## every fault at full size, with ledger and doctor: make faults SEED=7 SCENARIO=kills (half an hour for all)
	@scripts/test/faults.sh "$(SEED)" "$(SCENARIO)"

SECONDS ?= 60
TARGET ?=
fuzz: toolchain ## random input for every parser, with caps on time and memory: make fuzz SECONDS=600 SEED=7 TARGET=cron
	HOURHAND_FUZZ_SECONDS=$(SECONDS) HOURHAND_TEST_SEED=$(SEED) scripts/build/cargo.sh test -q --test fuzz -- --nocapture --test-threads=32 $(TARGET)

soak: setup guests ## random steps against a model of the stores: make soak SECONDS=60
	@scripts/test/soak.sh $(SECONDS)

schedules: setup guests ## a schedule of seconds on both stores, while runners and stores are killed: make schedules SECONDS=300
	HOURHAND_TEST_SECONDS=$(SECONDS) scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=1 schedules::on_

keys: setup guests ## order, limits and rates with four runners that are killed, and a million jobs behind one key (some six minutes)
	HOURHAND_TEST_FULL=1 scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=1 keys::

crossings: setup guests ## whole runners with random manifests, jobs and verbs, on both stores: make crossings SECONDS=600, or SEED=7 again
	HOURHAND_TEST_SECONDS=$(SECONDS) HOURHAND_TEST_SEED="$(SEED)" scripts/build/cargo.sh test -q --test e2e -- --nocapture crossings::random::

copies: setup guests ## random work on two stores, copies in both directions and backups, against a model: make copies SECONDS=600, or SEED=7 again
	HOURHAND_TEST_SECONDS=$(SECONDS) HOURHAND_TEST_SEED="$(SEED)" scripts/build/cargo.sh test -q --test e2e -- --nocapture copying_random::

canaries: setup guests ## 200 simulated ramps of each kind of bad version and 1,000 of equal ones, 100,000 jobs on each store, 100 replays (some ten minutes)
	HOURHAND_TEST_FULL=1 scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=1 canar replays::

databases: setup guests ## SQL from handlers on each database with each store: 5,000 jobs while runners are killed, and outages of a minute
	HOURHAND_TEST_FULL=1 HOURHAND_TEST_SEED="$(SEED)" scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=2 databases::

outbox: setup guests ## the outbox table on each database with each store: 20,000 rows while runners are killed and the store loses 10 s
	HOURHAND_TEST_FULL=1 HOURHAND_TEST_SEED="$(SEED)" scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=2 outbox::

old-projects: setup ## projects in JavaScript and Python as the second release made them still build (some minutes)
	scripts/build/cargo.sh test -q --test e2e -- --ignored projects::packages::

cluster: setup guests ## the rules of the stores on a Redis Cluster, and what a runner does there (some ten minutes)
	@scripts/test/cluster.sh

newest-servers: setup ## the suite of the stores on the newest Redis and the newest Valkey of conda-forge; needs micromamba
	@scripts/test/newest-servers.sh

planning: setup guests ## what `hourhand plan` says, beside a minute of the load that it was asked about (some two minutes)
	scripts/build/cargo.sh test -q --test e2e -- --include-ignored --nocapture --test-threads=1 planning::

month: setup guests ## a simulated month of mixed use: both stores stop growing, at the size that `hourhand plan` gives (some minutes)
	HOURHAND_TEST_FULL=1 scripts/build/cargo.sh test -q --test e2e -- --nocapture --test-threads=1 stores::month::

RUNNERS ?= 200
many-runners: setup guests ## what a large fleet costs its Redis, and how it shares the work: make many-runners RUNNERS=200 (a release build first; 60 MB for each)
	HOURHAND_TEST_RUNNERS=$(RUNNERS) cargo test --release -q -p hourhand --test e2e -- --ignored --nocapture many_runners::

scale: toolchain setup ## the longest scripts, and the size of a job, with a million jobs in Redis (a minute, and half a gigabyte)
	scripts/build/cargo.sh test -q --test stores -- --ignored --nocapture --test-threads=1 redis_scale::

JOBS ?= 200000
RELOADS ?= 500
soak-handlers: setup guests ## a runner's memory over 200,000 jobs and 500 replaced handlers, then odd modules and random deployments for SECONDS=60 each (some ten minutes)
	@scripts/test/soak-handlers.sh $(JOBS) $(RELOADS) $(SECONDS)

mutants: setup guests ## deliberate faults in the stores: the conformance suite must notice each
	python3 tests/mutants/run.py

mutants-crossings: setup guests ## deliberate faults where features meet: the random test of whole runners must notice each (some ten minutes)
	python3 tests/mutants/crossings.py

BENCH ?=
bench: setup guests ## measure both stores beside what must be reached: make bench BENCH="--rounds 5 --seconds 60" (half an hour and more)
	@scripts/bench/bench.sh $(BENCH)

ROUNDS ?= 5
PEERS ?=
QUICK ?=
bench-peers: setup guests ## jobs that POST, update a row or do nothing, beside bee-queue, BullMQ, Celery, apalis-redis and DBOS: make bench-peers PART="https http" PEERS=bullmq (half an hour for all)
	@scripts/build/setup.sh peers
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/bench.py $(PEERS) $(if $(QUICK),--quick,--rounds $(ROUNDS) --jobs $(JOBS)) $(addprefix --part ,$(PART)) $(BENCH)

BEFORE ?=
bench-check: setup guests ## whether this build is slower than an earlier one: make bench-check BEFORE=path/to/a/copy/of/hourhand (a minute and a half for each of 5 rounds)
	@test -x "$(BEFORE)" || { echo "error: BEFORE is no program: copy target/release/hourhand before your change, and name the copy" >&2; exit 2; }
	@$(MAKE) build
	@scripts/bench/peers/compare_builds.py "$(BEFORE)" target/release/hourhand $(ROUNDS)

bench-loop: setup ## how soon a change in JavaScript or Python shows, and what their jobs cost: make bench-loop BEFORE=path/to/an/earlier/hourhand (some five minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/loop.py "$(or $(HOURHAND_BIN),target/release/hourhand)" $(if $(BEFORE),--before "$(BEFORE)") $(BENCH)

bench-outbox: setup guests ## the outbox table on each database with each store: rows/s, commit to start, and idle reads (up to three minutes)
	$(if $(HOURHAND_BIN),,$(MAKE) build)
	@scripts/bench/peers/outbox.py $(BENCH)

bench-shards: setup guests build ## one queue in 1, 2 and 4 shards of a cluster: jobs/s, and the core time of its nodes (some three minutes)
	@scripts/bench/peers/shards.py $(ROUNDS)

STAGES ?= 500000 128
bench-stages: setup guests build ## where the time of a job goes, by thread and script: make bench-stages STAGES="500000 256"
	@scripts/bench/stages.py $(STAGES)

bench-native: setup guests build ## a handler that computes beside the same code run natively (some three minutes)
	@scripts/test/photographs.sh
	@scripts/bench/native.py

COST_SECONDS ?= 60
cost: setup guests ## measure a runner that is idle, cut off from its store, and flooded (some fifteen minutes)
	@scripts/bench/cost.sh $(COST_SECONDS) $(JOBS)

api-load: setup guests ## the HTTP API under 1,000 requests/s beside jobs, on both stores: SECONDS=60 each (a release build first)
	HOURHAND_LOAD_SECONDS=$(SECONDS) cargo test --release -q -p hourhand --test e2e -- --ignored --nocapture --test-threads=1 api_load::
