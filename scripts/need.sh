#!/usr/bin/env bash
# Installs what a step needs, and only what is missing: scripts/need.sh make|compiler|c++|rust|cluster|etcd3|zookeeper|routing|dns|backup|linters|promtool|browser|patch|pip|patchelf …
#
#   make      GNU make
#   compiler  a C compiler and linker, for the Rust crates that contain C, and OpenSSL with its headers
#   c++       a C++ compiler, for libFuzzer
#   rust      checks that Rust is there and says how to get it: not from the distribution, which is too old
#   cluster   PostgreSQL, and the small tools of the demo and the tests
#   etcd3     etcd, for `make demo DCS=etcd3` and the tests
#   zookeeper ZooKeeper and Java, for the tests
#   routing   PgBouncer and HAProxy, for the tests
#   dns       Knot DNS, nsupdate and dig, for the test of the DNS recipe
#   backup    pgBackRest, and xz for the stored repositories, for the tests
#   linters   shellcheck, and what installs Python's linters
#   promtool  Prometheus's checker, for the tests of metrics and alerts
#   browser   Chromium and its driver, for the test of the dashboard
#   patch     GNU patch, for the mutants
#   pip       Python's installer, which fetches Patroni for one test
#   drivers   a Java compiler, and a Python that can install drivers and Patroni
#   bench     the same, and Node.js
#   more-drivers  PHP with PDO, ActiveRecord and Node.js, for the slow tests
#   packaging   readelf, rpmbuild and jq, for `make dist`
#   containers  debootstrap, systemd-nspawn, lintian, rpmlint, SSH, venv and Podman, for `make package-test`
#   patchelf  to run User-mode Linux and TimescaleDB of another Debian suite
#
# Packages come from the distribution (Debian, Ubuntu), with sudo where we are not root. Nothing that the packages
# would start by themselves is started: no PostgreSQL cluster is created, the services of etcd, PgBouncer and
# HAProxy stay off. What was there before is left as it was.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/lib.sh

missing=()
services=()

want() { # PROGRAM PACKAGE
  if ! have "$1"; then missing+=("$2"); fi
}

want_postgres() {
  if [ -n "$(pg_bin)" ]; then return; fi
  missing+=(postgresql)   # replaced by a version once the lists are fresh
}

want_server() { # PROGRAM PACKAGE
  if ! have "$1" && ! [ -x "/usr/sbin/$1" ]; then missing+=("$2"); services+=("$1.service"); fi
}

want_etcd() {
  want_server etcd etcd-server
  want etcdctl etcd-client
}

