#!/usr/bin/env bash
# Records what a release stores, as format-FORMAT-ENGINE.tar.gz next to this script. Run it once for each engine
# when a release has a new format, with that release's binary. The keys in a recording are made for it.
#
# A recording is a data directory, with these additions:
#   store.sql            a dump of the store, for PostgreSQL
#   backup, passphrase   a backup, from format 2 on
#   user.token           the token of the user ann, from format 2 on
#
# Usage: record.sh FORMAT sqlite|postgres BINARY
# For PostgreSQL, set FAIRLEAD_STORE to the URL of an empty database.
set -euo pipefail

format=$1 engine=$2 binary=$(realpath "$3")
here=$(dirname "$(realpath "$0")")
archive=$here/format-$format-$engine.tar.gz
if [[ -e $archive ]]; then
  echo "$archive exists, and a recording is never replaced" >&2
  exit 2
fi
if [[ $engine == sqlite ]]; then
  unset FAIRLEAD_STORE
fi

work=$(mktemp -d)
cd "$work"
export FAIRLEAD_DATA=$work/data FAIRLEAD_CONFIG=$work/config.json AWS_EC2_METADATA_DISABLED=true
pids=()

# stop ends the servers, the last one first.
stop() {
  local i
  for ((i = ${#pids[@]} - 1; i >= 0; i--)); do
    kill "${pids[i]}" || true
    wait "${pids[i]}" || true
  done
  pids=()
}
trap 'stop; rm -rf "$work"' EXIT

fairlead() { "$binary" "$@"; }

# step runs a command. It takes one line for each format, from 1 on. The last line applies to later formats too,
# and an empty one means that the format lacks the feature.
step() {
  local line=${*:format < $# ? format : $#:1}
  if [[ -n $line ]]; then
    echo "== $line"
    eval "fairlead $line"
  fi
}

# await repeats a command until its output matches a pattern.
await() {
  local pattern=$1 output
  shift
  for _ in {1..480}; do
    output=$("$@" 2>&1) || true
    if [[ $output =~ $pattern ]]; then
      return
    fi
    sleep 0.5
  done
  echo "$* did not print $pattern: $output" >&2
  return 1
}

# serve starts a role and waits until it is up.
serve() {
  local log=$work/${#pids[@]}.log
  "$binary" "$@" >"$log" 2>&1 &
  pids+=($!)
  await ' is up' cat "$log"
}

address() { python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print("%s:%d" % s.getsockname())'; }

# The program answers with its release and its secret. It does not listen while the file $GATE exists.
cat >app <<'END'
#!/usr/bin/env python3
import http.server, os, time
while os.path.exists(os.environ.get("GATE", "")):
    time.sleep(0.2)
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = (os.environ["RELEASE"] + os.environ.get("PASSWORD", "")).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *args):
        pass
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
END
chmod +x app
touch gate
mkdir media
printf ' correct horse' >password
printf 'the passphrase of a recording' >passphrase
printf 'recorded-bearer-token' >bearer
printf 'whsec_%s' "$(printf 'the signing key of a recording..' | base64)" >webhook.key
cat >kubeconfig <<'END'
{"apiVersion": "v1", "kind": "Config", "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
 "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:9"}}], "users": [{"name": "u", "user": {"token": "recorded-token"}}]}
END
cat >routes.yaml <<'END'
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  hostnames: [routes.example.com]
  rules: [{matches: [{path: {value: /web}}], backendRefs: [{name: web}]}]
END
if ((format == 1)); then
  echo '{outByOutcomes: 0.4, returnAfter: 20, silentAfter: 40, dependencies: [{name: db, authority: informational}]}' >contract.yaml
  echo '{owner: shop, guard: {fraction: 0.4, mode: honour}, allowedCallers: [caller/batch, gateway/*]}' >policy.yaml
else
  echo '{errorRateThreshold: 0.4, recoveryPeriod: 20, staleAfter: 40, dependencies: [{name: db, effect: informational}]}' >contract.yaml
  echo '{owner: shop, guard: {fraction: 0.4, mode: honor}, allowedCallers: [caller/batch, gateway/*]}' >policy.yaml
fi

api=$(address) gateway=$(address) provider=$(address) peer=$(address) registry=$(address)
flags=(--api "$api" --gateway "$gateway" --ops "$(address)")
case $format in
  1) flags+=(--poll "$(address)") ;;
  *) flags+=(--host-listen "$(address)" --region eu --volume "media=$work/media") ;;
esac
serve up "${flags[@]}"

