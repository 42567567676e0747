#!/usr/bin/env bash
# Prints the third-party crates that the binary depends on, with their licenses, and then each distinct license text.
# With --check, it only fails unless each crate can be used under a permissive license.
# LICENSES_TARGET names the Rust target of a cross build.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo
export LC_ALL=C
platform=${LICENSES_TARGET:-$(rustc -vV | sed -n 's/^host: //p')}

# Procedural macros, build dependencies and dev-dependencies are not linked.
linked_crates() {
  cargo metadata --locked --format-version 1 --filter-platform "$platform" | jq -r '
    INDEX(.packages[]; .id) as $packages
    | INDEX(.resolve.nodes[]; .id) as $nodes
    | def dependencies: $nodes[.].deps[] | select(any(.dep_kinds[]; .kind == null)) | .pkg
        | select(any($packages[.].targets[].kind[]; . == "proc-macro") | not);
      def closure: (. + map(dependencies) | unique) as $more | if $more == . then . else $more | closure end;
      [.packages[] | select(.name == "tamada") | .id] | closure | map($packages[.] | select(.source))
    | sort_by(.name, .version)[]
    | ["\(.name) \(.version)", .license // "see its text", (.manifest_path | rtrimstr("/Cargo.toml"))] | @tsv'
}

# Of each term of an SPDX expression, one alternative must be permissive. Older crates write a slash for OR.
not_permissive() {
  jq -Rr '
    ["MIT", "Apache-2.0", "ISC", "BSD-2-Clause", "BSD-3-Clause", "Unicode-3.0", "Zlib"] as $permissive
    | def is_permissive: [splits(" OR | ?/ ?")] | any(IN($permissive[]));
      split("\t") | select(.[1] | gsub("[()]"; "") | split(" AND ") | all(is_permissive) | not) | "\(.[0]): \(.[1])"'
}

crates=$(linked_crates)
if [ "${1:-}" = --check ]; then
  refused=$(not_permissive <<<"$crates")
  [ -z "$refused" ] || fail "These crates have no permissive license:"$'\n'"$refused"
  say "All $(wc -l <<<"$crates") crates have a permissive license."
  exit
fi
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
