#!/usr/bin/env bash
# What `make fuzz` runs: libFuzzer on each target in fuzz/, as many at once as there are cores, and then one table.
#
#   scripts/fuzz.sh [SECONDS [TARGET...]]
#
# SANITIZER=address needs nightly Rust. The corpus, the logs and the finds are kept in target/fuzz.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

seconds=${1:-300}
[[ $seconds =~ ^[1-9][0-9]*$ ]] || fail "SECONDS must be a positive number, not '$seconds'."
targets=("${@:2}")
if [ ${#targets[@]} = 0 ]; then mapfile -t targets < <(basename --suffix=.rs fuzz/fuzz_targets/*.rs); fi
for name in "${targets[@]}"; do
  [ -f "fuzz/fuzz_targets/$name.rs" ] || fail "There is no target $name; see fuzz/fuzz_targets."
done

PATH=$PATH:$cache/cargo-fuzz/bin
have cargo-fuzz || cargo install --locked --debug --version 0.13.2 --root "$cache/cargo-fuzz" cargo-fuzz

sanitizer=${SANITIZER:-none}
if [ "$sanitizer" != none ]; then export RUSTUP_TOOLCHAIN=nightly; fi
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/fuzz")
# The libraries get the versions that the product has.
cp Cargo.lock fuzz/Cargo.lock
# Nightly Rust may lack clippy.
RUSTC_WORKSPACE_WRAPPER='' cargo fuzz build --dev --sanitizer "$sanitizer" --target-dir "$work/build-$sanitizer"
programs=$work/build-$sanitizer/$(rustc -vV | sed -n 's/^host: //p')/debug

run() { # NAME
  local result=passed
  mkdir -p "$work/corpus/$1"
  "$programs/$1" -max_total_time="$seconds" -max_len=65536 -timeout=10 -print_final_stats=1 \
    -artifact_prefix="$work/finds/$1-" "$work/corpus/$1" >"$work/logs/$1.log" 2>&1 || result=FAILED
  say "$result" >"$work/logs/$1.result"
}

last() { # NAME PATTERN; prints the pattern's group, from its last match in the log
  sed -n -E "s/$2/\\1/p" "$work/logs/$1.log" | tail -n 1
}

mkdir -p "$work/logs" "$work/finds"
for name in "${targets[@]}"; do
  while [ "$(jobs -pr | wc -l)" -ge "$(nproc)" ]; do wait -n; done
  say "$name: running for $seconds s"
  run "$name" &
done
wait

failures=0
printf '\n| Target | Runs | Coverage (edges) | Result | Find |\n|---|---|---|---|---|\n'
for name in "${targets[@]}"; do
  result=$(cat "$work/logs/$name.result")
  printf '| %s | %s | %s | %s | %s |\n' "$name" "$(last "$name" '^stat::number_of_executed_units: *([0-9]+)')" \
    "$(last "$name" '^#[0-9]+.* cov: ([0-9]+) .*')" "$result" \
    "$(last "$name" '.*Test unit written to (.*-(crash|timeout|oom|leak)-[0-9a-f]+)$')"
  if [ "$result" != passed ]; then failures=$((failures + 1)); fi
done
[ $failures = 0 ] || fail "
Failed targets: $failures. Their logs are in $work/logs. To repeat a find: $programs/TARGET FIND"
