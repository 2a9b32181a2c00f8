package cli

import (
	"crypto/ed25519"
	"encoding/base64"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

var roundTrips = flag.Int("round-trips", 8, "how many random configurations TestExport_IsReadBack tries")

// TestExport_IsReadBack builds random configurations with commands and Compose files. Their exports must be no change for
// the same cluster, and must give an empty cluster the same configuration.
func TestExport_IsReadBack(t *testing.T) {
	registry := imagetest.StartRegistry(t)
	plain := registry.Push(t, "app:1", imagetest.Image(t, imagetest.Config{})).Image
	declaring := registry.Push(t, "db:1", imagetest.Image(t, imagetest.Config{
		Volumes: map[string]struct{}{"/data": {}}, ExposedPorts: map[string]struct{}{"5432/tcp": {}},
	})).Image
	issuer, exported := startIssuer(t), ""
	for seed := range uint64(*roundTrips) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			c := &randomCluster{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), fakeServer: startFakeServer(t), image: plain, declaringImage: declaring, issuer: issuer}
			c.mustDo(t, "auto-deploy", "on")
			c.configure()
			exported += c.checkExports()
		})
	}
	kinds := []string{"Secret", "Job", "WorkerPool"}
	for _, k := range apikind.All() {
		kinds = append(kinds, k.GetName())
	}
	for _, kind := range kinds {
		if !strings.Contains(exported, "\nkind: "+kind+"\n") && !t.Failed() {
			t.Errorf("no configuration had a %s; add one to randomCluster.configure", kind)
		}
	}
}

// startIssuer returns the URL of an OIDC provider that has a key, and nothing else.
func startIssuer(t *testing.T) string {
	key, _, _ := ed25519.GenerateKey(nil) // it cannot fail
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"issuer": "http://%s", "jwks_uri": "http://%[1]s", "keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`,
			r.Host, base64.RawURLEncoding.EncodeToString(key))
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// randomCluster is a server that gets a random configuration.
type randomCluster struct {
	*testing.T
	*rand.Rand
	*fakeServer
	image, declaringImage, issuer string
	workloads                     []string
}

