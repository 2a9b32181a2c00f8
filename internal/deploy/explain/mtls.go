package explain

import (
	"cmp"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
)

// handshakeAdvice has the next step for each reason of a routing.HandshakeFailure.
var handshakeAdvice = map[string]string{
	"wrong-identity": "Check which process listens at the instance's address.",
	"untrusted":      "Check that the instance serves the certificate in $FAIRLEAD_IDENTITY.",
	"expired":        "Check that the instance reloads its certificate, and check the clocks.",
	"revoked":        "Run `fairlead identity list`.",
	"rejected":       "Check that the instance trusts the current bundle.pem and allows gateways.",
}

// HandshakeAlerts reports the reachable gateways that recently failed to establish mutual TLS with an
// instance of the service.
func HandshakeAlerts(name string, gateways []service.KnownGateway) (out alert.List) {
	for _, g := range gateways {
		if !g.Reachable() {
			continue
		}
		if f, failed := g.State.HandshakeFailures[name]; failed {
			out.Add("MTLSHandshakeFailed", "Gateway {gateway} could not establish mTLS with instance {instance} in the last minute ({cause}): {error}. "+
				cmp.Or(handshakeAdvice[f.Reason], "Check that the instance serves TLS 1.3."), g.Name, f.Instance, f.Reason, f.Error)
		}
	}
	return out
}
