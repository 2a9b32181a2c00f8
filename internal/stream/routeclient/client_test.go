package routeclient_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"

	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/internal/stream/routeclient"
	"github.com/fairlead-platform/fairlead/view"
)

// deadAddress refuses connections.
const deadAddress = "127.0.0.1:1"

func TestClient_ServesFromDiskBeforeConnecting(t *testing.T) {
	path := file(t)
	one := seed(t, path)
	c := open(t, config(path, deadAddress))
	if revision(c.Table(), "a") != "a-1" {
		t.Fatalf("serves %+v", c.Table().Routes())
	}
	s := c.State()
	if s.Version != one.Version || s.PersistedVersion != one.Version || s.Source != cachefile.SourceDisk || s.Connected || s.Age <= 0 || s.Epoch != leader {
		t.Errorf("status: %+v", s)
	}
}

func TestClient_StartsWithoutFileOrServer(t *testing.T) {
	c := open(t, config(file(t), deadAddress))
	stop := run(t, c)
	if c.Table() != nil || c.State().Source != cachefile.SourceNone {
		t.Errorf("status = %+v, want no table", c.State())
	}
	stop()
}

func TestClient_AppliesPersistedTableBeforeDialing(t *testing.T) {
	path := file(t)
	seed(t, path)
	var applied []string
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) {
		return leader, nil
	})
	c.Offer(table(leader, 2, "a-2"))
	cfg := config(path, c.address)
	onApply := func(t *routing.Table) { applied = append(applied, revision(t, "a")) }
	h := open(t, cfg, onApply)
	stop := run(t, h)
	awaitStatus(t, h, "the newer table is persisted", persisted(table(leader, 2).Version))
	stop()
	if strings.Join(applied, " ") != "a-1 a-2" {
		t.Errorf("applied %v", applied)
	}
	if g := c.last.Load().(routing.GatewayState); g.Serving.Counter != 1 || g.Persisted.Counter != 1 || g.Epoch != leader {
		t.Errorf("hello reported %+v, want the persisted table", g)
	}
}

func TestClient_AcknowledgesFirstTableAfterApplying(t *testing.T) {
	c := serve(t, "", admitAll)
	entered, release := make(chan struct{}), make(chan struct{})
	cfg := config(file(t), c.address)
	onApply := func(*routing.Table) {
		close(entered)
		<-release
	}
	h := open(t, cfg, onApply)
	run(t, h)
	one := table(leader, 1, "a-1")
	c.Offer(one)
	<-entered
	if g := c.States()[0]; !g.Serving.IsZero() || !g.Persisted.IsZero() {
		t.Errorf("acknowledged before the table was applied: %+v", g)
	}
	close(release)
	awaitState(t, c, func(g routing.GatewayState) bool { return g.Serving == one.Version && g.Persisted == one.Version })
}

func TestClient_CallsListenersBeforeAcknowledging(t *testing.T) {
	path := file(t)
	seed(t, path)
	c := serve(t, "", admitAll)
	h := open(t, config(path, c.address))
	notified := make(chan string)
	cancel := h.OnChange(func(now *routing.Table) {
		select {
		case notified <- revision(now, "a"):
		case <-t.Context().Done(): // the test has failed
		}
	})
	run(t, h)
	if got := <-notified; got != "a-1" {
		t.Errorf("first revision = %q, want a-1", got)
	}
	two, three := table(leader, 2, "a-2", "b-1"), table(leader, 3, "a-3", "b-1")
	c.Offer(two)
	awaitStatus(t, h, "the table is received", func(s routeclient.State) bool { return s.Version == two.Version })
	if g := c.States()[0]; g.Serving == two.Version {
		t.Errorf("acknowledged before the listener returned: %+v", g)
	}
	if got := <-notified; got != "a-2" {
		t.Errorf("second revision = %q, want a-2", got)
	}
	awaitState(t, c, func(g routing.GatewayState) bool { return g.Serving == two.Version })
	cancel()
	c.Offer(three)
	awaitState(t, c, func(g routing.GatewayState) bool { return g.Serving == three.Version })
}

func awaitState(t *testing.T, c *testServer, ok func(routing.GatewayState) bool) {
	t.Helper()
	deadline := time.After(waitTimeout)
	for {
		changed := c.Changed()
		states := c.States()
		if len(states) == 1 && ok(states[0]) {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			t.Fatalf("timed out with gateway states %+v", states)
		}
	}
}

