package viewstream_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/viewstream"
	"github.com/fairlead-platform/fairlead/view"
)

// ackAll acknowledges every change until the stream closes.
func (r *rawStream) ackAll() {
	cached := map[string]*view.Service{}
	for {
		m, err := r.Recv()
		if err != nil {
			return
		}
		all := m.GetChanges().GetChanges()
		if m.GetChange() != nil {
			all = append(all, m.GetChange())
		}
		applied := &pb.ViewsApplied{}
		for _, p := range all {
			base := cached[p.GetService()]
			if base != nil && p.GetBaseCounter() != base.Version.Counter || base == nil && p.GetBaseCounter() != 0 {
				r.t.Errorf("%v does not apply to version %v", p, base)
			}
			cached[p.GetService()] = &view.Service{Version: view.Version{Counter: p.GetCounter()}}
			applied.Views = append(applied.Views, &pb.AppliedView{Service: p.GetService(), Epoch: 1, Counter: p.GetCounter()})
		}
		if len(all) > 0 && r.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: applied}}) != nil {
			return
		}
	}
}

func TestServer_ConcurrentPublishAckAndInspect(t *testing.T) {
	s, dial := serve(t, viewstream.Config{})
	s.Views.BeginTerm(first)
	const subscribers, services, rounds = 20, 4, 150
	name := func(i int) string { return fmt.Sprint("s", i%services) }
	for i := range services {
		s.Views.Publish(published(first, name(i), uint64(i+1), 3), viewdiff.Adds)
	}
	var clients sync.WaitGroup
	t.Cleanup(clients.Wait) // runs after the later cleanups that close the streams
	c := dial()
	for i := range subscribers {
		identity := fmt.Sprintf("caller/c%02d", i)
		r := subscribe(t, c, identity, nil).welcome().add(name(0), name(1), name(2), name(3))
		clients.Go(r.ackAll)
	}
	eventually(t, "all clients are subscribed", func() bool {
		for i := range services {
			if r, _ := s.Acks.Propagation(name(i)); r.Callers != subscribers {
				return false
			}
		}
		return true
	})
	inspections := []func(string){
		func(string) { s.Inspector.TakeTallies() }, func(service string) { s.Acks.StaleCallers(service, []string{"i0002"}) }, func(service string) { s.Acks.Propagation(service) },
		func(service string) { s.Inspector.Subscriptions(context.Background(), service, 0) }, func(string) { s.Acks.SampleLoad() }, func(string) { s.Inspector.Subscribers() },
		func(string) { s.Acks.SlowPropagationByService() }, func(string) { s.Acks.Propagations() }, func(string) { s.Acks.Collector().Collect(make(chan prometheus.Metric, 100)) },
	}
	last := uint64(services)
	for n := range rounds {
		last++
		kind := viewdiff.Adds
		if n%2 == 0 {
			kind = viewdiff.Withdraws
		}
		s.Views.Publish(published(first, name(n), last, 2+n%3), kind)
		inspections[n%len(inspections)](name(n))
	}
	eventually(t, "all clients have acknowledged the latest views", func() bool {
		for i := range services {
			r, _ := s.Acks.Propagation(name(i))
			s.Acks.ResetReports()
			v := s.Inspector.TakeTallies()[i].GetVersions()
			if len(v) != 1 || v[0].GetCounter() != r.Published.Counter || v[0].GetSubscribers() != subscribers {
				return false
			}
		}
		return true
	})
	var acknowledged uint64
	for _, r := range s.Acks.Propagations() {
		for _, k := range slo.Kinds() {
			acknowledged += r.Latency[k].Count()
		}
	}
	if acknowledged != subscribers*rounds {
		t.Errorf("%d acknowledgements, want %d subscribers times %d views", acknowledged, subscribers, rounds)
	}
}
