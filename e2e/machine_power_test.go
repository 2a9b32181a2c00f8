//go:build slow && privileged

package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// TestMachine_PowerLoss cuts the power twice while clients deploy, set secrets and publish tasks.
func TestMachine_PowerLoss(t *testing.T) {
	deb := buildRelease(t, "0.1.0", "amd64")
	if !netns.Enter(t) {
		return
	}
	m := newMachine(t)
	registry, gone := imagetest.StartRegistry(t), imagetest.StartRegistry(t)
	stalling := startStallingProxy(t, registry.Address)

	// By the machine's clock, each outage outlasts the timeouts of the unfinished deploys.
	const outage = 10 * time.Minute
	m.boot(time.Now().Add(-2 * outage))
	m.install(deb)
	m.configure("up", `gateway: ":80"`, "local-network: [10.0.2.0/24]", `api: ":7700"`, "min-ready: 200ms", "rollback-window: 1s", "volume: {data: /srv/data}",
		"insecure-registry: ["+fromMachine(registry.Address+", ")+fromMachine(gone.Address+", ")+fromMachine(stalling.address)+"]")
	m.shell(`mkdir /srv/data; systemctl enable fairlead@up; sync
		echo data >/var/lib/unsynced; sync /var/lib
		systemctl start fairlead@up`)
	m.login("fairlead")
	m.must("set", "queue/mail")

	// An image pull syncs the whole file system, which would hide other files that lack a sync. So there is
	// none before the first cut, which thus also covers the files of the first start.
	m.step("write until the first cut")
	clients := []client{&secretClient{m: m}, &queueClient{m: m}}
	program, source := m.newDeployer("program", app.asProgram), m.newDeployer("source", app.asSource)
	starting := m.newDeployer("starting", app.asSource)
	bootID := m.shell("cat /proc/sys/kernel/random/boot_id")
	m.cutPowerDuring(append(clients, program, source), func() {
		starting.submit(t.Context(), "--env", "HANG_DURING_BOOT="+bootID)
		m.await("grep -sqz ^HANG_DURING_BOOT= /proc/[0-9]*/environ")
	})
	m.boot(time.Now().Add(-outage))
	if m.shell("cat /var/lib/unsynced") != "" {
		t.Error("the cut did not lose a file's unsynced data, so it cannot reveal a missing sync")
	}
	m.checkRecovery(append([]client{program, source, starting}, clients...))

	m.step("write until the second cut")
	image := m.newDeployer("image", func(a app) []string { return a.asImage(registry, fromMachine(registry.Address)) })
	pulling := m.newDeployer("pulling", func(a app) []string { return a.asImage(registry, fromMachine(stalling.address)) })
	cached := m.newDeployer("cached", func(a app) []string { return a.asImage(gone, fromMachine(gone.Address)) })
	m.cutPowerDuring(append(clients, source, image), func() {
		pulling.submit(t.Context())
		cached.submit(t.Context(), "--memory", "64Mi", "--volume", "data:/data")
		eventually(t, "a pull is under way and another has finished", func() bool { return stalling.stalled.Load() && cached.serves() })
		gone.Stop()
	})
	stalling.resume.Store(true)
	m.boot(time.Now())
	m.checkRecovery(append([]client{program, source, starting, image, pulling, cached}, clients...))
	m.step("done")
}

// A client makes one kind of change, and remembers which ones were acknowledged.
type client interface {
	// write makes one change, and reports whether it was acknowledged. It may not end the test.
	write(context.Context) bool
	// check compares the machine's state with the acknowledgements.
	check()
}

