// Package daemon wires components into server processes: one per role, or all roles together for
// `fairlead up`. Roles that share a process use the same sockets, mutual TLS and join tokens as
// separate ones.
package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/agent/proxy"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/attest"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/localport"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

// Roles has one method for each server command of the CLI, such as `fairlead gateway`.
type Roles struct{}

// process is the state shared by all roles in an OS process.
type process struct {
	options.Process
	log    *slog.Logger
	ops    *telemetry.Ops // health and metrics server
	traces *tracePipeline // nil if tracing is off

	listenAddrs sync.Map    // set of HOST:PORT strings
	restarting  atomic.Bool // restartSignal was received
	sharesOps   bool        // the pod that this one replaces has the same address

	opsAnnouncement io.Closer // nil until the ops server listens
}

// listensOn reports whether target is known to reach one of this process's listeners.
func (p *process) listensOn(target netip.AddrPort) bool {
	for address := range p.listenAddrs.Range {
		own, _ := netip.ParseAddrPort(address.(string))
		viaWildcard := own.Addr().IsUnspecified() && target.Addr().IsLoopback()
		if own == target || viaWildcard && own.Port() == target.Port() {
			return true
		}
	}
	return false
}

func newProcess(p options.Process) (*process, error) {
	if err := migrate.CheckDataDir(p.Data); err != nil {
		return nil, dataDirError(p.Data, err)
	}
	setGCPercent(gcPercent)
	// A closed output pipe must not kill the process and orphan its instances. Catch SIGPIPE instead of
	// ignoring it, because instances would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if err := setCloseOnExec(); err != nil {
		return nil, err
	}
	log, err := telemetry.NewLogger(p.Stderr, p.LogFormat, p.LogLevel)
	if err != nil {
		return nil, err
	}
	followMemoryLimit(log)
	ops := telemetry.NewOps(log)
	if p.Pprof {
		ops.EnableProfiling()
	}
	if p.MetricsTokenFile != "" {
		text, err := userfile.ReadText(p.MetricsTokenFile)
		token := strings.TrimSpace(text)
		if token == "" {
			return nil, errcode.New(errcode.Invalid, "write a random token to the file",
				"cannot use --metrics-token-file: %w", cmp.Or(err, errors.New("the file is empty")))
		}
		ops.RequireToken(token)
	}
	return &process{Process: p, log: log, ops: ops}, nil
}

// serveOps starts the health and metrics server and returns its address.
func (p *process) serveOps(address string) (string, error) {
	bound, err := p.listenOps(address)
	if err != nil {
		return "", listenError("--ops", address, err)
	}
	// The announcement keeps instances out. It fails only if another process, which shares the port, has made it.
	if p.opsAnnouncement, err = localport.Announce(netip.MustParseAddrPort(bound), localport.Server{}); err != nil {
		p.log.Debug("cannot announce the ops port", "error", err)
	}
	return bound, nil
}

func (p *process) listenOps(address string) (string, error) {
	if p.sharesOps {
		l, err := proxy.ListenShared(address)
		if err != nil {
			return "", err
		}
		return p.ops.Serve(l).String(), nil
	}
	addr, err := p.ops.Listen(address)
	if err != nil {
		return "", err
	}
	p.listenAddrs.Store(addr.String(), nil)
	return addr.String(), nil
}

// closeTimeout limits two shutdown steps: stopping the metrics server and deregistering a gateway.
const closeTimeout = 2 * time.Second

func (p *process) closeOpsServer() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if p.opsAnnouncement != nil {
		defer p.opsAnnouncement.Close()
	}
	return p.ops.Shutdown(ctx)
}

func (p *process) printLine(format string, args ...any) { fmt.Fprintf(p.Stdout, format+"\n", args...) }

// task is a background goroutine that can be stopped and waited for.
type task struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// startTask runs f in a goroutine until the returned task is stopped. Canceling ctx does not stop it,
// so that shutdown can stop tasks in a defined order.
func startTask(ctx context.Context, f func(context.Context) error) *task {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r := &task{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(r.done)
		r.err = f(ctx)
	}()
	return r
}

// stop cancels the task, waits for it and returns its error. It does nothing on a nil task.
func (t *task) stop() error {
	if t == nil {
		return nil
	}
	t.cancel()
	<-t.done
	return t.err
}

// taskGroup is a list of tasks that stop in the order in which they were started.
type taskGroup []*task

func (g *taskGroup) start(ctx context.Context, functions ...func(context.Context) error) {
	for _, f := range functions {
		*g = append(*g, startTask(ctx, f))
	}
}

func (g taskGroup) stop() (err error) {
	for _, t := range g {
		err = errors.Join(err, t.stop())
	}
	return err
}

// setCloseOnExec marks all file descriptors above stderr close-on-exec. Otherwise an instance could
// inherit a pipe and keep its reader waiting indefinitely.
func setCloseOnExec() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("cannot list open files: %w", err)
	}
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > 2 {
			// A descriptor that has been closed since the listing was not inherited.
			_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETFD, unix.FD_CLOEXEC)
		}
	}
	return nil
}

func checkName(name string) error { return errcode.Wrap(errcode.Invalid, "", identity.CheckName(name)) }

func checkZone(zone string) error {
	if err := validate.Label(zone); err != nil {
		return errcode.New(errcode.Invalid, "", "invalid --zone: %w", err)
	}
	return nil
}

// joinConfig returns the join settings of a role that runs in its own process.
func joinConfig(role identity.Role, j options.Join, a options.Attest) enroll.Config {
	cfg := enroll.Config{Role: role, Name: j.Name, Servers: j.Control, Token: j.Token, TokenFile: j.TokenFile}
	if a.Method != "" {
		proof := attest.Config{Method: a.Method, TokenFile: a.TokenFile, CABundle: a.CABundle, Servers: j.Control}
		cfg.Attest = func(hostName string) credential.SignFunc {
			return proof.Signer(attest.Request{Role: role, Name: j.Name, HostName: hostName})
		}
	}
	return cfg
}

func (p *process) roleDir(role identity.Role, name string) string {
	return filepath.Join(p.Data, string(role), name)
}

// openKeys initializes a role's directory and opens its keystore. If replaceCorrupt is set, a corrupt
// identity is discarded; set it only if the role can rejoin without an operator.
func openKeys(p *process, dir string, role identity.Role, replaceCorrupt bool) (*identity.Keystore, error) {
	if err := p.initRoleDir(role, dir); err != nil {
		return nil, err
	}
	opts := []identity.KeystoreOption{identity.ForRole(role)}
	if replaceCorrupt {
		opts = append(opts, identity.ResetIfCorrupt(func(err error) {
			p.log.Error("the stored certificate or key is corrupt; replacing it", "component", "identity", "role", role, "error", err)
		}))
	}
	return identity.OpenKeystore(dir, opts...)
}

// joinAndServe starts the health and metrics server, joins the cluster if necessary, and calls serve.
// It then waits until ctx is done or the task returned by serve ends.
func (p *process) joinAndServe(ctx context.Context, enroller *enroll.Enroller, opsAddr string, serve func(opsAddr string) *task) (err error) {
	if opsAddr, err = p.serveOps(opsAddr); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	// A role that has joined before can start while the control plane is down.
	if !enroller.Keys.Joined() {
		if err := enroller.Join(ctx); err != nil {
			return ignoreIfCanceled(ctx, err)
		}
	}
	t := serve(opsAddr)
	releaseStartupMemory()
	select {
	case <-ctx.Done():
		return nil
	case <-t.done:
		return t.err
	}
}
