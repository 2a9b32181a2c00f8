package daemon

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
)

const unreachableKubeconfig = "{current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}], " +
	"clusters: [{name: c, cluster: {server: 'https://127.0.0.1:9'}}], users: [{name: u, user: {token: hunter2}}]}"

// everyKindEnv has the variables that testdata/every-kind.yaml and its export refer to.
var everyKindEnv = map[string]string{
	"FAIRLEAD_SECRET_DB__URL":               "postgres://shop:hunter2@db",
	"FAIRLEAD_SOURCE_PROD__KUBECONFIG":      unreachableKubeconfig,
	"FAIRLEAD_ALERT_RECEIVER_PAGER__URL":    "http://127.0.0.1:9/hunter2",
	"FAIRLEAD_ALERT_RECEIVER_PAGER__SECRET": "whsec_" + strings.Repeat("hunter2A", 4),

	"FAIRLEAD_BACKUP_SCHEDULE_NIGHTLY__PASSPHRASE": "hunter2 hunter2",

	"FAIRLEAD_HTTPROUTE_SHOP__RULES_ADMIN_PROTECTION_BASICAUTH_ADA_PASSWORD_47BF12": "hunter2",
}

// serveOIDCMetadata starts a provider that serves only its configuration and signing key.
func serveOIDCMetadata(t *testing.T) (issuer, caPEM string) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	noError(t, err)
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, `{"issuer": "https://%s", "jwks_uri": "https://%[1]s/keys", "keys": [{"kty": "RSA", "e": "AQAB", "n": %q}]}`,
			r.Host, base64.RawURLEncoding.EncodeToString(key.N.Bytes()))
	}))
	t.Cleanup(s.Close)
	return s.URL, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

// everyKindFile returns the path of a completed copy of testdata/every-kind.yaml.
func (c *authzCluster) everyKindFile() string {
	key := filepath.Join(c.t.TempDir(), "key")
	c.cli("region", "signal", "keygen", key, "--regions", "eu,us", "--location", key+".signal")
	c.cli("region", "signal", "publish", key)
	public, err := os.ReadFile(key + ".pub")
	c.check(err)
	var signal pb.SignalSourcesSpec
	c.check(protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(public, &signal))
	signalJSON, err := protojson.Marshal(&signal)
	c.check(err)
	text, err := os.ReadFile("testdata/every-kind.yaml")
	c.check(err)
	issuer, ca := serveOIDCMetadata(c.t)
	return c.tempFile(strings.NewReplacer("@ISSUER@", issuer, "@ISSUER_CA@", strconv.Quote(ca), "@SIGNAL@", string(signalJSON)).Replace(string(text)))
}

// cliWithCredentials runs a command with everyKindEnv, and returns its exact output.
func (c *authzCluster) cliWithCredentials(args ...string) string {
	c.t.Helper()
	code, out, errs := fairleadWithEnv(c.t, c.data, everyKindEnv, args...)
	if code != 0 {
		c.t.Fatalf("%v: exit %d:\n%s%s", args, code, out, errs)
	}
	return out
}

// storedChanges returns the number of changes that the audit log records, with or without deploys.
func (c *authzCluster) storedChanges(withDeploys bool) (n int) {
	var log struct {
		Records []struct {
			Action    string
			Committed bool
		}
	}
	c.check(json.Unmarshal([]byte(c.cli("cluster", "audit", "list", "--limit", "0", "-o", "json")), &log))
	for _, r := range log.Records {
		if r.Committed && (withDeploys || r.Action != "Deploy") {
			n++
		}
	}
	return n
}

// wantEveryKind checks that the cluster has a resource of each kind, and uses each setting of a service.
func (c *authzCluster) wantEveryKind(export string) {
	kinds := []string{"Secret", "WorkerPool", "Job"}
	for _, k := range apikind.All() {
		kinds = append(kinds, k.GetName())
	}
	for _, kind := range kinds {
		if !strings.Contains(export, "\nkind: "+kind+"\n") {
			c.t.Errorf("the export has no %s; is there one in testdata/every-kind.yaml?", kind)
		}
	}
	all := &pb.ServiceSettings{}
	for _, name := range []string{"web", "pay", "cart"} {
		var r pb.Resource
		c.check(protojson.Unmarshal([]byte(c.cli("get", name, "--settings", "-o", "json")), &r))
		proto.Merge(all, r.GetService())
	}
	for fields, i := all.ProtoReflect().Descriptor().Fields(), 0; i < fields.Len(); i++ {
		if !all.ProtoReflect().Has(fields.Get(i)) {
			c.t.Errorf("no service in testdata/every-kind.yaml has the setting %s", fields.Get(i).JSONName())
		}
	}
}

// testRoundTrip fills the empty cluster from with every kind, and copies it to the empty cluster to. Both
// must be in the region eu and have the peer us. Without hosts, a deploy fails after its ready timeout
// and the next apply retries it, so only clusters with hosts show that a second apply deploys nothing.
func testRoundTrip(t *testing.T, from, to *authzCluster, haveHosts bool) {
	apply := func(c *authzCluster, file string) {
		t.Helper()
		c.cliWithCredentials("apply", "-f", file, "--set", "every-kind", "--prune", "--no-wait") // its source and sink are unreachable
		if haveHosts {
			c.cli("rollout", "status", "web")
			c.cli("rollout", "status", "mailer")
		}
	}
	original := from.everyKindFile()
	apply(from, original)
	export := from.cli("get", "--all", "-o", "yaml") + "\n"
	from.wantEveryKind(export)
	if strings.Contains(export, "hunter2") {
		t.Errorf("the export contains a credential:\n%s", export)
	}

	exported := to.tempFile(export)
	apply(to, exported)
	if diff := cmp.Diff(export, to.cliWithCredentials("get", "--all", "-o", "yaml")); diff != "" {
		t.Errorf("the exports differ (-first +second):\n%s", diff)
	}
	// Comparing the copy with the original manifests finds a field that both exports omit.
	for _, c := range []*authzCluster{from, to} {
		for _, file := range []string{original, exported} {
			c.cliWithCredentials("diff", "-f", file)
			c.cli("diff", "-f", file) // a credential whose variable is not set keeps its value
		}
	}
	for c, file := range map[*authzCluster]string{from: original, to: exported} {
		before := c.storedChanges(haveHosts)
		apply(c, file)
		if after := c.storedChanges(haveHosts); after != before || before == 0 {
			t.Errorf("a second apply took the number of changes from %d to %d:\n%s", before, after, c.cli("cluster", "audit", "list"))
		}
	}
}

func TestExport_EveryKindRoundTrips(t *testing.T) {
	t.Parallel()
	from, _ := newPeeredRegions(t)
	to, _ := newPeeredRegions(t)
	testRoundTrip(t, from, to, false)
}
