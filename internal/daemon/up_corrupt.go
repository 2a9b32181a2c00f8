package daemon

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/fairlead-platform/fairlead/internal/api"
	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
)

// This file keeps `up` serving requests while its store is corrupt, missing or half restored, or too full to be opened.

// errStoreReplaced makes `up` start again with its control plane.
var errStoreReplaced = errors.New("the store has been restored")

const (
	restoreCheckInterval = 250 * time.Millisecond
	corruptStoreReminder = time.Minute
	reasonStoreCorrupt   = "StoreCorrupt"
	minFreeToOpenStore   = 4 << 20
)

// storeIsUnusable reports whether err means that `up` must run without its embedded store.
func storeIsUnusable(err error, o options.Up) bool {
	return sqlite.IsCorrupt(err) || o.Store == "" && errors.Is(err, store.ErrFull) || errcode.ReasonOf(err) == backup.ReasonUnfinished
}

func hasRoomForStore(path string) bool {
	var fs syscall.Statfs_t
	return syscall.Statfs(filepath.Dir(path), &fs) == nil && fs.Bavail*uint64(fs.Bsize) >= minFreeToOpenStore
}

// runWithoutControl runs the other roles from their caches, as in any outage of the control plane. It holds none of the
// control plane's locks, so a restore can run meanwhile, after which it returns errStoreReplaced.
func (lc *localCluster) runWithoutControl(ctx context.Context, cause error) (err error) {
	p, path := lc.p, filepath.Join(lc.p.Data, dirControl, fileStore)
	condition := "corrupt"
	corrupt, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		condition = "missing"
	} else if err != nil {
		return cause
	}
	unfinished := errcode.ReasonOf(cause) == backup.ReasonUnfinished
	if _, err := os.Stat(p.roleDir(identity.Gateway, "")); unfinished && err != nil {
		return cause // a new machine has no caches
	}
	if lc.revoked, err = loadRevocations(p.Data); err != nil {
		return errors.Join(cause, err)
	}
	lc.apiAddr = api.DialableAddress(lc.opts.API)
	if err := lc.open(); err != nil {
		return errors.Join(cause, err, lc.close())
	}
	closeCluster := sync.OnceValue(lc.close)
	defer func() { err = errors.Join(err, closeCluster()) }()
	outage := errcode.New(errcode.NeedsOperator,
		"run `fairlead cluster restore FILE --replace --data "+p.Data+"` without stopping `fairlead up`, which then resumes by itself. "+
			"To start with an empty store instead, stop it and move "+path+"* away",
		"the control plane is down, because its store %s is %s. Requests are served from cached routes, but nothing can be changed", path, condition,
	).WithReason(reasonStoreCorrupt)
	replaced := func() bool {
		current, err := os.Stat(path)
		return err == nil && !os.SameFile(corrupt, current) && backup.CheckFinished(restoreMarker(p.Data)) == nil && checkControlData(p.Data, "") == nil
	}
	recovered, recovery := replaced, "the store has been restored"
	if unfinished {
		outage = errcode.New(errcode.NeedsOperator, "run the same `fairlead cluster restore` command again; `fairlead up` then resumes by itself",
			"the control plane is down, because a restore did not finish. Requests are served from cached routes, but nothing can be changed",
		).WithReason(backup.ReasonUnfinished)
		recovered = func() bool { return backup.CheckFinished(restoreMarker(p.Data)) == nil }
	} else if !sqlite.IsCorrupt(cause) {
		outage = errcode.New(errcode.NeedsOperator, "free disk space in "+filepath.Dir(path)+"; `fairlead up` then resumes by itself",
			"the control plane is down, because its disk is full. Running instances get requests, but others may be unable to start").WithReason("StoreFull")
		recovered, recovery = func() bool { return hasRoomForStore(path) }, "there is disk space again"
	}
	p.ops.AddCheck("store", func() error { return outage })
	if lc.opsAddr, err = p.serveOps(lc.opts.Ops); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOpsServer()) }()
	socket, err := listen.Unix(filepath.Join(p.Data, options.SocketName))
	if err != nil {
		return errors.Join(cause, err)
	}
	defer socket.Close()
	refusals := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		refusal := outage
		if recovered() {
			refusal = errcode.New(errcode.Unavailable, "try again shortly",
				"%s; the control plane starts once the gateway's open requests have ended", recovery)
		}
		_ = connect.NewErrorWriter().Write(w, r, errcode.ToConnect(refusal)) // the client may have left
	})}
	defer refusals.Close()
	defer func() { _ = closeCluster() }()      // first, so that commands get an answer while the gateway drains
	go func() { _ = refusals.Serve(socket) }() // commands can do without the explanation
	if err := lc.join(ctx); err != nil {
		return errors.Join(cause, err)
	}
	if err := lc.serve(ctx); err != nil {
		return errors.Join(cause, err)
	}
	keptSockets.closeUnclaimed()
	p.reportUp("fairlead is serving WITHOUT its control plane: gateway http://%s/, ops http://%s/", lc.gateway.gateway.PublicAddr(), lc.opsAddr)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watcher := startTask(ctx, func(ctx context.Context) error {
		for reminded := (time.Time{}); ctx.Err() == nil; retry.Sleep(ctx, restoreCheckInterval) {
			if recovered() {
				p.printLine("%s; starting the control plane", recovery)
				cancel(errStoreReplaced)
				break
			}
			if time.Since(reminded) >= corruptStoreReminder {
				p.log.Error(outage.Error(), "hint", outage.Hint)
				reminded = time.Now()
			}
		}
		return nil
	})
	return errors.Join(lc.wait(ctx), watcher.stop())
}
