#!/usr/bin/env bash
# Deploys a gRPC service to a running cluster, and calls it through xDS until Ctrl-C. See README.md.
set -euo pipefail
cd "$(dirname "$0")"
xds=${XDS:-127.0.0.1:7730}
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -r "$dir"' EXIT

go build -tags xds -o "$dir" ./server ./client
fairlead deploy orders --protocol grpc --instances 2 -- "$dir/server"

fairlead discovery bootstrap grpc --xds "$xds" >"$dir/xds.json"
GRPC_XDS_BOOTSTRAP=$dir/xds.json "$dir/client" xds:///orders &
wait $!
