// Package gatewaytest provides simulated gateways, and a conformance suite for both simulated and
// real ones. A simulated gateway uses the real [routing.TableCache] with a fake stream and disk. It
// works under testing/synctest because it blocks only on channels and timers, with no lock held.
package gatewaytest

import (
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// Publisher is the interface through which a controller sends route tables to gateways.
type Publisher interface {
	Offer(t *routing.Table) // sends t to every gateway
	States() []routing.GatewayState
	// Changed returns a channel that is closed when the result of States next changes.
	Changed() <-chan struct{}
}
