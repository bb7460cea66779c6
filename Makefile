# The targets install missing programs first, so they work on a new Debian machine with Rust. Tests
# start their own servers on free ports, and stop them at the end.

.PHONY: help setup setup-build build-unit-tests build-integration-tests test test-cluster test-deploy test-packages test-kubernetes test-databases test-applications test-clients test-migration test-upgrade check check-code check-proto check-rust-version proto test-upstream show show-cluster show-console show-cloudmap show-aws show-dashboards show-derived show-disks show-eviction show-freshness fuzz bench

help:
	@echo "Before you commit (.ci/run runs the last four):"
	@echo "  make setup              install the programs that the tests need"
	@echo "  make test               run all tests except those of test-cluster"
	@echo "  make test-cluster       run the tests of clusters and of memory limits"
	@echo "  make test-deploy        check the Terraform and CloudFormation stacks, the Helm chart, the dashboards and the alerts"
	@echo "  make check              check the format, lints, doc links, generated code and minimum Rust version"
	@echo
	@echo "Compatibility:"
	@echo "  make test-databases     test on PostgreSQL 14 to 18 and Kafka 3.9.2 and 4.4.0 (POSTGRES=18 KAFKA= for a part)"
	@echo "  make test-applications  run job queues, locks and other frameworks in five languages while nodes are killed"
	@echo "  make test-clients       run the client libraries of docs/clients.md (LIBRARIES=jedis SCENARIOS=tls for a part)"
	@echo "  make test-upgrade       upgrade and downgrade clusters of earlier releases under load (FROM=COMMIT for one)"
	@echo "  make test-migration     import from and export to Redis 6.2 to 8 and Valkey 9.1 (KEYS=10000000 for a large live import)"
	@echo "  make test-packages      build the packages, and install them in a bare Debian (needs root; BINARY=FILE skips the compiler)"
	@echo "  make test-kubernetes    install the Helm chart on a Kubernetes control plane, with real nodes (the same)"
	@echo "  make test-upstream      run Redis' own test suite (UNIT=type/string for one unit)"
	@echo
	@echo "Tests in full size, which print their results:"
	@echo "  make show               read-through under load, outages, hostile clients and memory pressure"
	@echo "  make show-cluster       clusters under kills, partitions, joins, drains and restarts"
	@echo "  make show-freshness     look for stale values for ten minutes, then again with each guard switched off"
	@echo "  make show-derived       compare 10,000 random queries with psql, and measure derived rules and FOREBAY.SYNC"
	@echo "  make show-eviction      compare the hit ratios of one node and three, and run an application at its memory limit"
	@echo "  make show-console       measure the CPU time of an open console, and take the screenshots of the docs"
	@echo "  make show-disks         damage each file of a node in each way, for docs/damaged-disks.md (needs root)"
	@echo "  make show-cloudmap      discovery by AWS Cloud Map, with a local stand-in for the service"
	@echo "  make show-aws           run the containers of the AWS stack with that stand-in, and replace one"
	@echo "  make show-dashboards    run the query of each panel against a real cluster and a real Prometheus"
	@echo
	@echo "Tools:"
	@echo "  make bench              compare with Valkey, Redis, memcached and twemproxy (ARGS='compare --only get')"
	@echo "  make fuzz               send ten million random inputs to the decoders of RESP and RDB (FRAMES=… for another number)"
	@echo "  make proto              generate the Rust code from the .proto files"

setup:
	redis-tests/scripts/setup

setup-build:
	redis-tests/scripts/setup build

# The options that tell nextest which tests to build. .ci/run names binaries that are built already.
#
# Integration tests start the server, so it is optimized for them. Unit tests run only a little of
# the server each, and optimizing it a second time would take longer than they do.
UNIT_TESTS = --workspace --lib
INTEGRATION_TESTS = --workspace --bins --test '*' --config .config/quick.toml

TARGET = $(abspath $(or $(CARGO_TARGET_DIR),target))

# For .ci/run: each target builds its tests, and lists the binaries in a file with its name.
LIST = --list-type binaries-only --message-format json >"$(TARGET)/$@.json"

build-unit-tests: setup-build
	mkdir -p "$(TARGET)"
	cargo nextest list $(UNIT_TESTS) $(LIST)

build-integration-tests: setup-build
	mkdir -p "$(TARGET)"
	cargo nextest list $(INTEGRATION_TESTS) $(LIST)

# Skips the test that needs root, for other users.
WITHOUT_ROOT = $(if $(filter 0,$(shell id -u)),,-E 'not test(on_a_volume_of_another_user)')

test: setup
	cargo nextest run $(UNIT_TESTS) --no-fail-fast
	cargo nextest run $(INTEGRATION_TESTS) --no-fail-fast --profile integration $(WITHOUT_ROOT)

test-cluster: setup
	cargo nextest run $(INTEGRATION_TESTS) --no-fail-fast --profile cluster

test-deploy: setup
	deploy/aws/test
	deploy/monitoring/test
	deploy/packages/test chart

BINARY ?=
test-packages test-kubernetes:
	$(if $(BINARY),,cargo build --release -p forebay)
	FOREBAY_BIN="$(abspath $(or $(BINARY),$(TARGET)/release/forebay))" deploy/packages/test $(@:test-%=%)

