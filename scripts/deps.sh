#!/usr/bin/env bash
# Installs the programs that a test tier or the benchmarks need, unless they are on PATH. Programs that
# do not come from Debian go into a cache directory, which the Makefile adds to PATH. Without root, apt
# or micromamba, it prints instructions instead. Usage: scripts/deps.sh integration|all|bench
set -euo pipefail
cd "$(dirname "$0")/.."

containers=(runc slirp4netns newuidmap unshare nsenter)
integration=(
  gcc python3 node nginx strace curl postgres haproxy pebble docker-registry busybox dig "${containers[@]}"
)
case "${1:-}" in
  integration) need=("${integration[@]}") ;;
  all) need=("${integration[@]}" sqlite3 mount ip npm gunicorn django-admin caddy h2spec coredns) ;;
  bench) need=(gcc sqlite3 wrk h2load haproxy caddy traefik dnsperf coredns envoy "${containers[@]}") ;;
  *) echo "usage: scripts/deps.sh integration|all|bench" >&2; exit 2 ;;
esac

# A program that is not listed here comes from the Debian package of the same name.
declare -A debian_package=(
  [node]=nodejs [nginx]=nginx-light [postgres]=postgresql [ip]=iproute2 [busybox]=busybox-static
  [unshare]=util-linux [nsenter]=util-linux [newuidmap]=uidmap [h2load]=nghttp2-client
  [django-admin]=python3-django [dig]=bind9-dnsutils
)
declare -A conda_version=([caddy]=2.11.2 [traefik]=3.7.1)
declare -A go_tool=([h2spec]=github.com/summerwind/h2spec/cmd/h2spec [coredns]=./tools/coredns)

cache=${XDG_CACHE_HOME:-${HOME:-}/.cache}/fairlead-dev
export PATH="$PATH:/usr/sbin:/sbin:$cache/bin"
for bin in /usr/lib/postgresql/*/bin; do PATH="$PATH:$bin"; done

have() { command -v "$1" >/dev/null 2>&1; }

# quietly runs a command, and shows the end of its output only if it fails.
quietly() {
  local output
  output=$("$@" 2>&1) && return
  tail -n 20 <<<"$output" >&2
  echo "failed: $*" >&2
  return 1
}

install_debian() {
  if [ "$(id -u)" -ne 0 ] || ! have apt-get; then
    echo "packages are missing; on Debian, run: sudo apt-get install -y $*" >&2
    return 1
  fi
  echo "installing: $*"
  # A temporary policy-rc.d stops the packages from starting their servers.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e "$policy" ]; then
    printf '#!/bin/sh\nexit 101\n' >"$policy" && chmod 755 "$policy"
    trap 'rm -f "$policy"' EXIT
  fi
  quietly apt-get update &&
    DEBIAN_FRONTEND=noninteractive quietly apt-get install -y --no-install-recommends "$@"
}

install_conda() {
  local program=$1 version=${conda_version[$1]}
  local prefix=$cache/$program-$version
  if ! have micromamba; then
    echo "$program is missing; put version $version on PATH," \
      "or install micromamba (https://mamba.readthedocs.io) and try again" >&2
    return 1
  fi
  echo "installing: $program $version"
  mkdir -p "$cache/bin" &&
    quietly micromamba create -y -p "$prefix" --override-channels -c conda-forge "$program==$version" &&
    ln -sf "$prefix/bin/$program" "$cache/bin/"
}

install_go() {
  echo "building: $1"
  if [ -d "${go_tool[$1]}" ]; then # a module of its own
    quietly go build -C "${go_tool[$1]}" -o "$cache/bin/$1" .
  else
    quietly go build -modfile=tools/go.mod -o "$cache/bin/$1" "${go_tool[$1]}"
  fi
}

status=0 packages=()
for program in "${need[@]}"; do
  if have "$program"; then
    continue
  elif [ -n "${conda_version[$program]:-}" ]; then
    install_conda "$program" || status=1
  elif [ -n "${go_tool[$program]:-}" ]; then
    install_go "$program" || status=1
  else
    packages+=("${debian_package[$program]:-$program}")
  fi
done
if [ "${#packages[@]}" -gt 0 ]; then
  install_debian "${packages[@]}" || status=1
fi
exit "$status"
