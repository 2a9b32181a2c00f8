package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/dataplane/acks"
	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/dataplane/ingest"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/routestream"
	"github.com/fairlead-platform/fairlead/internal/dataplane/output/viewstream"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/host"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/model/viewwatch"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/server/api"
	"github.com/fairlead-platform/fairlead/internal/server/drill"
	"github.com/fairlead-platform/fairlead/internal/server/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/server/population"
	"github.com/fairlead-platform/fairlead/internal/server/proberrpc"
	"github.com/fairlead-platform/fairlead/internal/server/standby"
	"github.com/fairlead-platform/fairlead/internal/server/status"
	"github.com/fairlead-platform/fairlead/view"
)

// assemble creates the control plane's components and connects them.
func (c *controlRole) assemble() {
	rejected := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_control_rejected_reports_total", Help: "Status reports rejected because the instance is not assigned to the reporting host.",
	}, []string{"host"})
	c.p.ops.Registry().MustRegister(rejected)
	c.hosts = hostrpc.New(hostrpc.Config{
		Signer: c.ca, Rejected: func(host string) { rejected.WithLabelValues(host).Inc() },
		PeerName: peerName, Logger: c.p.log.With("component", "attach"), Artifacts: c.openArtifact,
		AuthorizeArtifact: func(ctx context.Context, host, digest string) error {
			return api.WithErrorCode(c.api.Artifacts.Authorize(ctx, host, digest))
		},
		Relays: func() []string { return c.views.Admission.Params().Relays },
		Admit: func(ctx context.Context, h fleet.Host, persisted view.Epoch) (view.Epoch, error) {
			return c.deploy.AdmitHost(ctx, h, persisted)
		},
	})
	c.gateways = routestream.New(routestream.Config{
		PeerName: peerName, Log: c.p.log.With("component", "stream"),
		Admit: func(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
			return c.deploy.AdmitGateway(ctx, g)
		},
		Deregister: func(ctx context.Context, name string) error { return c.deploy.DeregisterGateway(ctx, name) },
	})
	denials := newDenialMetrics(c.p.ops.Registry())
	watch := &viewwatch.Watch{Log: c.p.log.With("component", "views")}
	tracker := acks.New(watch, acks.Config{})
	c.views = viewstream.New(viewstream.Config{
		Views: watch, Acks: tracker,
		OnDenied: denials.countSubscription, Floor: admission.Floor(c.opts.ReconnectFloor),
		Peer: peerRole, Log: c.p.log.With("component", "views"), Leader: func() string { return c.leader.Leader().Address },
	})
	c.views.SetRegion(c.opts.Region)
	c.p.ops.Registry().MustRegister(c.views.Collector(), tracker.Collector())
	leases := lease.New(lease.Config{
		CheckPort: checkPort, Logger: c.p.log.With("component", "discovery"), Metrics: c.p.ops.Registry(),
	})
	c.discovery = engine.New(engine.Config{
		Region: c.opts.Region,
		Store:  c.store, Bucket: c.bucket, Views: watch, Acks: tracker, Logger: c.p.log.With("component", "discovery"), Metrics: c.p.ops.Registry(),
		Sources: func(l engine.Leader) []source.Source {
			return []source.Source{
				host.Source{Hosts: c.hosts.Snapshots()},
				leases,
				static.Source{Store: c.store, Sequence: l.Sequence},
			}
		},
	})
	c.ingest = ingest.New(ingest.Config{PeerName: peerName, Reporter: c.newOutcomeHandler, Merged: c.newMergedHandler, Probing: c.proberHooks()})
	deploy := withCrashPoints(controller.Config{
		Store: c.store, Hosts: c.hosts, Gateways: c.gateways, Verdicts: verdictAdapter{c.discovery}, Callers: c.discovery,
		SetGateways: c.hosts.SetGateways,
		MinReady:    c.opts.MinReady, Logger: c.p.log.With("component", "control"), Metrics: c.p.ops.Registry(),
	})
	c.leader = leader.New(leader.Config{
		Store: deploy.Store, Name: processName(), Address: advertiseAddr(c.opts.Advertise, c.listenAddr),
		LockIsLease: !c.hasSharedStore(), OnChange: c.onLeadershipChange, Logger: deploy.Logger,
	})
	c.deploy = controller.New(c.leader, deploy)
	c.drills = drill.NewRunner(drill.Config{
		Leader: c.leader, Store: c.store, Views: c.views, Gateways: c.gateways.States, Hosts: c.hosts.States,
		RoutingStatus: c.deploy.RoutingStatuses, Log: c.p.log,
	})
	gateways := standby.Gateways{Leading: c.leader.Leading, Live: c.gateways.States, Store: c.store, Log: c.p.log}
	c.api = api.New(api.Config{
		Drills: c.drills,
		Store:  c.store, Bucket: c.bucket, Hosts: c.hosts, Gateways: gateways, Logs: c.hosts,
		Leader:    status.Reader{Elector: c.leader, Controller: c.deploy, Store: c.store, Discovery: c.discovery},
		Discovery: c.discovery, Views: viewStatus{c.views.Inspector, c.views.Acks}, Diagnostics: c.discovery, Registry: leases,
		CA: c.ca, MaxArtifactsTotal: c.opts.MaxArtifacts, Version: c.p.Version, Region: c.opts.Region, Log: c.p.log.With("component", "api"),
		OnDenied: denials.countQuery, Revocations: c.revoked,
		AllowLoopback: netip.MustParseAddrPort(c.listenAddr).Addr().IsLoopback(), IsOwnAddress: c.p.listensOn,
	})
	c.artifacts = artifact.NewCollector(c.api.Artifacts, c.p.ops.Registry(), c.p.log)
	c.proxy = standby.NewProxy(standby.Config{
		Name: processName(), Leader: c.leader.Leader,
		IsStandby: func() bool { return c.hasSharedStore() && !c.leader.Leading() },
		TLS:       func() *tls.Config { return c.keys.ClientTLS(identity.Control) },
	})
	c.p.ops.AddCheck("control", func() error { return standby.Ready(c.leader) })
	c.p.ops.AddCheck("artifacts", c.bucket.Health)
	if st, ok := c.store.(interface{ Health() error }); ok {
		c.p.ops.AddCheck("store", st.Health)
	}
}

