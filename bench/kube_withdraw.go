package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/testutil/kubetest"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

const maxKubeWithdrawalP99 = 250 * time.Millisecond

// benchKubeWithdrawal measures how long a terminating endpoint takes to leave a client's view.
func benchKubeWithdrawal(ctx context.Context, b *bench) (*section, error) {
	services := 10
	if b.quick {
		services = 2
	}
	return b.inKubeNamespace(ctx, "kubewithdraw", services, func(k *kubeCluster) (*section, error) {
		c, err := b.startCluster(ctx)
		if err != nil {
			return nil, err
		}
		defer c.close()
		r, err := k.subscribe(ctx, c)
		if err != nil {
			return nil, err
		}
		defer r.Close()
		var total, writes xdsPath
		for i := range k.pods() / 2 {
			written, acknowledged, err := k.withdraw(ctx, c, r, i%services, i/services)
			if err != nil {
				return nil, err
			}
			writes.latencies, total.latencies = append(writes.latencies, written), append(total.latencies, acknowledged)
		}
		t := table{head: []string{"from sending the change", "median", "p99", "maximum", "target for p99", "met"}}
		t.addRow(append(total.cells("to the client's acknowledgement"), "≤ "+formatMillis(maxKubeWithdrawalP99), formatMet(total.p99() <= maxKubeWithdrawalP99))...)
		t.addRow(append(writes.cells("to the API server's response"), "", "")...)
		return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
			"%d withdrawals from %d Services of %d pods, with a real API server and etcd on the same machine. Each marks one endpoint of an "+
				"EndpointSlice as terminating. The time ends when `fairlead up` reports that a Go resolver has acknowledged a view without "+
				"the endpoint, so it includes one API call.", len(total.latencies), services, podsPerService)}}, nil
	})
}

// subscribe adds the cluster as a source, and returns a resolver that has the views of all Services.
func (k *kubeCluster) subscribe(ctx context.Context, c *cluster) (*resolver.Resolver, error) {
	if err := k.addTo(ctx, c); err != nil {
		return nil, err
	}
	if err := k.awaitInRotation(ctx, c); err != nil {
		return nil, err
	}
	cfg := resolver.Config{StateDir: filepath.Join(c.data, "resolver"), IdentityDir: filepath.Join(c.data, "caller"), Servers: []string{c.api}}
	for i := range k.endpoints {
		cfg.Services = append(cfg.Services, kubeService(i))
	}
	if _, err := c.runCLI(ctx, "identity", "caller", "bench", "--out", cfg.IdentityDir); err != nil {
		return nil, err
	}
	return resolver.Open(ctx, cfg)
}

// withdraw marks one endpoint as terminating. It returns the times until the API server responded and
// until the control plane had the resolver's acknowledgement.
func (k *kubeCluster) withdraw(ctx context.Context, c *cluster, r *resolver.Resolver, service, pod int) (written, acknowledged time.Duration, _ error) {
	name, endpoint := kubeService(service), k.endpoints[service][pod]
	address := endpoint["addresses"].([]string)[0] + ":8080"
	inRotation := func() bool {
		res, err := r.Resolve(name)
		return err == nil && slices.ContainsFunc(res.View.Endpoints, func(e view.Endpoint) bool { return e.Address == address && e.InRotation() })
	}
	if err := c.await(ctx, "the endpoint to be in the view", inRotation); err != nil {
		return 0, 0, err
	}
	if err := sleep(ctx, 10*time.Millisecond+rand.N(90*time.Millisecond)); err != nil { // avoid the phase of any timer
		return 0, 0, err
	}
	start := time.Now()
	endpoint["conditions"] = kubetest.Object{"ready": false, "serving": true, "terminating": true}
	k.Do("PATCH", slicesPath+"/"+name, kubetest.Object{"endpoints": k.endpoints[service]}, nil)
	written = time.Since(start)
	err := c.await(ctx, "an acknowledgement", func() bool {
		if inRotation() {
			return false
		}
		resp, err := c.discovery().ListSubscribers(ctx, &pb.ListSubscribersRequest{Service: name})
		return err == nil && slices.ContainsFunc(resp.GetSubscribers(), func(s *pb.SubscriberStatus) bool {
			return s.GetName() == "bench" && s.GetCurrent()
		})
	})
	return written, time.Since(start), err
}
