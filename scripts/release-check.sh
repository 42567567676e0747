#!/usr/bin/env bash
# What `make release-check` runs: every check that a release must pass, on one commit, and then a table of the results.
# It takes hours. Run again, it repeats only the checks that have not passed with their present inputs.
#
#   scripts/release-check.sh [CHECK...]
#
# ADVISORY_DB names a local clone of the advisory database, for a machine that cannot download it.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo

all=(tidy licenses advisories test-all chaos chaos-random chaos-random-fast chaos-life upgrade-test cargo-install package-test dist mutants)
if [ $# = 0 ]; then set -- "${all[@]}"; fi
selected=("$@")
for name in "${selected[@]}"; do
  [[ " ${all[*]} " == *" $name "* ]] || fail "There is no check $name. The checks are: ${all[*]}."
done

# Prints a check's inputs as Git's pathspecs. A file counts unless it is excluded here, so that a new one is never missed.
inputs_of() { # CHECK
  # Only `tidy` and `dist` read these.
  local prose=(CHANGELOG.md CONTRIBUTING.md SECURITY.md .github) unread=()
  case $1 in
    tidy | licenses | advisories | dist) ;;
    # These run the commands of the manual and the README, or compare them with the code.
    test-all) unread=("${prose[@]}") ;;
    package-test | upgrade-test) unread=("${prose[@]}" fuzz mutants) ;;
    mutants) unread=("${prose[@]}" README.md docs fuzz) ;;
    chaos* | cargo-install) unread=("${prose[@]}" README.md docs fuzz mutants) ;;
  esac
  printf '%s\n' . "${unread[@]/#/:!}"
}

# A hash of the inputs' names, modes and contents. A change that is not committed gives another one too.
hash_of() { # CHECK
  local inputs
  mapfile -t inputs < <(inputs_of "$1")
  { git ls-files --stage -- "${inputs[@]}" && git status --porcelain -- "${inputs[@]}"; } | sha256sum | cut -c 1-16
}

commit=$(git rev-parse HEAD)
[ -z "$(git status --porcelain)" ] || fail "The results belong to committed files: commit or stash your changes first."
[ "$(id -u)" = 0 ] || fail "The checks mount file systems and start containers: run this as root."
base=$(realpath -m "${CARGO_TARGET_DIR:-target}/release-check")
declare -A results
for name in "${all[@]}"; do results[$name]=$base/$name/$(hash_of "$name"); done
# A check that this machine cannot run fails, instead of being skipped. Only the advisories can be "not tested".
export CI=true

require_unchanged() { # CHECK
  [ "${results[$1]##*/}" = "$(hash_of "$1")" ] || fail "The inputs of $1 have changed during this run: commit, and run it again."
}

check() { # NAME COMMAND...
  local dir=${results[$1]} started=$SECONDS result=passed note=''
  if [[ " ${selected[*]} " != *" $1 "* ]]; then return; fi
  # The database is an input too, and changes without a commit.
  if [ "$1" = advisories ]; then rm -f "$dir/passed" "$dir/date"; fi
  if [ -e "$dir/passed" ]; then return; fi
  require_unchanged "$1"
  mkdir -p "$dir"
  say "$1: running; the output is in $dir/log"
  "${@:2}" >"$dir/log" 2>&1 || if [[ $? = 77 && $1 = advisories ]]; then result="not tested"; else result=failed; fi
  require_unchanged "$1"
  if [ -s "$dir/date" ]; then note=" with the${ADVISORY_DB:+ local} database of $(cat "$dir/date")"; fi
  say "$1: $result$note"
  say "$result$note" >>"$dir/attempts"
  if [ "$result" = passed ]; then say "$(((SECONDS - started + 59) / 60)) ${commit:0:8}" >"$dir/passed"; fi
}

# Builds only once for its inputs. In a shared directory, cargo would take an earlier commit's build as current.
# With --git, cargo reads the project's linker flags only if their file is named.
binary=${results[cargo-install]}/install/bin/tamada
install_from_git() {
  local dir=${results[cargo-install]}
  [ -x "$binary" ] || cargo install --locked --config .cargo/config.toml --root "$dir/install" --target-dir "$dir/build" \
    --git "file://$PWD" --rev "$commit" tamada || return
  rm -rf "$dir/build" && "$binary" --version
}

# `cargo install` makes the same release build as `make dist` would, so the packages get that binary. A release must
# install on RHEL 9.
with_release_packages() { # CHECK TARGET...
  install_from_git && make "${@:2}" DIST_DIR="${results[$1]}/dist" DIST_BINARY="$binary" DIST_GLIBC="${DIST_GLIBC:-2.34}"
}

# Two installations at once would conflict, so what the background checks need is installed first.
scripts/need.sh rust compiler patch packaging
check tidy cargo xtask tidy
check licenses scripts/licenses.sh --check
check advisories env ADVISORY_DATE_FILE="${results[advisories]}/date" scripts/advisories.sh

# These only compute, so they use the processor time that the clusters leave. Their own process group ends with this script.
set -m
(
  chrt --idle --pid 0 "$BASHPID"
  check cargo-install install_from_git
  check mutants make mutants
) </dev/null &
background=$!
set +m
trap 'kill -- "-$background" 2>/dev/null || true' EXIT

# The rest of `make test-all` is the package test, which runs on the release packages below.
check test-all make test-with-slow
check chaos make chaos
check chaos-random make chaos SCENARIO=random
check chaos-random-fast make chaos SCENARIO=random FAST=1
check chaos-life make chaos SCENARIO=life
check upgrade-test make upgrade-test
wait "$background"
trap - EXIT
check package-test with_release_packages package-test dist package-test
# The tested packages may have an earlier changelog.
check dist with_release_packages dist dist

printf '\nCommit %s\n\n| Check | Result | Minutes | Passed on |\n|---|---|---|---|\n' "$commit"
for name in "${all[@]}"; do
  dir=${results[$name]} attempts="not run" minutes='' passed_on=''
  # A check that fails now and then has found something, so a later pass does not hide it.
  if [ -e "$dir/attempts" ]; then attempts=$(awk '$0 != last || /^failed/; { last = $0 }' "$dir/attempts" | paste -s -d ,); fi
  if [ -e "$dir/passed" ]; then read -r minutes passed_on <"$dir/passed"; fi
  say "| $name | ${attempts//,/, then } | $minutes | $passed_on |"
done
if [ -e "${results[dist]}/passed" ]; then say $'\n'"The packages are in ${results[dist]}/dist."; fi
missing=()
for name in "${selected[@]}"; do
  dir=${results[$name]}
  [ -e "$dir/passed" ] || missing+=("$name: $(tail -n 1 "$dir/attempts"); see $dir/log")
done
[ ${#missing[@]} = 0 ] || fail "Not every check has passed:$(printf '\n  %s' "${missing[@]}")"
