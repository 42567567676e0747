#!/usr/bin/env bash
# Fails unless a binary can run with the oldest supported libraries, those of RHEL 9: scripts/libraries.sh BINARY
# Prints these libraries as the Depends field of a .deb. The binary may be of any architecture.
#
#   DIST_GLIBC, DIST_OPENSSL  other oldest versions, for packages that only newer hosts install
set -euo pipefail
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
export LC_ALL=C

binary=${1:?usage: libraries.sh BINARY}
# By the prefix of their symbol versions.
declare -A oldest=([GLIBC]=${DIST_GLIBC:-2.34} [OPENSSL]=${DIST_OPENSSL:-3.0.0} [GCC]=11)
for version in "${oldest[@]}"; do
  [[ $version =~ ^[0-9]+(\.[0-9]+)*$ ]] || fail "DIST_GLIBC and DIST_OPENSSL take a version such as 2.39, not '$version'."
done
headers=$(readelf --wide --dynamic --version-info --dyn-syms "$binary")

# A weak symbol counts too: the loader refuses a library that lacks its version.
is_provided() { # SYMBOL_VERSION
  local limit=${oldest[${1%%_*}]:-} needed=${1#*_}
  if [ "$needed" = ABI_DT_RELR ]; then needed=2.36; fi
  [ -n "$limit" ] && printf '%s\n' "$needed" "$limit.0" | sort --version-sort --check=quiet
}

unmet_needs() {
  local name
  sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' <<<"$headers" | while read -r name; do
    case $name in
      libc.so.6 | libm.so.6 | ld*.so.? | libgcc_s.so.1 | libssl.so.3 | libcrypto.so.3) ;;
      *) say "  $name" ;;
    esac
  done
  awk '$2 == "Name:" { print $3 }' <<<"$headers" | sort -uV | while read -r name; do
    is_provided "$name" || say "  $name:$(sed -n "s/.* UND\( .*\)@$name .*/\1/p" <<<"$headers" | tr -d '\n')"
  done
}

unmet=$(unmet_needs)
[ -z "$unmet" ] || fail "$binary would not start with glibc ${oldest[GLIBC]} and OpenSSL ${oldest[OPENSSL]}. It needs:
$unmet
Build it on Debian 12 or Ubuntu 22.04. If only newer hosts will install the packages, name their versions in DIST_GLIBC
and DIST_OPENSSL, as in: make dist DIST_GLIBC=2.39"
# Ubuntu 24.04 and Debian 13 have renamed libssl3.
say "libc6 (>= ${oldest[GLIBC]}), libgcc-s1 (>= ${oldest[GCC]}), libssl3 (>= ${oldest[OPENSSL]}) | libssl3t64 (>= ${oldest[OPENSSL]})"
