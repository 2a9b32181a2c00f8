package kube

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
)

func TestUsage_ComesFromTheMetricsAPI(t *testing.T) {
	item := func(name, instance, containers string) string {
		return fmt.Sprintf(`{"metadata": {"name": %q, "labels": {%q: %q}}, "timestamp": "2001-01-01T00:00:00Z", "window": "15s", "containers": [%s]}`,
			name, LabelInstance, instance, containers)
	}
	const app, sidecar = `{"usage": {"cpu": "250000000n", "memory": "1Mi"}}`, `{"usage": {"cpu": "5m", "memory": "1024Ki"}}`
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/apis/metrics.k8s.io/v1beta1/namespaces/apps/pods" || r.FormValue("labelSelector") != LabelCluster+"=c,"+LabelRuntime+"=r" {
			http.NotFound(w, r)
			return
		}
		fmt.Fprintf(w, `{"items": [%s, %s, %s]}`, item("a", "a", app+","+sidecar), item("impostor", "b", app), item("c", "c", `{"usage": {}}`))
	}))
	defer server.Close()
	core := schema.GroupVersion{Version: "v1"}
	clients, err := kubeconfig.NewClients(&rest.Config{Host: server.URL}, map[schema.GroupVersion][]runtime.Object{core: nil})
	if err != nil {
		t.Fatal(err)
	}
	d := &Driver{cfg: Config{ClusterID: "c", Name: "r"}, core: clients.Groups[core], pods: map[string]*Pod{}}
	for _, id := range []string{"a", "b", "c"} {
		d.add(&Pod{id: id, namespace: "apps", name: id})
	}
	expect := func(id, want string) {
		t.Helper()
		if err := d.readUsage(t.Context(), "apps"); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(d.pod(id).Usage()); got != want {
			t.Errorf("%s uses %s, want %s", id, got, want)
		}
	}
	expect("a", "255 2097152 true")
	expect("b", "0 0 false")
	expect("c", "0 0 false")
	d.pod("a").usage.Load().received = time.Now().Add(-2 * maxUsageAge) // the server repeats its last measurement
	expect("a", "0 0 false")
	if d.readUsage(t.Context(), "other") == nil {
		t.Error("a cluster without the API gave no error")
	}
}
