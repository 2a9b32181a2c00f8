package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/view"
)

type resolveCmd struct {
	serviceArg
	Agent  string   `xor:"source" placeholder:"SOCKET" help:"Show the endpoints cached by the agent at this socket instead of querying the control plane."`
	Region string   `xor:"source" placeholder:"REGION" help:"Show the last endpoints received from this peer region, and their age."`
	Wait   waitFlag `help:"With --agent, wait for endpoints if none are cached yet. A duration after the flag limits the wait. Default and maximum: 1s."`
}

func (cmd *resolveCmd) Run(c *invocation) error {
	dial := c.dial
	if cmd.Agent != "" {
		dial = func() (*client, error) { return c.dialSocket(strings.TrimPrefix(cmd.Agent, "unix:")) }
	}
	cl, err := dial()
	if err != nil {
		return err
	}
	defer cl.close()
	if cmd.Region != "" {
		return resolveInPeer(c, cl, cmd.Name, cmd.Region)
	}
	req := &fairleadv1.ResolveRequest{Service: cmd.Name}
	if cmd.Wait.set {
		req.Wait = durationpb.New(cmp.Or(cmd.Wait.limit, time.Second))
	}
	return callAndPrint(c, cl.resolve.Resolve, req, withPrinter(c.out, printView))
}

// printView prints a service's endpoints and routing settings.
func printView(p *printer, m *fairleadv1.ResolveResponse) {
	p.line("%s at version %s, %s", p.colorize(bold, m.GetService()), versionCounter(m.GetVersion()), viewOriginText(m))
	printIfSet(p, "protocol  %s", m.GetProtocol())
	for _, port := range m.GetPorts() {
		p.line("port      %s %d (%s)", port.GetName(), port.GetNumber(), port.GetProtocol())
	}
	printIfSet(p, "aliases   %s", strings.Join(m.GetAliases(), " "))
	printIfSet(p, "region    %s", m.GetRegion())
	printIfSet(p, "owner     %s", m.GetOwner())
	for _, k := range slices.Sorted(maps.Keys(m.GetLabels())) {
		p.line("label     %s=%s", k, m.GetLabels()[k])
	}
	if m.GetDeleted() {
		p.line("deleted   the service was deleted; clients no longer route to it")
	}
	if m.GetEmpty() {
		p.line("empty     the service has no instances, so clients drop those that they knew")
	}
	if !authz.IsOpen(m.GetAllowedCallers()) {
		p.line("allowed   %s", strings.Join(m.GetAllowedCallers(), ", "))
	}
	if m.GetAnyZone() {
		p.line("zones     clients have no zone preference")
	}
	for _, s := range m.GetShares() {
		switch {
		case s.GetSessionsOnly():
			p.line("share     only existing sessions and rescued requests to %s", strings.Join(s.GetRevisions(), ", "))
		case s.GetAssetsOnly():
			p.line("share     only requests for hashed assets to %s", strings.Join(s.GetRevisions(), ", "))
		case len(m.GetShares()) > 1 && !slices.Contains(m.GetShares()[0].GetRevisions(), view.FailoverRevision):
			p.line("share     %d%% to %s", s.GetPercent(), cmp.Or(s.GetSource(), strings.Join(s.GetRevisions(), ", ")))
		}
	}
	printRegionShares(p, m)
	for _, t := range m.GetTags() {
		p.line("tag       %s is %s", t.GetName(), strings.Join(t.GetRevisions(), ", "))
	}
	for _, k := range m.GetZones() {
		if k.GetDegradedConfidence() {
			p.line("%s     ignoring health%s for %s: only %d of %d instances healthy", p.colorize(red, "guard"),
				formatIfSet(" in zone %s", k.GetZone()), k.GetGroup(), k.GetInRotation(), k.GetCounted())
		}
	}
	printIfSet(p, "warning   endpoint update not fully applied: %s", m.GetNackReason())
	printIfSet(p, "denied    %s", m.GetRejection())
	if slices.ContainsFunc(m.GetEndpoints(), (*fairleadv1.ResolvedEndpoint).GetStopped) {
		p.line("%s  no instance is ready; clients keep the address of the stopped one, which its successor takes over", p.colorize(red, "handover"))
	}
	printRows(p, "INSTANCE ADDRESS ZONE VERDICT WEIGHT HEALTH-DATA REVISION", m.GetEndpoints(), func(e *fairleadv1.ResolvedEndpoint) []string {
		verdict := e.GetVerdict()
		if e.GetStopped() {
			verdict = "stopped"
		} else if e.GetKept() {
			verdict = "removed (kept)"
		}
		address := e.GetAddress() + formatIfSet(" (%s)", e.GetHostName())
		if e.GetMtls() {
			address += " (mTLS)"
		}
		return []string{
			e.GetInstance(), address, orDash(e.GetZone()), verdict + failingRoutesText(e.GetFailingRoutes()),
			weightText(e), healthDataText(e), e.GetRevision(),
		}
	})
}

// viewOriginText describes where the endpoint list in m came from and how old it is.
func viewOriginText(m *fairleadv1.ResolveResponse) string {
	age := durationText(m.GetAge())
	switch {
	case m.GetSource() == "published":
		return "published " + age + " ago"
	case m.GetSource() == "peer" && m.GetConnected():
		return fmt.Sprintf("read-only copy; region %s last seen %s ago", m.GetRegion(), age)
	case m.GetSource() == "peer":
		return fmt.Sprintf("read-only copy; region %s unreachable for %s", m.GetRegion(), age)
	case m.GetConnected():
		return fmt.Sprintf("from %s; control plane last seen %s ago", m.GetSource(), age)
	}
	return fmt.Sprintf("from %s; control plane unreachable for %s", m.GetSource(), age)
}

// weightText formats an endpoint's weight as a percentage, or the reason that it gets no traffic.
func weightText(e *fairleadv1.ResolvedEndpoint) string {
	switch {
	case e.GetStandby() && e.GetWeight() > 0:
		return "standby"
	case e.GetWeight() == 0 && e.GetRemovalReason() != "":
		return "removed (" + e.GetRemovalReason() + ")"
	case e.GetWeight() == 0:
		return "removed"
	}
	return formatPercent(float64(e.GetWeight()) / 1000)
}

// healthDataText returns "missing" if an endpoint has no health data, and "available" otherwise.
func healthDataText(e *fairleadv1.ResolvedEndpoint) string {
	if e.GetHealthUnknown() || e.GetStopped() || e.GetKept() {
		return "missing"
	}
	return "available"
}
