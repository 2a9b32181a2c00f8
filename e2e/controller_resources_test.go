//go:build cloud

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// customService runs a shell, which is in every host's PATH, with the given script. The script can start the test's
// program as $APP.
func customService(namespace, name, script, more string) string {
	return fmt.Sprintf(`
apiVersion: fairlead.dev/v1
kind: Service
metadata: {name: %s, namespace: %s}
spec:
  template:
    spec:
      containers:
      - command: [sh, -c, %q]
        env:
        - {name: APP, value: %q}
%s`, name, namespace, script, testapp, more)
}

func TestController_CustomResources(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := startControlledCluster(t)
	w := c.w
	const object, edit = "services.fairlead.dev/shop-web", "-n shop services.fairlead.dev/shop-web"
	const secretAndVolume = `
        - {name: TOKEN, valueFrom: {secretKeyRef: {name: shop-token, key: token}}}
        volumeMounts: [{name: data, mountPath: data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: shop-data}}]`
	tokens := filepath.Join(t.TempDir(), "tokens")
	script := "echo $TOKEN >>" + tokens + "; echo row >>data/rows; exec $APP"
	valid := customService("shop", "shop-web", script, secretAndVolume)
	awaitToken := func(token string) {
		eventually(t, "an instance has the token "+token, func() bool {
			text, _ := os.ReadFile(tokens)
			return strings.Contains(string(text), token)
		})
	}
	serves := func() {
		t.Helper()
		route{w.gateway, "shop-web.localhost"}.waitFor(t, http.StatusOK, "")
	}
	c.Kubectl("-n", "shop", "create", "secret", "generic", "shop-token", "--from-literal=token=first")
	c.Apply(valid)
	c.Kubectl("-n", "shop", "wait", "--for=condition=Ready", "--timeout="+hangTimeout.String(), object)
	awaitToken("first")
	serves()

	t.Log("the CLI refuses to configure it")
	c.wantRefusal(edit, "deploy", "shop-web", "--env", "A=b")
	c.wantRefusal(edit, "set", "shop-web", "policy.compression=true")
	c.wantRefusal(edit, "delete", "shop-web")
	c.wantRefusal("-n shop secrets/shop-token", "delete", "secret/shop-token")

	t.Log("a changed Secret is released, and a rollback stands and shows as drift")
	c.Kubectl("-n", "shop", "patch", "secret", "shop-token", "-p", `{"stringData": {"token": "second"}}`)
	awaitToken("second")
	c.Apply(customService("shop", "shop-web", "true; "+script, secretAndVolume))
	c.awaitCondition("shop", object, "Ready=True")
	released := w.status("shop-web").serving()
	w.must("rollback", "shop-web")
	c.awaitCondition("shop", object, "Drifted=True")
	if now := w.status("shop-web").serving(); now == released {
		t.Errorf("%s serves again after the rollback", now)
	}

	t.Log("an invalid edit says why, and changes nothing")
	c.Apply(valid + "\nfairlead: {policy: {allowedCalers: [service/a]}}")
	if message := c.awaitCondition("shop", object, "Accepted=False"); !strings.Contains(message, "allowedCalers") {
		t.Errorf("the status does not name the field: %s", message)
	}
	serves()
	c.Apply(valid)
	c.awaitCondition("shop", object, "Ready=True")
	c.awaitCondition("shop", object, "Drifted=False")

	t.Log("a namespace gets nothing of another, of the CLI, or of the region")
	w.must("deploy", "books-old", "--", testapp)
	c.AddNamespace("books")
	c.AddNamespace("shop-eu")
	for _, refused := range []struct{ namespace, name, more, reason string }{
		{"books", "shop-web", "", "PermissionDenied"},
		{"books", "books-api", "        envFrom: [{secretRef: {name: shop-token}}]", "PermissionDenied"},
		{"books", "books-old", "", ""},
		{"shop", "shop-eu-api", "", "Invalid"},
	} {
		c.Apply(customService(refused.namespace, refused.name, "exec $APP", refused.more))
		c.awaitCondition(refused.namespace, "services.fairlead.dev/"+refused.name, "Accepted=False/"+refused.reason)
	}
	c.Kubectl("-n", "books", "delete", "services.fairlead.dev", "--all")
	const ada = "apiVersion: fairlead.dev/v1\nkind: User\nmetadata: {name: ada}\nspec: {grants: [{role: admin}]}"
	c.Apply(ada)
	c.awaitCondition("shop", "users.fairlead.dev/ada", "Accepted=False")
	if r := w.run("get", "user/ada"); r.code == 0 {
		t.Errorf("a cluster without administer created a user:\n%s", r.all())
	}
	w.must("status", "books-old")
	serves()

	t.Log("with administer, it has the cluster-wide kinds")
	w.must("set", "source/local", "kubernetes.controller.administer=true")
	c.awaitCondition("shop", "users.fairlead.dev/ada", "Ready=True")
	c.wantRefusal("users.fairlead.dev/ada", "delete", "user/ada")

	t.Log("the last user loses its access even if it is deleted while there is no leader")
	c.up.signal(os.Interrupt)
	c.up.wait()
	c.Kubectl("delete", "users.fairlead.dev", "ada")
	c.startUp()
	eventually(t, "the user is gone", func() bool { return !strings.Contains(w.must("get", "users").stdout, "ada") })
	c.Apply(ada)
	c.awaitCondition("shop", "users.fairlead.dev/ada", "Ready=True")

	t.Log("the other namespaced kinds work, and deleting prunes all but a volume's data")
	c.Apply(`
apiVersion: fairlead.dev/v1
kind: Queue
metadata: {name: shop-mail, namespace: shop}
---
apiVersion: fairlead.dev/v1
kind: Job
metadata: {name: shop-report, namespace: shop}
spec: {template: {spec: {template: {spec: {containers: [{command: ["true"]}]}}}}}
---
apiVersion: fairlead.dev/v1
kind: WorkerPool
metadata: {name: shop-worker, namespace: shop}
spec: {template: {spec: {containers: [{command: [sleep, "1000"]}]}}}
`)
	for _, other := range []string{"queues.fairlead.dev/shop-mail", "jobs.fairlead.dev/shop-report", "workerpools.fairlead.dev/shop-worker"} {
		c.awaitCondition("shop", other, "Ready=True")
	}
	c.Kubectl("-n", "shop", "delete", "fairlead", "--all")
	eventually(t, "everything is pruned", func() bool {
		all := w.must("get").stdout + w.must("get", "jobs").stdout + w.must("get", "queues").stdout + w.must("get", "users").stdout
		return !strings.Contains(all, "shop-") && !strings.Contains(all, "ada")
	})
	c.Apply(customService("shop", "shop-web", "sed s/row/kept/ data/rows >>"+tokens+"; exec $APP", secretAndVolume))
	awaitToken("kept")

	t.Log("without the controller, the CLI owns what is left")
	w.must("set", "source/local", "kubernetes.controller-")
	w.must("set", "shop-web", "policy.compression=true")
}

func TestController_ServiceWithOnlySettingsIsNotReadyWhileDown(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := startControlledCluster(t)
	c.AddService("shop", "shop-api", 8080)
	c.Kubectl("-n", "shop", "annotate", "service", "shop-api", "fairlead.dev/service=shop-api")
	pod := c.AddPod(kubetest.PodSpec{Name: "api-1", Namespace: "shop", App: "shop-api"})
	eventually(t, "it is discovered", func() bool { return c.w.run("instances", "shop-api").code == 0 })
	c.Apply("apiVersion: fairlead.dev/v1\nkind: Service\nmetadata: {name: shop-api, namespace: shop}\nfairlead: {exposure: {}}")
	c.awaitCondition("shop", "services.fairlead.dev/shop-api", "Ready=True")
	pod.FinishDeletion()
	c.awaitCondition("shop", "services.fairlead.dev/shop-api", "Ready=False")
}
