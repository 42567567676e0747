#!/usr/bin/env bash
# What `make dist` runs: builds the .deb and .rpm packages, the tarball and their checksums.
#
#   DIST_ARCH             amd64 or arm64; default: this machine's. docs/reference/packages.md has what a cross build needs
#   DIST_GLIBC            the oldest glibc to run on, and DIST_OPENSSL likewise; without both, what the binary needs
#   DIST_DIR              where to write; default: target/dist, or target/dist-ARCH for another architecture
#   DIST_BINARY           a ready binary to package, instead of a release build
#   DIST_MANPAGES_BINARY  the same for the example manpages, which generates the man pages and completions
#   DIST_MAINTAINER       the packages' maintainer, as `Name <address>`; default: an address that cannot exist
#   DIST_HOMEPAGE         the URL of their source; default: none
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh
find_cargo
umask 022

case ${DIST_ARCH:-} in
  '') architecture=$(dpkg --print-architecture) machine=$(uname -m) ;;
  amd64 | x86_64) architecture=amd64 machine=x86_64 ;;
  arm64 | aarch64) architecture=arm64 machine=aarch64 ;;
  *) fail "DIST_ARCH is $DIST_ARCH; expected amd64 or arm64." ;;
esac
# The prefix of the cross tools, and Rust's target. Both are empty in a native build.
cross='' triple=''
if [ "$machine" != "$(uname -m)" ]; then
  cross=$machine-linux-gnu triple=$machine-unknown-linux-gnu
  have "$cross-gcc" || fail "$cross-gcc is missing. 'Platforms' in docs/reference/packages.md has what a build for $architecture needs."
fi

target=${CARGO_TARGET_DIR:-target}
out=$(realpath -m "${DIST_DIR:-$target/dist${cross:+-$architecture}}")
maintainer=${DIST_MAINTAINER:-Local build <nobody@tamada.invalid>}
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
patroni_version=$(sed -n 's/.* const COMPATIBLE: .* = "\(.*\)";/\1/p' crates/decide/tamada-model/src/version.rs)
[ -n "$patroni_version" ] || fail "crates/decide/tamada-model/src/version.rs has no constant COMPATIBLE."
homepage=${DIST_HOMEPAGE:-}
# The same commit and binary give the same files.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH LC_ALL=C
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The files that all three formats have, as under /usr.
stage_common() { # DIR
  local share=$1/share doc=$1/share/doc/tamada
  install -d "$1/bin"
  "${cross:+$cross-}strip" --remove-section=.comment --remove-section=.note -o "$1/bin/tamada" "$DIST_BINARY"
  chmod 755 "$1/bin/tamada"
  ln -s tamada "$1/bin/tamadactl"
  install -D -m 644 -t "$1/lib/systemd/system" packaging/systemd/*.{service,socket}
  install -D -m 644 packaging/sysusers.conf "$1/lib/sysusers.d/tamada.conf"
  "$DIST_MANPAGES_BINARY" "$share"
  gzip -9n "$share"/man/man1/*
  install -D -m 644 -t "$share/tamada" crates/base/tamada-api/openapi.yaml packaging/{cluster.schema.json,needrestart.conf}
  install -D -m 644 -t "$share/tamada/monitoring" monitoring/{alerts.yml,grafana-dashboard.json,zabbix-template.yaml}
  install -D -m 755 -t "$share/tamada/vip" packaging/vip/*
  install -D -m 644 -t "$doc/examples" packaging/tamada.sample.yml packaging/systemd/vip.conf
  sed 's|](docs/|](manual/|g' CHANGELOG.md >"$doc/CHANGELOG.md"
  LICENSES_TARGET=$triple scripts/licenses.sh | gzip -9n >"$doc/THIRD-PARTY-LICENSES.gz"
  cp -r --no-preserve=mode docs "$doc/manual"
}

# A link goes when the package is removed.
configure_needrestart() { # ROOT
  install -d "$1/etc/needrestart/conf.d"
  ln -s /usr/share/tamada/needrestart.conf "$1/etc/needrestart/conf.d/tamada.conf"
}

# Patroni's unit is Tamada's with another command, so that both fence alike.
patroni_unit() { # CONFIGURATION ENVIRONMENT_FILE
  sed -e 's/^Description=.*/&, as Patroni/' \
    -e "/^After=/a ConditionPathExists=$1" \
    -e "s|^ExecStart=.*|EnvironmentFile=-$2\nExecStart=/usr/bin/patroni $1|" packaging/systemd/tamada.service
}

