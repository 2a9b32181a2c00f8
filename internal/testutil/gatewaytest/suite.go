package gatewaytest

import (
	"context"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// Env creates the gateways and servers under test. At most one server runs at a time.
type Env interface {
	// Server starts a route server to which all gateways connect.
	Server(cfg PublisherConfig) Server
	// Gateway starts a gateway with an empty disk.
	Gateway(name string) GatewayUnderTest
	// Close stops all gateways and servers.
	Close()
}

// Server is the control-plane side under test: it sends route tables to gateways until closed.
type Server interface {
	Publisher
	Close()
}

// GatewayUnderTest is a real or simulated gateway. See [Gateway] for the meaning of its methods.
type GatewayUnderTest interface {
	Table() *routing.Table
	Stop()
	Start()
	// Partition drops all traffic between the gateway and the controllers.
	Partition()
	// Heal ends the network partition.
	Heal()
	CorruptRoute(service string, edit func(routing.Route) routing.Route) // the gateway must be stopped
	FailPersist(err error)                                               // makes disk writes fail; nil undoes this
	RejectRoutes(service, reason string)
	Deregister(ctx context.Context) error
}

// Timeout limits how long the suite waits for a condition.
const Timeout = 20 * time.Second

// Run runs the conformance suite, calling open to create each test's environment.
func Run(t *testing.T, open func(t *testing.T) Env) {
	for _, c := range []struct {
		name string
		test func(*suite)
	}{
		{"OfferBeforeConnect", testTablePublishedBeforeConnect},
		{"OfferAfterConnect", testTablePublishedAfterConnect},
		{"NothingIsSentBeforeAdmission", testNoRoutesUntilGatewayIsAdmitted},
		{"NewestOfferWins", testNewestRouteTableWins},
		{"RestartUsesPersistedTable", testRestartUsesPersistedTable},
		{"UnreachableGatewayStaysListed", testUnreachableGatewayStaysListed},
		{"PartitionDoesNotDelayOthers", testPartitionIsolation},
		{"NewLeaderVersionIsAcknowledged", testNewLeaderVersionIsAcknowledged},
		{"OlderEpochIsFenced", testOlderEpochIsRejected},
		{"PersistFailureIsReported", testPersistFailure},
		{"RejectedRouteDoesNotBlockOthers", testRejectedRoute},
		{"EmptyNewIncarnationKeepsRoutes", testRoutesSurviveStoreLoss},
		{"TamperedTableIsReplaced", testTamperedTable},
		{"DeregistrationMustBeRecorded", testDeregistration},
		{"AcknowledgedTableIsInUse", testAcknowledgedTableIsInUse},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := open(t)
			defer w.Close()
			c.test(&suite{T: t, Env: w})
		})
	}
}

type suite struct {
	*testing.T
	Env
}

// Await waits until ok accepts the gateway states, keyed by name. It fails the test after [Timeout].
func Await(t *testing.T, p Publisher, description string, ok func(states map[string]routing.GatewayState) bool) {
	t.Helper()
	deadline := time.NewTimer(Timeout)
	defer deadline.Stop()
	poll := time.NewTicker(20 * time.Millisecond) // Changed does not fire as SinceLastSeen grows
	defer poll.Stop()
	for {
		changed := p.Changed()
		states := map[string]routing.GatewayState{}
		for _, g := range p.States() {
			states[g.Name] = g
		}
		if ok(states) {
			return
		}
		select {
		case <-changed:
		case <-poll.C:
		case <-deadline.C:
			t.Fatalf("timed out waiting until %s: %+v", description, p.States())
		}
	}
}

// awaitSynced waits until the gateway uses route table version v and has saved it to disk.
func (s *suite) awaitSynced(p Publisher, gateway string, v view.Version) {
	s.Helper()
	Await(s.T, p, gateway+" serves and has persisted "+v.String(), func(states map[string]routing.GatewayState) bool {
		return states[gateway].Serving == v && states[gateway].Persisted == v && states[gateway].Connected
	})
}

func (s *suite) assertRoute(g GatewayUnderTest, service, revision string) {
	s.Helper()
	r, ok := g.Table().Route(service)
	if !ok || len(r.Splits) != 1 || r.Splits[0].Revision != revision {
		s.Fatalf("service %s has route %+v (found: %v), want revision %s", service, r, ok, revision)
	}
}

// fakeLeader is a control-plane leader for tests. The route tables that it builds carry its epoch.
type fakeLeader view.Epoch

// newFakeLeader returns a fake control-plane leader for the given store and epoch.
func newFakeLeader(storeID string, epochNumber uint64) fakeLeader {
	return fakeLeader{Incarnation: storeID, Number: epochNumber, Nonce: "nonce"}
}

// admit accepts any connecting gateway and returns the leader's epoch.
func (l fakeLeader) admit(context.Context, routing.GatewayState) (view.Epoch, error) {
	return view.Epoch(l), nil
}

// table builds a route table from alternating service and revision names.
func (l fakeLeader) table(versionCounter uint64, pairs ...string) *routing.Table {
	var routes []routing.Route
	for i := 0; i < len(pairs); i += 2 {
		routes = append(routes, routing.Route{
			Service: pairs[i], Sequence: versionCounter, Hosts: []string{pairs[i] + ".localhost", pairs[i] + ".example"},
			Splits: []routing.Split{{Revision: pairs[i+1], Percent: 100, Group: pairs[i+1], Allowed: []string{pairs[i+1]}}},
		})
	}
	return routing.NewTable(view.Version{Incarnation: l.Incarnation, Epoch: l.Number, Counter: versionCounter}, view.Epoch(l), routes)
}
