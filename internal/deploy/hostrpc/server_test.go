package hostrpc_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// dial opens an Attach stream as a host and returns the first response.
func (p *fixture) dial(t *testing.T, identity, name string) (pb.HostControlService_AttachClient, *pb.AttachResponse, error) {
	t.Helper()
	conn, err := grpc.NewClient(p.addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(fakeIdentity(identity)))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	t.Cleanup(func() { cancel(); conn.Close() })
	st, err := pb.NewHostControlServiceClient(conn).Attach(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if err := st.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: &pb.HostHello{Name: name}}}); err != nil {
		t.Fatal(err)
	}
	m, err := st.Recv()
	return st, m, err
}

func TestAttach_DeniesOtherHostName(t *testing.T) {
	p := newFixture(t, nil)
	if _, _, err := p.dial(t, "alpha", "beta"); status.Code(err) != codes.PermissionDenied {
		t.Errorf("Attach = %v, want PermissionDenied", err)
	}
	if len(p.States()) != 0 {
		t.Errorf("States = %+v", p.States())
	}
}

func TestAttach_RejectionIncludesReason(t *testing.T) {
	p := newFixture(t, nil)
	p.admit = func(fleet.Host, view.Epoch) (view.Epoch, error) {
		return view.Epoch{}, errors.New("leadership lost")
	}
	_, m, err := p.dial(t, "alpha", "alpha")
	if err != nil || m.GetRejection().GetReason() != "leadership lost" {
		t.Errorf("got %v, %v", m, err)
	}
}