# The command of a drill fails if that is inconclusive. A deleted service's history moves to the bucket within minutes.
step 'drill control-plane --for 5s --yes || true' 'cluster drill control-plane --for 5s --yes || true'
step 'deploy gone --env RELEASE=one -- ./app'
step 'contract set gone -f contract.yaml' 'contract set gone -f contract.yaml' 'set gone health=@contract.yaml'
step 'delete gone'

# A container with a volume. Its image is empty, so it never starts.
python3 - "${registry#*:}" <<'END' &
import hashlib, http.server, json, sys
digest = lambda b: "sha256:" + hashlib.sha256(b).hexdigest()
kind = "application/vnd.oci.image.%s.v1+json"
config = json.dumps({"os": "linux", "architecture": "amd64", "config": {"Cmd": ["/app"]}, "rootfs": {"type": "layers", "diff_ids": []}}).encode()
manifest = json.dumps({"schemaVersion": 2, "mediaType": kind % "manifest", "layers": [],
                       "config": {"mediaType": kind % "config", "digest": digest(config), "size": len(config)}}).encode()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_HEAD(self):
        body = config if "/blobs/" in self.path else manifest
        self.send_response(200)
        for name, value in ("Content-Type", kind % "manifest"), ("Content-Length", len(body)), ("Docker-Content-Digest", digest(body)):
            self.send_header(name, value)
        self.end_headers()
        return body
    def do_GET(self):
        self.wfile.write(self.do_HEAD())
    def log_message(self, *args):
        pass
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
END
pids+=($!)
await layers curl -s "http://$registry/v2/"
step '' "deploy files --image $registry/files:1 --instances 2 --volume media:/media --no-wait" \
  "deploy files --image $registry/files:1 --instances 2 --volume media:/media:shared --no-wait"

# Services: one with two releases and a restart, one with a split, and one whose instances are elsewhere.
step '' 'secret set password --from-file password'
step 'deploy web --env RELEASE=one --ready-path /ready --host-name www.example.com --concurrency 7 -- ./app'
step 'deploy web --env RELEASE=two' 'deploy web --env RELEASE=two --secret PASSWORD=password'
step 'restart web'
step 'contract set web -f contract.yaml' 'contract set web -f contract.yaml' 'set web health=@contract.yaml'
step 'deploy split --env RELEASE=one -- ./app'
step 'deploy split --env RELEASE=two --no-traffic --tag next'
step 'traffic split split-00001=70 split-00002=30'
step 'external set payments --endpoint 127.0.0.1:9,a' 'source static set payments --endpoint 127.0.0.1:9,a' \
  "set service/payments 'endpoints={\"address\":\"127.0.0.1:9\",\"zone\":\"a\"}'"
step 'policy set split -f policy.yaml --force' 'policy set split -f policy.yaml --force' 'set split policy=@policy.yaml --force'
step '' 'expose split'
step '' 'expose payments --host-name pay.example.com'
step '' '' 'apply -f routes.yaml'

# Identities and users.
step 'identity caller batch --out batch'
step 'identity caller leaked --out leaked'
step 'identity revoke leaked --reason leaked' 'identity revoke caller/leaked --reason leaked'
step '' 'user add ann --role operator --ttl 366d --quiet >data/user.token' 'auth add-user ann --role operator --ttl 366d --quiet >data/user.token'
step '' 'identity bind robot --aws-role arn:aws:iam::123456789012:role/robot --caller robot' \
  'set binding/robot awsRole=arn:aws:iam::123456789012:role/robot caller=robot'
step '' 'policy default report' 'set default-access mode=report'

# Jobs and queues.
step '' 'job deploy report --tasks 2 --wait -- true'
step '' "job deploy tick --schedule '* * * * *' -- true"
step '' 'queue create mail --max-attempts 3' 'set queue/mail maxAttempts=3'
step '' "queue publish mail --data '{\"to\":\"a@example.com\"}'" "queue publish mail --payload '{\"to\":\"a@example.com\"}'"
step '' 'pool deploy worker -- sleep 1000000' 'deploy worker --pool -- sleep 1000000'

# Other systems. Nothing listens at their addresses, so some commands fail after they have stored the setting.
step '' 'source add kubernetes prod-1 --kubeconfig kubeconfig || true' 'set source/prod-1 kubernetes.kubeconfig=@kubeconfig --no-wait'
step '' 'source add kubernetes prod-2 --kubeconfig kubeconfig || true' 'set source/prod-2 kubernetes.kubeconfig=@kubeconfig --no-wait'
step '' 'source share pods prod-1 prod-2' 'set service/pods sources=prod-1,prod-2'
step '' 'sink add haproxy edge --service payments --address 127.0.0.1:9 --backend payments || true' \
  'set sink/edge service=payments haproxy.address=127.0.0.1:9 haproxy.backend=payments --no-wait'
