#!/usr/bin/env bash
# Starts a temporary cluster and looks up two services with dig. See README.md.
set -euo pipefail
cd "$(dirname "$0")/../.."
PATH="$PATH:$PWD/bin"
dns=${DNS_ADDRESS:-127.0.0.1:8600}
gateway=${GATEWAY_ADDRESS:-127.0.0.1:8080}

run() { printf '\n$ %s\n' "$*"; "$@"; }
lookup() { run dig "@${dns%:*}" -p "${dns##*:}" +short "$@"; }

FAIRLEAD_DATA=$(mktemp -d)
export FAIRLEAD_DATA
log=$FAIRLEAD_DATA/up.log
fairlead up --dns "$dns" --gateway "$gateway" \
  --api 127.0.0.1:0 --ops 127.0.0.1:0 --host-listen 127.0.0.1:0 >"$log" 2>&1 &
up=$!
trap 'kill "$up" 2>/dev/null && wait "$up"; rm -rf "$FAIRLEAD_DATA"' EXIT
go build -o "$FAIRLEAD_DATA/hello" ./examples/hello
until grep -q '^fairlead is up' "$log"; do
  kill -0 "$up" 2>/dev/null || { cat "$log" >&2; exit 1; }
  sleep 0.1
done

# Nothing listens at these addresses, so the profile turns probes off.
run fairlead set db 'endpoints=[{address: 127.0.0.2:5432, zone: a}, {address: 127.0.0.3:5432, zone: b}]' health.profile.outcomes=true
run fairlead deploy hello --instances 2 -- "$FAIRLEAD_DATA/hello"
until [[ $(lookup db.fairlead.internal SRV) == *5432* ]]; do sleep 0.1; done

# These endpoints have fixed ports, so A records name the instances.
lookup db.fairlead.internal A
lookup db.b.zone.fairlead.internal A
lookup db.fairlead.internal TXT

# Deployed instances have dynamic ports. SRV records name them, and A records name the gateways.
lookup hello.fairlead.internal SRV
lookup hello.fairlead.internal A
run curl -sS --noproxy '*' --resolve "hello.fairlead.internal:${gateway##*:}:${gateway%:*}" \
  "http://hello.fairlead.internal:${gateway##*:}/"
