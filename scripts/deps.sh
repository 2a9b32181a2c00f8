#!/usr/bin/env bash
# Installs the programs that a test tier or the benchmarks need. Without root or apt, it prints
# the missing packages instead. Usage: scripts/deps.sh integration|all|bench
set -euo pipefail

declare -A package=(
  [gcc]=gcc [python3]=python3 [node]=nodejs [nginx]=nginx-light [strace]=strace
  [sqlite3]=sqlite3 [unshare]=util-linux [mount]=mount [ip]=iproute2 [curl]=curl
  [wrk]=wrk [haproxy]=haproxy [postgres]=postgresql
)
integration=(gcc python3 node nginx strace curl postgres)
case "${1:-}" in
  integration) need=("${integration[@]}") ;;
  all) need=("${integration[@]}" sqlite3 unshare mount ip) ;;
  bench) need=(gcc wrk haproxy sqlite3) ;;
  *) echo "usage: scripts/deps.sh integration|all|bench" >&2; exit 2 ;;
esac

export PATH="$PATH:/usr/sbin:/sbin"
for bin in /usr/lib/postgresql/*/bin; do PATH="$PATH:$bin"; done
missing=() packages=()
for command in "${need[@]}"; do
  command -v "$command" >/dev/null 2>&1 && continue
  missing+=("$command")
  packages+=("${package[$command]}")
done
[ "${#missing[@]}" -eq 0 ] && exit 0

if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null 2>&1; then
  echo "missing: ${missing[*]}" >&2
  echo "install them first, on Debian: sudo apt-get install -y ${packages[*]}" >&2
  exit 1
fi
echo "installing: ${packages[*]}"
log=$(mktemp)
trap 'rm -f "$log"' EXIT
# A temporary policy-rc.d stops the packages from starting their servers.
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
  printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod 755 "$policy"
  trap 'rm -f "$log" "$policy"' EXIT
fi
if ! { apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${packages[@]}"; } >"$log" 2>&1; then
  tail -n 20 "$log" >&2
  echo "cannot install: ${packages[*]}" >&2
  exit 1
fi
