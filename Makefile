# The targets install missing programs first. `make test` runs on Linux. It is written for macOS,
# too, but there the code is only type-checked. The other tests need Debian or Ubuntu.
# Tests start their own servers on free ports, and stop them at the end.

.PHONY: help help-all demo setup build-tests build-release test test-cluster test-ecosystem test-drivers test-deploy test-long test-seeds test-ignored \
	test-packages test-kubernetes test-containers test-databases test-applications test-clients test-migration test-upgrade test-upstream test-orms \
	test-all-drivers check check-code check-proto check-project check-platforms check-advisories check-rust-version \
	show show-cluster show-console show-cloudmap show-aws show-dashboards show-derived show-disks show-eviction show-freshness \
	simulate test-simulator test-linearizability test-guards test-miri proto fuzz bench packages image

define EVERYDAY_HELP
	@echo "Everyday targets (.ci/run runs all tests and checks before a merge):"
	@echo "  make demo               run three nodes in front of a sample database; it shares its build with make test"
	@echo "  make test               run the tests that need only Postgres, and Redis or Valkey"
	@echo "  make check              check the format, lints, doc links, generated code, workflows and licenses"
	@echo "  make test-cluster       test clusters, upgrades and memory limits (needs root; installs nftables, dnsmasq, faketime)"
	@echo "  make test-simulator     simulate clusters with a few fixed seeds and all scenes, also with each guard off"
	@echo "  make test-linearizability  check histories of Redis clients and the Postgres port with Porcupine, under faults and with planted"
	@echo "                          bugs (needs root; installs Go)"
	@echo "  make test-ecosystem     test the console, examples, client libraries, Kafka and poolers, compare with Redis 7.0, and run"
	@echo "                          the benchmarks' tests and gates (needs root; installs Chromium, Node, Go, PgBouncer, valgrind)"
	@echo "  make test-drivers       test the Postgres port with psql and the drivers for Python, Node and Go (needs PostgreSQL 14 or later)"
	@echo "  make test-deploy        check the Terraform and CloudFormation stacks, the Helm chart, the dashboards and the alerts"
	@echo
	@echo "ONLY=TEXT selects tests by name in test, test-cluster, test-ecosystem and test-drivers."
endef

help:
	$(EVERYDAY_HELP)
	@echo "make help-all also lists the long tests, benchmarks, packages and other tools."

