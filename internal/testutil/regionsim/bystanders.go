package regionsim

import (
	"context"
	"fmt"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
)

// unobserved is the number of a subscription that no change waits for.
const unobserved = -1

// AddBystanders connects as many subscribers again, which have the same services and send the same reports. Their
// latencies are not recorded. It returns once they have their views, and they run until ctx is done.
func (r *Region) AddBystanders(ctx context.Context, cluster *clustertest.Cluster, running *sync.WaitGroup) error {
	bystanders := make([]*subscriber, len(r.subscribers))
	for i, original := range r.subscribers {
		s := &subscriber{region: r, name: fmt.Sprintf("bystander-%05d", i), zone: original.zone, relays: original.relays}
		for _, x := range original.subscriptions {
			s.subscriptions = append(s.subscriptions, &subscription{service: x.service, number: unobserved})
		}
		bystanders[i] = s
	}
	if err := issueCertificates(ctx, cluster, bystanders); err != nil {
		return err
	}
	return r.startInTurn(ctx, bystanders, func(s *subscriber) { running.Go(func() { s.run(ctx) }) })
}
