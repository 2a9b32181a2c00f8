// Package regionsim puts the load of a whole region on a real control plane, its relays and its
// gateway. Simulated hosts, probers and subscribers each have their own certificate and connections,
// and speak the real protocols over mutual TLS on loopback. Instances are records rather than
// processes, and requests to them are only reported.
package regionsim

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc/credentials"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

const (
	library = "regionsim"
	// DefaultRowsPerReport gives the reference region 120,000 rows a second from each relay.
	DefaultRowsPerReport = 20
	// setupConcurrency limits the joins and deploys that Start has in progress.
	setupConcurrency = 32
	// maxStarting limits the instances in those deploys.
	maxStarting = 6000
)

// Config configures a Region.
type Config struct {
	Size Size
	// Dir is a directory for the keys of hosts and probers.
	Dir string
	// Seed selects each subscriber's services, and the services that are redeployed.
	Seed uint64
	// Logf, if set, receives progress messages.
	Logf func(format string, args ...any)
}

// Region is a running simulation. Its methods are safe for concurrent use.
type Region struct {
	// Services is a client of the cluster's API.
	Services fairleadv1connect.ServiceAPIServiceClient

	resources fairleadv1connect.ResourceServiceClient

	cfg      Config
	started  time.Time
	controls []string
	ctx      context.Context
	cancel   context.CancelFunc
	running  sync.WaitGroup

	serviceList   []*service // largest first
	services      map[string]*service
	subscribers   []*subscriber
	zones         map[string]*zone
	instances     sync.Map    // *instance by ID
	anyZoneLost   atomic.Bool // at some time; lets most runs skip the lookup
	codec         sharingCodec
	evacuatedZone atomic.Pointer[string]
	numFaulty     atomic.Int32 // calls to FailOneOfEachService that are in effect

	rowsPerReport  atomic.Int64
	churnPerMinute atomic.Int64
	deployInterval atomic.Int64 // in nanoseconds

	counters     counters
	latencies    latencyLog
	violations   violationLog
	disconnects  disconnects
	deployErrors errorLog
}

// Start joins the hosts and probers, deploys the services, and connects the subscribers. It returns
// once every subscriber has every instance of its services in rotation. The subscribers report outcomes
// from the start, but there is no churn until SetChurn or SetDeployInterval is called.
func Start(ctx context.Context, cluster *clustertest.Cluster, cfg Config) (_ *Region, err error) {
	if cfg.Logf == nil {
		cfg.Logf = func(string, ...any) {}
	}
	r := &Region{cfg: cfg, started: time.Now(), services: map[string]*service{}, zones: map[string]*zone{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w; streams: %v", err, r.LastErrors())
			r.Close()
		}
	}()
	r.Services = fairleadv1connect.NewServiceAPIServiceClient(cluster.API())
	r.resources = fairleadv1connect.NewResourceServiceClient(cluster.API())
	r.violations.byKind = map[ViolationKind]Violation{}
	r.rowsPerReport.Store(DefaultRowsPerReport)
	for _, p := range cluster.Controls {
		r.controls = append(r.controls, p.Addr)
	}
	for _, name := range Zones {
		r.zones[name] = newZone(r.ctx)
	}
	r.plan(cluster)
	for _, step := range []struct {
		name string
		run  func(context.Context, *clustertest.Cluster) error
	}{
		{"joined hosts and probers", r.joinNodes},
		{"issued the subscribers' certificates", r.issueCallers},
		{"deployed the services", r.createServices},
		{"connected the subscribers", r.connectSubscribers},
	} {
		start := time.Now()
		if err := step.run(ctx, cluster); err != nil {
			return nil, err
		}
		cfg.Logf("%s in %s", step.name, time.Since(start).Round(100*time.Millisecond))
	}
	r.running.Go(r.churn)
	r.running.Go(r.redeploy)
	return r, nil
}

// Close disconnects all simulated clients.
func (r *Region) Close() {
	r.cancel()
	r.running.Wait()
	for _, z := range r.zones {
		z.disconnect()
	}
}