POSTGRES ?= 14 15 16 17 18
KAFKA ?= 3.9.2 4.4.0
test-databases: setup
	cargo nextest run $(INTEGRATION_TESTS) --no-run
	@failed=; \
	for version in $(POSTGRES); do \
		echo "== PostgreSQL $$version" && programs=$$(redis-tests/scripts/postgres $$version) && \
		POSTGRES_BIN="$$programs" cargo nextest run $(INTEGRATION_TESTS) --no-fail-fast --profile postgres \
			|| failed="$$failed postgres-$$version"; \
		[ "$$version" -lt 17 ] || \
		POSTGRES_BIN="$$programs" cargo nextest run $(INTEGRATION_TESTS) --no-fail-fast --profile failover-slots --run-ignored all \
			|| failed="$$failed failover-slots-$$version"; \
	done; \
	for release in $(KAFKA); do \
		echo "== Kafka $$release" && \
		FOREBAY_KAFKA_RELEASE=$$release cargo nextest run $(INTEGRATION_TESTS) --no-fail-fast --profile real-kafka --run-ignored all \
			|| failed="$$failed kafka-$$release"; \
	done; \
	[ -z "$$failed" ] || { echo "tests failed on:$$failed"; exit 1; }

test-applications: setup
	redis-tests/scripts/setup applications
	cargo build --release -p forebay
	$(call IN_FULL_SIZE,applications)

# With FOREBAY_WRITE_DOCS=1, the run writes its tables into docs/clients.md.
LIBRARIES ?=
SCENARIOS ?=
test-clients: setup
	redis-tests/scripts/setup matrix
	cargo build --release -p forebay
	FOREBAY_LIBRARIES="$(LIBRARIES)" FOREBAY_SCENARIOS="$(SCENARIOS)" $(call IN_FULL_SIZE,clients)

KEYS ?= 200000
test-migration: setup
	cargo build --release -p forebay
	FOREBAY_FILLING=$(KEYS) $(call IN_FULL_SIZE,migration)

# The commits of release 0.1, of format 0.3 and of release 0.4.1. A test that needs another release
# is skipped.
FROM ?= cf5729d e5533a2d f9502ef8
test-upgrade: setup
	cargo build --release -p forebay
	for commit in $(FROM); do \
		old=$$(redis-tests/scripts/old-release $$commit) || exit; \
		case $$("$$old" --version) in \
			*" 0."[123].*) skipped='test(tables_stay_fresh)' ;; \
			*" 0.4."*) skipped='none()' ;; \
			*) skipped='test(earlier_releases_are_refused)' ;; \
		esac; \
		FOREBAY_OLD_BIN="$$old" $(call IN_FULL_SIZE,upgrade) -E "not $$skipped" || exit; \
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

check: check-code check-proto

check-code: setup check-rust-version
	.ci/lint-scripts
	$(call LINT,Cargo.toml,$(TARGET))
	$(call LINT,cluster/histogram/Cargo.toml,$(TARGET))
	cargo clippy -p forebay-allocator --features system --all-targets -- -D warnings

check-proto: setup-build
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
test-upstream:
	redis-tests/scripts/setup upstream
	cargo build -p forebay
	redis-tests/scripts/upstream $(if $(UNIT),--unit $(UNIT))

RELEASE = FOREBAY_BIN="$(TARGET)/release/forebay"

# $(call IN_FULL_SIZE,PROFILE): all tests of a profile of .config/nextest.toml, one at a time, with
# their output. .config/sizes/PROFILE.toml sets their sizes, if it exists.
IN_FULL_SIZE = $(RELEASE) cargo nextest run -p forebay-redis-tests --profile $(1) \
	$(addprefix --config ,$(wildcard .config/sizes/$(1).toml)) --run-ignored all --no-fail-fast --no-capture

show show-cluster show-console show-freshness show-derived show-eviction: setup
	cargo build --release -p forebay
	$(call IN_FULL_SIZE,$@)

show-disks: setup
	cargo build --release -p forebay
	$(call IN_FULL_SIZE,$@)
	cargo nextest run -p forebay-cluster --run-ignored all --no-capture membership::disk::

show-dashboards: setup
	cargo build --release -p forebay
	$(RELEASE) deploy/monitoring/trial

# Only these two targets build the AWS SDK, because that takes long.
DEBUG = FOREBAY_BIN="$(TARGET)/debug/forebay"
show-aws: setup
	deploy/aws/test --commands
	cargo build -p forebay --features cloudmap
	$(DEBUG) deploy/aws/trial

show-cloudmap:
	redis-tests/scripts/setup cloudmap
	cargo build -p forebay --features cloudmap
	$(DEBUG) cargo nextest run -p forebay-redis-tests --profile $@ --run-ignored all --no-capture
	cargo nextest run -p forebay-cluster --features cloudmap discovery

FRAMES ?= 10000000
fuzz:
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-resp --release fuzz -- --nocapture
	FOREBAY_FUZZ_FRAMES=$(FRAMES) cargo test -p forebay-rdb --release fuzz -- --nocapture

ARGS ?= all
bench:
	redis-tests/scripts/setup bench
	cargo build --release -p forebay -p forebay-benches --bins
	valkey=$${VALKEY_SERVER:-$$(redis-tests/scripts/valkey)}; [ -z "$$valkey" ] || export VALKEY_SERVER="$$valkey"; \
	redis=$${REDIS_8_SERVER:-$$(redis-tests/scripts/release redis-server=8.8)}; [ -z "$$redis" ] || export REDIS_8_SERVER="$$redis"; \
	"$${CARGO_TARGET_DIR:-target}/release/forebay-benches" $(ARGS)
