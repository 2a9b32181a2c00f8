package cli

import (
	"cmp"
	"fmt"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

var healthReasons = map[service.HealthReason]string{
	service.ReasonNotObserved:         "not observed yet",
	service.ReasonNoRevision:          "no revision has traffic",
	service.ReasonRestoring:           "restoring from a backup",
	service.ReasonNoInstances:         "no instances",
	service.ReasonHostUnreachable:     "host unreachable",
	service.ReasonHostRevoked:         "host revoked",
	service.ReasonInstancesUnhealthy:  "instances unhealthy",
	service.ReasonInstancesNotRunning: "instances not running",
}

// healthState returns the state with its reason, such as "down (host unreachable)".
func healthState(h *fairleadv1.ServiceHealth) string {
	text := strings.ToLower(strings.TrimPrefix(h.GetState().String(), "HEALTH_STATE_"))
	if code := h.GetReasonCode(); code != "" {
		text += " (" + cmp.Or(healthReasons[service.HealthReason(code)], code) + ")"
	}
	return text
}

func healthCount(h *fairleadv1.ServiceHealth) string {
	return fmt.Sprintf("%d/%d", h.GetHealthy(), h.GetDesired())
}

func healthText(h *fairleadv1.ServiceHealth) string {
	text := fmt.Sprintf("%s, %s healthy", healthState(h), healthCount(h))
	if hosts := h.GetUnreachableHosts(); len(hosts) > 0 {
		text += "; no contact with " + strings.Join(hosts, ", ")
	}
	return text
}

func (p *printer) printHealth(h *fairleadv1.ServiceHealth) {
	if h != nil {
		p.line("health         %s", healthText(h))
	}
}

// verdictText returns an instance's verdict, qualified if its host is unreachable.
func verdictText(i *fairleadv1.InstanceHealth) string {
	if i.GetHostUnreachable() {
		return i.GetVerdict() + "," + string(service.InstanceHostUnreachable)
	}
	return i.GetVerdict()
}
