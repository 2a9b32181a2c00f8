package daemon

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

func TestUp_PublishesStoredRegionAndPolicyAttributes(t *testing.T) {
	t.Parallel()
	data := tempDataDir(t)
	r := run(t, upRunner(func(o *options.Up) { o.Region = "eu" }), data)
	r.waitFor(upLine)
	file := filepath.Join(t.TempDir(), "policy.yaml")
	if err := os.WriteFile(file, []byte("protocol: tcp\nlabels: {tier: data}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"set db endpoints=127.0.0.1:1", "set db policy=@" + file} {
		// The policy is accepted once discovery has seen the service.
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
			code, _, stderr := fairlead(t, data, strings.Fields(command)...)
			if code == 0 {
				break
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s: %s", command, stderr)
			}
		}
	}
	if err := r.stop(); err != nil {
		t.Fatal(err)
	}

	run(t, upRunner(nil), data).waitFor(upLine)
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		var v pb.ResolveResponse
		_, stdout, stderr := fairlead(t, data, "resolve", "db", "-o", "json")
		if protojson.Unmarshal([]byte(stdout), &v) == nil && v.Region == "eu" && v.Protocol == "tcp" &&
			v.Labels["tier"] == "data" && len(v.Endpoints) == 1 && v.Endpoints[0].Region == "eu" {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("resolve printed %s%s", stdout, stderr)
		}
	}
}
