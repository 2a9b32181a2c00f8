package controller_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

func TestFailoverGateways(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		states := make(chan controller.State, 1)
		r.start(options{peer: func(ctx context.Context, _ *leader.Term, s controller.State) {
			states <- s
			<-ctx.Done()
		}})
		state := <-states
		public := routing.GatewayListeners{Public: []string{"public"}, Secure: []string{"secure"}}
		both := routing.GatewayListeners{Public: []string{"public"}, Internal: []string{"internal"}, Secure: []string{"secure"}}
		want := func(service string, listeners routing.GatewayListeners, want string) {
			t.Helper()
			time.Sleep(time.Second)
			if got, cause := state.FailoverGateways(service, listeners); fmt.Sprint(got) != want || (cause == "") != (len(got) > 0) {
				t.Errorf("FailoverGateways(%s, %v) = %v, %q; want %s", service, listeners, got, cause, want)
			}
			// Without a probe, an instance can still report that it is unready while the control plane is down.
			if got := state.ViewAttributes(service, view.Attributes{}, listeners).Failover.Gateways; fmt.Sprint(got) != want {
				t.Errorf("with %v, the view of %s lists the gateways %v, want %s", listeners, service, got, want)
			}
		}
		r.deploy("hello", "one")
		want("hello", public, "[public]")
		want("hello", both, "[internal]")
		want("unexposed", both, "[]")
		for _, tc := range []struct {
			listener   rules.Listener
			protection *rules.Protection
			want       string
		}{
			{rules.Internal, &rules.Protection{MaxBodyBytes: 1}, "[public]"},
			{rules.HTTP, nil, "[public]"},
			{rules.HTTPS, &rules.Protection{MaxBodyBytes: 1}, "[secure]"},
		} {
			key := store.Key{Kind: rules.Kind.Name, Name: "httproute." + string(tc.listener)}
			r.put(key, 0, rules.Set{Name: key.Name, Listeners: []rules.Listener{tc.listener}, Rules: []rules.Rule{{
				Matches: []rules.Match{{}}, Backends: []rules.Backend{{Service: "hello", Weight: 1}}, Protection: tc.protection,
			}}})
			want("hello", public, tc.want)
			want("hello", both, "[internal]")
		}
		r.putRaw(store.Key{Kind: policy.Kind.Name, Name: "hello"}, 0, []byte(`{"allowedCallers": ["caller/a"]}`))
		want("hello", both, "[secure]")
		r.put(store.Key{Kind: policy.KindExposure.Name, Name: "hello"}, 0, policy.Exposure{Service: "hello", ClusterLocal: true})
		want("hello", public, "[secure]")
		want("hello", both, "[internal]")
	})
}
