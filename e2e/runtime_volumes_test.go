//go:build cloud

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// provision does what a storage provisioner would for one claim, and returns the directory with its data.
func (c *podCluster) provision(name string) (dir string) {
	c.t.Helper()
	dir = c.t.TempDir()
	c.node.Apply(fmt.Sprintf(`---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: %s}, spec: {
  capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], storageClassName: fast, local: {path: %q},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%s]}]}]}}}}`,
		name, dir, kubetest.NodeName))
	return dir
}

func (c *podCluster) addClaim(namespace, name string) {
	c.t.Helper()
	c.node.Apply(fmt.Sprintf(`---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {namespace: %s, name: %s}, spec: {
  accessModes: [ReadWriteOnce], storageClassName: fast, resources: {requests: {storage: 1Gi}}}}`, namespace, name))
}

// moveArgs returns the command that deploys a service to another namespace.
func (c *podCluster) moveArgs(service, namespace string) []string {
	c.t.Helper()
	manifest, file := c.must("get", service, "-o", "yaml").stdout, filepath.Join(c.t.TempDir(), "service.yaml")
	manifest = strings.Replace(manifest, "\nfairlead:\n", "\nfairlead:\n  kubernetesNamespace: "+namespace+"\n", 1)
	if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
		c.t.Fatal(err)
	}
	return []string{"apply", "-f", file}
}

type listedVolume struct {
	Name, Host, Problem string
	Managed             bool
}

func (c *podCluster) awaitVolume(want listedVolume) {
	c.t.Helper()
	eventually(c.t, fmt.Sprintf("the volumes include %+v", want), func() bool {
		var list struct{ Volumes []listedVolume }
		return json.Unmarshal([]byte(c.must("get", "volumes", "-o", "json").stdout), &list) == nil && slices.Contains(list.Volumes, want)
	})
}

