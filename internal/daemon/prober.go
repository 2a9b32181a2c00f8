package daemon

import (
	"cmp"
	"context"
	"errors"
	"os"

	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/prober"
)

// proberRole runs a prober and renews its certificate.
type proberRole struct {
	conns     reconnect.ConnCache
	lock      *os.File
	keys      *identity.Keystore
	prober    *prober.Role
	enroller  *enroll.Enroller
	runTask   *task
	renewTask *task
}

func openProber(p *process, cfg enroll.Config, zone string) (*proberRole, error) {
	r := &proberRole{}
	dir := p.roleDir(cfg.Role, cfg.Name)
	var err error
	if r.keys, err = openKeys(p, dir, identity.Prober, cfg.CreateToken != nil); err != nil {
		return nil, err
	}
	// Two probers with the same name would keep replacing each other's stream.
	if r.lock, err = p.lockRoleDir(identity.Prober, dir); err != nil {
		return nil, err
	}
	r.conns.Options = dialOptions(r.keys, identity.Control)
	r.prober = prober.NewRole(prober.RoleConfig{
		Name: cfg.Name, Zone: zone, Servers: cfg.Servers, Connect: prober.GRPCConnector(&r.conns),
		Library: "fairlead prober " + p.Version, Logger: p.log, Metrics: p.ops.Registry(), Credential: r.keys,
	})
	r.enroller = enroll.New(cfg, r.keys, r.prober.Connected, p.log, p.ops)
	return r, nil
}

func (r *proberRole) serve(ctx context.Context) {
	r.runTask = startTask(ctx, r.prober.Run)
	r.renewTask = startTask(ctx, r.enroller.Run)
}

func (r *proberRole) stop() error {
	defer r.conns.Close()
	return errors.Join(r.runTask.stop(), r.renewTask.stop(), r.lock.Close())
}

// checkReady succeeds if the prober is connected to the control plane.
func (r *proberRole) checkReady() error {
	if !r.prober.Connected() {
		return errors.New("cannot report probe results: the control plane is unreachable")
	}
	return nil
}

// Prober runs a prober until ctx is done.
func (Roles) Prober(ctx context.Context, o options.Prober) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// Validate the options before creating anything.
	if err := cmp.Or(checkName(o.Name), checkZone(o.Zone), checkListenable(listenFlag{"--ops", o.Ops})); err != nil {
		return err
	}
	r, err := openProber(p, joinConfig(identity.Prober, o.Join, o.Attest), o.Zone)
	if err != nil {
		return err
	}
	p.ops.AddCheck("prober "+o.Name, r.checkReady)
	defer func() { err = errors.Join(err, r.stop()) }()
	return p.joinAndServe(ctx, r.enroller, o.Ops, func(ops string) *task {
		r.serve(ctx)
		p.reportUp("prober is up: %s in zone %s, ops http://%s/", o.Name, o.Zone, ops)
		return r.runTask
	})
}
