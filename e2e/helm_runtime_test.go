//go:build cloud

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const (
	webImage = kubetest.RegistryAddress + "/web"
	// smallRelease has one of each component, and can read the node's registry.
	smallRelease = "--set=control.replicas=1,gateway.replicas=1,prober.replicas=1,relay.enabled=false," +
		"control.extraArgs={--insecure-registry=" + kubetest.RegistryAddress + "}," +
		"runtime.extraArgs={--insecure-registry=" + kubetest.RegistryAddress + "}"
)

// A second release, which has only a runtime, stands for another cluster. All of its pods are restricted.
func TestHelm_RuntimeJoinsExternalControlPlane(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	const release, apps = "fairlead-b", "fairlead-b-apps"
	r := newHelmRelease(t)
	r.pushImage()
	r.pushWebImages()
	r.deploy("install", smallRelease, "--set=agent.enabled=false,prober.enabled=false", "--set-json=manifests=[]")
	r.connectCLI()
	r.AddNamespace(release)
	r.Kubectl("label", "namespace", release, "pod-security.kubernetes.io/enforce=restricted")
	r.addLocalClaim(release, "state")
	write := func(name, content string) string {
		path := filepath.Join(r.w.data, name)
		r.check(os.WriteFile(path, []byte(content), 0o600))
		return path
	}
	install := []string{
		"upgrade", "--install", release, chartDir, "--namespace=" + release, chartImage,
		"--set-file=keys.caCertificate=" + write("roots.crt", r.w.must("cluster", "ca", "bundle").stdout),
		"--set=control.external={fairlead-control.fairlead:7700},source.name=b",
		"--set=relay.enabled=false,gateway.enabled=false,prober.enabled=false,agent.enabled=false",
		"--set=runtime.enabled=true,runtime.existingClaim=state,runtime.podSecurityStandard=restricted",
	}
	if notes := r.helm(install...); !strings.Contains(notes, "cannot call services by name") {
		t.Errorf("the notes do not say that the proxy is off:\n%s", notes)
	}
	r.w.must("set", "source/b", "kubernetes.kubeconfig=@"+r.KubeconfigFor(release, release+"-control"))
	bindings := write("bindings.yaml", r.Kubectl("-n", release, "get", "configmap", release+"-manifests", "-o", `jsonpath={.data.chart\.yaml}`))
	r.w.must("apply", "-f", bindings)
	r.awaitRuntime(release)
	r.w.must("deploy", "web", "--image", webImage+":1", "--runtime", "b", "--drain", "6s")
	serves := func() bool { _, code := r.w.getVia(r.w.gateway, "web"); return code == http.StatusOK }
	pods := func() string { return strings.TrimSpace(r.Kubectl("-n", apps, "get", "pods", "-o", "name")) }
	first := pods()

	r.step("the runtime has no permissions in its own namespace, and cannot be renamed")
	for _, request := range []string{"get secrets -n " + release, "create pods -n " + release, "list pods -A", "get nodes"} {
		args := append(strings.Fields("auth can-i "+request), "--as=system:serviceaccount:"+release+":"+release+"-runtime")
		if r.KubectlCommand(args...).Run() == nil {
			t.Errorf("the runtime may %s", request)
		}
	}
	if p := r.startHelm(slices.Concat(install, []string{"--set=runtime.name=c"})...); p.wait() == nil || !strings.Contains(p.out.String(), "abandon its pods") {
		t.Errorf("renaming the runtime: %v\n%s", p.err, p.out)
	}

	r.step("it keeps its pods while its binding is replaced and the CA is rotated")
	r.w.must("delete", "binding/"+release+"-runtime-b")
	eventually(t, "the runtime is refused", func() bool {
		return strings.Contains(r.Kubectl("-n", release, "logs", release+"-runtime-0"), "binding/")
	})
	r.w.must("apply", "-f", bindings)
	eventually(t, "the runtime has joined again", func() bool {
		return strings.Count(r.Kubectl("-n", release, "logs", release+"-runtime-0"), `"connected to the control plane"`) > 1
	})
	r.w.must("cluster", "ca", "rotate")
	eventually(t, "the new root signs", func() bool { return strings.Contains(r.cli("cluster ca status"), "reissuing") })
	eventually(t, "the old root can be retired", func() bool {
		_, err := r.exec("svc/fairlead-control", "cluster ca retire")
		return err == nil
	})
	r.exportOperator()
	eventually(t, "the service responds", serves)

	r.step("a runtime that has lost its state finds tokens that the new root has signed")
	for _, claim := range []string{"", "state"} {
		r.helm(append(install, "--wait", "--set=runtime.existingClaim="+claim)...)
		r.awaitRollouts(release)
		r.awaitRuntime(release)
		if claim == "" { // a new gateway has verified no token before
			r.kubectl("delete", "pod", "fairlead-gateway-0")
		}
		eventually(t, "the service responds", serves)
	}
	if now := pods(); now != first {
		t.Errorf("pods = %q, want %q", now, first)
	}

	r.step("with its claim, a new runtime replaces a lost pod while the control plane is down")
	r.kubectl("scale", "statefulset/fairlead-control", "--replicas=0")
	r.kubectl("wait", "--for=delete", "--timeout="+hangTimeout.String(), "pod/fairlead-control-0")
	r.Kubectl("-n", release, "delete", "pod", release+"-runtime-0")
	r.Kubectl("-n", apps, "delete", first)
	eventually(t, "another pod responds", func() bool { return pods() != "" && serves() })
	r.kubectl("scale", "statefulset/fairlead-control", "--replicas=1")
	r.awaitRuntime(release)

	r.step("uninstalling leaves the pods running, and a retired runtime can return")
	second := pods()
	r.helm("uninstall", release, "--namespace="+release, "--wait")
	r.cli("cluster hosts retire b", "join again")
	if now := pods(); now != second {
		t.Errorf("pods = %q, want %q", now, second)
	}
	r.helm(append(install, "--set=runtime.existingClaim=")...)
	// The account is new. The command may still report the failure of the old one.
	r.w.run("set", "source/b", "kubernetes.kubeconfig=@"+r.KubeconfigFor(release, release+"-control"))
	r.awaitRuntime(release)
	eventually(t, "the service responds", serves)
	r.w.must("delete", "web")
	eventually(t, "the pods are gone", func() bool { return pods() == "" })
}

