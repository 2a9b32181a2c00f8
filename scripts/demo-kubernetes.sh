#!/usr/bin/env bash
# Runs the test in e2e/demo_kubernetes_test.go as a demonstration. With KEEP=1, its cluster then runs
# until Ctrl-C or SIGTERM.
set -euo pipefail
cd "$(dirname "$0")/../e2e"
[ "$(id -u)" = 0 ] || { echo "a Kubernetes node needs root: run sudo make demo-kubernetes" >&2; exit 1; }

dir=$(mktemp -d "${TMPDIR:-/tmp}/fl-demo.XXXX") # short, because it holds Unix sockets
chmod 755 "$dir"
trap 'rm -rf "$dir"' EXIT

echo "Compiling; the first time, this takes several minutes."
go test -c -vet=off -tags "${TAGS:-integration,slow,privileged,xds,cloud}" -o "$dir/demo" .

# The test has its own session, so that it can stop its processes in order.
trap 'echo "Stopping after the current step."; touch "$dir/stop"' INT TERM HUP
TMPDIR=$dir FAIRLEAD_DEMO_DIR=$dir FAIRLEAD_DEMO_KEEP=${KEEP:-} setsid --wait bash -o pipefail -c \
  '"$0" -test.v -test.timeout=0 -test.run=^TestDemo_Kubernetes$ 2>&1 | sed -uE "s/^    //; /^(=== |--- PASS|PASS$)/d"' "$dir/demo" &
while kill -0 $! 2>/dev/null; do wait $! && code=0 || code=$?; done
exit "${code:-1}"
