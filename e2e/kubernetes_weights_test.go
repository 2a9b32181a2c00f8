//go:build cloud && slow

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// versionedPods is the annotated Service web, whose pods respond with their label version.
type versionedPods struct {
	*fixture
	k *kubetest.Cluster
}

func (w versionedPods) add(version string, n int) (pods []*kubetest.Pod) {
	mux := http.NewServeMux()
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, version) })
	for i := range n {
		spec := kubetest.PodSpec{Name: fmt.Sprint(version, "-", i), App: "web", Labels: map[string]string{"version": version}, Handler: mux}
		pods = append(pods, w.k.AddPod(spec))
	}
	return pods
}

// responses sends requests for at least the given time, and counts the bodies.
func (w versionedPods) responses(period time.Duration) map[string]int {
	w.t.Helper()
	seen := map[string]int{}
	for end, n := time.Now().Add(period), 0; n < 40 || time.Now().Before(end); n++ {
		_, body, _ := w.get("web", "/")
		seen[body]++
		time.Sleep(20 * time.Millisecond)
	}
	return seen
}

func (w versionedPods) wantOnly(version string, period time.Duration) {
	w.t.Helper()
	if seen := w.responses(period); len(seen) != 1 || seen[version] == 0 {
		w.t.Errorf("the responses are %v, want only %s", seen, version)
	}
}

func (w versionedPods) traffic() *pb.SourceTraffic {
	return query[pb.Resource](w.fixture, "get", "web", "--settings").GetServiceStatus().GetSourceTraffic()
}

func (w versionedPods) awaitHealthy(stable, canary int32) {
	w.t.Helper()
	eventually(w.t, fmt.Sprintf("%d stable and %d canary pods are healthy", stable, canary), func() bool {
		sources := w.traffic().GetSources()
		return sources[0].GetHealthy() == stable && sources[1].GetHealthy() == canary
	})
}

func TestKubernetes_WeightsAndSelectorsCauseNoSilentOutage(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	w := versionedPods{k: kubetest.Start(t), fixture: newFixture(t)}
	w.up()
	w.k.AddService("default", "web", 8080)
	w.k.Kubectl("annotate", "service", "web", "fairlead.dev/service=web")
	stable := w.add("v1", 2)
	w.add("v2", 2)
	w.must("set", "source/prod", "kubernetes.kubeconfig=@"+w.k.KubeconfigForToken(kubetest.AdminToken))
	eventually(t, "the pods are healthy", func() bool { return strings.Contains(w.run("instances", "web").stdout, "4/4 healthy") })
	w.must("expose", "web")

	t.Log("mutual TLS is refused for plaintext pods")
	if r := w.run("set", "web", "policy.mtls=true"); r.code == 0 || !strings.Contains(r.stderr, "does not complete a handshake") {
		t.Errorf("exit %d\n%s", r.code, r.all())
	}

	t.Log("a source with the weight 0 gets no traffic, even if the other is unready")
	const source = "{name: %s, weight: %d, kubernetes: {source: prod, namespace: default, labels: {version: %s}}}"
	w.must("set", "web", fmt.Sprintf("sources=["+source+", "+source+"]", "stable", 100, "v1", "canary", 0, "v2"), "health.recoveryPeriod=10")
	w.awaitHealthy(2, 2)
	for _, p := range stable {
		p.SetReady(false)
	}
	w.awaitHealthy(0, 2)
	w.wantOnly("v1", 12*time.Second)
	for _, p := range stable {
		p.SetReady(true)
	}
	w.awaitHealthy(2, 2)

	t.Log("a check that is wrong for both sources holds the canary")
	w.must("traffic", "web", "canary=100", "--canary", "20", "--no-wait")
	w.must("rollout", "pause", "web")
	w.must("set", "web", "health.check={kind: http, path: /missing}")
	eventually(t, "the move holds or ends", func() bool {
		move := w.traffic().GetRollout()
		return move.GetReasonCode() == "BothRevisionsFailing" || move.GetPhase() != "Progressing"
	})
	if seen := w.responses(12 * time.Second); len(seen) > 2 || seen["v1"] == 0 {
		t.Errorf("with a wrong check, the responses are %v", seen)
	}
	w.must("set", "web", "health.check-")
	w.awaitHealthy(2, 2)
	if move := w.traffic().GetRollout(); move.GetPhase() != "Progressing" {
		t.Fatalf("the move did not hold: %v", move)
	}
	eventually(t, "the canary serves", func() bool { return w.responses(0)["v2"] > 0 })
	w.must("abort", "web")

	t.Log("a rollout that leaves the selected version pages")
	const cause = "4 ready pods match no source"
	var paged atomic.Bool
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), cause) {
			paged.Store(true)
		}
	}))
	defer receiver.Close()
	w.must("set", "receiver/main", "alertmanager.urls="+receiver.URL)
	w.add("v3", 4)
	for _, p := range stable {
		p.Delete()
		p.FinishDeletion()
	}
	eventually(t, "the receiver is paged", paged.Load)
	if r := w.run("explain", "web"); !strings.Contains(r.stdout, cause) {
		t.Errorf("explain lacks the cause:\n%s", r.all())
	}
	if r := w.run("discovery", "diff"); r.code != 1 || !strings.Contains(r.stdout, "version=v3") {
		t.Errorf("discovery diff: exit %d\n%s", r.code, r.all())
	}
	t.Log(w.run("explain", "web").all(), w.run("alerts").all(), w.run("status", "web").all())

	w.must("set", "web", fmt.Sprintf("sources=["+source+", "+source+"]", "stable", 100, "v3", "canary", 0, "v2"))
	w.awaitHealthy(4, 2)
	w.wantOnly("v3", 0)
	w.awaitNoAlerts("NoSourceMatches")
}
