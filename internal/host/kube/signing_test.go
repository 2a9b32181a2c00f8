//go:build cloud

package kube

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestLoad_IgnoresWhatAnotherNamespaceForges(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c := kubetest.Start(t)
	for _, namespace := range []string{"apps", "attacker", "victim"} {
		c.AddNamespace(namespace)
	}
	c.StopControllers()
	rest, err := kubeconfig.LoadFile(c.Kubeconfig)
	must(err)
	newDriver := func() *Driver {
		d, err := New(t.Context(), Config{
			REST: rest, ClusterID: "test", Name: "prod", Log: slog.New(slog.DiscardHandler), VolumeBytes: 1 << 20,
			Allow:        Policy{Namespaces: []string{"apps", "attacker", "victim"}, Claims: []string{"victim/media"}},
			KnownVolumes: func(...string) []string { return nil },
		})
		must(err)
		return d
	}
	first := newDriver()
	_, err = first.Load(t.Context(), nil)
	must(err)
	start := func(namespace, id string) *Pod {
		template := workload.Template{Container: workload.Container{Image: "app"}, Kubernetes: workload.KubernetesSettings{Namespace: namespace}}
		p, err := first.Start(t.Context(), driver.Spec{Ref: driver.Ref{ID: id, Template: template}, Revision: "r", Record: []byte("of " + id)})
		must(err)
		must(p.(*Pod).create(t.Context()))
		return p.(*Pod)
	}
	victim := start("victim", "v")
	for _, id := range []string{"honest", "relabelled", "rewritten", "podonly"} {
		start("attacker", id)
	}
	c.Kubectl("label", "-n", "attacker", "--overwrite", "pod/r-relabelled", "secret/r-relabelled", "pod/r-podonly", LabelInstance+"=v")
	c.Kubectl("patch", "-n", "attacker", "secret/r-rewritten", "-p", `{"stringData":{"record":"of v"}}`)
	var copied corev1.Secret
	c.Do("GET", "/api/v1/namespaces/victim/secrets/r-v", nil, &copied)
	copied.Namespace, copied.ResourceVersion, copied.UID = "attacker", "", ""
	c.Do("POST", "/api/v1/namespaces/attacker/secrets", copied, nil)
	for namespace, labels := range map[string]string{"victim": "", "attacker": LabelCluster + ": test, " + LabelRuntime + ": prod"} {
		c.Apply(`---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: media, namespace: ` + namespace + `, labels: {` + labels + `}},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}`)
	}

	for name, stored := range map[string]map[string]workload.Template{"with its state": {"v": victim.ref.Template}, "without": nil} {
		d := newDriver()
		records, err := d.Load(t.Context(), stored)
		must(err)
		if got := slices.Sorted(maps.Keys(records)); !slices.Equal(got, []string{"honest", "podonly", "v"}) || string(records["v"]) != "of v" {
			t.Errorf("%s: records = %q", name, records)
		}
		if p, claim := d.pod("v"), d.claimOf("media"); p.namespace != "victim" || claim.Namespace != "victim" {
			t.Errorf("%s: the victim's pod is in namespace %s, and its claim in %s", name, p.namespace, claim.Namespace)
		}
	}

	t.Log("Without its key, a runtime waits, and deletes nothing. One that is running stores the key again.")
	key, err := first.getSigningKey(t.Context())
	must(err)
	c.Kubectl("delete", "-n", key.Namespace, "secret", key.Name)
	if err := newDriver().loadSigningKey(t.Context()); err == nil || !strings.Contains(describeUnavailable(err), key.Name) {
		t.Errorf("error = %v, want one that names the Secret", err)
	}
	first.keepSigningKey(t.Context())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if records, err := newDriver().Load(ctx, nil); records["v"] == nil {
		t.Errorf("records = %q, error = %v", records, err)
	}
}
