package daemon

import (
	"context"
	"errors"
	"net/netip"
	"time"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/daemon/options"
	"github.com/fairlead-platform/fairlead/internal/deploy/host"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/identity/enroll"
	"github.com/fairlead-platform/fairlead/internal/platform/validate"
)

// hostRole is one host and its trust.
type hostRole struct {
	name     string
	keys     *identity.Keystore
	host     *host.Host
	member   *enroll.Member
	running  *running
	trusting *running
}

// hostConfig of one host.
type hostConfig struct {
	enroll.Config
	zone      string
	advertise netip.Addr
	keep      bool          // instances run on at the end
	leave     time.Duration // how long at most others are given to take what runs
}

func openHost(p *process, cfg hostConfig) (*hostRole, error) {
	h := &hostRole{name: cfg.Name}
	folder := p.roleDir(cfg.Role, cfg.Name)
	var err error
	if h.keys, err = openKeys(p, folder, identity.Host, cfg.Mint != nil); err != nil {
		return nil, err
	}
	h.host, err = host.New(host.Config{
		Name: cfg.Name, Zone: cfg.zone, Dir: folder, Control: cfg.Servers, DialControl: toControl(h.keys, cfg.Servers),
		Identities: certs.RemoteIssuer(h.keys, cfg.Servers), Plane: cfg.Servers,
		DialGateway: func(name string) []grpc.DialOption {
			named := identity.NamedClientCredentials(h.keys, identity.Gateway, name)
			return append(dialOptions(h.keys, identity.Gateway), grpc.WithTransportCredentials(named))
		},
		Library: "fairlead host " + p.Version, Metrics: p.ops.Registry(), Advertise: cfg.advertise, KeepInstances: cfg.keep, Leave: cfg.leave, Logger: p.log,
	})
	if err != nil {
		return nil, err
	}
	p.ops.Check("disk of host "+cfg.Name, h.host.Health)
	h.member = enroll.New(cfg.Config, h.keys, h.host.Connected, p.log, p.ops)
	return h, nil
}

// serve adopts what runs and keeps it running.
func (h *hostRole) serve(ctx context.Context) {
	h.running = start(ctx, h.host.Run)
	h.trusting = start(ctx, h.member.Run)
}

// stop stops the instances, or leaves them.
func (h *hostRole) stop() error {
	if h.running == nil {
		return nil
	}
	return errors.Join(h.running.stop(), h.trusting.stop())
}

// Host runs a host as a process of its own.
func (Roles) Host(ctx context.Context, o options.Host) (err error) {
	p, err := newProcess(o.Process)
	if err != nil {
		return err
	}
	// Validate the options before creating anything.
	if err := identity.CheckName(o.Name); err != nil {
		return errcode.Wrap(errcode.Invalid, "", err)
	}
	advertise, err := netip.ParseAddr(o.Advertise)
	if err != nil {
		return errcode.New(errcode.Invalid, "give the IP address at which gateways reach this machine", "--advertise %q is not an address: %w", o.Advertise, err)
	}
	if err := validate.Label(o.Zone); err != nil {
		return errcode.New(errcode.Invalid, "", "invalid --zone: %w", err)
	}
	if err := free(port{"--ops", o.Ops}); err != nil {
		return err
	}
	h, err := openHost(p, hostConfig{
		Config: joinConfig(identity.Host, o.Joining),
		zone:   o.Zone, advertise: advertise, keep: o.KeepInstances, leave: o.Leave,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.stop()) }()
	err = p.runMember(ctx, h.member, o.Ops, func(ops string) *running {
		h.serve(ctx)
		p.say("host is up: %s in zone %s, ops http://%s/", o.Name, o.Zone, ops)
		return h.running
	})
	if ctx.Err() != nil && h.running != nil && !o.KeepInstances && o.Leave > 0 {
		p.say("ending: what runs here is served by other hosts first, where they can take it, for at most %s; a second Ctrl-C ends at once", o.Leave)
	}
	return err
}
