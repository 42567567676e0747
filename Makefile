# These targets install what they need on Debian or Ubuntu, as root or with sudo (see scripts/need.sh):
#
#   make demo          three members on loopback, until Ctrl-C; DCS=etcd3 uses etcd instead of the embedded store
#   make quick         the lints, the tests that need no server, and the simulator's fixed seeds, in about five minutes
#   make test          everything that must pass before a commit; FEATURE=backups runs only one row of
#                      docs/design/testing.md instead, with its slow variations
#   make test-all      the same, and the slow tests: faults and mixed clusters with Patroni on each DCS; the packages
#   make dist          the .deb and .rpm packages and a tarball, in target/dist; DIST_ARCH=arm64 builds for that
#   make docs          the manual as a book, in target/book
#   make bench         Tamada beside Patroni, for under two hours; writes the figures of the manual and the README
#   make chaos         real clusters under faults, for half an hour; SCENARIO=14 runs only that one;
#                      SCENARIO=random mixes faults at random: MINUTES=5, SYNC=off|on|quorum, STRICT=1, FAST=1, SEED=1;
#                      SCENARIO=life lets all operations meet, for about an hour: SEED=1, JOBS=3, LIFE='three backup+pitr';
#                      SCENARIO=links mixes short outages and poor links: MINUTES=5, SEED=1; SCENARIO=timeouts measures them;
#                      SCENARIO=load mixes slow disks, busy processors and used-up resources: MINUTES=5, SEED=1; LOAD=memory runs only that one
#   make soak          simulated clusters under faults, until Ctrl-C; SECONDS=600, SEEDS=100000, FIRST=1;
#                      TUNED=1 uses a profile-guided build, which is faster in long runs
#   make mutants       checks that the simulator detects each deliberate bug in mutants/; MUTANT=name runs only that one
#   make fuzz          gives each reader five minutes of libFuzzer, and prints one table; SECONDS=300, TARGET=name
#   make package-test  installs, upgrades and removes the packages in containers with systemd; builds and runs the image
#   make upgrade-test  builds the earlier releases, and upgrades a running cluster from each; then a failover and a restore
#   make release-check all that a release must pass, for hours, and one table; run again, it skips what has passed with the same inputs;
#                      CHECKS="chaos mutants" runs only those

.PHONY: help demo quick test test-all test-with-slow package-test dist docs bench chaos soak mutants fuzz upgrade-test release-check rust rust-if-missing
.NOTPARALLEL:
.DEFAULT_GOAL := help

# The demo's DCS.
export DCS ?= raft

help:
	@sed -n '/^$$/q; s/^# \{0,1\}//p' Makefile

demo: rust-if-missing
	@echo 'On two cores, the first run takes about five minutes to install and build, and later ones a few seconds.'
	@scripts/need.sh rust compiler cluster $(filter etcd3,$(DCS))
	@scripts/demo.sh

quick: rust-if-missing
	@scripts/need.sh rust compiler linters patch
	@scripts/quick.sh

TEST_NEEDS = rust compiler cluster etcd3 zookeeper routing dns drivers backup linters promtool patch

test: rust-if-missing
ifdef FEATURE
	@echo 'On two cores of 2.0 GHz, this takes up to 10 minutes, and the first run 15 more.'
	@scripts/need.sh $(TEST_NEEDS) browser
	@scripts/test.sh --feature '$(FEATURE)'
else
	@echo 'On two cores of 2.0 GHz, this takes about 20 minutes, and the first run 15 more.'
	@scripts/need.sh $(TEST_NEEDS)
	@scripts/test.sh
endif

test-all: test-with-slow package-test

test-with-slow: rust-if-missing
	@echo 'On two cores of 2.0 GHz, the tests take over two hours, and the first run 15 minutes more.'
	@scripts/need.sh $(TEST_NEEDS) browser packaging containers
	@scripts/test.sh --all

dist: rust-if-missing
	@scripts/need.sh rust compiler packaging
	@scripts/dist.sh

package-test: rust-if-missing
	@scripts/need.sh rust compiler packaging containers
	@scripts/package-test.sh

docs: rust-if-missing
	@scripts/need.sh rust compiler
	@scripts/docs.sh

upgrade-test: rust-if-missing
	@scripts/need.sh rust compiler cluster etcd3 packaging containers
	@scripts/upgrade-test.sh

release-check: rust-if-missing
	@scripts/release-check.sh $(CHECKS)

bench: rust-if-missing
	@scripts/need.sh rust compiler cluster etcd3 routing bench
	@scripts/bench.sh

chaos: rust-if-missing
	@scripts/need.sh rust compiler cluster etcd3 routing pip patchelf
	@scripts/chaos.sh

# Nothing but Rust and a linker.
soak: rust-if-missing
	@scripts/need.sh rust compiler
	@scripts/soak.sh $(if $(FIRST),--first $(FIRST)) $(if $(SEEDS),--seeds $(SEEDS)) $(if $(SECONDS),--time $(SECONDS))

mutants: rust-if-missing
	@scripts/need.sh rust compiler patch
	@scripts/mutants.sh $(MUTANT)

fuzz: rust-if-missing
	@scripts/need.sh rust compiler c++
	@scripts/fuzz.sh $(or $(SECONDS),300) $(TARGET)

# Rust is installed only if it is missing. A version that is too old is reported, and not replaced.
rust-if-missing:
	@command -v cargo >/dev/null || [ -x "$${CARGO_HOME:-$$HOME/.cargo}/bin/cargo" ] || $(MAKE) --no-print-directory rust

# Rust itself, for this user, from rust-lang.org.
rust:
	@scripts/need.sh compiler
	curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --component rustfmt,clippy
