#!/bin/sh
# Stands in for initdb in a test cluster. Its first call copies a template that a real initdb has made with the same
# options, which takes a tenth of the time. Later calls run the real one, so that their system identifiers differ.
#
# The agent runs it as BASE/initdb, with the data directory as the last argument.
set -eu
base=${0%/*}
real=$(readlink "$base/initdb.real")
mkdir "$base/initdb.used" 2>/dev/null || exec "$real" "$@"

options=
for argument; do
  case $argument in
    --pwfile=*) options="$options $(cat "${argument#*=}")" ;;
    --waldir=*) exec "$real" "$@" ;;
    "$base"/*) ;;
    *) options="$options $argument" ;;
  esac
  data=$argument
done
template=$(readlink "$base/initdb.template")-$(printf %s "$real$options" | cksum | cut -d ' ' -f 1)
if [ -d "$template" ]; then
  mkdir -p "$data"
  exec cp -a "$template/." "$data"
fi
"$real" "$@"
# Of several tests that get here at once, the first one's copy stays.
cp -a "$data" "$template.$$"
mv -T "$template.$$" "$template" 2>/dev/null || rm -r "$template.$$"
