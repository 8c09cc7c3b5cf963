# The gate, for people and for machines. `.ci/run` is `make verify` on a clean checkout.

.DEFAULT_GOAL := help
.PHONY: help verify checks verify-aws fix main-job bench plots seeds soak upgrade released-api release pods fire sabotage mutants coverage fuzz alerts manifests fmt clippy features doc deny guard guard-baseline test

AWS_PACKAGES := -p quicraft-identity -p quicraft-certs -p quicraft-transport -p quicraft-tests
AWS := quicraft-certs/aws-lc-rs,quicraft-transport/aws-lc-rs,quicraft-tests/aws-lc-rs

help: ## Show what can be made.
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-10s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

verify: checks ## Check everything. Changes no file of the tree.
	@$(MAKE) --no-print-directory test

# One after the other, the cheap ones first; the tests come last, so that their summary ends the log.
checks: ## A step of verify: all but the tests.
	@$(MAKE) --no-print-directory fmt
	@$(MAKE) --no-print-directory deny
	@$(MAKE) --no-print-directory clippy
	@$(MAKE) --no-print-directory features
	@$(MAKE) --no-print-directory doc
	@$(MAKE) --no-print-directory guard

verify-aws: ## Check the optional crypto provider aws-lc-rs; outside the gate.
	cargo clippy $(AWS_PACKAGES) --all-targets --locked --features $(AWS) -- -D warnings
	cargo test $(AWS_PACKAGES) --locked --features $(AWS) --lib --bins --test certs --test command --test link --test sim

fix: ## Format, and apply what clippy can apply by itself.
	cargo fmt --all
	cargo clippy --workspace --all-targets --locked --fix --allow-dirty --allow-staged

main-job: ## Start a cluster of processes, kill a leader under load, lose nothing.
	cargo run --release -p quicraft-examples --bin kv-cluster -- --kill-leader --json

MINUTES ?= 30
SEED ?= 1
CLUSTER := cargo run --quiet --release --locked -p quicraft-examples --bin kv-cluster --

soak: ## Load five processes for MINUTES (30) with a mild nemesis; the report goes to target/soak.
	$(CLUSTER) soak --minutes $(MINUTES) --seed $(SEED) --json

FROM ?= 25a1ee9

upgrade: ## Upgrade a cluster of the release FROM node by node, under load, and take one node back.
	$(CLUSTER) upgrade --from $(FROM) --json

released-api: ## Compile the hosts of the release FROM, unchanged, on this tree, and run the small ones.
	tests/released/run $(FROM)

release: ## Pack the crates, run the main job from the packages, and print what is left to do.
	tests/packages/run

ROUNDS ?= 20

pods: ## Play Kubernetes for examples/kubernetes, with processes in namespaces: on Linux, as root.
	cargo build --release --locked -p quicraft-certs
	cargo build --release --locked -p quicraft-examples --bin kv
	tests/kubernetes/run target/release $(ROUNDS)

fire: ## Kill and stop a process, fill and break its disk, lose and cut its packets.
	$(CLUSTER) fire --seed $(SEED) --json

BENCH := cargo run --quiet --release --locked -p quicraft-bench --

# About 12 minutes on two idle cores. One alone: `cargo run --release -p quicraft-bench -- rpc --json`.
bench: ## Measure beside gRPC, TLS over TCP and bare quinn; figures to target/bench/figures.json.
	$(BENCH) all --out target/bench

plots: ## Write the plots and the tables of docs/performance.md from what `make bench` found.
	$(BENCH) plot target/bench

N := 2000
JOBS := 2

# Goes on where it stopped: what has passed stands in target/seeds.
seeds: ## Play the days of N=2000 seeds under all faults at once; resumes.
	cargo run --quiet --release --locked -p quicraft-nemesis -- --seeds 1-$(N) --jobs $(JOBS) --state target/seeds

sabotage: ## Take one promise out at a time; a test must notice each.
	tests/sabotage/run

mutants: ## Change one operator or value of the pure parts at a time (PARTS="frame connection_state"; needs cargo-mutants).
	tests/mutants/run $(PARTS)

coverage: ## Print which share of the lines the tests reach, by crate (needs rustup component llvm-tools).
	tests/coverage/run

