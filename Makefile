# The targets install missing programs first, so they work on a new Debian machine with Rust. Tests
# start their own servers on free ports, and stop them at the end.

.PHONY: help setup build-tests build-quick test test-cluster test-deploy test-databases test-applications test-clients test-upgrade check check-rust-version proto test-upstream show show-cluster show-cloudmap show-aws show-dashboards show-derived show-disks show-eviction show-freshness fuzz bench

help:
	@echo "make test            install the programs that are missing, and run all tests except those of test-cluster"
	@echo "make test-cluster    run the tests of clusters and of memory limits, with an optimized build"
	@echo "make test-deploy     check the Terraform and CloudFormation stacks, the dashboards and the alerts"
	@echo "make test-databases  run the tests of loads, writes and feeds on PostgreSQL 14 to 18 and on Kafka 3.9.2 and 4.4.0 (POSTGRES=18 KAFKA= for a part)"
	@echo "make test-applications  run programs in Python, Go and Java, with the default settings of their libraries, while nodes are killed"
	@echo "make test-clients    run client libraries of Java, Go, Node and Python through all scenarios of docs/clients.md (LIBRARIES=jedis SCENARIOS=tls for a part)"
	@echo "make test-upgrade    upgrade clusters of earlier releases under load, downgrade them, and open their data (FROM=COMMIT for one release)"
	@echo "make check           check the format, the generated code and the minimum Rust version, and lint everything"
	@echo "make proto           generate the Rust code from the .proto files"
	@echo "make test-upstream   run Redis' own test suite against Forebay (UNIT=type/string for one unit)"
	@echo "make show            test read-through under load, outages, hostile clients and memory pressure in full size, with figures"
	@echo "make show-cluster    test clusters under kills, partitions, joins, drains and restarts in full size, with figures"
	@echo "make show-freshness  look for stale values for ten minutes. Then switch off each guard against them in turn, to check that stale values are found"
	@echo "make show-derived    compare 10,000 random queries with invalidated_by = \"auto\" with psql, and measure derived rules and FOREBAY.SYNC"
	@echo "make show-eviction   compare the hit ratios of one node and three, and run a mixed application at its memory limit for twice ten minutes"
	@echo "make show-disks      damage each file of a node in each way, and print the table of docs/damaged-disks.md (needs root)"
	@echo "make show-cloudmap   test discovery by AWS Cloud Map, with a local stand-in for the service"
	@echo "make show-aws        run the containers of the AWS stack with a local stand-in for Cloud Map, and replace one"
	@echo "make show-dashboards run the query of each panel against a real cluster and a real Prometheus"
	@echo "make bench           compare Forebay with redis-server, Valkey and memcached (ARGS='compare --only get', benches/README.md)"
	@echo "make fuzz            send ten million random frames to the decoder (FRAMES=… for another number)"

setup:
	redis-tests/scripts/setup

build-tests: setup
	cargo nextest run --workspace --no-run

# Tests that take minutes have the attribute #[ignore]. The targets `show…` run them.
test: setup
	cargo nextest run --workspace --no-fail-fast

TARGET = $(abspath $(or $(CARGO_TARGET_DIR),target))
RELEASE = FOREBAY_BIN="$(TARGET)/release/forebay"

# Only a build of tests enables the same features of the dependencies as `make test` does, and can
# use them again. The test `serving` is small, and needs the binary.
build-quick:
	cargo test --workspace --no-run --test serving --config .config/quick.toml \
		--config 'build.build-dir="$(TARGET)"' --target-dir "$(TARGET)/quick"

test-cluster: setup build-quick
	FOREBAY_BIN="$(TARGET)/quick/debug/forebay" cargo nextest run --workspace --no-fail-fast --profile cluster

test-deploy: setup
	deploy/aws/test
	deploy/monitoring/test

