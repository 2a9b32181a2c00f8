//go:build cloud

package e2e

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const ledgerService = `
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: %s, annotations: {fairlead.dev/service: ledger, fairlead.dev/port: web}}
spec:
  selector: {app: ledger}
  ports: [{name: web, port: 80, targetPort: 8080}, {name: stats, port: 90, targetPort: 9090}]`

const ledgerSources = `
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: ledger}
fairlead:
  exposure: {}
  ports: [{name: http, port: 80}, {name: admin, port: 81}]
  sources:
    - {name: old, weight: 100, ports: {admin: stats}, kubernetes: {source: prod-1, namespace: books, service: ledger, labels: {version: v1}}}
    - {name: new, weight: 0, tag: new, ports: {admin: "90"}, kubernetes: {source: prod-1, namespace: books, service: ledger, labels: {version: v2}}}
---
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: ledger-staging}
fairlead:
  sources: [{name: pods, kubernetes: {source: prod-1, namespace: staging, service: ledger, port: stats}}]`

func TestKubernetes_ListedSourcesSelectPods(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	k, w := kubetest.Start(t), newFixture(t)
	up := w.up()
	addPod := func(namespace, name, version string) *kubetest.Pod {
		return k.AddPod(kubetest.PodSpec{Name: name, Namespace: namespace, App: "ledger", Labels: map[string]string{"version": version}})
	}
	for _, namespace := range []string{"books", "staging"} {
		k.AddNamespace(namespace)
		k.Apply(fmt.Sprintf(ledgerService, namespace))
	}
	a, b, c, s := addPod("books", "a", "v1"), addPod("books", "b", "v1"), addPod("books", "c", "v2"), addPod("staging", "s", "v1")

	// await waits until a view has exactly these "ADDRESS REVISION ADMIN-PORT", and returns the endpoints' IDs.
	await := func(service string, want ...string) (ids []string) {
		t.Helper()
		slices.Sort(want)
		eventually(t, fmt.Sprint(service, " has ", want), func() bool {
			var v struct {
				Endpoints []struct {
					Instance, Address, Revision string
					Ports                       map[string]int
				}
			}
			_ = json.Unmarshal([]byte(w.run("resolve", service, "-o", "json").stdout), &v) // there may be no view yet
			got := map[string]string{}
			for _, e := range v.Endpoints {
				got[e.Instance] = fmt.Sprint(e.Address, " ", e.Revision, " ", e.Ports["admin"])
			}
			ids = slices.Sorted(maps.Keys(got))
			return slices.Equal(slices.Sorted(maps.Values(got)), want)
		})
		return ids
	}
	awaitProblem := func(reason string, present bool) {
		t.Helper()
		eventually(t, fmt.Sprintf("get sources shows %s: %t", reason, present), func() bool {
			return strings.Contains(w.must("get", "sources").stdout, reason) == present
		})
	}
	awaitResponse := func(host, want string) {
		t.Helper()
		eventually(t, "only "+want+" responds to "+host, func() bool {
			for range 20 {
				if code, body, _ := w.get(host, "/"); code != http.StatusOK || strings.TrimSpace(body) != want {
					return false
				}
			}
			return true
		})
	}

	w.must("set", "source/prod-1", "kubernetes.kubeconfig=@"+k.KubeconfigForToken(kubetest.AdminToken))
	ids := await("ledger", a.Address()+"  0", b.Address()+"  0", c.Address()+"  0")
	awaitProblem("NameCollision", true)

	t.Log("a selector that matches nothing is refused")
	for _, typo := range []string{"service: legder", "service: ledger, port: wbe", "labels: {version: v9}"} {
		r := w.run("set", "ledger", "sources={name: pods, kubernetes: {source: prod-1, namespace: books, "+typo+"}}")
		if t.Log(r.all()); r.code != 2 || !strings.Contains(r.stderr, "and has none") {
			t.Fatalf("%s: exit code %d, want a refusal", typo, r.code)
		}
	}

	t.Log("labels split the pods, which keep their IDs, and the other namespace gets its own name")
	w.must("apply", "-f", writeProgram(t, "ledger.yaml", ledgerSources))
	await("ledger-staging", s.IP+":9090 pods 0")
	awaitProblem("NameCollision", false)
	k.Kubectl("annotate", "-n", "books", "service", "ledger", "fairlead.dev/service-", "fairlead.dev/port-")
	k.Kubectl("label", "--overwrite", "-n", "books", "pod", "b", "version=v2")
	grouped := []string{a.Address() + " old 9090", b.Address() + " new 9090", c.Address() + " new 9090"}
	await("ledger", grouped...)
	awaitResponse("ledger", "a")

	t.Log("a missing Service removes nothing, even under a new leader")
	k.Kubectl("delete", "-n", "books", "service", "ledger")
	awaitProblem("NotFound", true)
	up.kill()
	w.up()
	awaitProblem("NotFound", true)
	if after := await("ledger", grouped...); !slices.Equal(ids, after) {
		t.Errorf("the IDs changed from %v to %v", ids, after)
	}
	b.FinishDeletion()
	await("ledger", grouped[0], grouped[2])
	awaitResponse("new---ledger", "c")
	k.Apply(fmt.Sprintf(ledgerService, "books"))
	awaitProblem("NotFound", false)

	t.Log("a template names the Services of both namespaces, and a name without instances can be freed")
	w.must("set", "source/prod-1", "kubernetes.nameTemplate={namespace}-{name}")
	await("staging-ledger", s.Address()+"  0")
	await("books-ledger", a.Address()+"  0", c.Address()+"  0")
	k.Kubectl("annotate", "-n", "staging", "service", "ledger", "fairlead.dev/service-")
	eventually(t, "the name is freed", func() bool { return w.run("delete", "service/staging-ledger").code == 0 })
}