help-all:
	$(EVERYDAY_HELP)
	@echo
	@echo "Long tests (BINARY=FILE replaces the release build, here and in full size):"
	@echo "  make test-long          run all of the following with a fresh seed, for hours (needs root; SEED=… repeats one)"
	@echo "  make test-guards        simulate with one guard after another switched off, until a seed notices it (WITHOUT=floor for one)"
	@echo "  make test-miri          run the store's unsafe code under Miri (installs a nightly toolchain; ONLY=locking:: for a part)"
	@echo "  make test-seeds         run the property tests and the comparison with redis-server on new cases"
	@echo "  make test-ignored       run the ignored tests that have no target of their own, at their small size (ONLY=partitions for a part)"
	@echo "  make test-databases     test on PostgreSQL 14 to 18, pg_upgrade from 17 to 18, and Kafka 3.9.2 and 4.4.0 (POSTGRES=18 KAFKA= for a part)"
	@echo "  make test-applications  run job queues, locks and other frameworks in Python, JavaScript, Ruby, Go and Java while nodes are killed"
	@echo "  make test-clients       run the client libraries of docs/clients.md against three nodes (LIBRARIES=jedis SCENARIOS=tls for a part)"
	@echo "  make test-all-drivers   test the Postgres port also with Node's ORMs, pgjdbc, ActiveRecord, PDO and sqlx (ONLY=pdo for a part)"
	@echo "  make test-orms          run the suites of Django, SQLAlchemy, psycopg, asyncpg and Postgres through the port (ONLY='django queries' for a part)"
	@echo "  make test-upgrade       upgrade and downgrade the last release under load, and open the data of all (FROM=COMMIT for one)"
	@echo "  make test-migration     import from and export to Redis 6.2 to 8 and Valkey 9.1 (KEYS=10000000 for a large live import)"
	@echo "  make test-packages      build the packages, and install them in a bare Debian (needs root)"
	@echo "  make test-kubernetes    install the Helm chart on a Kubernetes control plane, with real nodes (needs root)"
	@echo "  make test-containers    build the image, run Compose, and replace ECS tasks under load (needs root; ONLY=image, compose or ecs)"
	@echo "  make test-upstream      run Redis' own test suite (UNIT=type/string for one unit)"
	@echo "  make show-cloudmap      AWS Cloud Map, Secrets Manager and IAM tokens, with a local stand-in for AWS"
	@echo "  make fuzz               send ten million random inputs to the decoders of RESP and RDB (FRAMES=… for another number)"
	@echo
	@echo "Tests in full size, which print their results:"
	@echo "  make show               read-through under load, outages, hostile clients and memory pressure"
	@echo "  make show-cluster       clusters under kills, partitions, joins, drains and restarts"
	@echo "  make show-freshness     look for stale values for ten minutes, then again with each guard switched off"
	@echo "  make show-derived       compare 10,000 random queries with psql and 1,250 through FOREBAY.QUERY; test derived rules and FOREBAY.SYNC"
	@echo "  make show-eviction      compare the hit ratios of one node and three, and run an application at its memory limit"
	@echo "  make show-console       measure the CPU time of an open console, and take the screenshots of the docs"
	@echo "  make show-disks         damage each file of a node in each way (needs root)"
	@echo "  make show-aws           run the containers of the AWS stack from the image, with that stand-in, and replace them (needs root)"
	@echo "  make show-dashboards    run the query of each panel against a real cluster and a real Prometheus"
	@echo
	@echo "Tools:"
	@echo "  make simulate           simulate clusters under faults with fresh seeds (SEEDS=100; SEED=… replays one)"
	@echo "  make bench              compare with Valkey, Redis, memcached and twemproxy (ARGS='compare --only get')"
	@echo "                          ARGS=whole-application runs Wagtail, Strapi and Redmine with and without Forebay"
	@echo "  make proto              generate the Rust code from the .proto files"
	@echo "  make setup              install the programs that make test needs"
	@echo "  make check-platforms    type-check the code for macOS and Linux on arm64"
	@echo "  make check-advisories   look up the dependencies in the RustSec database"
	@echo "  make packages           build the Debian package, the tarball and the Helm chart (BINARY=FILE skips the compiler)"
	@echo "  make image              build the container image (IMAGE=NAME)"

TARGET = $(abspath $(or $(CARGO_TARGET_DIR),target))
export PATH := $(PATH):$(TARGET)/tools/bin
NEXTEST = "$(TARGET)/tools/bin/cargo-nextest" nextest

# Two tests for each core, because most of them wait for their servers.
THREADS = --test-threads $(or $(NEXTEST_TEST_THREADS),$$((2 * $$(getconf _NPROCESSORS_ONLN))))
# `make test` runs a quarter more, because many of its tests wait for a timer of the server.
BASIC_THREADS = --test-threads $(or $(NEXTEST_TEST_THREADS),$$((5 * $$(getconf _NPROCESSORS_ONLN) / 2)))

setup:
	redis-tests/scripts/setup test

# All tests together take less time with an optimized server. A selection gets the plain one, which
# compiles faster.
OPTIMIZED = --config .config/quick.toml

WITHOUT_BENCHES = --workspace --exclude forebay-benches

# With one small test, the dependencies get the same features as for `make test`.
demo:
	cargo build $(WITHOUT_BENCHES) $(OPTIMIZED) --bin forebay --test wire
	"$(TARGET)/debug/forebay" demo

# macOS starts a process with a limit of 256 open files.
test: setup
	[ "$$(uname)" != Darwin ] || ulimit -S -n 10240; \
	$(NEXTEST) run $(WITHOUT_BENCHES) $(if $(ONLY),,$(OPTIMIZED)) --profile basic $(BASIC_THREADS) $(ONLY)

# Builds the tests, the optimized server and the simulator. With the two lists, nextest needs no Cargo,
# whose lock the lints hold in .ci/run.
QUICK = $(TARGET)/quick
build-tests: setup
	mkdir -p "$(QUICK)"
	$(NEXTEST) list --workspace $(OPTIMIZED) --list-type binaries-only --message-format json >"$(QUICK)/binaries.json"
	cargo build --workspace $(OPTIMIZED) --bin forebay-simulator --test end_to_end
	cargo metadata --format-version 1 --all-features --filter-platform host-tuple >"$(QUICK)/cargo.json"

RUN_BUILT = $(NEXTEST) run \
	--cargo-metadata "$(QUICK)/cargo.json" --binaries-metadata "$(QUICK)/binaries.json"
