#!/usr/bin/env bash
# Starts a cluster, rolls out a revision under load, and shows how a bad release and a slow instance
# are caught. The cluster and its load then run until Ctrl-C, unless DEMO_EXIT=1 is set.
set -euo pipefail
cd "$(dirname "$0")/.."
PATH="$PWD/bin:$PATH"
heading() { printf '\n\033[1m%s\033[0m\n' "$*"; }
run() { printf '$ %s\n' "$*"; "$@"; }
# explain shows the summary of `fairlead explain`, without the sections that follow it.
explain() { run fairlead explain "$1" | sed '/^$/,$d'; }

data=$(mktemp -d "${TMPDIR:-/tmp}/fairlead-demo.XXXXXX")
export FAIRLEAD_DATA=$data
log=$data/up.log
up=
clients=()
finish() {
  code=$?
  trap - EXIT INT TERM HUP
  [ "${#clients[@]}" = 0 ] || kill "${clients[@]}" 2>/dev/null || true
  if [ -n "$up" ] && kill -0 "$up" 2>/dev/null; then kill -INT "$up"; wait "$up" || true; fi
  [ "$code" = 0 ] || cat "$log" >&2
  rm -rf "$data"
}
trap finish EXIT
trap 'exit 0' INT TERM HUP

heading "Build two example programs"
scripts/build.sh bin ./examples/hello ./examples/faulty

heading "Start a single-process cluster"
set -m # use a separate process group, or Ctrl-C plus the SIGINT from finish would force an exit
fairlead up --data "$data" --api 127.0.0.1:0 --ops 127.0.0.1:0 --host-listen 127.0.0.1:0 --gateway "${DEMO_GATEWAY:-127.0.0.1:0}" >"$log" 2>&1 &
up=$!
set +m
for _ in $(seq 200); do
  grep -q '^fairlead is up' "$log" && break
  kill -0 "$up" 2>/dev/null || { cat "$log" >&2; exit 1; }
  sleep 0.05
done
grep '^fairlead is up' "$log"
gateway=$(grep -oE 'gateway[= ]+(http://)?127\.0\.0\.1:[0-9]+' "$log" | grep -oE '127\.0\.0\.1:[0-9]+' | head -n1)

heading "Deploy a program"
run fairlead deploy hello --instances 2 -- ./bin/hello

heading "Roll out a new revision under load"
(
  while [ ! -e "$data/stop" ]; do
    curl -s -o /dev/null -w '%{http_code}\n' --max-time 10 -H 'Host: hello.localhost' "http://$gateway/" || echo failed
  done
) >"$data/responses" &
load_pid=$!
run fairlead deploy hello --env GREETING=hi
run curl -s -H 'Host: hello.localhost' "http://$gateway/"
touch "$data/stop"
wait "$load_pid"
printf '%s requests, %s of them failed\n' "$(wc -l <"$data/responses")" "$(grep -vc '^200$' "$data/responses" || true)"

heading "Deploy a release that crashes"
run fairlead deploy hello --ready-timeout 5s -- sh -c 'echo no database; sleep 1.5; exit 3' || true
run curl -s -H 'Host: hello.localhost' "http://$gateway/"

heading "Deploy a release that starts, but fails half of its requests"
run fairlead deploy shop --instances 4 -- ./bin/faulty
for _ in 1 2 3; do
  curl -sN -H 'Host: shop.localhost' "http://$gateway/?[1-100000000]" >>"$data/answers" &
  clients+=($!)
done
echo "Three clients now call it. The previous revision answers the requests that the next release fails."
if run fairlead deploy shop --env ERROR_PERCENT=50 --verify; then
  echo "the release was not rolled back" >&2
  exit 1
fi
printf '%s requests, %s of them failed\n' "$(wc -l <"$data/answers")" "$(grep -vc '^ok from' "$data/answers" || true)"
explain shop
run fairlead abort shop

heading "Make one of the four instances 50 times slower"
run curl -s -H 'Host: shop.localhost' "http://$gateway/slow"
drained() { fairlead instances shop | grep -E 'ineligible.*slow' >/dev/null; }
echo "Its health checks still pass. Waiting up to two minutes for the latency of real requests to take it out of rotation."
for _ in $(seq 120); do
  if drained; then break; fi
  sleep 1
done
drained || { echo "the slow instance was not drained" >&2; exit 1; }
run fairlead instances shop
explain shop

heading "The cluster runs until Ctrl-C. To use it from another terminal:"
printf '  export PATH=%s/bin:$PATH FAIRLEAD_DATA=%s\n  curl http://hello.localhost:%s/\n' "$PWD" "$data" "${gateway##*:}"
heading "Watch the live traffic in the console. This link works once; \`fairlead cluster console\` makes another."
fairlead cluster console --print-url
[ -z "${DEMO_EXIT:-}" ] || exit 0
wait "$up"
