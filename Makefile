# Development and CI tasks. `make help` lists them. `.ci/run` runs `make verify` on a clean
# checkout.

.DEFAULT_GOAL := help
.PHONY: help

AWS_PACKAGES := -p quicraft-identity -p quicraft-certs -p quicraft-transport -p quicraft-tests
AWS := quicraft-certs/aws-lc-rs,quicraft-transport/aws-lc-rs,quicraft-tests/aws-lc-rs

MINUTES ?= 30
SEED ?= 1
CLUSTER := cargo run --quiet --release --locked -p quicraft-examples --bin kv-cluster --

BUILD_NOTES := cargo build --release --locked --bin quicraft-certs --bin quicraft --example notes \
	&& cp target/release/examples/notes target/release/

help:
	@awk -F ':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Everyday work
.PHONY: verify checks test fix

# Tests on real sockets leave the cores idle for much of the time, so the remaining checks run
# alongside them at the lowest priority. Their output is shown only if they fail.
verify: ## Run all CI checks and tests, without modifying any source file.
	@$(MAKE) --no-print-directory fmt python deny alerts manifests clippy
	cargo test --locked --no-run
	@$(MAKE) --no-print-directory readme
	@log=$$(mktemp); trap 'rm -f "$$log"' EXIT; \
	nice -n 19 $(MAKE) --no-print-directory features doc guard >"$$log" 2>&1 & checks=$$!; \
	$(MAKE) --no-print-directory test; tested=$$?; \
	wait $$checks || { cat "$$log"; exit 1; }; \
	grep '^skipped' "$$log"; exit $$tested

checks: ## Run all CI checks except the tests.
	@$(MAKE) --no-print-directory fmt python deny alerts manifests clippy features doc readme guard

test: ## Run all tests (part of verify).
	cargo test --locked

fix: ## Format the code and apply clippy's automatic fixes.
	cargo fmt --all
	cargo clippy --workspace --all-targets --locked --fix --allow-dirty --allow-staged

##@ Parts of verify
.PHONY: fmt python clippy features doc deny guard alerts manifests readme

fmt: ## Check the formatting.
	cargo fmt --all --check

RUFF := --quiet --config tests/processes/ruff.toml tests/processes bench/tenants/run

python: ## Lint the scripts that run clusters of processes, and check their formatting (needs ruff).
	@if ! ruff --version >/dev/null 2>&1; then \
		echo "skipped: the Python scripts, because ruff is not installed"; \
	else \
		ruff check $(RUFF) && ruff format --check $(RUFF); \
	fi

clippy: ## Run clippy on all targets.
	cargo clippy --workspace --all-targets --locked --features quicraft-transport/dangerous-key-log -- -D warnings

# The `clippy` target only covers both openraft versions together, because the tests need both.
features: ## Check the libraries with other feature combinations.
	cargo clippy -p quicraft-identity -p quicraft-certs -p quicraft-transport --no-default-features --locked -- -D warnings
	cargo clippy -p quicraft-transport --no-default-features --features openraft-09-network,openraft09/generic-snapshot-data,openraft09/storage-v2 --locked -- -D warnings
	@# Check the libraries as an application builds them, without the features that tests enable.
	cargo check -p quicraft --locked
	@if cargo tree -p quicraft-manager -e normal --locked | grep -q 'rcgen v'; then \
		echo "quicraft-manager or quicraft-transport depends on rcgen, which only quicraft-certs may use"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --locked | grep -q 'openraft v0\.9\.'; then \
		echo "quicraft-transport depends on openraft 0.9 without the openraft-09 feature"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --no-default-features --features openraft-09 --locked | grep -q 'openraft v0\.10\.'; then \
		echo "quicraft-transport depends on openraft 0.10 without the openraft-010 feature"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --no-default-features --locked | grep -q 'openraft v'; then \
		echo "quicraft-transport depends on openraft although no openraft feature is enabled"; exit 1; \
	fi
	@if RUSTFLAGS='--cfg without_drills' cargo tree -p quicraft-examples -e normal --locked | grep -qE 'quicraft-(drills|tests) v'; then \
		echo "kv depends on a test crate although it is built with --cfg without_drills"; exit 1; \
	fi

# The nemesis is excluded because it is internal, and rustdoc 1.95 panics on its group types.
DOC := RUSTDOCFLAGS="-D warnings" cargo doc --workspace --exclude quicraft-nemesis --lib --no-deps --locked

doc: ## Build the API documentation, and compare the public API with tools/public-api.
	$(DOC)
	tools/public-api/run check