REFERENCE = REDIS_SERVER_BIN="$(or $(REDIS_SERVER_BIN),$(TARGET)/tools/redis-server-7.0)"

# The releases that `make test-cluster` runs: it upgrades 0.15.0, and 0.14.0 must be refused.
RELEASES = 712e5957 edf770b3

test-cluster: build-tests
	redis-tests/scripts/setup cluster
	for commit in $(RELEASES); do redis-tests/scripts/old-release $$commit || exit; done
	$(RUN_BUILT) --profile cluster $(ONLY)

test-ecosystem: build-tests
	redis-tests/scripts/setup ecosystem
	$(REFERENCE) $(RUN_BUILT) --profile ecosystem --ignore-default-filter \
		-E 'not default() & not (binary(end_to_end) & test(/^(cluster|memory|upgrade)::/))' $(THREADS) $(ONLY)

test-drivers: build-tests
	redis-tests/drivers/run -k "$(ONLY)"

# With the tests' own features, sqlx is not compiled again.
test-all-drivers: build-tests
	cargo build --workspace $(OPTIMIZED) --bin with-sqlx --test end_to_end
	redis-tests/drivers/run --all --usual-learning -k "$(ONLY)"

test-deploy:
	redis-tests/scripts/setup clients
	deploy/aws/test
	deploy/monitoring/test
	deploy/packages/test chart
	deploy/packages/test licenses

# FOREBAY_ROUNDS=30 is the long run. Each wait of the tests has its own time limit.
test-linearizability: build-tests
	redis-tests/scripts/setup linearizability
	PATH="$$PATH:$(TARGET)/clients/go/bin" FOREBAY_BIN="$(abspath $(or $(BINARY),$(FOREBAY_BIN),$(TARGET)/debug/forebay))" \
		go test -C redis-tests/linearizability -count 1 -timeout 0 -v -run "$(ONLY)"

# With all 16,384 slots, because that needs no build of its own.
test-simulator: build-tests
	"$(TARGET)/debug/forebay-simulator" --from 1 --seeds 1 --scenes
	"$(TARGET)/debug/forebay-simulator" --from 1 --seeds 2 --twice

SIMULATE = cargo run -p forebay-simulator --profile simulation --features few-slots --
SEEDS ?= 100
SEEDS_TO_RUN := $(if $(SEED),--seed $(SEED),--seeds $(SEEDS))
simulate:
	$(SIMULATE) $(SEEDS_TO_RUN) $(if $(WITHOUT),--without $(WITHOUT)) $(OPTIONS)

test-guards:
	$(SIMULATE) --from 1 --seeds 10000 $(if $(WITHOUT),--without $(WITHOUT),--guards)

# The tests that reach the store's unsafe code with few entries, because Miri is slow.
MIRI_TESTS = entry:: keyspace::tests:: locking:: prefetch:: table::bucket:: compaction_does_not_change ranked_sorted_sets
test-miri:
	rustup toolchain install nightly --no-self-update --no-update --profile minimal
	rustup component add --toolchain nightly miri rust-src
	PROPTEST_CASES=4 MIRIFLAGS=-Zmiri-disable-isolation cargo +nightly miri test -p forebay-store --lib -- $(or $(ONLY),$(MIRI_TESTS))

SEED := $(or $(SEED),$(shell date +%s))
LONG = test-seeds test-ignored test-upgrade test-migration test-databases test-applications test-clients test-upstream \
	test-all-drivers test-linearizability test-orms test-packages test-kubernetes test-containers show-cloudmap test-guards test-miri fuzz
test-long:
	FOREBAY_SEED=$(SEED) $(MAKE) --keep-going SEED=$(SEED) $(LONG)

test-seeds: build-tests
	redis-tests/scripts/setup reference
	PROPTEST_RNG_SEED=$(SEED) FOREBAY_DIFF_SEED=$(SEED) $(REFERENCE) $(RUN_BUILT) --profile seeds $(THREADS)

test-ignored: setup build-release
	redis-tests/scripts/setup cluster
	redis-tests/scripts/setup servers
	$(RELEASE) $(NEXTEST) run --workspace --profile ignored --run-ignored only --no-capture $(ONLY)

test-packages test-kubernetes: build-release
	$(RELEASE) deploy/packages/test $(@:test-%=%)

