package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"path/filepath"
	"testing"

	"k8s.io/client-go/rest"
)

func TestFollowPods(t *testing.T) {
	pod := func(n int) string {
		return fmt.Sprintf(`{"apiVersion": "v1", "kind": "Pod", "metadata": {"uid": "%d", "namespace": "shop"}, "spec": {"serviceAccountName": "web"},
			"status": {"podIPs": [{"ip": "10.0.0.%[1]d"}], "containerStatuses": [{"state": {"running": {"startedAt": "2999-01-01T00:00:00Z"}}}]}}`, n)
	}
	events := make(chan string)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch q := r.URL.Query(); q.Get("fieldSelector") + " " + q.Get("resourceVersion") {
		case "spec.nodeName=n1 0":
			fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "PodList", "metadata": {"resourceVersion": "7"}, "items": [%s]}`, pod(1))
		case "spec.nodeName=n1 7":
			for event := range events {
				fmt.Fprintln(w, event)
				w.(http.Flusher).Flush()
			}
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	defer close(events)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	p, err := FollowPods(ctx, &rest.Config{Host: server.URL}, "n1", filepath.Join(t.TempDir(), "pods.json"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct{ event, object, want string }{
		{"", "", "shop.web,"},
		{"ADDED", pod(2), "shop.web,shop.web"},
		{"DELETED", pod(1), ",shop.web"},
	} {
		if step.event != "" {
			events <- fmt.Sprintf(`{"type": %q, "object": %s}`, step.event, step.object)
		}
		<-p.changed
		first, _ := p.workload(netip.MustParseAddr("10.0.0.1"))
		second, _ := p.workload(netip.MustParseAddr("10.0.0.2"))
		if got := first + "," + second; got != step.want {
			t.Errorf("after %q, the workloads are %q, want %q", step.event, got, step.want)
		}
	}
}