// cutPowerDuring lets the clients write continuously. When each has had an acknowledgement, it calls
// prepare and cuts the power.
func (m *machine) cutPowerDuring(clients []client, prepare func()) {
	ctx, cancel := context.WithCancel(m.t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	var acknowledged atomic.Int64
	for _, c := range clients {
		wg.Go(func() {
			once := sync.OnceFunc(func() { acknowledged.Add(1) })
			for ctx.Err() == nil {
				if c.write(ctx) {
					once()
				}
				time.Sleep(200 * time.Millisecond) // leave CPU time for the machine
			}
		})
	}
	eventually(m.t, "every client has had an acknowledgement", func() bool { return acknowledged.Load() == int64(len(clients)) })
	prepare()
	m.cutPower()
}

// checkRecovery runs the clients' checks. Put the deployers first: they only read, so the services must
// return unaided.
func (m *machine) checkRecovery(clients []client) {
	m.step("check the recovery")
	m.await("systemctl is-active fairlead@up")
	for _, c := range clients {
		c.check()
	}
	// Hosts and gateways replace damaged files, which would hide a missing sync.
	if damaged := m.shell(`journalctl -b -o cat -u fairlead@up | grep -iE 'corrupt|damaged|unreadable' || true
		find /var/lib/fairlead -name '*.bad'
		systemctl show -p NRestarts fairlead@up | grep -v =0 || true`); damaged != "" {
		m.t.Errorf("the server did not start cleanly:\n%s", damaged)
	}
	m.must("cluster", "audit", "verify")
}

// attempt runs a command, and reports whether it succeeded before ctx ended.
func (m *machine) attempt(ctx context.Context, stdin string, args ...string) bool {
	line := m.commandLine(append([]string{fairlead}, args...)...)
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env, cmd.Stdin = m.env(), strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	if err != nil && ctx.Err() == nil {
		m.t.Logf("not acknowledged: %s: %s", strings.Join(args[:2], " "), out)
	}
	return err == nil
}

func (m *machine) read(response proto.Message, args ...string) {
	m.t.Helper()
	if err := protojson.Unmarshal([]byte(m.must(append(args, "-o", "json")...).stdout), response); err != nil {
		m.t.Fatal(err)
	}
}

// deployer deploys one release of a service after another.
type deployer struct {
	m       *machine
	service string
	as      func(app) []string
	allowed []string // digests of the last acknowledged release and of later attempts
}

func (m *machine) newDeployer(service string, as func(app) []string) *deployer {
	return &deployer{m: m, service: service, as: as}
}

func (d *deployer) submit(ctx context.Context, flags ...string) bool {
	a := newApp(d.m.t)
	d.allowed = append(d.allowed, a.digest)
	ok := d.m.attempt(ctx, "", deployArgs(d.service, d.as(a), append(flags, "--no-wait")...)...)
	if ok {
		d.allowed = []string{a.digest}
	}
	return ok
}

func (d *deployer) serves() bool {
	_, digest := d.m.serves(d.service)
	return slices.Contains(d.allowed, digest)
}

func (d *deployer) write(ctx context.Context) bool {
	ok := d.submit(ctx)
	for ok && ctx.Err() == nil && !d.serves() {
		time.Sleep(500 * time.Millisecond)
	}
	return ok
}

func (d *deployer) check() {
	var last status
	defer func() { d.m.t.Logf("%s: generation %d, %+v", d.service, last.Generation, last.Deployment) }()
	eventually(d.m.t, d.service+" serves its last acknowledged release, or a later one", d.serves)
	eventually(d.m.t, "the deploy of "+d.service+" has finished", func() bool {
		last = d.m.status(d.service)
		return last.ObservedGeneration == last.Generation && last.serving() != "" && last.Deployment.Error == "" && d.serves()
	})
}

// record is a secret or a task that a client has tried to store.
type record struct {
	value        string
	acknowledged bool
}

// secretClient creates the secrets s0, s1 and so on.
type secretClient struct {
	m       *machine
	secrets []record
}

func (c *secretClient) write(ctx context.Context) bool {
	r := record{value: rand.Text()}
	r.acknowledged = c.m.attempt(ctx, r.value, "secret", "set", fmt.Sprint("s", len(c.secrets)))
	c.secrets = append(c.secrets, r)
	time.Sleep(time.Duration(len(c.secrets)) * 10 * time.Millisecond) // a slow machine must not get too many
	return r.acknowledged
}

// check gives every secret to a service, because nothing else can read their values.
func (c *secretClient) check() {
	var list fairleadv1.ListSecretsResponse
	c.m.read(&list, "get", "secrets")
	var flags, want []string
	for i, r := range c.secrets {
		name := fmt.Sprint("s", i)
		if slices.ContainsFunc(list.GetSecrets(), func(s *fairleadv1.Secret) bool { return s.GetName() == name }) {
			flags, want = append(flags, "--secret", name+"="+name), append(want, name+"="+r.value)
		} else if r.acknowledged {
			c.m.t.Errorf("the acknowledged secret %s is lost", name)
		}
	}
	c.m.deploy("reader", newApp(c.m.t).asProgram(), flags...)
	env := strings.Fields(c.m.inside("reader", "env"))
	for _, variable := range want {
		if !slices.Contains(env, variable) {
			c.m.t.Errorf("a secret has the wrong value; want %s", variable)
		}
	}
	c.m.t.Logf("%d of %d secrets are stored", len(want), len(c.secrets))
}

// queueClient publishes tasks, each with its payload as its idempotency key.
type queueClient struct {
	m     *machine
	tasks []record
}

func (c *queueClient) publish(ctx context.Context, value string) bool {
	return c.m.attempt(ctx, "", "queue", "publish", "mail", "--payload", strconv.Quote(value), "--idempotency-key", value)
}

func (c *queueClient) write(ctx context.Context) bool {
	r := record{value: rand.Text()}
	r.acknowledged = c.publish(ctx, r.value)
	c.tasks = append(c.tasks, r)
	return r.acknowledged
}

// check first repeats the publishes that were not acknowledged, as a real client would. It also repeats the
// first one, whose key must have survived.
func (c *queueClient) check() {
	for i, r := range c.tasks {
		if i == 0 || !r.acknowledged {
			eventually(c.m.t, "a publish is acknowledged", func() bool { return c.publish(c.m.t.Context(), r.value) })
			c.tasks[i].acknowledged = true
		}
	}
	copies := map[string]int{}
	for from, more := int64(0), true; more; more = from != 0 {
		var page fairleadv1.ListQueueTasksResponse
		c.m.read(&page, "queue", "tasks", "mail", "--from", fmt.Sprint(from))
		for _, task := range page.GetTasks() {
			copies[task.GetPayload()]++
		}
		from = page.GetNextId()
	}
	for i, r := range c.tasks {
		if n := copies[strconv.Quote(r.value)]; n != 1 {
			c.m.t.Errorf("the queue has %d copies of acknowledged task %d", n, i)
		}
	}
	c.m.t.Logf("%d of %d tasks are stored", len(copies), len(c.tasks))
}

// stallingProxy forwards requests to a registry, but stops halfway through the layers that hold an app.
type stallingProxy struct {
	address         string
	stalled, resume atomic.Bool
}

func startStallingProxy(t *testing.T, registry string) *stallingProxy {
	p := &stallingProxy{}
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: registry})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.resume.Load() || !strings.Contains(r.URL.Path, "/blobs/") {
			forward.ServeHTTP(w, r)
			return
		}
		blob := httptest.NewRecorder()
		forward.ServeHTTP(blob, r)
		body := blob.Body.String()
		if !strings.Contains(body, appScript) {
			fmt.Fprint(w, body)
			return
		}
		fmt.Fprint(w, body[:len(body)/2])
		w.(http.Flusher).Flush()
		p.stalled.Store(true)
		<-r.Context().Done()
	}))
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})
	p.address = server.Listener.Addr().String()
	return p
}