func TestClient_KeepsTableAndReconnects(t *testing.T) {
	c := serve(t, "", admitAll)
	one := table(leader, 1, "a-1")
	c.Offer(one)
	h := open(t, config(file(t), c.address))
	run(t, h)
	awaitStatus(t, h, "the table is persisted", persisted(one.Version))
	c.stop()
	s := awaitStatus(t, h, "the client is disconnected", func(s routeclient.State) bool { return !s.Connected })
	if s.Version != one.Version || revision(h.Table(), "a") != "a-1" || s.Source != cachefile.SourceStream {
		t.Errorf("status after disconnecting: %+v", s)
	}
	serve(t, c.address, admitAll)
	awaitStatus(t, h, "the client reconnects", func(s routeclient.State) bool { return s.Connected })
}

func TestClient_FailsOverFromUnresponsiveServer(t *testing.T) {
	mute, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, but nothing responds
	if err != nil {
		t.Fatal(err)
	}
	defer mute.Close()
	c := serve(t, "", admitAll)
	h := open(t, config(file(t), mute.Addr().String(), c.address))
	run(t, h)
	awaitStatus(t, h, "the client uses the second server", func(s routeclient.State) bool { return s.Server == c.address })
}

func TestClient_WaitsForSlowAdmission(t *testing.T) {
	store := time.NewTimer(4 * time.Second) // simulates a slow store
	defer store.Stop()
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) {
		<-store.C
		return leader, nil
	})
	h := open(t, config(file(t), c.address))
	run(t, h)
	awaitStatus(t, h, "the client is admitted", func(s routeclient.State) bool { return s.Connected })
	if n := c.hellos.Load(); n != 1 {
		t.Errorf("%d hello messages, want 1", n)
	}
}

func TestClient_FollowsRedirectToLeader(t *testing.T) {
	leader := serve(t, "", admitAll)
	other := serve(t, "", func(routing.GatewayState) (view.Epoch, error) { return view.Epoch{}, standby(leader.address) })
	c := open(t, config(file(t), other.address))
	run(t, c)
	awaitStatus(t, c, "the client is connected to the leader", func(s routeclient.State) bool { return s.Server == leader.address })
}

type standby string

func (standby) Error() string    { return "not the leader" }
func (s standby) Leader() string { return string(s) }

func TestClient_RejectsUnauthenticatedIncarnation(t *testing.T) {
	path := file(t)
	seed(t, path)
	foreign := view.Epoch{Incarnation: "j", Number: 1, Nonce: "n"}
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) { return foreign, nil })
	c.Offer(table(foreign, 1, "a-9"))
	cfg := config(path, c.address)
	cfg.Authenticated = nil // the default requires transport integrity
	h := open(t, cfg)
	run(t, h)
	s := awaitStatus(t, h, "there is a warning", func(s routeclient.State) bool { return len(s.Warnings) > 0 })
	if revision(h.Table(), "a") != "a-1" || !strings.Contains(s.Warnings[0], "authenticated") {
		t.Errorf("status: %+v", s)
	}
}

func TestClient_AcceptsNewIncarnationWithWarning(t *testing.T) {
	path := file(t)
	seed(t, path)
	foreign := view.Epoch{Incarnation: "j", Number: 1, Nonce: "n"}
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) { return foreign, nil })
	two := table(foreign, 1, "a-2")
	c.Offer(two)
	h := open(t, config(path, c.address))
	run(t, h)
	s := awaitStatus(t, h, "the table is persisted", persisted(two.Version))
	if len(s.Warnings) != 2 || !strings.Contains(s.Warnings[0], "database was replaced") || !strings.Contains(s.Warnings[1], "missing from the route table but were not deleted") {
		t.Errorf("warnings: %q", s.Warnings)
	}
	if revision(h.Table(), "a") != "a-2" || revision(h.Table(), "b") != "b-1" || strings.Join(s.Orphaned, " ") != "b" {
		t.Errorf("serves %+v, orphans %v", h.Table().Routes(), s.Orphaned)
	}
	awaitState(t, c, func(g routing.GatewayState) bool {
		return strings.HasPrefix(g.Rejected["b"], routing.ReasonOrphaned)
	})

	// Only the store that issued an orphaned route can confirm its deletion.
	h.ConfirmDeleted("a", foreign.Incarnation)
	if h.ConfirmDeleted("b", foreign.Incarnation); h.Table().Len() != 2 {
		t.Errorf("serves %+v", h.Table().Routes())
	}
	if h.ConfirmDeleted("b", leader.Incarnation); h.Table().Len() != 1 {
		t.Errorf("serves %+v", h.Table().Routes())
	}
	awaitState(t, c, func(g routing.GatewayState) bool { return len(g.Rejected) == 0 })
}