// newOutcomeHandler returns the handler for a stream on which a client reports whether its requests
// succeeded. The handler passes each report to discovery, and returns false to close the stream.
func (c *controlRole) newOutcomeHandler(ctx context.Context) (func(*pb.ReportOutcomesRequest) bool, error) {
	id, err := reporterID(ctx)
	if err != nil {
		return nil, err
	}
	return ingest.Handler(c.discovery.Reporter(id)), nil
}

// reporterID returns "ROLE/NAME" for the client that is reporting request results. All instances of a
// calling service share this ID, so they do not count as independent witnesses of a failure.
func reporterID(ctx context.Context) (string, error) {
	role, name, err := peerRole(ctx)
	return role + "/" + name, err
}

// newMergedHandler returns the handler for a stream on which a relay sends the merged request results
// of its clients. The handler returns false to close the stream.
func (c *controlRole) newMergedHandler(context.Context) (func(*pb.ReportMergedRequest) bool, error) {
	return ingest.MergedHandler(c.discovery.Relay()), nil
}

func newSessionID() string { return ulid.Make().String() }

func processName() string {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return fmt.Sprintf("%s/%d", host, os.Getpid())
}

func peerName(ctx context.Context) (string, error) {
	p := identity.PeerFromContext(ctx)
	if p.Anonymous() {
		return "", errors.New("the peer is not authenticated")
	}
	return p.ID.Name, nil
}

// peerRole returns the role and name of the authenticated peer.
func peerRole(ctx context.Context) (role, name string, err error) {
	name, err = peerName(ctx)
	return string(identity.PeerFromContext(ctx).ID.Role), name, err
}

// openArtifact opens an artifact for download by a host.
func (c *controlRole) openArtifact(ctx context.Context, digest string) (io.ReadCloser, error) {
	r, _, err := c.bucket.Open(ctx, artifact.BlobName(digest))
	return r, err
}

// viewStatus tells the API which clients subscribe to endpoint updates and have acknowledged them.
type viewStatus struct {
	*viewstream.Inspector
	*acks.Tracker
}

// runDiscovery runs service discovery, and saves subscriber counts, while this replica is the leader.
func (c *controlRole) runDiscovery(ctx context.Context, l *leader.Term) {
	known := population.Load(ctx, c.store, c.p.log)
	c.views.Admission.Restore(known.Subscribers, known.Services)
	recorder := population.Recorder{
		Commit: l.Commit, Floor: admission.Floor(c.opts.ReconnectFloor), Log: c.p.log,
		Subscribers: c.views.Admission.Population, Services: c.views.Acks.SessionCounts,
	}
	var recording sync.WaitGroup
	defer recording.Wait()
	recording.Go(func() { recorder.Run(ctx, known) })
	c.discovery.Run(ctx, l, c.deploy.State())
}

// proberHooks returns the callbacks that admit a prober and connect it to the discovery engine.
func (c *controlRole) proberHooks() ingest.ProbeConfig {
	return ingest.ProbeConfig{
		Admit: func(ctx context.Context, hello *pb.ProberHello) error {
			return c.deploy.AdmitProber(ctx, hello.GetName(), wire.Epoch(hello.GetEpoch()))
		},
		Open: func(hello *pb.ProberHello) (ingest.Prober, error) {
			s, err := c.discovery.Prober(hello.GetName(), hello.GetZone())
			if err != nil {
				return nil, err
			}
			return proberrpc.Stream{ProberStream: s}, nil
		},
	}
}

// checkPort returns an error unless address accepts a TCP connection.
func checkPort(ctx context.Context, address string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	return conn.Close()
}

// verdictAdapter lets the deploy controller ask the discovery engine whether an instance is ready.
type verdictAdapter struct{ *engine.Engine }

func (v verdictAdapter) Lookup(service, instance string) controller.Verdict {
	r := v.Readiness(service, instance)
	return controller.Verdict{Ready: r.Ready, WasReady: r.EverReady, NoEvidence: r.HealthUnknown, Reason: r.Reason}
}

// denialMetrics counts the endpoint subscriptions and lookups that a service's access policy denies.
type denialMetrics struct{ total *prometheus.CounterVec }

func newDenialMetrics(r *prometheus.Registry) denialMetrics {
	x := denialMetrics{prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "fairlead", Subsystem: "authz", Name: "denied_total",
		Help: "Subscriptions and queries denied by a service's policy, by operation.",
	}, []string{"operation"})}
	for _, operation := range []string{"subscription", "query"} {
		x.total.WithLabelValues(operation)
	}
	r.MustRegister(x.total)
	return x
}

func (x denialMetrics) countSubscription(error) { x.total.WithLabelValues("subscription").Inc() }

func (x denialMetrics) countQuery(error) { x.total.WithLabelValues("query").Inc() }
