#!/usr/bin/env bash
# What `make soak` runs: the simulator, seed after seed on all processors, until Ctrl-C or for as long as was asked. A seed
# that violates an invariant is printed at once, and the run continues. Arguments are those of `tamada-sim run`.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

first=()
case " $* " in
  *' --first '*) ;;
  # Seeds that nobody has run before. From 2^40 on, a number selects a single kind of cluster.
  *) first=(--first "$(($(date +%s) * 400))") ;;
esac

target=${CARGO_TARGET_DIR:-target}
if [ -z "${TUNED:-}" ]; then
  cargo build --locked --profile swarm -p tamada-sim
  sim=$target/swarm/tamada-sim
else
  # Compiled twice for this processor, the second time with a profile of what the first has run.
  profdata=$(find "$(rustc --print sysroot)" -name llvm-profdata)
  [ -n "$profdata" ] || fail "TUNED=1 needs llvm-profdata: rustup component add llvm-tools"
  host=$(rustc -vV | sed -n 's/^host: //p')
  sim=$target/$host/swarm/tamada-sim
  profile=$(realpath -m "$target/swarm-profile")
  rm -rf "$profile"
  build() { RUSTFLAGS="-Ctarget-cpu=native $1" cargo build --locked --profile swarm -p tamada-sim --target "$host"; }
  build "-Cprofile-generate=$profile"
  "$sim" run --seeds 2000 --threads 1
  "$profdata" merge -o "$profile/merged" "$profile"
  build "-Cprofile-use=$profile/merged"
fi
say "$sim run ${first[*]} $*"
exec "$sim" run "${first[@]}" "$@" --threads "$(nproc)"