POSTGRES ?= 14 15 16 17 18
KAFKA ?= 3.9.2 4.4.0
OF_DATABASES = check derived feed_down feed_footprint feed_history feed_migrations hosted large_loads readthrough sync tables tables_follow warm writes writes_held_up writes_refused
test-databases: setup
	cargo nextest run --workspace --no-run
	@failed=; \
	for version in $(POSTGRES); do \
		echo "== PostgreSQL $$version" && programs=$$(redis-tests/scripts/postgres $$version) && \
		POSTGRES_BIN="$$programs" cargo nextest run --workspace --no-fail-fast \
			-E 'binary(origin) | binary(end_to_end) & test(/^$(call ANY_OF,$(OF_DATABASES))::/)' \
			|| failed="$$failed postgres-$$version"; \
	done; \
	for release in $(KAFKA); do \
		echo "== Kafka $$release" && \
		FOREBAY_KAFKA_RELEASE=$$release cargo nextest run --workspace --no-fail-fast --run-ignored all -E 'test(/^real_kafka::/)' \
			|| failed="$$failed kafka-$$release"; \
	done; \
	[ -z "$$failed" ] || { echo "tests failed on:$$failed"; exit 1; }

test-applications: setup
	redis-tests/scripts/setup applications
	cargo build --release -p forebay
	$(call IN_FULL_SIZE,cluster_applications)

# With FOREBAY_WRITE_DOCS=1, the run writes its tables into docs/clients.md.
LIBRARIES ?=
SCENARIOS ?=
test-clients: setup
	redis-tests/scripts/setup matrix
	cargo build --release -p forebay
	FOREBAY_LIBRARIES="$(LIBRARIES)" FOREBAY_SCENARIOS="$(SCENARIOS)" $(call IN_FULL_SIZE,cluster_matrix)

# The commits of the releases 0.1, 0.3 and 0.4.1, the last one whose feeds had other checkpoints, and
# the last one without the cluster's secret.
FROM ?= cf5729d e5533a2d f9502ef8 26d7cc01 0f1608a6
test-upgrade: setup
	cargo build --release -p forebay
	for commit in $(FROM); do \
		old=$$(redis-tests/scripts/old-release $$commit) && \
		FOREBAY_OLD_BIN="$$old" $(call IN_FULL_SIZE,upgrade upgrade_secret) || exit; \
	done

check: setup check-rust-version
	cargo fmt --all --check
	cargo clippy --workspace --all-targets -- -D warnings
	cargo run --quiet --locked --target-dir $(TARGET) --manifest-path $(GENERATOR) -- --check

# `rust-version` must be the highest one among the locked crates. Clippy checks the project's own code.
check-rust-version:
	@stated=$$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml); \
	needed=$$(cargo metadata --locked --all-features --filter-platform host-tuple --format-version 1 \
		| sed 's/"rust_version":"/\n&/g' | sed -n 's/^"rust_version":"\([0-9.]*\).*/\1/p' | sed 's/\.0$$//' | sort -V | tail -n 1); \
	[ "$$stated" = "$$needed" ] || { echo "the locked crates need Rust $$needed, but rust-version in Cargo.toml is $$stated"; exit 1; }; \
	grep -qF "Rust](https://rustup.rs) $$stated " README.md || { echo "README.md does not name Rust $$stated"; exit 1; }

GENERATOR = proto/generator/Cargo.toml
proto:
	cargo run --quiet --locked --target-dir $(TARGET) --manifest-path $(GENERATOR)

UNIT ?=
test-upstream:
	redis-tests/scripts/setup upstream
	cargo build -p forebay
	redis-tests/scripts/upstream $(if $(UNIT),--unit $(UNIT))

# $(call IN_FULL_SIZE,FILES): all tests of these files of redis-tests/tests, one at a time, with
# their output.
empty =
ANY_OF = ($(subst $(empty) $(empty),|,$(strip $(1))))
IN_FULL_SIZE = $(RELEASE) \
	cargo nextest run -p forebay-redis-tests --profile show --ignore-default-filter --run-ignored all --no-fail-fast --no-capture -E 'test(/^$(call ANY_OF,$(1))::/)'