deny: ## Check the dependencies' licences, bans, sources and advisories.
	@if ! cargo deny --version >/dev/null 2>&1; then \
		echo "skipped: licences, bans, sources and advisories, because cargo-deny is not installed"; \
		echo "         (cargo install cargo-deny --locked)"; \
	else \
		cargo deny --locked check licenses bans sources || exit 1; \
		if cargo deny fetch db >/dev/null 2>&1; then \
			cargo deny --locked check advisories; \
		else \
			echo "skipped: advisories, because their database cannot be fetched"; \
		fi; \
	fi

# Builds our own crates with release optimisations, on top of the dependencies of the test build, so
# that those are compiled only once. Each crate uses a single codegen unit, because the way the
# compiler partitions the code changes the counts by up to 8%.
GUARD := CARGO_INCREMENTAL=0 cargo build --quiet --bin quicraft-guard --locked \
	$(foreach crate,quicraft-transport quicraft-guard,\
		--config 'profile.dev.package.$(crate).opt-level=3' \
		--config 'profile.dev.package.$(crate).codegen-units=1' \
		--config 'profile.dev.package.$(crate).debug-assertions=false' \
		--config 'profile.dev.package.$(crate).overflow-checks=false') \
	&& $${CARGO_TARGET_DIR:-target}/debug/quicraft-guard

# Checks for valgrind first, so that nothing is built if it is missing.
guard: ## Compare hot-path instruction counts with bench/guard/baseline.txt.
	@if ! valgrind --version >/dev/null 2>&1; then \
		echo "skipped: instruction counts of the hot paths, because valgrind is not installed"; \
	elif [ ! -f bench/guard/baseline.txt ]; then \
		echo "skipped: instruction counts of the hot paths, because there is no baseline yet"; \
		echo "         (make guard-baseline)"; \
	else \
		$(GUARD) check; \
	fi

alerts: ## Check and test the alert rules in examples/monitoring (needs promtool).
	@if ! promtool --version >/dev/null 2>&1; then \
		echo "skipped: the alert rules, because promtool is not installed"; \
		echo "         (on Debian, install the prometheus package)"; \
	else \
		promtool check rules examples/monitoring/alerts.yml && \
			promtool test rules examples/monitoring/alerts_test.yml; \
	fi

manifests: ## Lint the Helm chart, and check that the plain manifests match it (needs helm).
	@if ! helm version >/dev/null 2>&1; then \
		echo "skipped: the Helm chart and the manifests, because helm is not installed"; \
	else \
		helm lint --quiet --strict examples/kubernetes/chart --set zones.enabled=true,backup.enabled=true \
			--set podMonitor.enabled=true,prometheusRule.enabled=true && \
		helm lint --quiet --strict examples/kubernetes/chart --values tests/kubernetes/counters.yaml && \
		examples/kubernetes/generate --check; \
	fi

readme: ## Run the README's example as three processes, and kill them.
	tests/readme/run example

##@ Files that are generated and committed
.PHONY: public-api guard-baseline

public-api: ## Record the current public API in tools/public-api.
	$(DOC)
	tools/public-api/run write

guard-baseline: ## Record the current instruction counts as the baseline, and print the difference.
	$(GUARD) baseline

##@ Faults
.PHONY: main-job seeds slow-tests soak fire interrupted repair year fuzz

main-job: ## Run the failover demo: kill a leader under load and check that no write is lost.
	cargo run --release -p quicraft-examples --bin kv-cluster -- --kill-leader --json

N := 2000
JOBS := 2

# Seeds that have passed are recorded in target/seeds and skipped on the next run.
seeds: ## Run N randomized fault simulations (default 2000), skipping seeds that passed.
	cargo --quiet nemesis --seeds 1-$(N) --jobs $(JOBS) --state target/seeds

slow-tests: ## Run the tests that are too slow for `make test`, and those of the benchmarks.
	cargo test --workspace --locked -- --include-ignored --skip write_the_corpus

soak: ## Load five nodes for MINUTES (default 30) with mild faults; report to target/soak.
	$(CLUSTER) soak --minutes $(MINUTES) --seed $(SEED) --json

fire: ## Kill and stop a node, fill and break its disk, and drop its packets, under load.
	$(CLUSTER) fire --seed $(SEED) --json

interrupted: ## Kill the caller and the meta leader during 50 operations, under load.
	$(BUILD_NOTES)
	tests/processes/interrupted target/release

repair: ## Kill two of seven nodes for good, and repair the lost shards under load.
	$(BUILD_NOTES)
	tests/processes/repair target/release

year: ## Operate a cluster for a year on an accelerated clock (needs Linux and libfaketime).
	$(BUILD_NOTES)
	tests/processes/year target/release

fuzz: ## Fuzz each target for FUZZ_SECONDS (default 60; needs cargo-fuzz and nightly Rust).
	tests/fuzz/run

##@ Strength of the tests
.PHONY: sabotage planted mutants coverage

sabotage: ## Break one guarantee at a time, and check that a test catches each.
	tests/sabotage/run