// awkwardTexts could be taken for something else by YAML, by the expansion of variables or by a terminal.
var awkwardTexts = []string{
	"plain", "null", "~", "no", "010", "1e3", "1.10", "0x1F", "<<", "2026-01-01", "12:30", "$(A)", "$$", "${env:A}", "a: b", "- a", "# a", "*a", "{{a}}",
	" a ", "a\nb\n", "\ta", "a\r\nb", "'", `"`, `\`, "é👩", "\u00a0a", "a:\u00a0b", "\ufeffa", "\u0085", "\u009b", "\u202e", "\u2028", "",
}

func (c *randomCluster) pick(choices ...string) string { return choices[c.IntN(len(choices))] }

// expand replaces each A|B in a word with one of its alternatives, and TEXT with an awkward text.
func (c *randomCluster) expand(line string) (args []string) {
	for word := range strings.FieldsSeq(line) {
		prefix, choices := "", word
		if at := strings.LastIndex(word, "="); at >= 0 {
			prefix, choices = word[:at+1], word[at+1:]
		}
		args = append(args, strings.NewReplacer("TEXT", c.pick(awkwardTexts...), "␣", " ").Replace(prefix+c.pick(strings.Split(choices, "|")...)))
	}
	return args
}

// must runs a command, and returns its output.
func (c *randomCluster) must(p *fakeServer, getenv func(string) string, args ...string) string {
	c.Helper()
	var out, errs strings.Builder
	env := Env{Args: append([]string{"--data", p.data}, args...), Stdin: strings.NewReader("value"), Stdout: &out, Stderr: &errs, Getenv: getenv}
	if code := Run(c.Context(), env); code != ExitOK {
		c.Fatalf("%q: exit code %d; -artifacts keeps the files\n%s%s", args, code, &out, &errs)
	}
	return out.String()
}

func noVariables(string) string { return "" }

// try runs a command with a random part of the options. If they do not go together, it tries again with fewer.
func (c *randomCluster) try(command string, options []string, last string) {
	c.Helper()
	options = slices.Clone(options)
	c.Shuffle(len(options), func(i, j int) { options[i], options[j] = options[j], options[i] })
	for count := (len(options)*2 + 2) / 3; count > 0; count = count * 3 / 4 {
		if code, _, _ := c.run(c.expand(command + " " + strings.Join(options[:count], " ") + " " + last)...); code == ExitOK {
			return
		}
	}
	c.must(c.fakeServer, noVariables, c.expand(command+" "+last)...)
}

var (
	flagsOfWorkloads = []string{
		"--env=A=TEXT", "--env=b.c=TEXT", "--secret=S=db/value|db/value:1", "--secret-env=db", "--memory=512Mi|1G|123456789", "--cpu=1|250m|1.5",
		"--cpu-request=100m", "--max-processes=50", "--grace-period=1500ms|1m", "--user=1000", "--host-access=loopback", "--host-selector=disk=ssd|010",
		"--label=team=a|010|true", "--label=example.com/tier=1.10", "--label=internal=true", "--label=auth=required",
		"--label=networking.knative.dev/visibility=cluster-local", "--label=fairlead.dev/owner=a", "--label=run.googleapis.com/ingress=internal",
	}
	flagsOfServices = []string{
		"--instances=1|3", "--host-name=shop.example.com|*.example.com|shop.example.com/api", "--visibility=public|cluster-local",
		"--protocol=http|http2|grpc", "--mtls", "--service-port=8080", "--further-port=9090", "--concurrency=1|80", "--request-timeout=90s|1h|2500ms",
		"--session-affinity", "--readiness-probe=/up|tcpSocket,periodSeconds=2", "--liveness-probe=/live", "--ready-timeout=2m", "--drain=1s|1m30s",
		"--request-group=g", "--smoke-test=TEXT",
	}
	flagsOfScaling = []string{"--min-instances=0|2", "--max-instances=9", "--idle-timeout=90s|1d"}
	flagsOfJobs    = []string{
		"--tasks=3", "--parallelism=2", "--max-retries=0|5", "--task-timeout=90s|1d", "--schedule=@daily|*/5␣*␣*␣*␣*", "--history-limit=5",
	}
	serviceAssignments = []string{
		"health.probeInterval=3|3s", "health.latency.floor=0.5|1ms", "health.failureCodes.http=429,5xx|502-504", "health.failWhenStale=true|false",
		"policy.owner=a|010", "policy.allowedCallers=*|service/web", "policy.ramp.seconds=2m|0", "disruptionBudget.maxUnavailable=0|2",
		"aliases=pay.example.com", "consulTags=TEXT",
	}
)

func (c *randomCluster) configure() {
	c.must(c.fakeServer, noVariables, "secret", "set", "db")
	program := func() string {
		return c.pick("-- python3 TEXT", "--image="+c.image, "--image="+c.image+" --port=8000 -- TEXT")
	}
	c.try("deploy web", slices.Concat(flagsOfWorkloads, flagsOfServices), program())
	c.try("deploy api", slices.Concat(flagsOfWorkloads, flagsOfScaling), program())
	c.try("deploy worker --pool --queue=mail", slices.Concat(flagsOfWorkloads, flagsOfScaling), c.pick("-- python3 TEXT", "--image="+c.image))
	c.try("job deploy report", slices.Concat(flagsOfWorkloads, flagsOfJobs), c.pick("-- python3 TEXT", "--image="+c.image))
	c.workloads = []string{"web", "api", "worker", "report"}
	c.try("set web", serviceAssignments[:6], "policy.owner=a")
	c.try("set pay", serviceAssignments, "endpoints=192.0.2.7:8000|pay.example:80")
	resources := map[string][]string{
		"source/ecs ecs.aws.region=us-east-1": {"ecs.cluster=TEXT"},
		"user/ann grants=viewer":              {"grants+={role:␣deployer,␣services:␣['a-*']}"},
		"queue/mail":                          {"maxAttempts=2", "leaseDuration=90s|1500ms", "maxBytes=1Mi|12345"},
		"httproute/shop hostnames=a.example.org rules={backendRefs:␣[api]}": {"protection.allowFrom=192.0.2.0/24"},
		"grpcroute/rpc hostnames=b.example.org rules={backendRefs:␣[api]}":  nil,
		"binding/batch awsRole=arn:aws:iam::123456789012:role/b caller=b":   nil,
		"export/api to=us": {"maxRequests=200"},
		"sink/edge service=api haproxy.backend=a --no-wait":     {"haproxy.address=TEXT", "delay=1500ms|0"},
		"receiver/main webhook.url=http://127.0.0.1:1":          {"runbookUrl=TEXT", "owners=010,no"},
		"region-signal federation=a":                            {"locations=TEXT"},
		"drill-schedule interval=1d|36h":                        nil,
		"default-access mode=report":                            nil,
		"default-runtime runtime=hosts":                         nil,
		"backup/nightly schedule=@daily passphrase=a --no-wait": {"to=TEXT"},
	}
	for _, resource := range slices.Sorted(maps.Keys(resources)) {
		if c.IntN(2) == 0 {
			c.try("set --no-wait "+strings.TrimSuffix(resource, " --no-wait"), resources[resource], "")
		}
	}
	if c.IntN(2) == 0 {
		c.try("set oidc-provider clientId=010 issuer="+c.issuer, []string{"groupsClaim=TEXT", "sessionTtl=90m|1d", "scopes=no,1e3"}, "")
		c.try("set group/sre grants=operator", nil, "")
	}
	c.applyCompose()
}

// applyCompose applies an application with a public service, a database, a worker and a job.
func (c *randomCluster) applyCompose() {
	text := func() string { return strconv.QuoteToASCII(strings.ReplaceAll(c.pick(awkwardTexts...), "$", "$$")) }
	some := func(fields ...string) string {
		fields = append(fields, "environment: {A: "+text()+", DB_PASSWORD: "+text()+"}", "command: [run, "+text()+"]", "mem_limit: 512m", "stop_grace_period: 1m30s",
			"labels: {team: '010'}", "user: '1000'", "working_dir: /app", "read_only: true", "tmpfs: ['/scratch:size=1m']", "cap_drop: [ALL]", "init: true")
		return strings.Join(slices.DeleteFunc(fields, func(string) bool { return c.IntN(2) == 0 }), ", ")
	}
	const check = "healthcheck: {test: [CMD, 'true'], interval: 1500ms}"
	file := c.write("compose.yaml", fmt.Sprintf(`services:
  front: {image: %[1]s, ports: ["80:8000"], depends_on: {migrate: {condition: service_completed_successfully}}, %[3]s}
  db: {image: %[2]s, volumes: ["data:/data"], %[4]s}
  mailer: {image: %[1]s, %[5]s}
  migrate: {image: %[2]s, volumes: ["old:/data"], %[6]s}
volumes: {data: {}, old: {}}
`, c.image, c.declaringImage, some(check, "deploy: {replicas: 2}"), some(check), some("depends_on: [db]", "x-fairlead: {kind: pool}"), some()))
	c.must(c.fakeServer, noVariables, "apply", "--app", "shop", "--no-wait", "-f", file)
	c.workloads = append(c.workloads, "shop-front", "shop-db", "shop-mailer", "shop-migrate")
}

func (c *randomCluster) write(name, text string) string {
	path := filepath.Join(c.ArtifactDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		c.Fatal(err)
	}
	return path
}

// checkExports returns the export of everything.
func (c *randomCluster) checkExports() string {
	all := c.must(c.fakeServer, noVariables, "get", "--all")
	if sanitize(all) != all {
		c.Errorf("the export has unsafe characters: %q", all)
	}
	file := c.write("all.yaml", all)
	c.must(c.fakeServer, noVariables, "diff", "--exact", "--show-env", "-f", file)
	c.must(c.fakeServer, noVariables, "apply", "--no-wait", "-f", file)
	c.checkSame("after applying it", all, c.must(c.fakeServer, noVariables, "get", "--all"))

	var parts []string
	for _, name := range c.workloads {
		parts = append(parts, c.must(c.fakeServer, noVariables, "get", name, "-o", "yaml"))
	}
	for _, k := range apikind.All() {
		if k != serviceKind {
			parts = append(parts, c.must(c.fakeServer, noVariables, "get", k.String(), "-o", "yaml"))
		}
	}
	c.must(c.fakeServer, noVariables, "diff", "-f", c.write("parts.yaml", strings.Join(parts, "---\n")))

	empty := startFakeServer(c.T)
	credentials := func(name string) string {
		if strings.Contains(name, "__") {
			return "value"
		}
		return ""
	}
	c.must(empty, credentials, "apply", "--no-wait", "--yes", "-f", file)
	c.checkSame("in another cluster", all, c.must(empty, noVariables, "get", "--all"))
	return all
}

func (c *randomCluster) checkSame(where, want, got string) {
	c.Helper()
	if d := cmp.Diff(want, got); d != "" {
		c.Errorf("the export differs %s:\n%s", where, d)
	}
}
