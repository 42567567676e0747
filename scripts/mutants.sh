#!/usr/bin/env bash
# What `make mutants` runs: shows that the simulator detects the deliberate bugs in mutants/.
#
#   scripts/mutants.sh [NAME...]   build and run these mutants, or all of them
#   scripts/mutants.sh --check     only check that every patch still applies
#
# Each patch is applied to a scratch copy of the source. The seed and the tests in its header must fail with the patch
# and pass without it. mutants/README.md describes the header.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh

mutants=$PWD/mutants
# If the recorded seed no longer fails, `tamada-sim search` tries this many variations of it.
attempts=4000

apply() { # NAME [OPTION...]
  patch --strip=1 --fuzz=0 --force --silent --no-backup-if-mismatch --input="$mutants/$1.patch" "${@:2}"
}

header() { # NAME FIELD
  sed -n "/^--- /q; s/^$2: //p" "$mutants/$1.patch"
}

all=("$mutants"/*.patch)
all=("${all[@]##*/}")
all=("${all[@]%.patch}")

if [ "${1:-}" = --check ]; then
  stale=()
  for name in "${all[@]}"; do
    apply "$name" --dry-run || stale+=("$name")
  done
  [ ${#stale[@]} = 0 ] || fail "These patches in mutants/ no longer apply: ${stale[*]}. See mutants/README.md."
  say "${#all[@]} mutant patches apply."
  exit
fi

if [ $# = 0 ]; then set -- "${all[@]}"; fi
for name in "$@"; do
  [ -f "$mutants/$name.patch" ] || fail "There is no mutants/$name.patch."
  [ -n "$(header "$name" Seed)$(header "$name" Test)" ] || fail "mutants/$name.patch names no seed and no test."
done

find_cargo
scratch=$(realpath -m "${CARGO_TARGET_DIR:-target}/mutants")
export CARGO_TARGET_DIR=$scratch/target CARGO_INCREMENTAL=1 RUSTC_WORKSPACE_WRAPPER=''
rm -rf "$scratch/source"
mkdir -p "$scratch/source"
# The copies get new modification times, so that cargo never reuses a mutant that an interrupted run has built.
cp -r Cargo.toml Cargo.lock crates xtask "$scratch/source"
cd "$scratch/source"

# Every mutant needs a build, and some need thousands of runs. Light optimization keeps both short.
quick_cargo() { # COMMAND ARGUMENT...
  cargo "$1" --locked --quiet --config profile.dev.debug=false \
    --config profile.dev.package.tamada-core.opt-level=1 --config profile.dev.package.tamada-sim.opt-level=1 "${@:2}"
}

log=$scratch/log
build() { # COMMAND ARGUMENT...
  quick_cargo "$@" >"$log" 2>&1 || fail "$(cat "$log")"
}

# A compile error must not count as a failed test, so the tests are built first.
test_passes() { # CRATE FILTER
  build test --package "$1" --tests --no-run
  quick_cargo test --package "$1" --tests "$2" >"$log" 2>&1
}

# Prints the first variation of the seed that fails with the mutant and passes without it.
search() { # SEED
  local first=0 found
  while ! found=$("$CARGO_TARGET_DIR/debug/tamada-sim" search "$1" --first "$first" --until "$attempts"); do
    [[ $found =~ ^attempt\ ([0-9]+) ]] || fail "tamada-sim search $1 failed without reporting a violation."
    first=$((BASH_REMATCH[1] + 1))
    if "$scratch/unpatched" search "$1" --first $((first - 1)) --until "$first" >/dev/null; then
      say "$found"
      return
    fi
  done
  return 1
}

build build --package tamada-sim
cp "$CARGO_TARGET_DIR/debug/tamada-sim" "$scratch/unpatched"

survivors=()
for name in "$@"; do
  seed=$(header "$name" Seed)
  read -r crate filter <<<"$(header "$name" Test)"
  if [ -n "$crate" ] && ! test_passes "$crate" "$filter"; then
    fail "$(cat "$log")"$'\n'"$name: the test $filter fails without the patch."
  fi
  apply "$name"
  if [ -n "$seed" ]; then
    build build --package tamada-sim
    if found=$(search "$seed"); then say "$name: detected by $found"; else survivors+=("$name (seed $seed)"); fi
  fi
  if [ -n "$crate" ]; then
    if test_passes "$crate" "$filter"; then survivors+=("$name ($filter)"); else say "$name: detected by $filter"; fi
  fi
  apply "$name" --reverse
done
[ ${#survivors[@]} = 0 ] || fail "NOT detected: ${survivors[*]}"
say "$# of $# mutants detected."
