package daemon

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/fairlead-platform/fairlead/internal/agent/consul"
	"github.com/fairlead-platform/fairlead/internal/agent/dns"
	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rpcauth"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/daemon/options"
)

// outputs runs the xDS, DNS and Consul servers of an agent or relay. A nil *outputs does nothing.
type outputs struct {
	p            *process
	hub          *downstream.Hub
	grpc         *grpc.Server // nil without --xds
	xds          *xds.Server
	xdsListeners []net.Listener
	dns          *dns.Server // nil without --dns
	consul       *consulAPI  // nil without --consul-api
	addresses    []string    // for the startup message
	tasks        taskGroup
}

// outputsConfig holds the parts of the xDS and DNS servers that differ between agents and relays.
type outputsConfig struct {
	options.Outputs
	xds           xds.Config
	serverOptions []grpc.ServerOption
	wrapSocket    func(net.Listener) net.Listener // nil on relays, which have no Unix sockets
	dnsIdentity   downstream.Identity
	consulAddress string // empty on relays
	consul        consul.Config
}

// xdsTransport determines the addresses on which a role may serve xDS.
type xdsTransport int

const (
	xdsLocal     xdsTransport = iota // plain text, on loopback addresses and Unix sockets
	xdsPlaintext                     // plain text, on any address
	xdsMutualTLS                     // on any TCP address
)

// checkOutputs verifies the addresses of the xDS and DNS servers before startup.
func checkOutputs(o options.Outputs, transport xdsTransport) error {
	for _, address := range o.XDS {
		s, err := bootstrap.ParseServer(address)
		switch {
		case err != nil:
			return errcode.Wrap(errcode.Invalid, "", err)
		case transport == xdsMutualTLS && s.Socket != "":
			return errcode.New(errcode.Invalid, "use HOST:PORT, or run an agent", "a relay cannot serve xDS on a Unix socket (--xds %s)", address)
		case transport == xdsLocal && !s.Local():
			return errcode.New(errcode.Invalid, "use a loopback address or unix:PATH; to serve other machines, run `fairlead relay --xds`",
				"cannot serve xDS on %s without TLS", address)
		case s.Socket != "":
			if err = listen.CheckSocketUnused(s.Socket); err != nil {
				err = listenError("--xds", address, err)
			}
		default:
			err = checkListenable(listenFlag{"--xds", address})
		}
		if err != nil {
			return err
		}
	}
	if o.DNS != "" {
		return checkListenable(listenFlag{"--dns", o.DNS})
	}
	return nil
}

// openOutputs binds the listeners. Call stop even if it fails.
func openOutputs(p *process, hub *downstream.Hub, cfg outputsConfig) (*outputs, error) {
	o := &outputs{p: p, hub: hub}
	if len(cfg.XDS) > 0 {
		cfg.xds.Hub, cfg.xds.Metrics, cfg.xds.Log = hub, p.ops.Registry(), p.log.With("component", "xds")
		limits := []grpc.ServerOption{rpcauth.RefuseCompression(), grpc.Creds(rpcauth.LimitIncompleteMessages(insecure.NewCredentials()))}
		o.grpc = grpc.NewServer(slices.Concat(xds.ServerOptions(), limits, cfg.serverOptions)...)
		cfg.xds.UpstreamsFile = cmp.Or(cfg.XDSUpstreams, filepath.Join(p.Data, options.XDSUpstreamsFile))
		o.xds = xds.New(cfg.xds)
		if err := o.xds.LoadUpstreams(); err != nil {
			return o, err
		}
		o.xds.Register(o.grpc)
	}
	for _, address := range cfg.XDS {
		if err := o.listenXDS(address, cfg.wrapSocket); err != nil {
			return o, listenError("--xds", address, err)
		}
	}
	if cfg.DNS != "" {
		var err error
		o.dns, err = dns.Listen(cfg.DNS, dns.Config{
			Hub: hub, Identity: cfg.dnsIdentity, Zone: cfg.xds.Zone, Metrics: p.ops.Registry(), Log: p.log.With("component", "dns"),
		})
		if err != nil {
			return o, listenError("--dns", cfg.DNS, err)
		}
		p.listenAddrs.Store(o.dns.Addr().String(), nil)
		o.addresses = append(o.addresses, "DNS "+o.dns.Addr().String())
	}
	if cfg.consulAddress != "" {
		var err error
		cfg.consul.Hub = hub
		if o.consul, err = openConsulAPI(p, cfg.consulAddress, cfg.consul); err != nil {
			return o, err
		}
		o.addresses = append(o.addresses, "Consul API "+o.consul.listener.Addr().String())
	}
	return o, nil
}

func (o *outputs) listenXDS(address string, wrapSocket func(net.Listener) net.Listener) error {
	s, _ := bootstrap.ParseServer(address) // checked by checkOutputs
	if s.Socket == "" {
		l, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		o.p.listenAddrs.Store(l.Addr().String(), nil)
		o.xdsListeners = append(o.xdsListeners, o.p.ops.InstrumentListener(l, "xds"))
		o.addresses = append(o.addresses, "xDS "+l.Addr().String())
		return nil
	}
	l, err := listen.Unix(s.Socket)
	if err != nil {
		return err
	}
	o.xdsListeners, o.addresses = append(o.xdsListeners, wrapSocket(l)), append(o.addresses, "xDS "+s.String())
	// Clients are identified by user ID; the parent directory's permissions control access.
	return os.Chmod(s.Socket, 0o666)
}

func (o *outputs) serve(ctx context.Context) {
	if o == nil {
		return
	}
	if o.tasks.start(ctx, o.hub.Run); o.xds != nil {
		o.tasks.start(ctx, o.xds.Run)
	}
	for _, l := range o.xdsListeners {
		o.tasks.start(ctx, func(context.Context) error { return serveError("xDS", o.grpc.Serve(l)) })
	}
	o.xdsListeners = nil // the server closes them
	if o.dns != nil {
		o.tasks.start(ctx, o.dns.Run)
	}
	o.consul.serve(ctx, &o.tasks)
}

// refuseStreams closes the xDS listeners, and makes clients open any new stream at another server. Open
// streams continue until stop is called.
func (o *outputs) refuseStreams(ctx context.Context) {
	if o != nil && o.grpc != nil {
		o.tasks.start(ctx, func(context.Context) error { o.grpc.GracefulStop(); return nil })
	}
}

func (o *outputs) printAddresses() {
	if o != nil {
		o.p.printLine("serving %s", strings.Join(o.addresses, ", "))
	}
}

func (o *outputs) stop() error {
	if o == nil {
		return nil
	}
	var errs []error
	if o.grpc != nil {
		o.grpc.Stop()
	}
	for _, l := range o.xdsListeners {
		errs = append(errs, l.Close())
	}
	if o.dns != nil {
		errs = append(errs, o.dns.Close())
	}
	return errors.Join(append(errs, o.consul.close(), o.tasks.stop())...)
}
