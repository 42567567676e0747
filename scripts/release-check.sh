#!/usr/bin/env bash
# What `make release-check` runs: every check that a release must pass, on one commit, and then a table of the results.
# It takes hours. Run again on the same commit, it repeats only the checks that have not passed.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

is_unchanged() { [ -z "$(git status --porcelain)" ] && [ "$(git rev-parse HEAD)" = "$commit" ]; }

commit=$(git rev-parse HEAD)
is_unchanged || fail "The results belong to a commit: commit or stash your changes first."
[ "$(id -u)" = 0 ] || fail "The checks mount file systems and start containers: run this as root."
results=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check/$commit")
mkdir -p "$results"
# A check that this machine cannot run fails, instead of being skipped.
export CI=true

table='' failures=0
check() { # NAME COMMAND...
  local log=$results/$1.log passed=$results/$1.passed attempts=$results/$1.attempts started=$SECONDS result
  if ! [ -e "$passed" ]; then
    say "$1: running; the output is in $log"
    if "${@:2}" >"$log" 2>&1; then result=passed; else result=failed; fi
    is_unchanged || fail "The checkout has changed during $1, so its result does not count."
    say "$result" >>"$attempts"
    if [ $result = passed ]; then say $(((SECONDS - started + 59) / 60)) >"$passed"; fi
  fi
  # A check that fails now and then has found something, so a later pass does not hide it.
  table+="| $1 | $(paste -s -d , "$attempts" | sed 's/,/, then /g') | $(cat "$passed" 2>/dev/null || true) |"$'\n'
  if ! [ -e "$passed" ]; then failures=$((failures + 1)); fi
}

release_packages() { make dist DIST_DIR="$results/dist" && make package-test DIST_DIR="$results/dist"; }

install_from_git() {
  cargo install --locked --force --root "$results/install" --git "file://$PWD" --rev "$commit" tamada &&
    "$results/install/bin/tamada" --version
}

licenses() { scripts/need.sh packaging && scripts/licenses.sh --check; }

check licenses licenses
check test-all make test-all
check chaos make chaos
check chaos-random make chaos SCENARIO=random
check chaos-random-fast make chaos SCENARIO=random FAST=1
check mutants make mutants
check package-test release_packages
check upgrade-test make upgrade-test
check cargo-install install_from_git

printf '\nCommit %s\n\n| Check | Result | Minutes |\n|---|---|---|\n%s' "$commit" "$table"
[ $failures = 0 ] || fail "Failed checks: $failures. Their logs are in $results."
