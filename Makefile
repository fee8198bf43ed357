# The commands for working with raftcache. `make` alone lists them.
#
# Every variable can be set on the command line: make cluster PORT_BASE=5001

.DEFAULT_GOAL = help

NODES     = 3
SHARDS    = 1
HOST      = 127.0.0.1
# node1 uses the first port for clients and the second one for the other nodes. node2 uses the
# next ones, and so on.
PORT_BASE = 3001
PEER_BASE = 4001
DATA      = data
SEEDS     = 1000
CARGO     = cargo
# dev builds fastest, and test is the same build. sim is that of the second tier of tests. The
# commands that run nodes use optimized, and `cargo install` uses release. lto adds the costly
# settings of the packages, and packaged adds profile-guided optimization to those.
PROFILE   = dev
run runfollower1 runfollower2 cluster: PROFILE = optimized
node%: PROFILE = optimized
# The tiers of tests that `make test-all` runs.
TIERS     = first second
# The state for incremental builds slows a first build down. Plain `cargo test` keeps that state.
export CARGO_INCREMENTAL ?= 0

TARGET    = $(or $(CARGO_TARGET_DIR),target)
FOLDER_OF = $(TARGET)/$(if $(filter dev test,$(1)),debug,$(1))
BIN       = $(call FOLDER_OF,$(PROFILE))
SETTINGS  = NODES=$(NODES) HOST=$(HOST) PORT_BASE=$(PORT_BASE) PEER_BASE=$(PEER_BASE) DATA='$(DATA)' \
            SHARDS=$(SHARDS) CACHED='$(BIN)/cached' CACHECLI='$(BIN)/cachecli' OVERRIDES='$(MAKEOVERRIDES)'
# The benchmark is a package of its own, so that its dependencies stay out of the product.
COMPARISON = --manifest-path tools/bench/Cargo.toml --target-dir '$(TARGET)'
# So is the soak, which shares no code with the product.
SOAK       = --manifest-path tools/soak/Cargo.toml --target-dir '$(TARGET)'
# And so is the fuzzer. This is for its lints; tools/fuzz/run.sh makes the instrumented build.
FUZZER     = --manifest-path tools/fuzz/Cargo.toml --target-dir '$(TARGET)'
# The client for etcd needs protoc and its include files.
PROTOBUF   = $(shell ls "$$(dirname "$$(command -v protoc)")/../include/google/protobuf/descriptor.proto" 2>/dev/null)
# This is `cargo test`, but it fails if its filter matches no test.
TEST      = CARGO='$(CARGO)' bash tools/test-some.sh
# The tests that need speed share one build.
OPTIMIZED = $(TEST) --profile sim
SIM       = $(OPTIMIZED) --test sim
# The copy of the source that has the hooks of the mutants.
HOOKED    = $(abspath $(TARGET))/mutants
# Tests use the allocator of the system. In `cached`, mimalloc would hide faults from valgrind.
VALGRIND  = valgrind --quiet --error-exitcode=1 --exit-on-first-error=yes --leak-check=full \
            --show-leak-kinds=definite --errors-for-leak-kinds=definite --suppressions=tools/valgrind.supp
