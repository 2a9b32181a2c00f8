package gatewaytest_test

import (
	"testing"

	"go.uber.org/goleak"

	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// simEnv adapts a Sim to the conformance suite.
type simEnv struct{ *gatewaytest.Sim }

func (w simEnv) Server(cfg gatewaytest.PublisherConfig) gatewaytest.Server { return w.Attach(cfg) }
func (w simEnv) Gateway(name string) gatewaytest.GatewayUnderTest          { return w.Add(name) }

func TestConformance_SimulatedGateways(t *testing.T) {
	gatewaytest.Run(t, func(*testing.T) gatewaytest.Env { return simEnv{gatewaytest.NewSim()} })
}

func TestConformance_RealGateways(t *testing.T) {
	gatewaytest.Run(t, func(t *testing.T) gatewaytest.Env { return newRealEnv(t) })
}