planted: ## Plant one bug at a time, and check that the nemesis finds each.
	tests/sabotage/run tests/nemesis/planted

mutants: ## Run mutation tests (e.g. PARTS="frame connection_state"; needs cargo-mutants).
	tests/mutants/run $(PARTS)

coverage: ## Print the line coverage of each crate (needs the rustup component llvm-tools).
	tests/coverage/run

##@ Compatibility
.PHONY: released-api upgrade latest-deps platforms verify-aws

released-api: ## Compile the examples of version FROM (default 0.1.6) against this code, and run some.
	for version in $(FROM); do \
		release=$$(tools/released/commit $$version) && tools/released/run $$version && \
			tools/released/readme compile $$release || exit 1; \
	done

FROM ?= 0.1.6

# The versions share one build directory. It starts as a copy of ours, so that the dependencies that
# have not changed are compiled only once.
upgrade: ## Upgrade clusters of kv and of the README's program under load from version FROM.
	cargo build --quiet --release --locked -p quicraft-examples --bin kv-cluster
	[ -d target/upgrade/build ] || { mkdir -p target/upgrade/build && \
		cp -a "$${CARGO_TARGET_DIR:-target}/release" target/upgrade/build/; }
	for version in $(FROM); do \
		release=$$(tools/released/commit $$version) && $(CLUSTER) upgrade --from $$release --json && \
			tools/released/readme upgrade $$release || exit 1; \
	done

latest-deps: ## Build and run the README's example with the newest dependencies that resolve.
	tests/readme/run latest

platforms: ## Type-check the libraries with the minimum Rust version, and for macOS and Windows.
	tools/platforms/run

verify-aws: ## Lint and test with the optional aws-lc-rs crypto provider (not part of verify).
	cargo clippy $(AWS_PACKAGES) --all-targets --locked --features $(AWS) -- -D warnings
	cargo test $(AWS_PACKAGES) --locked --features $(AWS) --lib --bins --test certs --test link --test sim

##@ Deployment recipes
.PHONY: kubernetes systemd alert-faults

# STEPS selects steps, as in `make kubernetes STEPS="scale backup"`.
kubernetes: ## Test examples/kubernetes on real Kubernetes (tests/kubernetes/cluster says what it needs).
	$(BUILD_NOTES)
	cargo build --release --locked --example hello_admin
	cp target/release/examples/hello_admin target/release/
	tests/kubernetes/run target/release $(STEPS)

systemd: ## Test examples/systemd and its manual on real systemd (needs root and debootstrap).
	$(BUILD_NOTES)
	tests/systemd/run target/release $(CASES)

alert-faults: ## Cause the fault behind each alert in real processes (needs prometheus).
	cargo build --release --locked --bin kv --bin quicraft --bin quicraft-certs --example hello --example notes
	cp target/release/examples/hello target/release/examples/notes target/release/
	tests/processes/alerts target/release

##@ Performance
.PHONY: bench plots wan scale tenants ir-lines

BENCH := cargo run --quiet --release --locked -p quicraft-bench --

# Takes about 18 minutes on two idle cores. If a benchmark fails, the tables of the others are still
# written. ONLY selects benchmarks, as in `make bench ONLY=etcd,rpc`.
bench: ## Run the benchmarks, and write their figures into docs/performance.md and the README.
	cargo build --profile production --locked -p quicraft --example notes
	cargo build --release --locked -p quicraft-bench
	$(BENCH) all --out target/bench $(if $(ONLY),--only $(ONLY)); status=$$?; \
		$(BENCH) plot target/bench && exit $$status

plots: ## Rewrite the figures in the documentation from the last results of `make bench`.
	$(BENCH) plot target/bench

# CASES selects cases, as in `make wan CASES="'values-*' zone"`.
# `bench/wan/run --help` lists the cases and the other options.
wan: ## Compare kv with etcd across emulated data centres (needs root); write target/wan.
	cargo build --release --locked -p quicraft-certs
	cargo build --release --locked -p quicraft-examples --bin kv
	bench/wan/run target/release $(CASES)

scale: ## Grow a cluster from 3 to 9 processes under load, shrink it, and check the costs.
	$(BUILD_NOTES)
	tests/processes/scale target/release

tenants: ## Measure 10,000 named shards on three processes, and check the costs (needs h2load).
	cargo build --release --locked --bin quicraft-certs --bin quicraft --example tenants
	cp target/release/examples/tenants target/release/
	bench/tenants/run target/release

ir-lines: ## Count the lines of LLVM IR, which determine the build time, and fail above a limit.
	bench/ir-lines/run

##@ Releasing
.PHONY: release

release: ## Package the crates, run the failover demo from them, and tag the versions.
	tools/packages/run
	tools/packages/tag