func TestClient_ResendsNacksAfterServerRestart(t *testing.T) {
	c := serve(t, "", admitAll)
	cfg := config(file(t), c.address)
	cfg.Validate = func(r routing.Route) error {
		if r.Service == "a" {
			return errors.New("invalid route")
		}
		return nil
	}
	one := table(leader, 1, "a-1", "b-1")
	c.Offer(one)
	h := open(t, cfg)
	run(t, h)
	awaitStatus(t, h, "the table is persisted", persisted(one.Version))
	c.stop()
	c = serve(t, c.address, admitAll)
	awaitState(t, c, func(g routing.GatewayState) bool {
		return g.Rejected["a"] == "invalid route" && g.Serving == one.Version
	})
}

func TestClient_RequestsFullTableOnDeltaMismatch(t *testing.T) {
	path := file(t)
	// The persisted version 1 differs from the base that the next server assumes.
	seed(t, path)
	c := serve(t, "", admitAll)
	two := routing.NewTable(table(leader, 2).Version, leader, []routing.Route{
		{Service: "a", Sequence: 1, Hosts: []string{"else.localhost"}}, table(leader, 2, "c-2").Routes()[0],
	})
	c.Offer(two)
	h := open(t, config(path, c.address))
	run(t, h)
	awaitStatus(t, h, "the table is persisted", persisted(two.Version))
	if n := c.hellos.Load(); n != 2 {
		t.Errorf("%d hello messages, want 2", n)
	}
	if r, _ := h.Table().Route("a"); len(r.Hosts) != 1 || r.Hosts[0] != "else.localhost" {
		t.Errorf("serves %+v", h.Table().Routes())
	}
}

func TestClient_RejectsOlderEpochAfterRestart(t *testing.T) {
	path := file(t)
	higher := view.Epoch{Incarnation: "i", Number: 9, Nonce: "n9"}
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) { return higher, nil })
	h := open(t, config(path, c.address))
	stop := run(t, h)
	awaitStatus(t, h, "the client has the epoch", func(s routeclient.State) bool { return s.Connected })
	stop()
	c.stop()

	old := serve(t, "", admitAll)
	old.Offer(table(leader, 99, "a-99"))
	h = open(t, config(path, old.address))
	run(t, h)
	s := awaitStatus(t, h, "there is a warning", func(s routeclient.State) bool { return len(s.Warnings) > 0 })
	if h.Table() != nil || s.Epoch != higher {
		t.Errorf("the older epoch was accepted: %+v", s)
	}
	if g := old.last.Load().(routing.GatewayState); g.Epoch != higher {
		t.Errorf("hello epoch = %s, want the higher epoch", g.Epoch)
	}
}

func TestClient_ReportsEpochOfServersIncarnation(t *testing.T) {
	path := file(t)
	seed(t, path) // incarnation i, epoch 1
	foreign := view.Epoch{Incarnation: "j", Number: 5, Nonce: "n"}
	c := serve(t, "", func(routing.GatewayState) (view.Epoch, error) { return foreign, nil })
	h := open(t, config(path, c.address))
	stop := run(t, h)
	awaitStatus(t, h, "the client is connected", func(s routeclient.State) bool { return s.Connected })
	stop()
	c.stop()
	rival := view.Epoch{Incarnation: "i", Number: 1, Nonce: "another"}
	shown := make(chan view.Epoch, 100)
	c = serve(t, "", func(g routing.GatewayState) (view.Epoch, error) {
		select {
		case shown <- g.Epoch:
		default:
		}
		return rival, nil
	})
	h = open(t, config(path, c.address))
	run(t, h)
	for _, want := range []view.Epoch{foreign, leader} {
		select {
		case got := <-shown:
			if got != want {
				t.Errorf("hello epoch = %s, want %s", got, want)
			}
		case <-time.After(waitTimeout):
			t.Fatal("no hello")
		}
	}
}

func TestClient_BlockedListenerDoesNotBlockReaders(t *testing.T) {
	c := serve(t, "", admitAll)
	entered, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	cfg := config(file(t), c.address)
	onApply := func(*routing.Table) {
		once.Do(func() { close(entered) })
		<-release
	}
	h := open(t, cfg, onApply)
	run(t, h)
	c.Offer(table(leader, 1, "a-1"))
	<-entered
	if revision(h.Table(), "a") != "a-1" || h.State().Version.Counter != 1 {
		t.Error("the table is not readable while the listener blocks")
	}
	close(release)
}