# Figures need full size: a release build, one test at a time, and 10,000 clients. FOREBAY_HERD_RATIO:
# the slowest reply may take at most three times as long as the query that all clients wait for.
SHOW = readthrough herd outage hostile drain expiry_wave pressure bound silent_connections
show:
	redis-tests/scripts/setup
	cargo build --release -p forebay
	FOREBAY_HERD=10000 FOREBAY_HERD_RATIO=3 FOREBAY_KEYS=1000000 FOREBAY_READERS=1000 FOREBAY_LARGE=64 FOREBAY_LIMIT=256 \
		$(call IN_FULL_SIZE,$(SHOW))

SHOW_CLUSTER = cluster_clients cluster_transactions cluster_blocking cluster_large_values cluster_all_keys cluster_libraries cluster_faults cluster_hot_keys cluster_replica_lag cluster_partitions cluster_moves cluster_frontend cluster_bad_input cluster_groups cluster_kafka cluster_discovery cluster_secret cluster_tls cluster_ipv6 cluster_replicas cluster_lost_disks
show-cluster:
	redis-tests/scripts/setup
	cargo build --release -p forebay
	FOREBAY_HERD=9000 FOREBAY_ROUNDS=7 FOREBAY_CLIENTS=60 FOREBAY_ANSWERS=20000 FOREBAY_KEYS=100000 FOREBAY_FAULT_SECONDS=10 FOREBAY_FILLING=1000000 FOREBAY_KILLS=100 FOREBAY_LARGEST=512 FOREBAY_CHECK_SECONDS=600 FOREBAY_RETURNS=50 FOREBAY_CLAIMS=1 \
		$(call IN_FULL_SIZE,$(SHOW_CLUSTER))

SHOW_FRESHNESS = freshness feed_history feed_migrations sync cluster_freshness cluster_checker cluster_sync tracking cluster_tracking writes writes_behind writes_collections cluster_writes
show-freshness:
	redis-tests/scripts/setup
	cargo build --release -p forebay
	FOREBAY_CHECK_SECONDS=600 FOREBAY_CHECK_READERS=48 FOREBAY_CHECK_COMMITS=240 FOREBAY_FAULTS=all FOREBAY_OUTAGE_SECONDS=60 FOREBAY_RESTARTS=100 FOREBAY_CLAIMS=1 \
		$(call IN_FULL_SIZE,$(SHOW_FRESHNESS))

show-derived: setup
	cargo build --release -p forebay
	FOREBAY_QUERIES=10000 FOREBAY_HERD=1000 $(call IN_FULL_SIZE,derived cluster_derived sync cluster_sync)

show-eviction: setup
	cargo build --release -p forebay
	FOREBAY_CHECK_SECONDS=600 $(call IN_FULL_SIZE,cluster_eviction)

show-disks: setup
	cargo build --release -p forebay
	$(call IN_FULL_SIZE,damaged_disks)
	cargo nextest run -p forebay-cluster --run-ignored all --no-capture membership::disk::

show-dashboards: setup
	cargo build --release -p forebay
	$(RELEASE) deploy/monitoring/trial

# Only these two targets build the AWS SDK, because that takes long.
DEBUG = FOREBAY_BIN="$(TARGET)/debug/forebay"
show-aws: setup
	cargo build -p forebay --features cloudmap
	$(DEBUG) deploy/aws/trial

show-cloudmap:
	redis-tests/scripts/setup cloudmap
	cargo build -p forebay --features cloudmap
	$(DEBUG) \
		cargo nextest run -p forebay-redis-tests --ignore-default-filter --run-ignored all --no-capture -E 'test(/^cluster_cloudmap::/)'
	cargo nextest run -p forebay-cluster --features cloudmap discovery

FRAMES ?= 10000000
fuzz:
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-resp --release fuzz -- --nocapture

ARGS ?= all
bench:
	redis-tests/scripts/setup bench
	cargo build --release -p forebay -p forebay-benches --bins
	valkey=$${VALKEY_SERVER:-$$(redis-tests/scripts/valkey)}; [ -z "$$valkey" ] || export VALKEY_SERVER="$$valkey"; \
	"$${CARGO_TARGET_DIR:-target}/release/forebay-benches" $(ARGS)
