package daemon

import (
	"context"
	"errors"
	"os"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/discovery/probe/prober"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// proberRole is one prober and its trust.
type proberRole struct {
	name     string
	lock     *os.File
	keys     *identity.Keystore
	prober   *prober.Role
	member   *enroll.Member
	running  *running
	trusting *running
}

// proberConfig of one prober.
type proberConfig struct {
	enroll.Config
	zone string
}

func openProber(p *process, cfg proberConfig) (*proberRole, error) {
	r := &proberRole{name: cfg.Name}
	folder := p.roleDir(cfg.Role, cfg.Name)
	var err error
	if r.keys, err = openKeys(p, folder, identity.Prober, cfg.Mint != nil); err != nil {
		return nil, err
	}
	// Two of one name would take each other's stream away for ever.
	if r.lock, err = lockRoleDir(folder); err != nil {
		return nil, err
	}
	r.prober = prober.NewRole(prober.RoleConfig{
		Name: cfg.Name, Zone: cfg.zone, Control: cfg.Servers, Connect: prober.ByGRPC(toControl(r.keys, cfg.Servers)),
		Library: "fairlead prober " + p.Version, Logger: p.log, Metrics: p.ops.Registry(),
	})
	r.member = enroll.New(cfg.Config, r.keys, r.prober.Connected, p.log, p.ops)
	return r, nil
}

func (r *proberRole) serve(ctx context.Context) {
	r.running = start(ctx, r.prober.Run)
	r.trusting = start(ctx, r.member.Run)
}

func (r *proberRole) stop() error {
	if r.running == nil {
		return r.lock.Close()
	}
	return errors.Join(r.running.stop(), r.trusting.stop(), r.lock.Close())
}

// ready: a prober that no control hears is of no use.
func (r *proberRole) ready() error {
	if !r.prober.Connected() {
		return errors.New("no control is heard: what is seen is told to nobody")
	}
	return nil
}

// Prober runs a prober as a process of its own.
func (Roles) Prober(ctx context.Context, o options.Prober) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// Validate the options before creating anything.
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	if err := validate.Label(o.Zone); err != nil {
		return errcode.New(errcode.Invalid, "", "invalid --zone: %w", err)
	}
	if err := free(port{"--ops", o.Ops}); err != nil {
		return err
	}
	r, err := openProber(p, proberConfig{
		Config: joinConfig(identity.Prober, o.Joining),
		zone:   o.Zone,
	})
	if err != nil {
		return err
	}
	p.ops.Check("prober "+o.Name, r.ready)
	defer func() { err = errors.Join(err, r.stop()) }()
	return p.runMember(ctx, r.member, o.Ops, func(ops string) *running {
		r.serve(ctx)
		p.say("prober is up: %s in zone %s, ops http://%s/", o.Name, o.Zone, ops)
		return r.running
	})
}