func TestClient_CoalescesWritesAndAcksOnlyPersisted(t *testing.T) {
	c := serve(t, "", admitAll)
	path := file(t)
	h := open(t, config(path, c.address))
	run(t, h)
	awaitStatus(t, h, "the client is connected", func(s routeclient.State) bool { return s.Connected })
	for i := range uint64(300) {
		c.Offer(table(leader, i+1, "a-1"))
		if g := c.States()[0]; !g.Persisted.IsZero() && i%10 == 0 {
			onDisk := open(t, config(path, deadAddress)).State().Version
			if onDisk.Compare(g.Persisted) == view.Older {
				t.Fatalf("acknowledged %s as persisted, but the file has %s", g.Persisted, onDisk)
			}
		}
	}
	awaitStatus(t, h, "the last table is persisted", persisted(table(leader, 300).Version))
	if writes := h.Writes(); writes >= 300 {
		t.Errorf("%d writes", writes)
	}
}

func TestClient_RunsOnlyOnce(t *testing.T) {
	c := open(t, config(file(t), deadAddress))
	stop := run(t, c)
	stop()
	if err := c.Run(t.Context()); err == nil {
		t.Error("the second Run succeeded")
	}
}

func TestOpen_RejectsIncompleteConfig(t *testing.T) {
	for name, edit := range map[string]func(*routeclient.Config){
		"name":    func(c *routeclient.Config) { c.Name = "" },
		"path":    func(c *routeclient.Config) { c.Path = "" },
		"servers": func(c *routeclient.Config) { c.Servers = nil },
	} {
		cfg := config(file(t), deadAddress)
		edit(&cfg)
		if _, err := routeclient.Open(cfg); err == nil {
			t.Errorf("opened without %s", name)
		}
	}
}

func TestDeregister_FailsWhenDisconnected(t *testing.T) {
	c := open(t, config(file(t), deadAddress))
	run(t, c)
	ctx, cancel := contextFor(50 * time.Millisecond)
	defer cancel()
	if err := c.Deregister(ctx); err == nil || !strings.Contains(err.Error(), "not connected to the control plane") {
		t.Errorf("got %v", err)
	}
}

func TestIsSecure_RequiresTransportIntegrity(t *testing.T) {
	tls := credentials.TLSInfo{CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity}}
	plain := insecure.NewCredentials()
	conn, other := net.Pipe()
	defer conn.Close()
	defer other.Close()
	_, info, err := plain.ClientHandshake(t.Context(), "", conn)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		info credentials.AuthInfo
		want bool
	}{"tls": {tls, true}, "plain": {info, false}, "none": {nil, false}} {
		if got := reconnect.IsSecure(&peer.Peer{AuthInfo: c.info}); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestTableFile_IsPrivateToOwner(t *testing.T) {
	path := file(t)
	seed(t, path)
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if info.Mode().Perm() != 0o600 {
		t.Errorf("the file's mode is %v", info.Mode())
	}
}

func TestStatus_AgeIsTimeSinceLastContact(t *testing.T) {
	path := file(t)
	seed(t, path)
	long := time.Now().Add(-3 * time.Hour)
	if err := os.Chtimes(path, long, long); err != nil {
		t.Fatal(err)
	}
	c := serve(t, "", admitAll)
	h := open(t, config(path, c.address))
	if age := h.State().Age; age < 3*time.Hour || age > 4*time.Hour {
		t.Errorf("from disk: %s", age)
	}
	run(t, h)
	s := awaitStatus(t, h, "the client is connected", func(s routeclient.State) bool { return s.Connected })
	if s.Age > time.Minute {
		t.Errorf("from the stream: %s", s.Age)
	}
}

// A full table is one message, which can exceed gRPC's default limit of 4 MiB.
func TestClient_ReceivesAndRestoresLargeTable(t *testing.T) {
	changes := routing.Changes{Sequence: 1}
	for i := range 5000 {
		r := routing.Route{Service: fmt.Sprint("s", i), Sequence: 1}
		for k := range 4 {
			r.Hosts = append(r.Hosts, fmt.Sprint(i, ".", k, strings.Repeat(".example", 30)))
		}
		changes.Routes = append(changes.Routes, r)
	}
	large := new(routing.Table).With(leader, changes)
	c, path := serve(t, "", admitAll), file(t)
	c.Offer(large)
	h := open(t, config(path, c.address))
	stop := run(t, h)
	awaitStatus(t, h, "the table is persisted", persisted(large.Version))
	stop()
	if got := open(t, config(path, deadAddress)).Table(); got.Len() != 5000 || got.Digest != large.Digest {
		t.Errorf("restored %d routes, which differ from those sent", got.Len())
	}
}
