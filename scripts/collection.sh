#!/usr/bin/env bash
# Packs packaging/ansible as `ansible-galaxy collection build` would, but reproducibly and without Ansible.
# collection.sh VERSION >FILE.tar.gz
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
source=$(realpath "$(dirname "$0")/../packaging/ansible")
cp -r --no-preserve=mode "$source"/{*.md,meta,playbooks,roles} "$source"/../../LICENSE-* "$work"
cd "$work"

entry() { # PATH
  if [ -d "$1" ]; then
    jq -n --arg name "$1" '{$name, ftype: "dir", chksum_type: null, chksum_sha256: null, format: 1}'
  else
    sha256sum "$1" | jq -R '{name: .[66:], ftype: "file", chksum_type: "sha256", chksum_sha256: .[:64], format: 1}'
  fi
}

files=$(find . -mindepth 1 -printf '%P\n' | sort)
for path in . $files; do entry "$path"; done | jq -s '{files: ., format: 1}' >FILES.json
# galaxy.yml has one key on each line, with a word, a sentence or a list.
jq -Rn --arg version "$1" --argjson files "$(entry FILES.json)" '
  [inputs | capture("^(?<key>\\w+): (?<value>[\\w\\[].*)") | .value |= if startswith("[") then .[1:-1] / ", " else . end]
  | {collection_info: (from_entries + {$version, dependencies: {}}), file_manifest_file: $files, format: 1}
' "$source/galaxy.yml" >MANIFEST.json
tar -c --sort=name --owner=0 --group=0 --numeric-owner --mtime="@${SOURCE_DATE_EPOCH:-$(date +%s)}" -- * | gzip -n
