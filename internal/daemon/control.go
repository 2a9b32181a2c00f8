package daemon

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/routestream"
	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/platform/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/unixsocket"
	"github.com/fairlead-platform/fairlead/internal/server/api"
	"github.com/fairlead-platform/fairlead/internal/server/drill"
	"github.com/fairlead-platform/fairlead/internal/server/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/server/region"
	"github.com/fairlead-platform/fairlead/internal/server/standby"
)

// controlRole is the control plane of one process: store, authority, bucket,
// the leader, and the sockets by which it is reached.
type controlRole struct {
	p         *process
	plane     options.Plane
	authority *identity.Authority
	keys      *identity.Keystore
	store     store.Store
	bucket    *dir.Bucket
	hosts     *hostrpc.Server
	gateways  *routestream.Server
	leader    *leader.Elector
	deploy    *controller.Control
	discovery *engine.Plane
	views     *viewstream.Server
	witness   *ingest.Server
	api       *api.API
	drills    *drill.Runner
	artifacts artifact.Collector
	proxy     *standby.Proxy
	refusals  *identity.Refusals

	// listening is where the API listens; address is where it is dialled here.
	listening, address string
	socket             *unixsocket.Listener
	grpc               *grpc.Server
	web                *http.Server
	local              *http.Server
	serving            *running
	leading            *running
	chores             *running
	refusing           *running
	closings           []func() error // in the order of their opening
}

// openControl opens everything in the data folder. Nothing is served yet.
func openControl(ctx context.Context, p *process, plane options.Plane, api string) (*controlRole, error) {
	c := &controlRole{p: p, plane: plane}
	if err := c.open(ctx, api); err != nil {
		return nil, errors.Join(err, c.closeAll())
	}
	return c, nil
}

func (c *controlRole) open(ctx context.Context, api string) error {
	// 1. The folder's lock, because everything below belongs to whoever has it.
	lock, err := lockRoleDir(filepath.Join(c.p.Data, dirControl))
	if err != nil {
		return err
	}
	c.closings = append(c.closings, lock.Close)
	// 2. The store, before the authority, because it says which authority it is led under.
	if c.store, err = openStore(ctx, c.p, c.plane.Store); err != nil {
		return err
	}
	c.closings = append(c.closings, c.store.Close)
	// 3. The authority, in a folder of its own: losing the store does not lose the trust.
	if err := c.openAuthority(ctx); err != nil {
		return err
	}
	c.closings = append(c.closings, c.authority.Close)
	if c.plane.Region, err = region.Ensure(ctx, c.store, c.plane.Region); err != nil {
		return err
	}
	if err := c.openIdentity(api); err != nil {
		return err
	}
	// 4. The bucket.
	if err := c.openBucket(); err != nil {
		return err
	}
	c.closings = append(c.closings, c.bucket.Close)
	return nil
}

// shared says that other controls may have the store open.
func (c *controlRole) shared() bool { return c.plane.Store != "" }

func (c *controlRole) openBucket() error {
	open := dir.Open
	if c.shared() {
		open = dir.OpenShared
	}
	var err error
	if c.bucket, err = open(orFolder(c.plane.Bucket, c.p.Data, dirBucket)); err == nil {
		c.bucket.Log = c.p.log.With("part", "bucket")
	}
	return err
}

// orFolder is the folder that was named, or the data folder's own.
func orFolder(named, data, own string) string {
	if named != "" {
		return named
	}
	return filepath.Join(data, own)
}

// standDown ends leading, and nothing else: what is under way is taken up again
// by who leads next. It may be called twice.
func (c *controlRole) standDown() error {
	var errs []error
	for _, r := range []*running{c.chores, c.refusing, c.leading} {
		if r != nil {
			errs = append(errs, r.stop())
		}
	}
	return errors.Join(errs...)
}

// close ends leading first, then the sockets, then gives everything up.
func (c *controlRole) close() error {
	errs := []error{c.standDown()}
	if c.drills != nil {
		c.drills.Close()
	}
	if c.serving != nil {
		c.grpc.Stop()
		errs = append(errs, c.web.Close(), c.local.Close(), c.serving.stop())
		c.proxy.Close()
	}
	return errors.Join(append(errs, c.closeAll())...)
}

func (c *controlRole) closeAll() error {
	var errs []error
	for i := len(c.closings) - 1; i >= 0; i-- {
		errs = append(errs, c.closings[i]())
	}
	c.closings = nil
	return errors.Join(errs...)
}

// Control runs the control plane as a process of its own.
func (Roles) Control(ctx context.Context, o options.Control) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// 1. What can be refused is refused before anything is made.
	if err := checkControlData(o.Data, o.Store); err != nil {
		return err
	}
	if err := free(port{"--api", o.API}, port{"--ops", o.Ops}); err != nil {
		return err
	}
	// 2. Open, then serve.
	c, err := openControl(ctx, p, o.Plane, o.API)
	if err != nil {
		return endedIsFine(ctx, err)
	}
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.serve(ctx, o.API); err != nil {
		return err
	}
	ops, err := p.serveOps(o.Ops)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, p.closeOps()) }()
	// 3. Say so once it leads, or knows who does.
	if err := until(ctx, func() bool { return c.leader.Leading() || c.shared() && c.leader.Leader().Holder != "" }); err != nil {
		return nil // told to end before it began
	}
	p.say("control is up: API %s and %s, ops http://%s/", c.address, c.socket.Path, ops)
	c.tellStore()
	releaseMemory()
	<-ctx.Done()
	return nil
}

// turned is told when this control begins to lead and when it ends: whoever
// follows a leader that is none any more is sent to look for the other.
func (c *controlRole) turned(leads bool) {
	if leads {
		c.hosts.Lead()
		c.gateways.Lead()
	} else {
		const reason = "this control leads no more"
		c.hosts.Depose(reason)
		c.gateways.Dismiss(reason, "") // who is next is not known yet
	}
	switch {
	case !c.shared():
	case leads:
		c.p.say("this control leads")
	default:
		c.p.say("this control leads no more")
	}
}
