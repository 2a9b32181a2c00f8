package daemon

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
)

const revocationsFile = "revoked.json"

// loadRevocations loads a role's copy of the revocation list. A corrupt file prevents startup,
// because ignoring it would readmit revoked identities.
func loadRevocations(dir string) (*identity.RevocationList, error) {
	list, err := identity.OpenRevocationList(filepath.Join(dir, revocationsFile))
	if err != nil {
		const hint = "remove the file; it is rebuilt once the control plane is reachable"
		return nil, errcode.Wrap(errcode.NeedsOperator, hint, err)
	}
	return list, nil
}

// openRevocations is like loadRevocations, and also exports the list's size.
func (p *process) openRevocations(role identity.Role, dir string) (*identity.RevocationList, error) {
	list, err := loadRevocations(dir)
	if err != nil {
		return nil, err
	}
	p.ops.Registry().MustRegister(telemetry.GaugeFunc(prometheus.GaugeOpts{
		Namespace: "fairlead", Name: "revoked_identities",
		Help:        "Number of revoked identities that this server denies.",
		ConstLabels: prometheus.Labels{"role": string(role)},
	}, func() float64 {
		all, _ := list.List()
		return float64(len(all))
	}))
	return list, nil
}

// revocationWatcher keeps the revocation list of a gateway, relay, host or node proxy up to date.
type revocationWatcher struct {
	list    *identity.RevocationList
	dial    []grpc.DialOption
	servers []string
	log     *slog.Logger
	// quiet omits the list from requests. After a restore, each host would otherwise raise the same alert.
	quiet bool
	// evictHost, if set, is called for every revoked host after each update.
	evictHost func(name string)
}

// run watches all control-plane replicas, so revocations arrive even without a leader.
func (w revocationWatcher) run(ctx context.Context) error {
	var wg sync.WaitGroup
	for _, address := range w.servers {
		wg.Go(func() {
			for ctx.Err() == nil {
				err := w.watch(ctx, address)
				w.log.Debug("stopped receiving updates to the list of revoked identities", "control", address, "error", err)
				retry.Sleep(ctx, revocationSyncInterval)
			}
		})
	}
	wg.Wait()
	return nil
}

// watch applies revocations streamed by the replica at address until receiving or saving fails.
func (w revocationWatcher) watch(ctx context.Context, address string) error {
	conn, err := grpc.NewClient(address, w.dial...)
	if err != nil {
		return err
	}
	defer conn.Close()
	request := new(fairleadv1.WatchRevocationsRequest)
	if !w.quiet {
		request.Enforced, _ = w.list.List()
	}
	stream, err := fairleadv1.NewIdentityServiceClient(conn).WatchRevocations(ctx, request)
	if err != nil {
		return err
	}
	for {
		update, err := stream.Recv()
		if err != nil {
			return err
		}
		err = w.list.Add(update.GetRevoked())
		for _, subject := range update.GetRevoked() {
			if name, ok := strings.CutPrefix(subject, "host/"); ok && w.evictHost != nil {
				w.evictHost(name)
			}
		}
		if err != nil {
			w.log.Warn("cannot save the revocation list; will retry", "error", err)
			return nil
		}
	}
}
