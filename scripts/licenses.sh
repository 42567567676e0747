#!/usr/bin/env bash
# Prints the third-party crates that the binary depends on, with their licenses, and then each distinct license text.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo
export LC_ALL=C

# Procedural macros, build dependencies and dev-dependencies are not linked.
linked_crates() {
  cargo metadata --locked --format-version 1 --filter-platform "$(rustc -vV | sed -n 's/^host: //p')" | jq -r '
    INDEX(.packages[]; .id) as $packages
    | INDEX(.resolve.nodes[]; .id) as $nodes
    | def dependencies: $nodes[.].deps[] | select(any(.dep_kinds[]; .kind == null)) | .pkg
        | select(any($packages[.].targets[].kind[]; . == "proc-macro") | not);
      def closure: (. + map(dependencies) | unique) as $more | if $more == . then . else $more | closure end;
      [.packages[] | select(.name == "tamada") | .id] | closure | map($packages[.] | select(.source))
    | sort_by(.name, .version)[]
    | ["\(.name) \(.version)", .license // "see its text", (.manifest_path | rtrimstr("/Cargo.toml"))] | @tsv'
}

crates=$(linked_crates)
texts=()
declare -A used_by
printf 'Tamada is built with these Rust crates. Their sources are at https://crates.io.\n\n'
while IFS=$'\t' read -r crate license directory; do
  files=$(find "$directory" -type f -iregex '.*/\(licen[cs]e\|copying\|copyright\|notice\)[^/]*' ! -name '*.rs' | sort)
  if [ -z "$files" ]; then
    say "$crate: $license (the crate has no license file)"
    continue
  fi
  say "$crate: $license"
  while read -r sum file; do
    if [ -z "${used_by[$sum]:-}" ]; then texts+=("$sum $file"); fi
    used_by[$sum]+="$crate: ${file#"$directory"/}"$'\n'
  done < <(xargs -d '\n' sha256sum <<<"$files")
done <<<"$crates"

for text in "${texts[@]}"; do
  printf '\n========================================\n%s\n' "${used_by[${text%% *}]}"
  cat "${text#* }"
done
