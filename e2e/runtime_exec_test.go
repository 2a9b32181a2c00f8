//go:build cloud

package e2e

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

const podSidecarManifest = `
apiVersion: serving.knative.dev/v1
kind: Service
metadata: {name: web}
fairlead: {runtime: prod-1, drain: 2s}
spec:
  template:
    metadata:
      annotations: {autoscaling.knative.dev/min-scale: "1", autoscaling.knative.dev/max-scale: "1"}
    spec:
      initContainers:
        - {name: setup, image: IMAGE, command: [sh, -c, 'echo preparing; until test -e /tmp/go; do sleep 0.1; done']}
        - {name: side, image: IMAGE, restartPolicy: Always, command: [sh, -c, 'trap exit TERM; echo helping; sleep 700 & wait'], env: [{name: ROLE, value: side}]}
      containers:
        - {name: app, image: IMAGE, ports: [{containerPort: 8080}]}
`

func TestRuntime_LogsExecAndRun(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	c := newPodCluster(t)
	shows := func(want string, args ...string) {
		t.Helper()
		eventually(t, fmt.Sprintf("%s shows %q", args, want), func() bool { return strings.Contains(c.run(args...).all(), want) })
	}
	once := func(output string, lines ...string) {
		t.Helper()
		for _, line := range lines {
			if n := strings.Count(output, line+"\n"); n != 1 {
				t.Errorf("%q appears %d times in:\n%.2000s", line, n, output)
			}
		}
	}
	say := func(text string) { c.must("exec", "web", "--", "sh", "-c", "echo "+text+" >/proc/1/fd/1") }

	t.Log("A follower sees containers that start later.")
	c.must("apply", "-f", writeProgram(t, "web.yaml", strings.ReplaceAll(podSidecarManifest, "IMAGE", c.image)), "--no-wait")
	shows("[setup] preparing", "logs", "web")
	follower := c.start("logs", "web", "-f")
	follower.waitFor("[setup] preparing")
	c.kubectl("exec", c.pods("web")[0].Name, "-c", "setup", "--", "touch", "/tmp/go")
	c.waitServing("web", rev1("web"))
	say("first")
	follower.waitFor("first")

	t.Log("No line is lost or repeated when the runtime restarts, with its directory or without.")
	for _, restart := range []func(){func() { c.runtime.kill(); c.startRuntime() }, c.replaceRuntime} {
		restart()
		ping, word := rand.Text(), rand.Text()
		eventually(t, "the follower has resumed", func() bool {
			c.run("exec", "web", "--", "sh", "-c", "echo "+ping+" >/proc/1/fd/1")
			return strings.Contains(follower.out.String(), ping)
		})
		say(word)
		shows(word, "logs", "web")
		once(c.must("logs", "web", "--since", "1h").stdout, "[setup] preparing", "[side] helping", "first", word)
		follower.waitFor(word)
	}

	t.Log("A crash leaves its last lines.")
	c.run("exec", "web", "--", "wget", "-q", "http://127.0.0.1:8080/die")
	shows("testapp crashing on request", "logs", "web", "--previous")
	once(c.must("logs", "web", "--previous").stdout, "first")
	eventually(t, "the follower sees the next pod", func() bool { return strings.Count(follower.out.String(), "[setup] preparing") == 2 })
	once(follower.out.String(), "first", "testapp crashing on request")
	c.kubectl("exec", c.pods("web")[0].Name, "-c", "setup", "--", "touch", "/tmp/go")
	c.awaitLive("web", 1)

	t.Log("Tasks and release commands have all of their output, even from after SIGTERM.")
	job := func(name string, args ...string) string {
		c.run(slices.Concat([]string{"job", "deploy", name, "--image", c.image, "--runtime", runtimeName, "--max-retries", "0", "--wait"}, args)...)
		return c.must("logs", name, "--tail", "100000").stdout
	}
	// containerd 1.6.20 can itself drop the output that is still in its pipe when a container exits.
	if out := job("count", "--", "sh", "-c", "busybox seq 3000; printf end"); strings.Count(out, "\n") != 3001 || !strings.HasSuffix(out, "end\n") {
		t.Errorf("the task's log has %d lines, and ends with %q", strings.Count(out, "\n"), out[max(len(out)-200, 0):])
	}
	once(job("slow", "--task-timeout", "2s", "--", "sh", "-c", `trap "echo stopping; exit" TERM; echo working; sleep 700 & wait`), "working", "stopping")
	once(c.deployPods("api", "--release", "echo migrated $((6*7))").all(), "migrated 42")

	t.Log("A failed deploy quotes a pod that never became ready, and keeps its log.")
	once(c.run(c.podArgs("stuck", "--ready-timeout", "12s", "--", "sh", "-c", "echo no $((6*7)); sleep 700")...).all(), "| no 42")
	shows("no 42", "logs", "stuck", "--revision", rev1("stuck"))

	t.Log("Commands get their input, variables and terminal, and return their output and exit code.")
	bare := imagetest.Image(t, imagetest.Config{Entrypoint: []string{"/busybox"}, User: "101"}, imagetest.Program(t, "busybox", "/busybox"))
	c.must("job", "deploy", "bare", "--image", c.node.Registry.Push(t, "shop/bare:1", bare).Image, "--runtime", runtimeName)
	wrapped := imagetest.Image(t, imagetest.Config{Entrypoint: []string{"echo", "$(HOME)"}, User: "101"}, imagetest.Busybox(t))
	c.must("job", "deploy", "wrapped", "--image", c.node.Registry.Push(t, "shop/wrapped:1", wrapped).Image, "--runtime", runtimeName)
	const binary, script = "\x00\xff\r\nend", "cat; echo $A$ROLE >&2; exit 3"
	for _, tc := range []struct {
		args           []string
		stdin          string
		code           int
		stdout, stderr string // parts of them
	}{
		{[]string{"exec", "web", "--env", "A=1", "-c", "side", "--", "sh", "-c", script}, binary, 3, binary, "1side\n"},
		{[]string{"exec", "web", "--tty"}, "test -t 0 && echo $((6*7))$TERM; exit 4\n", 4, "42xterm\r\n", ""},
		{[]string{"exec", "web", "--", "nothing"}, "", 255, "", `cannot find the command "nothing"`},
		{[]string{"run", "api", "--env", "A=1", "--", "sh", "-c", script}, binary, 3, binary, "1\n"},
		{[]string{"run", "api", "--tty"}, "test -t 0 && echo $((6*7)); exit 4\n", 4, "42\r\n", ""},
		{[]string{"run", "api", "--", "nothing"}, "", 255, "", `cannot find the command "nothing"`},
		{[]string{"run", "wrapped", "--", "a", "$(PORT)"}, "", 0, "$(HOME) a $(PORT)\n", ""},
		{[]string{"run", "bare", "--tty", "--", "sh", "-c", "echo early; read x; exit $x"}, "5\n", 5, "early\r\n", "the image has no /bin/sh"},
		{[]string{"run", "bare", "--", "head", "-c", "9", "/dev/zero"}, "", 255, "", "add --tty"},
	} {
		var stdout, stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), fairlead, tc.args...)
		cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = c.env(), strings.NewReader(tc.stdin), &stdout, &stderr
		if err := cmd.Run(); cmd.ProcessState.ExitCode() != tc.code || !strings.Contains(stdout.String(), tc.stdout) || !strings.Contains(stderr.String(), tc.stderr) {
			t.Errorf("%q: %v, output %q and %q; want %d, %q and %q", tc.args, err, &stdout, &stderr, tc.code, tc.stdout, tc.stderr)
		}
	}

	t.Log("A slow reader gets all of the output.")
	slow := exec.CommandContext(t.Context(), "sh", "-c", fairlead+" run api -- busybox head -c 32000000 /dev/zero | (sleep 12; wc -c)")
	slow.Env = c.env()
	if out, err := slow.CombinedOutput(); err != nil || string(out) != "32000000\n" {
		t.Errorf("%v: %s", err, out)
	}

	t.Log("A one-off pod is removed however its command ends.")
	oneOffs := func() []string {
		return strings.Fields(c.kubectl("get", "pods", "-o", "jsonpath={.items[*].metadata.name}", "-l", "fairlead.dev/one-off"))
	}
	awaitRemoval := func() { eventually(t, "no one-off pod is left", func() bool { return len(oneOffs()) == 0 }) }
	for name, end := range map[string]func(*process){
		"interrupt":  func(p *process) { p.signal(os.Interrupt); p.waitFor("interrupted by the user") },
		"disconnect": (*process).kill,
		"restart":    func(*process) { c.replaceRuntime() },
		"eviction": func(p *process) {
			if err := c.evict(oneOffs()[0]); err != nil {
				t.Error(err)
			}
			p.waitFor("the command has no exit code")
		},
	} {
		awaitRemoval()
		p := c.start("run", "api", "--", "sh", "-c", `trap "echo interrupted by the user; exit 6" INT; echo running; sleep 700`)
		p.waitFor("running")
		if end(p); p.wait() == nil {
			t.Errorf("%s: run succeeded", name)
		}
	}
	awaitRemoval()
	c.kubectl("cordon", "node-1")
	waiting := c.start("run", "api", "--", "id")
	waiting.waitFor("the pod cannot start yet: Unschedulable")
	waiting.kill()
	awaitRemoval()

	t.Log("A command whose connection is lost does not succeed. The user is told if Kubernetes cannot provide a log.")
	for _, interrupt := range []func(){c.node.RestartDaemons, c.node.StopAPIServer} {
		eventually(t, "the kubelet runs commands", func() bool { return c.run("exec", "api", "--", "sh", "-c", "exit").code == 0 })
		p := c.start("exec", "api", "--", "sh", "-c", "echo running; sleep 700")
		p.waitFor("running")
		if interrupt(); p.wait() == nil {
			t.Error("exec succeeded")
		}
	}
	if out := c.must("logs", "web").stdout; !strings.Contains(out, "cannot get the log of pod") || !strings.Contains(out, "[side] helping") {
		t.Errorf("without the API server, the log is:\n%s", out)
	}
}