fuzz: ## Fuzz each target for FUZZ_SECONDS (60) with cargo-fuzz and a nightly compiler.
	tests/fuzz/run

alerts: ## Check the alert rules of examples/monitoring, and run their tests (needs promtool).
	@if ! promtool --version >/dev/null 2>&1; then \
		echo "skipped: the alert rules, because promtool is not installed"; \
		echo "         (Debian's package prometheus has it)"; \
	else \
		promtool check rules examples/monitoring/alerts.yml && \
			promtool test rules examples/monitoring/alerts_test.yml; \
	fi

manifests: ## Check the manifests of examples/kubernetes against the schemas (needs kubernetes-validate).
	@if ! kubernetes-validate --version >/dev/null 2>&1; then \
		echo "skipped: the manifests, because kubernetes-validate is not installed"; \
		echo "         (pip install kubernetes-validate)"; \
	else \
		kubernetes-validate --strict examples/kubernetes/kv.yaml; \
	fi

fmt: ## A step of verify: the format.
	cargo fmt --all --check

clippy: ## A step of verify: the lints, in all targets.
	cargo clippy --workspace --all-targets --locked --features quicraft-transport/dangerous-key-log -- -D warnings

# Both lines of openraft together are what `clippy` sees, because the tests need both.
features: ## A step of verify: the libraries without their default features, and with optional ones.
	cargo clippy -p quicraft-identity -p quicraft-certs -p quicraft-transport --no-default-features --locked -- -D warnings
	cargo clippy -p quicraft-transport --no-default-features --features openraft-09,openraft09/generic-snapshot-data,openraft09/storage-v2 --locked -- -D warnings
	@# Alone, no other crate of the workspace lends its tests a feature.
	cargo check -p quicraft-manager --tests --locked
	@if cargo tree -p quicraft-manager -e normal --locked | grep -q 'rcgen v'; then \
		echo "quicraft-manager or quicraft-transport has rcgen, which only quicraft-certs needs"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --locked | grep -q 'openraft v0\.9\.'; then \
		echo "quicraft-transport has openraft 0.9 without the feature openraft-09"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --no-default-features --features openraft-09 --locked | grep -q 'openraft v0\.10\.'; then \
		echo "quicraft-transport has openraft 0.10, an alpha, without the feature openraft-010"; exit 1; \
	fi
	@if cargo tree -p quicraft-transport -e normal --no-default-features --locked | grep -q 'openraft v'; then \
		echo "quicraft-transport has an openraft without a feature that needs one"; exit 1; \
	fi

# Nobody reads that of the nemesis, and rustdoc 1.95 panics at its groups of any release.
doc: ## A step of verify: the documentation of the public API.
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --exclude quicraft-nemesis --lib --no-deps --locked

deny: ## A step of verify: licences, bans, sources and advisories of the dependencies.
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

# Our code as it is released, over dependencies as the tests have them, which are built once for both.
# In one unit for each crate: how the compiler divides the code moves the counts by up to 8 %.
GUARD := CARGO_INCREMENTAL=0 cargo build --quiet --workspace --bin quicraft-guard --locked \
	$(foreach crate,quicraft-transport quicraft-guard,\
		--config 'profile.dev.package.$(crate).opt-level=3' \
		--config 'profile.dev.package.$(crate).codegen-units=1' \
		--config 'profile.dev.package.$(crate).overflow-checks=false') \
	&& $${CARGO_TARGET_DIR:-target}/debug/quicraft-guard

# Asked for here, because without valgrind nothing has to be built either.
guard: ## A step of verify: instructions of the hot paths, beside tests/guard/baseline.txt.
	@if ! valgrind --version >/dev/null 2>&1; then \
		echo "skipped: instruction counts of the hot paths, because valgrind is not installed"; \
	elif [ ! -f tests/guard/baseline.txt ]; then \
		echo "skipped: instruction counts of the hot paths, because there is no baseline yet"; \
		echo "         (make guard-baseline)"; \
	else \
		$(GUARD) check; \
	fi

guard-baseline: ## Write what the hot paths take now, and print the difference.
	$(GUARD) baseline

test: ## A step of verify: all tests.
	cargo test --workspace --locked