step '' 'alerts receiver add alertmanager plain --url http://127.0.0.1:9 --owner shop' 'set receiver/plain alertmanager.urls=http://127.0.0.1:9 owners=shop'
step '' 'alerts receiver add alertmanager private --url http://127.0.0.1:9/am --bearer-token-file bearer' \
  'set receiver/private alertmanager.urls=http://127.0.0.1:9/am alertmanager.bearerToken=@bearer'
step '' 'alerts receiver add webhook hook --url http://127.0.0.1:9/hook --secret-file webhook.key' \
  'set receiver/hook webhook.url=http://127.0.0.1:9/hook webhook.secret=@webhook.key'
step '' 'cluster drill schedule 12h' 'set drill-schedule interval=12h'

if ((format > 1)); then
  # An OIDC provider that serves only its configuration.
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=provider -addext subjectAltName=IP:127.0.0.1 \
    -keyout provider.key -out provider.crt
  mkdir .well-known
  printf '{"issuer": "https://%s", "jwks_uri": "https://%s/keys"}' "$provider" "$provider" >.well-known/openid-configuration
  openssl pkey -in provider.key -pubout -outform DER | python3 -c '
import base64, json, sys
point = sys.stdin.buffer.read()[-64:]
text = lambda b: base64.urlsafe_b64encode(b).decode().rstrip("=")
print(json.dumps({"keys": [{"kty": "EC", "crv": "P-256", "x": text(point[:32]), "y": text(point[32:])}]}))' >keys
  openssl s_server -quiet -WWW -accept "$provider" -cert provider.crt -key provider.key >/dev/null 2>&1 &
  pids+=($!)
  await issuer curl -s --cacert provider.crt "https://$provider/.well-known/openid-configuration"
  FAIRLEAD_STORE='' serve control --data "$work/us" --region us --api "$peer" --ops "$(address)"
fi
step '' "user oidc set --issuer https://$provider --client-id fairlead --ca-file provider.crt" \
  "set oidc-provider issuer=https://$provider clientId=fairlead caPem=@provider.crt"
step '' 'user oidc map payments-team --role deployer --owner shop' "set group/payments-team 'grants={\"role\":\"deployer\",\"owners\":[\"shop\"]}'"
step '' 'peer token eu --data us >peer.token' 'region peer token eu --data us >peer.token'
step '' "peer add us --token-file peer.token" "region peer add us --token-file peer.token"
step '' 'export payments --to us --max-requests 200' 'set export/payments to=us maxRequests=200'

# The other roles' directories.
serve relay --name recorded --control "$api" --token "$(fairlead token create --role relay)" --listen "$(address)" --ops "$(address)"
serve agent --name recorded --control "$api" --token "$(fairlead token create --role agent)" --ops "$(address)"
await 127.0.0.1:9 fairlead resolve payments --agent data/agent.sock
for _ in {1..20}; do
  curl -fsS -o /dev/null -H 'Host: web.localhost' "http://$gateway/"
done
if ((format > 1)); then
  await succeeded fairlead job runs tick
fi
step '' 'job suspend tick'
await gone ls data/bucket/blobs/+history

# Deploys in progress: a canary that waits to be promoted, and an instance that is not ready.
step '' 'deploy canary --env RELEASE=one -- ./app'
step '' 'deploy canary --env RELEASE=two --canary 20,50 --pause-at 20 --no-wait'
if ((format > 1)); then
  await "00002=20|20%" fairlead status canary
fi
step 'deploy slow --env RELEASE=one -- ./app'
step "deploy slow --env RELEASE=two --env GATE=$work/gate --host-name slow.example.com --ready-timeout 10m --no-wait"
await slow-00002 fairlead instances slow

step '' 'audit verify' 'cluster audit verify' # seals a segment
step '' 'backup data/backup --passphrase-file passphrase' 'cluster backup data/backup --passphrase-file passphrase'
stop
if ((format > 1)); then
  cp passphrase data/
fi
if [[ $engine == postgres ]]; then
  pg_dump --no-owner --no-privileges --schema fairlead --file data/store.sql "$FAIRLEAD_STORE"
fi
# Reserves of disk space are not data.
tar -czf "$archive" --sparse --exclude=routes-reserve --exclude='*ballast' -C data .
