//go:build cloud

package kube_test

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/driver/drivertest"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

func TestDriver_Conformance(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	node := kubetest.StartNode(t)
	rest, err := kubeconfig.LoadFile(node.Kubeconfig)
	if err != nil {
		t.Fatal(err)
	}
	h := &suiteHost{t: t, cfg: kube.Config{
		REST: rest, ClusterID: "test", Name: "prod", Allow: kube.Policy{Namespaces: []string{"default"}}, Log: slog.New(slog.DiscardHandler),
	}}
	h.restart()
	image := node.Registry.Push(t, "suite:1", imagetest.Image(t, imagetest.Config{}, imagetest.Busybox(t)))
	drivertest.Run(t, drivertest.Config{
		Driver: h, Template: workload.Template{Kind: workload.PoolWorkload, Container: image},
		Server: []string{"httpd", "-f", "-p", "$(PORT)"}, Remote: true,
	})
}

// suiteHost uses a Driver as a host does: it calls Wait at once, and adopts pods with a new Driver.
type suiteHost struct {
	*kube.Driver
	t    *testing.T
	cfg  kube.Config
	ctx  context.Context
	stop context.CancelFunc
}

func (h *suiteHost) restart() {
	if h.stop != nil {
		h.stop()
		h.Wait()
	}
	var err error
	h.ctx, h.stop = context.WithCancel(h.t.Context())
	if h.Driver, err = kube.New(h.ctx, h.cfg); err == nil {
		_, err = h.Load(h.ctx, nil)
	}
	if err != nil {
		h.t.Error(err)
	}
}

func (h *suiteHost) Start(ctx context.Context, spec driver.Spec) (driver.Instance, error) {
	spec.Revision = "suite"
	inst, err := h.Driver.Start(ctx, spec)
	if err != nil {
		return nil, err
	}
	p := h.supervise(inst)
	for status, changed := p.Status(); !status.IP.IsValid() && !status.Exited; status, changed = p.Status() {
		<-changed
	}
	return p, nil
}

func (h *suiteHost) Adopt(ref driver.Ref) (driver.Instance, error) {
	h.restart()
	inst, err := h.Driver.Adopt(ref)
	return h.supervise(inst), err
}

type suitePod struct {
	*kube.Pod
	detach func()
	done   chan struct{}
	exit   driver.Exit
	err    error
}

func (h *suiteHost) supervise(inst driver.Instance) *suitePod {
	ctx, cancel := context.WithCancel(h.ctx)
	p := &suitePod{Pod: inst.(*kube.Pod), detach: cancel, done: make(chan struct{})}
	go func() { _ = p.CopyLog(ctx, true) }()
	go func() {
		defer close(p.done)
		p.exit, p.err = p.Pod.Wait(ctx)
	}()
	return p
}

func (p *suitePod) Wait(ctx context.Context) (driver.Exit, error) {
	defer context.AfterFunc(ctx, p.detach)()
	if <-p.done; p.exit.Code == 128+int(syscall.SIGKILL) { // Kubernetes reports a signal as a shell does
		p.exit.Code, p.exit.Signal = 0, syscall.SIGKILL
	}
	return p.exit, p.err
}

// Exec captures the output of a command without streams, as the conformance suite expects. [Pod.Exec] does not,
// because a host runs such commands only as probes, and on Kubernetes the kubelet runs those.
func (p *suitePod) Exec(ctx context.Context, cmd driver.Command) (driver.ExecResult, error) {
	var out lockedBuffer
	if cmd.Streams == nil {
		cmd.Streams = &driver.Streams{Started: func() {}, Out: &out, Err: &out}
	}
	result, err := p.Pod.Exec(ctx, cmd)
	out.Lock()
	defer out.Unlock()
	result.Output = bytes.Clone(out.data)
	return result, err
}

type lockedBuffer struct {
	sync.Mutex
	data []byte
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.Lock()
	defer b.Unlock()
	b.data = append(b.data, p...)
	return len(p), nil
}