# Without BINARY, the image's own build compiles the server.
IMAGE_BINARY = $(if $(BINARY),FOREBAY_BIN="$(abspath $(BINARY))")
test-containers:
	$(IMAGE_BINARY) deploy/containers/test $(ONLY)

POSTGRES ?= 14 15 16 17 18
KAFKA ?= 3.9.2 4.4.0
test-databases: build-tests
	redis-tests/scripts/setup servers
	redis-tests/scripts/setup clients
	@failed=; \
	for version in $(POSTGRES); do \
		echo "== PostgreSQL $$version" && programs=$$(redis-tests/scripts/postgres $$version) && \
		POSTGRES_BIN="$$programs" $(RUN_BUILT) --profile postgres $(THREADS) \
			|| failed="$$failed postgres-$$version"; \
		[ "$$version" -lt 17 ] || \
		POSTGRES_BIN="$$programs" $(RUN_BUILT) --profile failover-slots --run-ignored all \
			|| failed="$$failed failover-slots-$$version"; \
	done; \
	[ -z "$(filter 18,$(POSTGRES))" ] || { \
		echo "== pg_upgrade from 17 to 18" && older=$$(redis-tests/scripts/postgres 17 --tools) && \
		newer=$$(redis-tests/scripts/postgres 18 --tools) && \
		POSTGRES_BIN="$$older" NEWER_POSTGRES_BIN="$$newer" $(RUN_BUILT) --profile pg-upgrade --run-ignored all; \
	} || failed="$$failed pg-upgrade"; \
	for release in $(KAFKA); do \
		echo "== Kafka $$release" && \
		FOREBAY_KAFKA_RELEASE=$$release $(RUN_BUILT) --profile real-kafka --run-ignored all \
			|| failed="$$failed kafka-$$release"; \
	done; \
	[ -z "$$failed" ] || { echo "tests failed on:$$failed"; exit 1; }

test-applications: setup build-release
	redis-tests/scripts/setup applications
	$(call IN_FULL_SIZE,applications)

# With FOREBAY_WRITE_DOCS=1, the run writes its tables into docs/clients.md.
LIBRARIES ?=
SCENARIOS ?=
test-clients: setup build-release
	redis-tests/scripts/setup matrix
	FOREBAY_LIBRARIES="$(LIBRARIES)" FOREBAY_SCENARIOS="$(SCENARIOS)" $(call IN_FULL_SIZE,clients)

test-orms: setup build-release
	$(RELEASE) redis-tests/drivers/suites/run $(ONLY)

KEYS ?= 200000
test-migration: setup build-release
	FOREBAY_FILLING=$(KEYS) $(call IN_FULL_SIZE,migration)

# The commits of all releases, and of format 0.3. A cluster of the last one is upgraded, and the data of
# all is opened.
FROM ?= cf5729d e5533a2d f9502ef8 f0c364d2 712e5957 edf770b3
test-upgrade: setup build-release
	for commit in $(FROM); do \
		old=$$(redis-tests/scripts/old-release $$commit) || exit; \
		case $$("$$old" --version) in \
			*" 0.15."*) tests='all()' ;; \
			*) tests='test(data_of_an_earlier_release)' ;; \
		esac; \
		FOREBAY_FROM=$$commit $(call IN_FULL_SIZE,upgrade) -E "$$tests" || exit; \
	done

# $(call LINT,MANIFEST,BUILD DIRECTORY): rustfmt, clippy and rustdoc for a workspace. The lints use
# the dependencies in the build directory. They have a target directory of their own, so that they
# do not replace the binaries.
LINT = cargo fmt --all --check --manifest-path $(1) && \
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/.ci/lint-crate" cargo build --locked --workspace --all-targets \
		--manifest-path $(1) --config 'build.build-dir="$(2)"' --target-dir "$(2)/lint"

# The generator has its own directory, so that it does not wait for Cargo's lock on the main one.
GENERATOR = proto/generator/Cargo.toml
GENERATOR_TARGET = $(TARGET)/generator
GENERATE = cargo run --quiet --locked --target-dir "$(GENERATOR_TARGET)" --manifest-path $(GENERATOR)

check: check-code check-proto check-project

check-code: check-rust-version
	redis-tests/scripts/setup check
	.ci/lint-scripts
	$(call LINT,Cargo.toml,$(TARGET))
	cargo clippy -p forebay-allocator --features system --all-targets -- -D warnings