MEMCHECK  = $(OPTIMIZED) --config "target.'cfg(all())'.runner = '$(VALGRIND)'"
# The last release, which this version has to run beside.
LAST_RELEASE = $(shell awk 'END { print $$1 }' tools/releases.txt)
LAST_COMMIT  = $(shell awk 'END { print $$2 }' tools/releases.txt)
RELEASED  = $(abspath $(TARGET))/released/$(LAST_RELEASE)
# What the benchmarks compare with: a version of tools/releases.txt, or any commit.
RELEASE   = $(LAST_RELEASE)
RELEASE_COMMIT = $(or $(shell awk '$$1 "" == "$(RELEASE)" { print $$2 }' tools/releases.txt),$(RELEASE))
# .ci/install puts Redis, Valkey, Helm and Traefik here.
SERVERS   = $(abspath $(TARGET))/servers
# Any build of cachecli serves `runset` and `runget`. Unless PROFILE is given, they take the newest.
BUILT_CLI = $(if $(filter file,$(origin PROFILE)),$(shell ls -t '$(TARGET)'/*/cachecli 2>/dev/null | head -n 1))
CLI       = $(if $(BUILT_CLI),'$(BUILT_CLI)',$(BUILD) && '$(BIN)/cachecli') --addr $(ADDRESSES:%,=%)
BUILD     = $(if $(filter packaged,$(PROFILE)),$(BUILD_PGO),$(CARGO) build --locked --profile $(PROFILE) --bins)
BUILD_PGO = CARGO='$(CARGO)' bash tools/dist/pgo.sh '$(TARGET)'
# PROGRAMS names a folder with a ready cached and cachecli, which `bench` and `soak` then don't build.
UNDER_TEST = $(or $(PROGRAMS),$(BIN))
FRESH_SEED = $(shell date +%s)000
LAST      = $(shell expr $(NODES) - 1)
ADDRESSES = $(shell for i in $$(seq 0 $(LAST)); do printf '%s:%s,' $(HOST) $$(($(PORT_BASE) + i)); done)

.PHONY: help demo test test-all test-tools build build-nodes upgrades-build dist install run \
        runfollower1 runfollower2 runset runget cluster clean clean-data check lint fix docs bench \
        bench-build bench-release instructions sim mutants soak clients upgrades \
        memcheck fuzz verify hosts platforms

# `make help` prints the comments that begin with two signs. Those with ##@ are its headings.
help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
		/^## / { printf "%21s%s\n", "", substr($$0, 4) } \
		/^[a-z0-9%-]+:.*## / { sub("%", "N", $$1); printf "  make %-13s %s\n", $$1, $$2 }' Makefile

##@ To try it

demo: build ## start a cluster, kill its leader, and show that nothing is lost
	@'$(BIN)/cached' demo --nodes '$(NODES)' --host '$(HOST)' $(if $(PATIENCE),--patience-s '$(PATIENCE)')

test: ## run the first tier of tests, which is quick and needs no further tools
	@CARGO='$(CARGO)' bash tools/test.sh first
	@echo '`make test-all` also runs the second tier, with many more real processes, cases and seeds.'

cluster: build-nodes ## run all nodes in this terminal until Ctrl-C; SHARDS=2 runs two shards
	@exec env $(SETTINGS) bash tools/cluster.sh

run: build-nodes ## run node1 in this terminal
	@exec env $(SETTINGS) bash tools/node.sh 1

runfollower1: build-nodes ## run node2 in this terminal
	@exec env $(SETTINGS) bash tools/node.sh 2

runfollower2: build-nodes ## run node3 in this terminal
	@exec env $(SETTINGS) bash tools/node.sh 3

node%: build-nodes ## run any node in this terminal: make node5 NODES=5
	@exec env $(SETTINGS) bash tools/node.sh $*

runset: ## write K_0 to K_9 through the leader
	@$(CLI) runset

runget: ## read K_0 to K_9 from a follower
	@$(CLI) runget

clean-data: ## delete the data of the nodes
	rm -rf '$(DATA)'

##@ To build it

build: ## build cached and cachecli; PROFILE=release builds them for speed
	$(BUILD)

# Make runs a target only once, and `make demo cluster` needs two profiles.
build-nodes:
	$(BUILD)

# A package has the costly settings even without profile-guided optimization. A second make keeps
# `make build dist` from packing the binaries of another profile.
dist: PROFILE = packaged
dist: PACKED = $(patsubst release,lto,$(PROFILE))
dist: ## build a tarball and a .deb in target/dist
## PROFILE=release skips the profile-guided optimization
	@$(MAKE) --no-print-directory build PROFILE=$(PACKED)
	@bash tools/dist/build.sh '$(call FOLDER_OF,$(PACKED))' '$(TARGET)/dist'

install: ## fetch the dependencies
	$(CARGO) fetch --locked

clean: ## remove all build results
	$(CARGO) clean

##@ To change it

fix: ## format the code, and fix what the lints can fix
	$(CARGO) clippy --locked --all-targets --fix --allow-dirty --allow-staged
	$(CARGO) clippy --locked --test '*' --fix --allow-dirty --allow-staged
	$(CARGO) clippy --locked --bins $(FUZZER) --fix --allow-dirty --allow-staged
	$(CARGO) fmt
	$(CARGO) fmt --manifest-path tools/bench/Cargo.toml
	$(CARGO) fmt --manifest-path tools/soak/Cargo.toml
	$(CARGO) fmt --manifest-path tools/fuzz/Cargo.toml

lint: ## check format, lints and documentation
	$(CARGO) fmt --check
	$(CARGO) fmt --check --manifest-path tools/bench/Cargo.toml
	$(CARGO) fmt --check --manifest-path tools/soak/Cargo.toml
	$(CARGO) fmt --check --manifest-path tools/fuzz/Cargo.toml
	$(CARGO) clippy --locked --all-targets -- -D warnings
	@# That leaves out the second tier of tests.
	$(CARGO) clippy --locked --test '*' -- -D warnings
	$(CARGO) clippy --locked --lib --no-default-features -- -D warnings
	$(CARGO) clippy --locked --all-targets $(COMPARISON) -- -D warnings
	$(CARGO) clippy --locked --all-targets $(SOAK) -- -D warnings
	$(CARGO) clippy --locked $(FUZZER) -- -D warnings
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --locked --no-deps

test-all: ## run both tiers of tests; TIERS=second runs only that one
	@CARGO='$(CARGO)' bash tools/test.sh $(TIERS)

test-tools:
	$(CARGO) test --locked $(COMPARISON)
	$(CARGO) test --locked $(SOAK)

check: lint test-all test-tools ## run the lints and all tests; changes no file

docs: ## write the manual's tables of flags, commands, warnings, metrics and settings
	RECORD=1 $(TEST) --test repository --test compatibility -- the_table_of_warnings the_table_of_metrics \
		the_table_of_redis_settings generated::

##@ To check a release

verify: ## run the long checks that .ci/run leaves out, the cheapest first
## ONLY='seeds fuzz' selects steps, and ONLY=list names them
## QUICK=1 gives each step its smallest budget
	@CARGO='$(CARGO)' MAKE='$(MAKE_COMMAND)' QUICK='$(QUICK)' bash tools/verify.sh $(ONLY)

sim: ## simulate SEEDS=1000 clusters with faults, or as many as fit into MINUTES
## SEED=7 VERBOSE=1 repeats one, and prints its events
	SEEDS=$(SEEDS) FIRST=$(or $(FIRST),$(FRESH_SEED)) \
		$(SIM) all_seeds -- --nocapture
ifeq ($(SEED),)
	LIFE_SEEDS=$(or $(LIFE_SEEDS),$(if $(MINUTES),$(MINUTES)00,$(SEEDS)0)) LIFE_FIRST=$(or $(FIRST),$(FRESH_SEED)) \
		$(OPTIMIZED) --lib tests::simulation
endif

mutants: ## break every rule on purpose, one at a time, and check that a test notices
## MUTANT=VoteForEverybody tries only that one
	mkdir -p '$(HOOKED)'
	rustc --edition 2024 -o '$(HOOKED)/patch' tests/mutants/patch.rs
	'$(HOOKED)/patch' '$(HOOKED)'
	cd '$(HOOKED)' && CARGO_TARGET_DIR='$(abspath $(TARGET))' \
		$(SIM) --features mutants every_mutant -- --nocapture --test-threads=1

# The unit tests run Lua on the stack of their thread. In three `replicas` tests, scripts pause on
# a stack of their own, wait for commands, and are dropped with their leader.
memcheck: ## run the tests of Lua under valgrind, which finds invalid accesses and leaks
ifeq ($(shell command -v valgrind),)
	@echo 'The memory check did not run, because valgrind is not installed. On Debian: apt install valgrind'
	@test "$$CI" != true
else
	$(MEMCHECK) --lib -- --test-threads=1 lua::
	$(MEMCHECK) --test replicas -- --test-threads=1 scripts::no_write_comes_between
	$(MEMCHECK) --test replicas -- --test-threads=1 scripts::a_script_waits
	$(MEMCHECK) --test replicas -- --test-threads=1 scripts::a_forwarded_script
endif

fuzz: ## fuzz each parser under AddressSanitizer for FUZZ_SECONDS=300
## ONLY='resp log' selects targets; ONLY=resp INPUT=file replays a finding
	@CARGO='$(CARGO)' bash tools/fuzz/run.sh '$(TARGET)/fuzz' $(ONLY)

# The soak gets no SETTINGS, because their SHARDS would keep it from choosing the number of shards.
soak: PROFILE = release
soak: RUN_SOAK = PATH="$(SERVERS)/redis/bin:$$PATH" RESULTS='$(TARGET)/soak' '$(TARGET)/debug/raftcache-soak'
soak: ## run a mixed application with faults on real processes, for MINUTES=20
## tools/soak/README.md has the other variables
	$(CARGO) build --locked $(SOAK)
ifeq ($(CONTROL),)
	@CONTROL=1 MINUTES= $(RUN_SOAK)
endif
ifneq ($(CONTROL),1)
	@$(if $(PROGRAMS),:,$(MAKE) --no-print-directory build PROFILE=$(PROFILE))
endif
	@CACHED='$(UNDER_TEST)/cached' CACHECLI='$(UNDER_TEST)/cachecli' $(RUN_SOAK)

clients: build ## run the installed Redis and HTTP clients against a cluster
## ONLY='curl django' selects some
	@$(SETTINGS) ENVIRONMENTS='$(TARGET)/clients' PATH="$$PATH:$(SERVERS)/traefik/bin" bash tests/compatibility/third_party/run.sh $(ONLY)

upgrades-build:
	@CARGO='$(CARGO)' bash tools/build-release.sh $(LAST_COMMIT) '$(RELEASED)' '$(abspath $(TARGET))'

upgrades: upgrades-build ## run this version beside the last release
	RELEASED='$(RELEASED)' $(OPTIMIZED) --test end_to_end upgrades:: \
		-- --ignored --nocapture --test-threads=1

hosts: upgrades-build dist ## run the package, the image and the chart in virtual machines
## ONLY=systemd, docker or kubernetes selects one
	RELEASE_COMMIT=$(LAST_COMMIT) RELEASED='$(RELEASED)' \
		tests/packages/hosts/run.sh $(or $(ONLY),systemd docker kubernetes)

platforms: ## run clippy for macOS, and test emulated builds for Windows and arm64
## ONLY=macos, windows or arm64 selects one
	tools/platforms/run.sh $(or $(ONLY),macos windows arm64)

##@ To measure it

bench bench-build: PROFILE = packaged
bench-build:
	@$(if $(PROGRAMS),:,$(MAKE) --no-print-directory build PROFILE=$(PROFILE))
	$(CARGO) build --locked --release $(COMPARISON) $(if $(PROTOBUF),--features etcd)

# The build of `make upgrades` is hardly optimized and checks assertions, so it can't be compared.
bench bench-release: RELEASED = $(abspath $(TARGET))/released/$(RELEASE)-optimized

bench: bench-build ## compare with Redis, Valkey, memcached and etcd, if they are installed
## QUICK=1 is a short try; ROUNDS=8 runs more rounds
## ONLY=commands measures one table, to which TLS=1 adds TLS
## ONLY=zones, links, replicas, scale, large-failover or stability gives others
## PROFILE=release or PROGRAMS=folder measures another than the packaged build
	@CACHED='$(UNDER_TEST)/cached' CACHECLI='$(UNDER_TEST)/cachecli' QUICK='$(QUICK)' ONLY='$(ONLY)' \
		TLS='$(TLS)' ROUNDS='$(ROUNDS)' \
		BUILD_NAME="$$(cat '$(UNDER_TEST)/BUILD' 2>/dev/null || echo $(if $(PROGRAMS),unknown,$(PROFILE)))" \
		RELEASED='$(RELEASED)' RESULTS='$(TARGET)/bench-results' NODE_PACKAGES='$(TARGET)/clients/node' \
		PATH="$(SERVERS)/redis/bin:$(SERVERS)/valkey/bin:$$PATH" \
		bash tools/bench/run.sh '$(TARGET)/release/raftcache-bench'

bench-release: ## build the last release for speed, so that `make bench` measures it too
	mkdir -p '$(RELEASED)/source'
	git archive $(RELEASE_COMMIT) | tar -x -C '$(RELEASED)/source'
	$(CARGO) build --locked --release --bins \
		--manifest-path '$(RELEASED)/source/Cargo.toml' --target-dir '$(RELEASED)/build'
	cp '$(RELEASED)/build/release/cached' '$(RELEASED)/build/release/cachecli' '$(RELEASED)'
	rm -rf '$(RELEASED)/source' '$(RELEASED)/build'

instructions: RELEASED = $(abspath $(TARGET))/released/$(RELEASE)-release
instructions: BIN = $(or $(PROGRAMS),$(TARGET)/release)
instructions: ## count the CPU instructions per request, beside the last release and Valkey
## ONLY=SET selects rows; PROGRAMS=folder measures another build
	@$(if $(PROGRAMS),:,$(MAKE) --no-print-directory build PROFILE=release)
	@CARGO='$(CARGO)' bash tools/build-release.sh $(RELEASE_COMMIT) '$(RELEASED)' '$(abspath $(TARGET))' release
	@$(SETTINGS) ONLY='$(ONLY)' RELEASED='$(RELEASED)' PATH="$(SERVERS)/redis/bin:$(SERVERS)/valkey/bin:$$PATH" \
		bash tools/bench/instructions.sh
