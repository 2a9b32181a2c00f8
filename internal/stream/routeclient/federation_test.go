package routeclient_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/stream/routestream"
)

func TestFederation_SurvivesARestartAndAnUnreadyLeader(t *testing.T) {
	var leaderState federation.Holder
	var loaded atomic.Bool
	server := serve(t, "", admitAll, func(c *routestream.Config) { c.Federation, c.FederationLoaded = &leaderState, loaded.Load })
	cfg := config(file(t), server.address)
	cfg.Federation = &federation.Holder{}
	loaded.Store(true)
	stop := run(t, open(t, cfg))
	leaderState.Update(func(s *federation.State) {
		s.Peers = map[string]federation.Peer{"us": {TrustDomain: "us", Services: map[string]federation.PeerService{"web": {}}}}
		s.Signal.Sequence = 7
	})
	for s, changed := cfg.Federation.Get(); len(s.Peers) == 0; s, changed = cfg.Federation.Get() {
		select {
		case <-changed:
		case <-time.After(waitTimeout):
			t.Fatal("the peers did not arrive")
		}
	}
	stop()

	loaded.Store(false)
	leaderState.Update(func(s *federation.State) { *s = federation.State{} })
	cfg.Federation = &federation.Holder{}
	restarted, routes := open(t, cfg), table(leader, 1, "a-1")
	server.Offer(routes)
	run(t, restarted)
	awaitStatus(t, restarted, "the table is persisted", persisted(routes.Version))
	if s, _ := cfg.Federation.Get(); s.Peers["us"].TrustDomain != "us" || s.Peers["us"].Services != nil || s.LeaderSignal.Sequence != 7 {
		t.Errorf("state = %+v", s)
	}
}
