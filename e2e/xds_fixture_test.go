//go:build integration || slow || cloud

package e2e

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// xdsCluster is a single-process cluster that serves xDS.
type xdsCluster struct {
	*fixture
	server *process
	xds    string
}

// relayIP is an address that no replica has in its certificate.
const relayIP = "127.0.0.2"

// freeRelayAddress returns an unused port on relayIP.
func freeRelayAddress(t *testing.T) string {
	return strings.Replace(porttest.Free(t), "127.0.0.1", relayIP, 1)
}

func newXDSCluster(t *testing.T, flags ...string) *xdsCluster {
	w, xds := newFixture(t), porttest.Free(t)
	return &xdsCluster{w, w.up(append(flags, "--xds", xds, "--min-ready", "200ms", "--relay-host", relayIP)...), xds}
}

// query runs a command and returns its JSON output.
func query[M any, P interface {
	*M
	proto.Message
}](w *fixture, args ...string) P {
	w.t.Helper()
	m, out := P(new(M)), w.must(append(args, "-o", "json")...).stdout
	if err := protojson.Unmarshal([]byte(out), m); err != nil {
		w.t.Fatalf("cannot read the output of %v: %v\n%s", args, err, out)
	}
	return m
}

// xdsSubscribers returns a service's xDS clients that are in the given state.
func (w *fixture) xdsSubscribers(service string, state pb.SyncState) []*pb.SubscriberStatus {
	w.t.Helper()
	return slices.DeleteFunc(query[pb.ListSubscribersResponse](w, "discovery", "clients", service).GetSubscribers(), func(s *pb.SubscriberStatus) bool {
		return !strings.HasSuffix(s.GetLibrary(), "(xDS)") || s.GetState() != state
	})
}

// waitCurrent waits until n xDS clients have acknowledged the published view, and returns them.
func (w *fixture) waitCurrent(service string, n int) (current []*pb.SubscriberStatus) {
	w.t.Helper()
	eventually(w.t, fmt.Sprintf("%d xDS clients of %s are current", n, service), func() bool {
		current = w.xdsSubscribers(service, pb.SyncState_SYNC_STATE_CURRENT)
		return len(current) == n
	})
	return current
}

// route is a host name at the HTTP listener of an xDS client.
type route struct{ address, host string }

var routeClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}, Timeout: hangTimeout}

// send returns the response to one request, or status 0 and the error.
func (r route) send(method string) (code int, body string) { return r.request(method, "/") }

// request is like send, for any path.
func (r route) request(method, path string) (code int, body string) {
	code, body, _ = r.exchange(method, path)
	return code, body
}

// exchange is like request, with headers. Those of the request are pairs of a name and a value.
func (r route) exchange(method, path string, header ...string) (code int, body string, _ http.Header) {
	req, err := http.NewRequest(method, "http://"+r.address+path, nil)
	if err != nil {
		return 0, err.Error(), nil
	}
	for pair := range slices.Chunk(header, 2) {
		req.Header.Set(pair[0], pair[1])
	}
	if req.Host = r.host; method == http.MethodPost {
		req.Body, req.ContentLength = io.NopCloser(strings.NewReader("data")), 4
	}
	resp, err := routeClient.Do(req)
	if err != nil {
		return 0, err.Error(), nil
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error(), nil
	}
	return resp.StatusCode, strings.TrimSpace(string(text)), resp.Header
}

// waitFor waits for a response that has the given status and contains text.
func (r route) waitFor(t *testing.T, status int, text string) {
	t.Helper()
	var last string
	eventually(t, fmt.Sprintf("%v returns %d %q", r, status, text), func() bool {
		code, body := r.send(http.MethodGet)
		done := code == status && strings.Contains(body, text)
		if now := fmt.Sprint(code, " ", body); !done && code != 0 && code != http.StatusOK && now != last {
			last = now
			t.Logf("%v returns %s", r, now)
		}
		return done
	})
}

// startLoad sends GET and POST requests until it is stopped. It counts responses by their first word.
func (r route) startLoad(t *testing.T) *load {
	ctx, cancel := context.WithCancel(t.Context())
	l := &load{t: t, stop: cancel, seen: map[string]int{}}
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		l.wg.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(25 * time.Millisecond) {
				code, body := r.send(method)
				if code != http.StatusOK {
					l.fail(fmt.Sprintf("%s %v: %d %s", method, r, code, body))
					continue
				}
				l.succeeded.Add(1)
				word, _, _ := strings.Cut(body, " ")
				l.mu.Lock()
				l.seen[word]++
				l.mu.Unlock()
			}
		})
	}
	return l
}

// deployCaller deploys a service that passes each request on to the service in its Host header, by name. It
// returns the address of its instance.
func (w *fixture) deployCaller(name string, flags ...string) string {
	w.t.Helper()
	w.must(append(append([]string{"deploy", name}, flags...), "--", testapp, "-forward")...)
	return w.status(name).Instances[0].Address
}

// replaceAgent signals a host's agent, and waits for its successor.
func (w *fixture) replaceAgent(host string, s syscall.Signal) {
	w.t.Helper()
	old := w.agentPID(host)
	if old == 0 || syscall.Kill(old, s) != nil {
		w.t.Fatalf("%s has no agent", host)
	}
	eventually(w.t, host+" has a new agent", func() bool { pid := w.agentPID(host); return pid != 0 && pid != old })
}