func TestRuntime_Volumes(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t, "--namespaces", "other", "--storage-class", "fast", "--volume-size", "1Gi", "--allow-claims", "*/media=web")
	c.node.AddNamespace("other")
	refused := func(want string, args ...string) {
		t.Helper()
		if r := c.run(args...); r.code == 0 || !strings.Contains(r.all(), want) {
			t.Errorf("fairlead %s: exit %d, want a failure with %q:\n%s", strings.Join(args, " "), r.code, want, r.all())
		}
	}
	// The program notes each start, and reports a second writer.
	db := c.podArgs("db", "--volume", "db_data:/data", "--grace-period", "3s", "--ready-timeout", "5m")
	program := []string{"--", "/bin/sh", "-c", "echo $FAIRLEAD_INSTANCE >>/data/starts && exec /bin/testapp -ignore-term -lock-file /data/lock"}
	deployDB := func(flags ...string) []string { return slices.Concat(db, flags, program) }

	t.Log("A new volume gets a claim. While that is pending, Kubernetes' reason is shown.")
	deploy := c.start(deployDB()...)
	eventually(t, "the status explains the pending claim", func() bool {
		return strings.Contains(c.run("status", "db", "-o", "json").stdout, "ProvisioningFailed")
	})
	dir := c.provision("first")
	if err := deploy.wait(); err != nil {
		t.Fatal(err)
	}
	c.awaitVolume(listedVolume{Name: "db_data", Host: runtimeName, Managed: true})
	backup := c.must("cluster", "backup", filepath.Join(t.TempDir(), "backup"), "--passphrase-file", writeProgram(t, "key", "a long passphrase"))
	if !strings.Contains(backup.stdout, "db_data is not in the backup: it is a claim") {
		t.Errorf("the backup does not list the claim:\n%s", backup.stdout)
	}
	claim := strings.TrimSpace(c.kubectl("get", "persistentvolumeclaims", "-o", "name"))
	starts := 0
	awaitStart := func() {
		t.Helper()
		starts++
		eventually(t, fmt.Sprint("the volume has start number ", starts), func() bool {
			content, _ := os.ReadFile(filepath.Join(dir, "starts"))
			return len(strings.Fields(string(content))) >= starts
		})
		c.awaitLive("db", 1)
		if content, err := os.ReadFile(filepath.Join(dir, "lock.conflict")); err == nil {
			t.Fatalf("the volume had two writers: %s", content)
		}
	}
	awaitStart()

	t.Log("The data has one writer through a deploy, an eviction, and a forced deletion while the runtime is down.")
	c.must(deployDB("--env", "LABEL=2")...)
	awaitStart()
	eventually(t, "Kubernetes accepts an eviction", func() bool { return c.evict(c.pods("db")[0].Name) == nil })
	awaitStart()
	c.runtime.kill()
	c.kubectl("delete", "pod", c.pods("db")[0].Name, "--force")
	c.startRuntime()
	awaitStart()

	t.Log("The workload cannot leave its data behind, and the data cannot be deleted under it.")
	refused("the data of volume db_data is on "+runtimeName, "deploy", "db", "--runtime", "hosts")
	refused("its data is in namespace "+runtimeNamespace, c.moveArgs("db", "other")...)
	refused("these workloads mount it", "volume", "delete", "db_data")
	refused("tar -c", "volume", "export", "db_data", filepath.Join(t.TempDir(), "data.tar"))
	c.awaitLive("db", 1)
	c.must("volume", "import", "local", t.TempDir())
	refused("the data of volume local is on ", c.podArgs("mover", "--volume", "local:/data")...)

	c.must("scale", "db", "0")
	refused("the data of volume db_data is on "+runtimeName, "deploy", "db", "--runtime", "hosts")

	t.Log("The claim outlives the workload and the runtime's directory.")
	c.must("delete", "db")
	c.awaitNoObjects()
	c.replaceRuntime()
	c.must(deployDB()...)
	awaitStart()

	t.Log("A claim that has disappeared is created again only on request.")
	c.kubectl("delete", claim, "--wait=false")
	c.kubectl("delete", "pod", c.pods("db")[0].Name)
	c.awaitVolume(listedVolume{Name: "db_data", Host: runtimeName, Managed: true, Problem: "DataMissing"})
	eventually(t, "the instance waits for its claim", func() bool {
		return strings.Contains(c.must("status", "db", "-o", "json").stdout, "its claim is gone")
	})
	dir, starts = c.provision("second"), 0
	c.must("volume", "delete", "db_data", "--force")
	awaitStart()
	c.must("delete", "db")
	c.awaitNoObjects()
	c.must("volume", "delete", "db_data")
	eventually(t, "the claim is deleted", func() bool { return !strings.Contains(c.kubectl("get", "persistentvolumeclaims", "-o", "name"), claim) })

	t.Log("An existing claim must be allowed, and is never deleted. Its pods share a node.")
	c.provision("third")
	c.addClaim(runtimeNamespace, "media")
	c.kubectl("wait", "--for=jsonpath={.status.phase}=Bound", "persistentvolumeclaim/media")
	c.addClaim(runtimeNamespace, "private")
	c.addClaim("other", "media")
	c.awaitVolume(listedVolume{Name: "media"})
	refused("runtime.allow.claims", c.podArgs("thief", "--volume", "private:/data")...)
	refused("runtime.allow.claims", c.podArgs("reader", "--volume", "media:/data:ro", "--ready-timeout", "5s")...)
	c.deployPods("web", "--volume", "media:/data:shared", "--instances", "2")
	for _, pod := range c.pods("web") {
		if pod.Spec.Affinity == nil || pod.Spec.Affinity.PodAffinity == nil {
			t.Errorf("pod %s has no pod affinity", pod.Name)
		}
	}
	refused("its data is in namespace "+runtimeNamespace, c.moveArgs("web", "other")...)
	refused("is not managed", "volume", "delete", "media", "--force")
}
