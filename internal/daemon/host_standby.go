package daemon

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
)

// standBy waits until this process is the Kubernetes runtime, and returns its Lease. Meanwhile it is healthy and ready,
// and passes the connections of the instance API on, so that one Service can select all of the runtime's processes.
func standBy(ctx context.Context, o options.Host, advertise netip.Addr) (_ *kube.Lease, err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return nil, err
	}
	dir := p.roleDir(identity.Host, o.Name)
	cfg, api, err := runtimeConfig(o.Runtime, dir, advertise)
	if err != nil {
		return nil, err
	}
	cfg.Name, cfg.Log = o.Name, p.log
	lease, err := kube.NewLease(*cfg, api.Listen)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", api.Listen)
	if err != nil {
		return nil, listenError("--instance-api-port", api.Listen, err)
	}
	defer l.Close()
	go forwardToHolder(l, lease)
	ops, err := p.serveOps(o.Ops)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	p.printLine("standing by as host %s, ops http://%s/", o.Name, ops)
	return lease, lease.Acquire(ctx, o.Runtime.Replica == 0, func() error { return discardHostState(dir) })
}

func forwardToHolder(l net.Listener, lease *kube.Lease) {
	for client, err := l.Accept(); !errors.Is(err, net.ErrClosed); client, err = l.Accept() {
		if err != nil {
			time.Sleep(100 * time.Millisecond) // it has run out of descriptors
			continue
		}
		go func() {
			holder, err := net.DialTimeout("tcp", lease.Holder(), 2*time.Second)
			if err != nil {
				splice.Reset(client)
				return
			}
			splice.Start(client, holder, func() {})
		}()
	}
}

// discardHostState removes what a runtime stored before another took its place. It then starts as a new pod would, from
// the cluster's objects.
func discardHostState(dir string) error {
	lock, err := fsutil.LockPIDFile(filepath.Join(dir, "lock"))
	if err != nil {
		return dataDirError(dir, fsutil.IgnoreNotExist(err))
	}
	defer lock.Close()
	return dataDirError(dir, os.RemoveAll(dir))
}