// plan creates the records of the services and subscribers.
func (r *Region) plan(cluster *clustertest.Cluster) {
	for i, size := range r.cfg.Size.ServiceSizes() {
		s := &service{region: r, name: fmt.Sprintf("svc-%03d", i), size: size, pending: map[changeKey]*change{}}
		r.serviceList, r.services[s.name] = append(r.serviceList, s), s
	}
	for i, services := range r.cfg.Size.Subscriptions(r.cfg.Seed) {
		sub := &subscriber{region: r, name: fmt.Sprintf("client-%05d", i), zone: Zones[i%len(Zones)]}
		for j := range cluster.Relays {
			sub.relays = append(sub.relays, cluster.Relays[(i+j)%len(cluster.Relays)].Addr)
		}
		if r.cfg.Size.SimulatedRelays > 0 {
			sub.relays = []string{cluster.Relays[0].Addr}
		}
		for _, j := range services {
			s := r.serviceList[j]
			x := &subscription{service: s, number: len(s.subscriptions)}
			s.subscriptions, sub.subscriptions = append(s.subscriptions, x), append(sub.subscriptions, x)
		}
		r.subscribers = append(r.subscribers, sub)
	}
}

// forEach calls f with each number below n, a few at a time, and returns the first error.
func forEach(ctx context.Context, n int, f func(context.Context, int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(setupConcurrency)
	for i := 0; i < n && ctx.Err() == nil; i++ {
		g.Go(func() error { return f(ctx, i) })
	}
	return g.Wait()
}

func (r *Region) join(ctx context.Context, cluster *clustertest.Cluster, role identity.Role, name string) (*identity.Keystore, error) {
	token, err := fairleadv1connect.NewAdminAPIServiceClient(cluster.API()).CreateToken(ctx, &pb.CreateTokenRequest{Role: string(role), Name: name})
	if err != nil {
		return nil, fmt.Errorf("cannot create a token for %s: %w", name, err)
	}
	keys, err := identity.OpenKeystore(filepath.Join(r.cfg.Dir, name), identity.ForRole(role))
	if err != nil {
		return nil, err
	}
	return keys, identity.Join(ctx, keys, identity.JoinConfig{Address: r.controls[0], Token: token.GetToken(), Name: name})
}

// ConnectRelays starts the simulated relays.
func (r *Region) ConnectRelays(ctx context.Context, cluster *clustertest.Cluster) error {
	clients := newRelayClients(r)
	r.running.Go(clients.run)
	return forEach(ctx, r.cfg.Size.SimulatedRelays, func(ctx context.Context, i int) (err error) {
		x := &relay{region: r, clients: clients, name: fmt.Sprintf("simulated-relay-%d", i), applied: map[string]*pb.AppliedView{}}
		if x.keys, err = r.join(ctx, cluster, identity.Relay, x.name); err == nil {
			r.running.Go(func() { x.run(r.ctx) })
		}
		return err
	})
}

// joinNodes enrolls and starts the hosts and probers, and waits until the leader lists all hosts.
func (r *Region) joinNodes(ctx context.Context, cluster *clustertest.Cluster) error {
	admin := fairleadv1connect.NewAdminAPIServiceClient(cluster.API())
	size := r.cfg.Size
	err := forEach(ctx, size.Hosts+size.Probers, func(ctx context.Context, i int) (err error) {
		zone := Zones[i%len(Zones)]
		if i >= size.Hosts {
			p := &prober{region: r, name: fmt.Sprintf("prober-%03d", i-size.Hosts), zone: zone}
			if p.keys, err = r.join(ctx, cluster, identity.Prober, p.name); err == nil {
				r.zones[zone].add(p.run, nil)
			}
			return err
		}
		h := &host{
			region: r, name: fmt.Sprintf("host-%04d", i), zone: zone, ip: net.IPv4(127, 64, byte(i/250), byte(1+i%250)),
			slots: map[string]*instance{}, gateways: map[string]*gatewayLink{},
		}
		if h.keys, err = r.join(ctx, cluster, identity.Host, h.name); err == nil {
			r.zones[zone].add(h.run, h)
		}
		return err
	})
	if err != nil {
		return err
	}
	return r.await(ctx, func() string {
		resp, err := admin.ListHosts(ctx, &pb.ListHostsRequest{})
		if err != nil {
			return err.Error()
		}
		if n := len(slices.DeleteFunc(resp.GetHosts(), func(h *pb.HostStatus) bool { return !h.GetConnected() })); n < size.Hosts {
			return fmt.Sprintf("%d of %d hosts are connected", n, size.Hosts)
		}
		return ""
	})
}

func (r *Region) issueCallers(ctx context.Context, cluster *clustertest.Cluster) error {
	return issueCertificates(ctx, cluster, r.subscribers)
}

func issueCertificates(ctx context.Context, cluster *clustertest.Cluster, subscribers []*subscriber) error {
	client := fairleadv1connect.NewIdentityServiceClient(cluster.API())
	return forEach(ctx, len(subscribers), func(ctx context.Context, i int) error {
		s := subscribers[i]
		key, err := credential.NewKey()
		if err != nil {
			return err
		}
		csr, err := key.NewCSR()
		if err != nil {
			return err
		}
		resp, err := client.IssueCaller(ctx, &pb.IssueCallerRequest{Name: s.name, CsrPem: csr})
		if err != nil {
			return fmt.Errorf("cannot issue a certificate to %s: %w", s.name, err)
		}
		cred, err := credential.Files{Key: key.PEM, Cert: resp.GetCertificatePem(), Bundle: resp.GetBundlePem()}.Parse()
		if err == nil {
			s.creds = credentials.NewTLS(credential.ClientTLS(cred, time.Now, string(identity.Relay)))
		}
		return err
	})
}

func (r *Region) createServices(ctx context.Context, _ *clustertest.Cluster) error {
	var done atomic.Int64
	starting := semaphore.NewWeighted(maxStarting)
	return forEach(ctx, len(r.serviceList), func(ctx context.Context, i int) error {
		s := r.serviceList[i]
		weight := int64(min(s.size, maxStarting))
		if err := starting.Acquire(ctx, weight); err != nil {
			return err
		}
		defer starting.Release(weight)
		if err := r.Deploy(ctx, s.name, s.size); err != nil {
			return err
		}
		if n := done.Add(1); n%50 == 0 {
			r.cfg.Logf("deployed %d of %d services", n, len(r.serviceList))
		}
		return nil
	})
}

func (r *Region) connectSubscribers(ctx context.Context, _ *clustertest.Cluster) error {
	if err := r.startInTurn(ctx, r.subscribers, func(s *subscriber) { r.zones[s.zone].add(s.run, nil) }); err != nil {
		return err
	}
	return r.AwaitConverged(ctx)
}

// startInTurn starts a few subscribers at a time. Real applications have their own CPUs. Here, too many that start
// together would all time out.
func (r *Region) startInTurn(ctx context.Context, subscribers []*subscriber, start func(*subscriber)) error {
	const maxConnecting = 20
	for i, s := range subscribers {
		for i >= maxConnecting && !subscribers[i-maxConnecting].hasViews() {
			if !retry.Sleep(ctx, 2*time.Millisecond) {
				return fmt.Errorf("%d subscribers have connected: %w", i-maxConnecting, ctx.Err())
			}
		}
		if start(s); (i+1)%1000 == 0 {
			r.cfg.Logf("started %d subscribers; %d streams have ended", i+1, r.Counters().Disconnects)
		}
	}
	return nil
}

// instance returns the instance with the given ID, or nil if its host has removed it.
func (r *Region) instance(id string) *instance {
	inst, _ := r.instances.Load(id)
	found, _ := inst.(*instance)
	return found
}
