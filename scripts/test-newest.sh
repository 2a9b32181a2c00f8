#!/usr/bin/env bash
# Runs the tests that use runc, PostgreSQL and Consul's Go client with the newest release of each, instead of Debian's
# and the pinned one. It changes neither the repository nor the programs that the other tiers use.
# Usage: make test-newest
set -euo pipefail
cd "$(dirname "$0")/.."
read -ra gotest <<<"${GOTEST:-go test}"

# The servers run as other users, so the directory is not in the home directory.
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir"
mkdir "$dir/bin"

micromamba create --quiet --yes --always-copy --prefix "$dir/conda" --override-channels -c conda-forge runc postgresql
ln -s "$dir"/conda/bin/{runc,initdb} "$dir/bin"

cp -r e2e/testdata/consul/client "$dir/client"
go get -C "$dir/client" github.com/hashicorp/consul/api@latest
go build -C "$dir/client" -o "$dir/bin/consul-go-client" .

export PATH=$dir/bin:$PATH
runc --version | sed -n 1p
initdb --version
go list -C "$dir/client" -m github.com/hashicorp/consul/api

status=0
"${gotest[@]}" -count=1 -tags integration,privileged ./internal/host/container || status=1
"${gotest[@]}" -count=1 -tags integration ./internal/store/postgres || status=1
"${gotest[@]}" -count=1 -tags slow -run '^TestConsul_GoClientAndPrometheus$' ./e2e || status=1
exit "$status"