check_rust() {
  find_cargo
  if ! have cargo; then
    fail "Rust is missing (version $(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml) or later is needed).
\`make rust\` installs it for this user with rustup; https://www.rust-lang.org/tools/install has the other ways.
Then run this again."
  fi
  local part
  for part in fmt clippy; do
    if cargo "$part" --version >/dev/null 2>&1; then continue; fi
    have rustup || fail "\`cargo $part\` is missing: install your Rust distribution's package for it."
    rustup component add rustfmt clippy
  done
}

need() {
  case $1 in
    make) want make make ;;
    patch) want patch patch ;;
    compiler)
      want cc gcc
      if ! [ -e /usr/include/stdio.h ]; then missing+=(libc6-dev); fi
      want pkg-config pkg-config
      if ! [ -e /usr/include/openssl/ssl.h ]; then missing+=(libssl-dev); fi
      want openssl openssl
      want curl curl
      if ! [ -e /etc/ssl/certs/ca-certificates.crt ]; then missing+=(ca-certificates); fi
      ;;
    c++) want c++ g++ ;;
    rust) check_rust ;;
    etcd3) want_etcd ;;
    zookeeper)
      want java default-jre-headless
      if ! [ -e /usr/share/java/zookeeper.jar ]; then missing+=(libzookeeper-java); fi
      ;;
    routing)
      want_server pgbouncer pgbouncer
      want_server haproxy haproxy
      ;;
    dns)
      if ! [ -x /usr/sbin/knotd ]; then missing+=(knot); services+=(knot.service); fi
      want nsupdate bind9-dnsutils
      ;;
    backup)
      want pgbackrest pgbackrest
      want xz xz-utils
      ;;
    pip) if ! python3 -m pip --version >/dev/null 2>&1; then missing+=(python3-pip); fi ;;
    linters)
      want shellcheck shellcheck
      need pip
      ;;
    bench)
      want node nodejs
      want npm npm
      need drivers
      ;;
    drivers)
      want javac default-jdk-headless
      if ! /usr/bin/python3 -c 'import ensurepip' 2>/dev/null; then missing+=(python3-venv); fi
      ;;
    more-drivers)
      want node nodejs
      want npm npm
      if ! php -r 'exit(extension_loaded("pdo_pgsql") ? 0 : 1);' 2>/dev/null; then missing+=(php-cli php-pgsql); fi
      if ! ruby -r active_record -r pg -e '' 2>/dev/null; then missing+=(ruby-activerecord ruby-pg); fi
      ;;
    packaging)
      want readelf binutils
      want rpmbuild rpm
      want jq jq
      ;;
    containers)
      if ! [ -x /usr/sbin/debootstrap ]; then missing+=(debootstrap); fi
      want systemd-nspawn systemd-container
      want lintian lintian
      want ssh openssh-client
      want dpkg-scanpackages dpkg-dev
      if ! /usr/bin/python3 -c 'import ensurepip' 2>/dev/null; then missing+=(python3-venv); fi
      want rpmlint rpmlint
      want podman podman
      want runc runc
      want psql postgresql-client
      want curl curl
      if ! [ -x /usr/sbin/iptables ]; then missing+=(iptables); fi
      if ! [ -x /usr/lib/podman/netavark ]; then missing+=(netavark); fi
      if ! [ -x /usr/lib/podman/aardvark-dns ]; then missing+=(aardvark-dns); fi
      want ip iproute2
      want pgrep procps
      ;;
    promtool) want promtool promtool ;;
    browser)
      want chromium chromium
      want chromedriver chromium-driver
      ;;
    patchelf) want patchelf patchelf ;;
    cluster)
      want_postgres
      want curl curl
      want jq jq
      want pgrep procps
      want setpriv util-linux
      want ip iproute2
      if ! [ -x /usr/sbin/nft ]; then missing+=(nftables); fi
      if ! [ -e /usr/share/zoneinfo/Europe/Berlin ]; then missing+=(tzdata); fi
      ;;
    *) fail "need.sh: unknown argument '$1'; expected make, compiler, c++, rust, cluster, etcd3, zookeeper, routing, dns, backup, linters, promtool, browser, drivers, pip or patchelf." ;;
  esac
}

# PostgreSQL 15 is what Tamada is developed against; where the distribution has another, that one.
choose_postgres() {
  if apt-cache show postgresql-15 >/dev/null 2>&1; then say postgresql-15; else say postgresql; fi
}

# Hundreds of lines of unpacking tell nobody anything, unless it fails.
apt_get() {
  local log
  log=$(mktemp)
  if ! as_root env DEBIAN_FRONTEND=noninteractive \
    apt-get -qq -y -o Dpkg::Use-Pty=0 -o DPkg::Lock::Timeout=300 "$@" >"$log" 2>&1; then
    cat "$log" >&2
    rm -f "$log"
    say "apt-get $* failed." >&2
    return 1
  fi
  rm -f "$log"
}

# Both files hold only while we install, so that the machine's owner finds apt as it was.
quiet_services() {
  policy=''
  if ! [ -e /usr/sbin/policy-rc.d ]; then
    policy=/usr/sbin/policy-rc.d
    printf '#!/bin/sh\nexit 101\n' | as_root tee "$policy" >/dev/null
    as_root chmod 755 "$policy"
  fi
  cluster_conf=''
  trap restore_services EXIT
}

# `create_main_cluster = off` goes before the server package and after the package that owns the file.
no_main_cluster() {
  apt_get install --no-install-recommends postgresql-common
  local conf=/etc/postgresql-common/createcluster.conf
  if grep -Eq '^[[:space:]]*create_main_cluster' "$conf" 2>/dev/null; then
    # Somebody decided already. A cluster they asked for will not be started by us (policy-rc.d).
    return
  fi
  cluster_conf=$conf
  printf 'create_main_cluster = false # while Tamada installs its packages\n' | as_root tee -a "$conf" >/dev/null
}

restore_services() {
  if [ -n "$policy" ]; then as_root rm -f "$policy"; fi
  if [ -n "$cluster_conf" ]; then as_root sed -i '/# while Tamada installs its packages$/d' "$cluster_conf"; fi
}

# Debian enables a service at installation; the demo and the tests start servers of their own on other ports.
leave_services_off() {
  if [ -d /run/systemd/system ]; then as_root systemctl disable --quiet "${services[@]}" || true; fi
}

install_missing() {
  if ! have apt-get; then
    fail "Please install with your system's package manager, then run this again: ${missing[*]}"
  fi
  say "Installing: ${missing[*]}"
  quiet_services
  apt_get update || say "Continuing with the existing package lists." >&2
  local i
  for i in "${!missing[@]}"; do
    case ${missing[i]} in
      postgresql)
        no_main_cluster
        missing[i]=$(choose_postgres)
        ;;
      promtool)
        # Before Debian 13, it is part of the server's package.
        if ! apt-cache show promtool 2>/dev/null | grep . >/dev/null; then
          missing[i]=prometheus
          services+=(prometheus.service)
        fi
        ;;
    esac
  done
  if [ ${#missing[@]} = 0 ]; then return; fi
  apt_get install --no-install-recommends "${missing[@]}"
  if [ ${#services[@]} -gt 0 ]; then leave_services_off; fi
}

for what in "$@"; do need "$what"; done
if [ ${#missing[@]} -gt 0 ]; then install_missing; fi
