//go:build integration && privileged

package e2e

import (
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestContainer_NginxFromPrivateRegistry(t *testing.T) {
	t.Parallel()
	w, registry := newFixture(t), imagetest.StartPrivateRegistry(t)
	up := w.up("--min-ready", "200ms")
	defer func() { // killing the host would leave its containers and their cgroups behind
		up.signal(syscall.SIGTERM)
		if err := up.wait(); err != nil {
			t.Error(err)
		}
	}()
	first := registry.Push(t, "web:latest", imagetest.Nginx(t, imagetest.File("www/index.html", "first")))
	serves := func(want string) {
		t.Helper()
		eventually(t, "web to serve "+want, func() bool {
			_, body, _, _ := w.tryGet("web", "/")
			return body == want
		})
	}
	livePIDs := func() (pids []int) {
		for _, inst := range w.status("web").Instances {
			if inst.State == "live" {
				pids = append(pids, inst.Pid)
			}
		}
		slices.Sort(pids)
		return pids
	}

	login := exec.Command(fairlead, "secret", "set-registry", "pull",
		"--server", registry.Address, "--username", imagetest.Username, "--password-stdin")
	login.Env, login.Stdin = w.env(), strings.NewReader(imagetest.Password+"\n")
	if out, err := login.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	w.must("deploy", "web", "--image", first.Image, "--pull-secret", "pull", "--instances", "2",
		"--secret", "/www/secret=pull", "--memory", "64Mi")
	serves("first")
	if _, body, _ := w.get("web", "/secret"); !strings.Contains(body, imagetest.Username) {
		t.Errorf("the secret file is not mounted: %s", body)
	}
	if out := w.must("explain", "web", "-o", "json").stdout; !strings.Contains(out, first.Digest) {
		t.Errorf("explain does not show the digest:\n%s", out)
	}

	// A missing image, missing credentials and an unchanged image all leave the service as it is.
	missing := w.run("deploy", "web", "--image", first.Image+"-missing")
	denied := w.run("deploy", "web", "--image", first.Image, "--pull-secret", "")
	w.must("deploy", "web", "--image", first.Image)
	if generation := w.status("web").Generation; missing.code == 0 || denied.code == 0 || generation != 1 {
		t.Errorf("generation = %d after:\n%s%s", generation, missing.all(), denied.all())
	}

	before := livePIDs()
	up.kill()
	up = w.up("--min-ready", "200ms")
	eventually(t, "both containers to be adopted", func() bool { return len(before) == 2 && slices.Equal(livePIDs(), before) })

	registry.Push(t, "web:latest", imagetest.Nginx(t, imagetest.File("www/index.html", "second")))
	w.must("deploy", "web", "--image", first.Image)
	serves("second")

	registry.Stop()
	w.must("rollback", "web")
	w.must("restart", "web")
	serves("first")
}