stage_compat() { # DIR PATRONI_CONFIGURATION
  local link
  install -d "$1/bin" "$1/share/man/man1"
  for link in patroni:tamada patronictl:tamadactl patroni_raft_controller:tamada-voter vip-manager:tamada-vip; do
    ln -s tamada "$1/bin/${link%:*}"
    ln -s "${link#*:}.1.gz" "$1/share/man/man1/${link%:*}.1.gz"
  done
  install -D -m 644 -t "$1/lib/systemd/system" packaging/compat/vip-manager.service
  patroni_unit "$2" /etc/patroni_env.conf >"$1/lib/systemd/system/patroni.service"
}

fill_in() { # TEMPLATE [SIZE]
  sed -e "s|@VERSION@|$version|; s|@PATRONI_VERSION@|$patroni_version|; s|@ARCHITECTURE@|$architecture|" \
    -e "s|@MAINTAINER@|$maintainer|; s|@HOMEPAGE@|$homepage|; s/@LIBRARIES@/$libraries/; s|@SIZE@|${2:-}|" \
    -e "s|@HOLDER@|$(sed -n 's/^Copyright (c) //p' LICENSE-MIT)|" -e '/^\(Homepage\|Source\): $/d' "$1"
}

pack_deb() { # PACKAGE
  local root=$work/$1 doc=$work/$1/usr/share/doc/$1
  install -d "$doc" "$root/DEBIAN"
  # Debian 12 keeps units under /lib.
  install -d "$root/lib"
  mv "$root/usr/lib/systemd" "$root/lib"
  rmdir --ignore-fail-on-non-empty "$root/usr/lib"
  {
    fill_in packaging/deb/copyright
    sed '1,/^Copyright/d' LICENSE-MIT | sed '1d; s/^$/./; s/^/ /'
  } >"$doc/copyright"
  printf '%s (%s) stable; urgency=medium\n\n  * See /usr/share/doc/tamada/CHANGELOG.md.\n\n -- %s  %s\n' \
    "$1" "$version" "$maintainer" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" | gzip -9n >"$doc/changelog.gz"
  install -m 755 "packaging/deb/$1"/{postinst,prerm,postrm} "$root/DEBIAN"
  fill_in "packaging/deb/$1/control" "$(du -sk --apparent-size "$root" | cut -f 1)" >"$root/DEBIAN/control"
  (cd "$root" && find lib usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
  dpkg-deb --root-owner-group --build "$root" "$work/out" >/dev/null
}

build_debs() {
  local root=$work/tamada compat=$work/tamada-compat
  mkdir "$root"
  cp -a "$work/common" "$root/usr"
  mv "$root/usr/share/zsh/"{site-functions,vendor-completions}
  # A link is in place as soon as the package is unpacked. A conffile would be too late for a server package that the
  # same `apt install` configures first.
  install -m 644 packaging/deb/createcluster.conf "$root/usr/share/tamada"
  install -d "$root/etc/postgresql-common/createcluster.d"
  ln -s /usr/share/tamada/createcluster.conf "$root/etc/postgresql-common/createcluster.d/tamada.conf"
  # This is a link too, so that it goes when the package is removed.
  install -m 644 packaging/deb/apt.conf "$root/usr/share/tamada"
  install -d "$root/etc/apt/apt.conf.d"
  ln -s /usr/share/tamada/apt.conf "$root/etc/apt/apt.conf.d/02autoremove-tamada"
  configure_needrestart "$root"
  install -D -m 644 packaging/deb/tamada/lintian-overrides "$root/usr/share/lintian/overrides/tamada"
  pack_deb tamada

  stage_compat "$compat/usr" /etc/patroni/config.yml
  install -m 644 packaging/compat/vip-manager@.service "$compat/usr/lib/systemd/system"
  patroni_unit /etc/patroni/%i.yml /etc/patroni/env.conf |
    sed '/^Group=/a RuntimeDirectory=postgresql/%i.pg_stat_tmp\nRuntimeDirectoryMode=2775\nRuntimeDirectoryPreserve=yes' \
      >"$compat/usr/lib/systemd/system/patroni@.service"
  pack_deb tamada-compat
}

build_rpms() {
  local tree=$work/rpm/tree
  mkdir -p "$tree"
  cp -a "$work/common" "$tree/usr"
  install -D -m 644 -t "$tree/usr/share/licenses/tamada" LICENSE-*
  configure_needrestart "$tree"
  stage_compat "$tree/usr" /etc/patroni/patroni.yml
  rpmbuild -bb --quiet --target "$machine-linux" packaging/rpm/tamada.spec \
    -D "_topdir $work/rpm" -D "_dbpath $work/rpm/db" -D "_rpmdir $work/out" -D "_buildhost localhost" \
    -D '_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm' \
    -D 'use_source_date_epoch_as_buildtime 1' -D 'clamp_mtime_to_source_date_epoch 1' \
    -D "tamada_tree $tree" -D "tamada_version $version" -D "tamada_patroni_version $patroni_version" \
    ${homepage:+-D "tamada_homepage $homepage"} -D "tamada_maintainer $maintainer" \
    -D "tamada_date $(date -u -d "@$SOURCE_DATE_EPOCH" '+%a %b %d %Y')" >/dev/null
}

# To be unpacked in /usr/local, where systemd and man look too.
build_tarball() {
  local name=tamada-$version-linux-$machine
  cp -a "$work/common" "$work/$name"
  install -m 644 LICENSE-* "$work/$name/share/doc/tamada"
  sed -i 's|=/usr/bin/tamada |=/usr/local/bin/tamada |' "$work/$name"/lib/systemd/system/*
  tar -C "$work" -c --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "$name" |
    gzip -n >"$work/out/$name.tar.gz"
}

build_binary() (
  if [ -n "$cross" ]; then
    export CARGO_BUILD_TARGET=$triple "CARGO_TARGET_${machine^^}_UNKNOWN_LINUX_GNU_LINKER=$cross-gcc"
    export PKG_CONFIG_ALLOW_CROSS=1 PKG_CONFIG_LIBDIR=${PKG_CONFIG_LIBDIR:-/usr/lib/$cross/pkgconfig}
    pkg-config --exists openssl || fail "libssl-dev:$architecture is missing; see docs/reference/packages.md."
  fi
  cargo build --release --locked -p tamada
)

check_binary() {
  local found
  found=$(readelf --file-header "$DIST_BINARY" | sed -n 's/^ *Machine:.* //p' | tr 'A-Z-' 'a-z_')
  case $machine in
    x86_64 | aarch64) [ "$found" = "$machine" ] || fail "$DIST_BINARY is for $found, not $machine; set DIST_ARCH." ;;
  esac
  # This machine cannot run it.
  if [ -n "$cross" ]; then return; fi
  found=$(exec -a tamada "$DIST_BINARY" --version)
  [ "$found" = "tamada $version" ] || fail "$DIST_BINARY is $found, but this checkout is version $version."
}

if [ -z "${DIST_BINARY:-}" ]; then
  build_binary
  DIST_BINARY=$target/${triple:+$triple/}release/tamada
fi
if [ -z "${DIST_MANPAGES_BINARY:-}" ]; then
  # It is not packaged, and an unoptimized build takes a fraction of the time.
  cargo build --profile demo --locked -p tamada --example manpages
  DIST_MANPAGES_BINARY=$target/demo/examples/manpages
fi
[ -x "$DIST_BINARY" ] || fail "DIST_BINARY is not a program: $DIST_BINARY"
libraries=$(scripts/libraries.sh "$DIST_BINARY")
check_binary

mkdir "$work/out"
stage_common "$work/common"
build_debs
build_rpms
build_tarball
scripts/collection.sh "$version" >"$work/out/ansible-tamada-$version.tar.gz"
(cd "$work/out" && sha256sum -- * >"$work/SHA256SUMS")
mkdir -p "$out"
mv "$work"/out/* "$work/SHA256SUMS" "$out"
say "In $out:"
cut -c 67- "$out/SHA256SUMS"
scripts/libraries.sh "$DIST_BINARY" --systems
