# shellcheck shell=bash disable=SC2154
# Sourced after lib.sh, by a script that has a directory in $work.

# Polls until the command succeeds.
await() { # WHAT COMMAND…
  local deadline=$((SECONDS + 180))
  until "${@:2}" >"$work/last-poll" 2>&1; do
    if [ "$SECONDS" -gt "$deadline" ]; then fail "Timed out waiting until $1. Last output: $(<"$work/last-poll")"; fi
    sleep 0.5
  done
}