func TestCommand_TimeoutHasUnknownOutcome(t *testing.T) {
	p := newFixture(t, nil)
	if _, m, err := p.dial(t, "alpha", "alpha"); err != nil || m.GetWelcome() == nil {
		t.Fatalf("got %v, %v", m, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err := p.Stop(ctx, epoch, "alpha", workload.Stop{Slot: "x-00001.0"})
	if !errors.Is(err, hostrpc.ErrNoResponse) || !errors.Is(err, errcode.Unknown) || !strings.Contains(err.Error(), `cannot confirm that host "alpha" executed`) {
		t.Errorf("got %v", err)
	}
	if err := p.Stop(t.Context(), epoch, "beta", workload.Stop{}); !errors.Is(err, hostrpc.ErrNotConnected) || !errors.Is(err, errcode.Unavailable) {
		t.Errorf("Stop on an unknown host = %v, want ErrNotConnected", err)
	}
}

func TestAttach_IdleHostStaysConnected(t *testing.T) {
	p := newFixture(t, nil)
	p.dial(t, "alpha", "alpha")
	st := p.await(t, "one second without a heartbeat", func(st fleet.HostState) bool { return st.SinceLastSeen > time.Second })
	if !st.Connected || st.Reported {
		t.Errorf("have %+v", st)
	}
}

func TestAttach_NewStreamReplacesOld(t *testing.T) {
	p := newFixture(t, nil)
	first, _, _ := p.dial(t, "alpha", "alpha")
	p.dial(t, "alpha", "alpha")
	for {
		m, err := first.Recv()
		if err != nil || m.GetRejection() != nil {
			break
		}
	}
	if st := p.States(); len(st) != 1 || !st[0].Connected {
		t.Errorf("have %+v", st)
	}
}

func TestStepDown_DisconnectsHosts(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	p.StepDown("leadership lost")
	if len(p.States()) != 0 {
		t.Errorf("States = %+v", p.States())
	}
	p.BecomeLeader()
	p.await(t, "reconnection", func(st fleet.HostState) bool { return st.Connected && st.Reported })
}

func TestAttach_HostSaysWhichInstancesEarlierLeadersKnew(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	known := p.run(t, hosttest.TemplateOf(hosttest.Serves))
	if got := p.States()[0].LastAnnounced; got != "" {
		t.Errorf("on the first stream, LastAnnounced = %q, want none", got)
	}
	p.StepDown("leadership lost")
	p.BecomeLeader()
	st := p.await(t, "reconnection", func(st fleet.HostState) bool { return st.Connected && st.Reported })
	if st.LastAnnounced != known.ID {
		t.Errorf("LastAnnounced = %q, want %q", st.LastAnnounced, known.ID)
	}
}

func TestStepDown_RejectsHostBeingAdmitted(t *testing.T) {
	p := newFixture(t, nil)
	p.admit = func(fleet.Host, view.Epoch) (view.Epoch, error) {
		p.StepDown("leadership lost")
		p.BecomeLeader()
		return epoch, nil
	}
	st, m, err := p.dial(t, "alpha", "alpha")
	if err != nil || m.GetWelcome() == nil {
		t.Fatalf("got %v, %v", m, err)
	}
	if m, err = st.Recv(); err != nil || m.GetRejection() == nil {
		t.Errorf("got %v, %v", m, err)
	}
	if known := p.States(); len(known) != 0 {
		t.Errorf("States = %+v", known)
	}
}

func TestStepDown_StopsLogStreams(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	ended := make(chan error, 1)
	go func() {
		ended <- p.Logs(t.Context(), workload.LogQuery{Service: "hello", Follow: true}, func(workload.LogBatch) error { return nil })
	}()
	for { // repeat, because the log request may not be registered yet
		p.StepDown("leadership lost")
		select {
		case err := <-ended:
			if !errors.Is(err, errcode.Unavailable) || !strings.Contains(err.Error(), "leadership lost") {
				t.Errorf("got %v", err)
			}
			return
		case <-time.After(10 * time.Millisecond):
		}
	}
}

func (p *fixture) run(t *testing.T, tmpl workload.Template) fleet.Instance {
	t.Helper()
	a := workload.Assignment{Slot: "hello-00001.0", Service: "hello", Revision: "hello-00001", Group: "hello-00001", Template: tmpl}
	if err := p.Assign(t.Context(), epoch, "alpha", a); err != nil {
		t.Fatal(err)
	}
	st := p.await(t, "live instance", func(st fleet.HostState) bool {
		return len(st.Instances) == 1 && st.Instances[0].State == fleet.InstanceLive
	})
	return *st.Instances[0]
}

func TestLogs_FollowAcrossHostRestart(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	in := p.run(t, hosttest.TemplateOf(hosttest.Prints))
	get := func(path string) {
		t.Helper()
		resp, err := http.Get("http://" + in.Address + path)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
	}
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	get("/before")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	lines := make(chan workload.LogLine, 100)
	ended := make(chan error, 1)
	go func() {
		ended <- p.Logs(ctx, workload.LogQuery{Service: "hello", Follow: true}, func(l workload.LogBatch) error {
			for _, one := range l.Lines {
				lines <- one
			}
			return nil
		})
	}()
	expect := func(want string) {
		t.Helper()
		select {
		case l := <-lines:
			if l.Text != want || l.Instance != in.ID || l.Revision != "hello-00001" {
				t.Fatalf("got %+v, want %q", l, want)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("no line %q", want)
		}
	}
	expect("request /before")
	get("/during")
	expect("request /during")
	p.crash(t, "alpha")
	p.start(t, "alpha")
	// The restarted host streams only new output, so repeat until it has the log request.
	stop := make(chan struct{})
	go func() {
		defer close(stop)
		for ctx.Err() == nil {
			if resp, err := http.Get("http://" + in.Address + "/after"); err == nil {
				resp.Body.Close()
			}
			select {
			case <-ctx.Done():
			case <-time.After(100 * time.Millisecond):
			}
		}
	}()
	expect("request /after")
	cancel()
	<-stop
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("Logs = %v, want context.Canceled", err)
	}
}

func TestLogs_TailReturnsLastLines(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	in := p.run(t, hosttest.TemplateOf(hosttest.Prints))
	for i := range 5 {
		resp, err := http.Get(fmt.Sprintf("http://%s/%d", in.Address, i))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
	}
	http.DefaultClient.CloseIdleConnections()
	var got []string
	// The shim writes the log asynchronously.
	for deadline := time.Now().Add(30 * time.Second); strings.Join(got, ",") != "request /3,request /4"; {
		got = nil
		err := p.Logs(t.Context(), workload.LogQuery{Service: "hello", Tail: 2}, func(b workload.LogBatch) error {
			for _, l := range b.Lines {
				got = append(got, l.Text)
			}
			return nil
		})
		if err != nil || time.Now().After(deadline) {
			t.Fatalf("got %q, %v", got, err)
		}
	}
}

func TestStop_ReportsForcedKill(t *testing.T) {
	killed := make(chan fleet.Instance, 1)
	p := newFixture(t, nil, func(c *hostrpc.Config) { c.OnForcedKill = func(i fleet.Instance) { killed <- i } })
	p.start(t, "alpha")
	tmpl := hosttest.TemplateOf(hosttest.IgnoresSIGTERM)
	tmpl.GracePeriod = time.Millisecond
	in := p.run(t, tmpl)
	if err := p.Stop(t.Context(), epoch, "alpha", workload.Stop{Slot: in.Slot}); err != nil {
		t.Fatal(err)
	}
	p.await(t, "no instance", func(st fleet.HostState) bool { return len(st.Instances) == 0 })
	if len(killed) != 1 || (<-killed).ID != in.ID {
		t.Error("the forced kill was not reported")
	}
}

func TestPrepare_FetchesArtifactFromLeader(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	program, err := os.ReadFile(self)
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(program)
	digest := "sha256:" + hex.EncodeToString(sum[:])
	p := newFixture(t, map[string][]byte{digest: bytes.Clone(program)})
	p.start(t, "alpha")
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.Command[0], tmpl.Artifact = "./bin/hello", digest
	if err := p.Prepare(t.Context(), epoch, "alpha", "hello-00001", tmpl); err != nil {
		t.Fatal(err)
	}
	in := p.run(t, tmpl)
	exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", in.Pid))
	if err != nil || !strings.Contains(exe, "artifacts") {
		t.Errorf("executable = %s, %v; want the artifact", exe, err)
	}
	tmpl.Artifact = "sha256:" + strings.Repeat("0", 64)
	if err := p.Prepare(t.Context(), epoch, "alpha", "hello-00002", tmpl); err == nil || errors.Is(err, hostrpc.ErrNoResponse) || errors.Is(err, hostrpc.ErrNotConnected) {
		t.Errorf("a missing artifact: %v", err)
	}
}

func TestAttach_CopyOfARunningHostStartsNothing(t *testing.T) {
	p := newFixture(t, nil)
	p.start(t, "alpha")
	cfg := hostConfig("alpha", t.TempDir(), p.addr)
	cfg.Advertise, cfg.Timing.FirstContactTimeout = netip.MustParseAddr("127.0.0.2"), time.Hour
	clone, err := host.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	result := make(chan error)
	go func() { result <- clone.Run(ctx) }()
	st := p.await(t, "the copy is refused", func(st fleet.HostState) bool { return st.DuplicateIP == "127.0.0.2" && clone.Health() != nil })
	if !st.Connected || st.IP == st.DuplicateIP || st.FullReports != 1 {
		t.Errorf("the original was displaced: %+v", st)
	}
	if stop(); !errcode.HasReason(<-result, fleet.ReasonDuplicateHost) {
		t.Error("Run does not report the refusal")
	}
}

func TestAttach_OriginalDisplacesACopyThatReachedTheLeaderFirst(t *testing.T) {
	p := newFixture(t, nil, func(c *hostrpc.Config) { c.ReconnectTime = time.Hour })
	var hosts [2]*host.Host // in the order of their creation
	for i := range hosts {
		cfg := hostConfig("alpha", t.TempDir(), p.addr)
		cfg.Advertise = netip.AddrFrom4([4]byte{127, 0, 0, byte(1 + i)})
		var err error
		if hosts[i], err = host.New(cfg); err != nil {
			t.Fatal(err)
		}
		hosts[i].KeepInstances()
		time.Sleep(2 * time.Millisecond) // the resolution of IDs
	}
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = hosts[1].Run(t.Context()) })
	p.await(t, "the copy is connected", func(st fleet.HostState) bool { return st.Reported })
	running.Go(func() { _ = hosts[0].Run(t.Context()) })
	p.await(t, "the copy stands aside", func(st fleet.HostState) bool { return st.Connected && st.IP == "127.0.0.1" && hosts[1].Health() != nil })
}

func TestAttach_HostThatMovedReplacesItsSilentConnection(t *testing.T) {
	p := newFixture(t, nil)
	p.dial(t, "alpha", "alpha")
	p.start(t, "alpha")
}