check-project check-platforms:
	.ci/$@

check-advisories:
	.ci/check-project advisories

# Without debug information, the generator compiles faster.
check-proto proto: export CARGO_PROFILE_DEV_DEBUG = false

check-proto:
	redis-tests/scripts/setup check
	$(call LINT,$(GENERATOR),$(GENERATOR_TARGET))
	$(GENERATE) -- --check

# `rust-version` must be the highest one among the locked crates. Clippy checks the project's own code.
check-rust-version:
	@stated=$$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml); \
	needed=$$(cargo metadata --locked --all-features --filter-platform host-tuple --format-version 1 \
		| sed 's/"rust_version":"/\n&/g' | sed -n 's/^"rust_version":"\([0-9.]*\).*/\1/p' | sed 's/\.0$$//' | sort -V | tail -n 1); \
	[ "$$stated" = "$$needed" ] || { echo "the locked crates need Rust $$needed, but rust-version in Cargo.toml is $$stated"; exit 1; }; \
	grep -qF "Rust](https://rustup.rs) $$stated " README.md || { echo "README.md does not name Rust $$stated"; exit 1; }

proto:
	$(GENERATE)

UNIT ?=
test-upstream: build-release
	redis-tests/scripts/setup upstream
	$(RELEASE) redis-tests/scripts/upstream $(if $(UNIT),--unit $(UNIT))

BINARY ?=
RELEASE = FOREBAY_BIN="$(abspath $(or $(BINARY),$(TARGET)/release/forebay))"
build-release:
	$(if $(BINARY),,cargo build --release -p forebay)

# $(call IN_FULL_SIZE,PROFILE): all tests of a profile of .config/nextest.toml, one at a time, with
# their output. .config/sizes/PROFILE.toml sets their sizes, if it exists.
IN_FULL_SIZE = $(RELEASE) $(NEXTEST) run --workspace --test end_to_end --profile $(1) \
	$(addprefix --config ,$(wildcard .config/sizes/$(1).toml)) --run-ignored all --no-capture $(ONLY)

show show-cluster show-console show-freshness show-derived show-eviction: setup build-release
	redis-tests/scripts/setup cluster
	$(if $(filter show-console,$@),redis-tests/scripts/setup ecosystem)
	$(call IN_FULL_SIZE,$@)

show-disks: setup build-release
	$(call IN_FULL_SIZE,$@)
	$(NEXTEST) run --workspace --run-ignored all --no-capture membership::disk::

show-dashboards: setup build-release
	$(RELEASE) deploy/monitoring/trial

show-aws:
	deploy/aws/test --commands
	$(IMAGE_BINARY) deploy/aws/trial

# Outside the image, only this target builds the AWS SDK, because that takes long.
DEBUG = FOREBAY_BIN="$(TARGET)/debug/forebay"
show-cloudmap: setup
	redis-tests/scripts/setup cloudmap
	cargo build -p forebay --features cloudmap
	$(DEBUG) $(NEXTEST) run -p forebay-redis-tests --profile $@ --run-ignored all --no-capture
	$(NEXTEST) run -p forebay-cluster --features cloudmap discovery
	$(NEXTEST) run -p forebay-aws --features sdk

FRAMES ?= 10000000
fuzz:
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-resp --release fuzz -- --nocapture
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-rdb --release fuzz -- --nocapture
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-port --release fuzz -- --nocapture

ARGS ?= all
ifeq ($(firstword $(ARGS)),whole-application)
bench: setup build-release
	$(RELEASE) benches/whole-application/run $(wordlist 2,$(words $(ARGS)),$(ARGS))
else
bench:
	redis-tests/scripts/setup bench
	cargo build --release -p forebay -p forebay-benches --bins
	valkey=$${VALKEY_SERVER:-$$(redis-tests/scripts/valkey)}; [ -z "$$valkey" ] || export VALKEY_SERVER="$$valkey"; \
	redis=$${REDIS_8_SERVER:-$$(redis-tests/scripts/release redis-server=8.8)}; [ -z "$$redis" ] || export REDIS_8_SERVER="$$redis"; \
	"$${CARGO_TARGET_DIR:-target}/release/forebay-benches" $(ARGS)
endif

packages:
	deploy/packages/release $(if $(BINARY),--binary "$(BINARY)")

IMAGE ?= forebay
image:
	docker build -f deploy/Dockerfile --build-arg PGO=true -t "$(IMAGE)" .
