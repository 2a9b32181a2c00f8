package acmetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const knotConfig = `server:
  listen: %[2]s
  rundir: %[1]s
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: %[1]s
  journal-db-max-size: 10M
log:
  - target: stderr
    any: warning
key:
  - id: acme
    algorithm: hmac-sha256
    secret: %[3]s
acl:
  - id: challenges
    key: acme
    action: update
    update-type: TXT
zone:
  - domain: example.com
    file: %[1]s/zone
    acl: challenges
  - domain: example.org
    file: %[1]s/zone
`

const knotZone = `@ 60 SOA ns hostmaster 1 60 60 60 0
@ 60 NS ns
ns 60 A 127.0.0.1
* 60 A 127.0.0.1
`

// StartKnot runs knotd from PATH until the test ends. Names under example.com and example.org resolve to
// 127.0.0.1. The key in keyFile may update the TXT records of only the first.
func StartKnot(t *testing.T) (addr, keyFile string) {
	t.Helper()
	const secret = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
	dir, err := os.MkdirTemp("", "knot") // the path of its socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	write := func(name, text string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	addr = porttest.Free(t)
	cmd := exec.CommandContext(t.Context(), "knotd", "-c", filepath.Join(dir, "knot.conf"))
	cmd.Stderr = t.Output()
	if err := errors.Join(write("knot.conf", fmt.Sprintf(knotConfig, dir, strings.Replace(addr, ":", "@", 1), secret)),
		write("zone", knotZone), write("key", "hmac-sha256:acme:"+secret), cmd.Start()); err != nil {
		t.Fatal(err)
	}
	running, exited := context.WithCancelCause(context.Background())
	go func() { exited(cmd.Wait()) }()
	t.Cleanup(func() { <-running.Done() })
	for _, zone := range []string{"example.com.", "example.org."} {
		for {
			if resp, err := dns.Exchange(new(dns.Msg).SetQuestion(zone, dns.TypeSOA), addr); err == nil && len(resp.Answer) > 0 {
				break
			} else if !retry.Sleep(running, 20*time.Millisecond) {
				t.Fatalf("knotd exited: %v", context.Cause(running))
			}
		}
	}
	return addr, filepath.Join(dir, "key")
}