// addLocalClaim binds a claim to a new directory, which belongs to root.
func (r *helmRelease) addLocalClaim(namespace, name string) {
	r.Apply(fmt.Sprintf(`
apiVersion: v1
kind: PersistentVolume
metadata: {name: %[2]s}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  local: {path: %[3]q}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: %[2]s, namespace: %[1]s, annotations: {pv.kubernetes.io/bind-completed: "yes"}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, storageClassName: "", volumeName: %[2]s}
`, namespace, name, r.t.TempDir()))
	path, claim := "/api/v1/namespaces/"+namespace+"/persistentvolumeclaims/"+name, struct{ Metadata struct{ UID string } }{}
	r.Do("GET", path, nil, &claim)
	ref := kubetest.Object{"namespace": namespace, "name": name, "uid": claim.Metadata.UID}
	r.Do("PATCH", "/api/v1/persistentvolumes/"+name, kubetest.Object{"spec": kubetest.Object{"claimRef": ref}}, nil)
	r.Do("PATCH", path+"/status", kubetest.Object{"status": kubetest.Object{"phase": "Bound", "capacity": kubetest.Object{"storage": "1Gi"}}}, nil)
}

// pushWebImages pushes the tags 1 and 2 of [webImage].
func (r *helmRelease) pushWebImages() {
	config := imagetest.Config{Cmd: []string{"/bin/web", "-graceful"}, User: "101"}
	for i, program := range []string{testapp, testapp2} {
		image := imagetest.Image(r.t, config, imagetest.Busybox(r.t), imagetest.Program(r.t, program, "/bin/web"))
		r.Registry.Push(r.t, fmt.Sprint("web:", i+1), image)
	}
}

// connectCLI makes the fixture's commands use the release's control plane and gateway.
func (r *helmRelease) connectCLI() {
	r.exportOperator()
	r.t.Setenv("FAIRLEAD_API", r.serviceAddress("fairlead-control", 7700))
	r.w.gateway = r.serviceAddress("fairlead-gateway", 80)
}

// awaitRuntime waits until the runtime of the release with that name and namespace has reached the control plane.
func (r *helmRelease) awaitRuntime(release string) {
	r.t.Helper()
	eventually(r.t, "the runtime is connected", func() bool {
		out, _ := r.KubectlCommand("logs", "-n", release, release+"-runtime-0").Output()
		return strings.Contains(string(out), `"connected to the control plane"`)
	})
}
