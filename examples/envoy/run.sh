#!/usr/bin/env bash
# Deploys a service to a running cluster, and runs Envoy in front of it until Ctrl-C. See README.md.
set -euo pipefail
cd "$(dirname "$0")"
xds=${XDS:-127.0.0.1:7730} listen=${LISTEN:-127.0.0.1:10000}
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -r "$dir"' EXIT

go build -o "$dir/hello" ../hello
fairlead deploy payments --instances 2 -- "$dir/hello"

fairlead discovery bootstrap envoy --xds "$xds" --listen "$listen" --service payments >"$dir/envoy.yaml"
envoy -c "$dir/envoy.yaml" --disable-hot-restart --concurrency 1 --log-level warn &

until curl -fs -H 'Host: payments' "http://$listen/"; do
  kill -0 $! # fails if Envoy has exited
  sleep 0.2
done
echo "Envoy is listening on $listen. Press Ctrl-C to stop it."
wait
