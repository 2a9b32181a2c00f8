package cli

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type serviceArg struct {
	Name string `arg:"" noun:"service" help:"Name of the service."`
}

type instancesCmd struct{ serviceArg }

func (cmd *instancesCmd) Run(c *invocation, cl *client) error {
	req := &fairleadv1.ListInstancesRequest{Service: cmd.Name}
	return callAndPrint(c, cl.ListInstances, req, func(m *fairleadv1.ListInstancesResponse) {
		if !m.GetObserving() {
			c.out.line("No data yet: the control plane is still starting. Try again shortly.")
			return
		}
		var rows [][]string
		origin := "SLOT"
		discovered := slices.ContainsFunc(m.GetInstances(), func(i *fairleadv1.InstanceHealth) bool { return i.GetSource() != "" })
		slotless := slices.ContainsFunc(m.GetInstances(), func(i *fairleadv1.InstanceHealth) bool { return i.GetSlot() == "" })
		for _, i := range m.GetInstances() {
			row := []string{i.GetId(), i.GetSlot()}
			switch name := cmp.Or(i.GetName(), i.GetHostName(), i.GetSlot()); {
			case discovered:
				origin, row = "SOURCE NAME ADDRESS", []string{i.GetId(), orDash(i.GetSource()), orDash(name), i.GetAddress()}
			case slotless:
				origin, row = "NAME ADDRESS", []string{i.GetId(), orDash(name), i.GetAddress()}
			}
			zone := i.GetZone() + formatIfSet(" (%s)", i.GetEvacuation())
			rows = append(rows, append(row, verdictText(i), formatPercent(i.GetWeight()), zone,
				formatTime(i.GetSince()), signalsText(i.GetConfidence()), i.GetRule()+failingRoutesText(i.GetFailingRoutes())))
		}
		if discovered { // their IDs are hashes
			slices.SortFunc(rows, func(a, b []string) int { return slices.Compare(a[1:], b[1:]) })
		}
		c.out.printTable("INSTANCE "+origin+" VERDICT WEIGHT ZONE SINCE SIGNALS RULE", rows)
		c.out.line("")
		if len(m.GetTraffic()) > 0 {
			printRows(c.out, "REVISION REQUESTS/S ERRORS IN-FLIGHT", m.GetTraffic(), trafficRow)
			c.out.line("")
		}
		if len(m.GetRoutes()) > 0 {
			printRows(c.out, "ROUTE REQUESTS/S ERRORS 4XX P50 P99 FAILING", m.GetRoutes(), routeHealthRow)
			c.out.line("")
		}
		printHealth(c.out, m.GetHealth())
		printRollout(c.out, m.GetTemplateRollout())
		printFractionGuards(c.out, cmd.Name, m.GetGuards())
	})
}

// trafficRow formats a revision's request rate, error rate and requests in flight.
func trafficRow(t *fairleadv1.RevisionTraffic) []string {
	rate, failed := t.GetRequestsPerSecond(), "-"
	if rate > 0 {
		failed = fmt.Sprintf("%.1f%%", 100*t.GetErrorsPerSecond()/rate)
	}
	return []string{orDash(t.GetRevision()), fmt.Sprintf("%.1f", rate), failed, fmt.Sprintf("%.1f", t.GetInFlight())}
}

func routeHealthRow(r *fairleadv1.RouteHealth) []string {
	rates := r.GetRequests()
	row := []string{r.GetName(), fmt.Sprintf("%.1f", rates.GetRequestsPerSecond()), "-", "-", "-", "-", "-"}
	if n := rates.GetRequestsPerSecond(); n > 0 {
		row[2], row[3] = fmt.Sprintf("%.1f%%", 100*rates.GetErrorsPerSecond()/n), fmt.Sprintf("%.1f%%", 100*rates.GetClientErrorsPerSecond()/n)
	}
	if rates.GetP50() != nil {
		const precision = 100 * time.Microsecond
		row[4], row[5] = rates.GetP50().AsDuration().Round(precision).String(), rates.GetP99().AsDuration().Round(precision).String()
	}
	if r.GetFailing()+r.GetWithdrawn() > 0 {
		row[6] = fmt.Sprintf("%d of %d instances, %d withdrawn", r.GetFailing(), r.GetInstances(), r.GetWithdrawn())
	}
	return row
}

func failingRoutesText(names []string) string {
	return formatIfSet(" (except for %s)", strings.Join(names, ", "))
}

// signalsText formats the kinds of evidence that are arriving, such as "probes, requests (1s ago)".
func signalsText(c *fairleadv1.Confidence) string {
	switch {
	case c == nil:
		return "-"
	case len(c.GetFreshClasses()) == 0:
		return "no recent health data"
	}
	names := strings.NewReplacer("self", "self-report", "outcomes", "requests")
	return fmt.Sprintf("%s (%s ago)", names.Replace(strings.Join(c.GetFreshClasses(), ", ")), c.GetAge().AsDuration())
}

// explainInstance prints an instance's verdict and the evidence that led to it.
func explainInstance(inv *invocation, cl *client, service, instance string) error {
	req := &fairleadv1.ExplainInstanceRequest{Service: service, Instance: instance}
	return callAndPrint(inv, cl.ExplainInstance, req, func(m *fairleadv1.ExplainInstanceResponse) {
		i := m.GetInstance()
		state, traffic := inv.out.colorize(bold, verdictText(i)), "receives no traffic"
		state += map[string]string{"eligible": " (healthy)", "ineligible": " for traffic", "unknown": " health"}[verdictText(i)]
		if i.GetSince() != nil {
			state += " since " + formatTime(i.GetSince())
		}
		if i.GetWeight() > 0 {
			traffic = "load-balancing weight " + formatPercent(i.GetWeight())
		}
		inv.out.line("%s/%s: %s; %s", m.GetService(), i.GetId(), state, traffic)
		if i.GetSource() != "" {
			inv.out.line("source    %s: %s at %s", i.GetSource(), i.GetName(), i.GetAddress())
		} else if i.GetSlot() == "" && i.GetAddress() != "" {
			inv.out.line("address   %s", i.GetAddress()+formatIfSet(" (%s)", i.GetHostName()))
		}
		serving := i.GetRule() == "serving" && m.GetEjectionBlocker() == ""
		if i.GetHostUnreachable() {
			inv.out.line("host      unreachable: the instance may still be running, but cannot be managed; run `fairlead get hosts`")
		}
		if !serving || !i.GetHostUnreachable() {
			inv.out.line("rule      %s: %s", i.GetRule(), m.GetExplanation())
		}
		for _, e := range m.GetEvidence() {
			inv.out.line("evidence  %s", e)
		}
		if s := m.GetRequestStats(); s != nil {
			inv.out.line("requests  %s", requestStatsText(s))
		}
		if serving && i.GetWeight() == 0 && i.GetEvacuation() == "" {
			inv.out.line("traffic   none; run `fairlead status %s` to check whether its revision receives traffic", m.GetService())
		} else {
			inv.out.line("next      %s", m.GetNext())
		}
		printFractionGuards(inv.out, m.GetService(), m.GetGuards())
		if m.GetView() != "" {
			inv.out.line("endpoints version %s, %s", versionCounter(m.GetView()), viewSubscribersText(m.GetSubscribers()))
		}
	})
}

// versionCounter returns the counter at the end of a version, such as "11" for "7f/3/11".
func versionCounter(v string) string { return v[strings.LastIndex(v, "/")+1:] }

// viewSubscribersText lists the clients of a service's endpoints as up to date, outdated or denied.
func viewSubscribersText(subscribers []*fairleadv1.ViewSubscriber) string {
	var current, outdated, denied []string
	rejections := map[string][]string{} // clients by reason, which is usually the same for all
	for _, h := range subscribers {
		text := h.GetSubscriber()
		if !h.GetConnected() {
			text += " (not connected)"
		}
		if reason := h.GetNackReason(); reason != "" {
			rejections[reason] = append(rejections[reason], h.GetSubscriber())
		}
		switch {
		case h.GetDeniedFor() != nil:
			denied = append(denied, fmt.Sprintf("%s at %s", text, versionCounter(h.GetVersion())))
		case h.GetCurrent():
			current = append(current, text)
		case h.GetVersion() == "":
			outdated = append(outdated, text+" with no endpoint list")
		default:
			outdated = append(outdated, text+" at "+versionCounter(h.GetVersion()))
		}
	}
	out := cmp.Or(formatIfSet("used by: %s", strings.Join(current, ", ")), "not used by any client")
	out += formatIfSet("; outdated: %s", strings.Join(outdated, ", "))
	out += formatIfSet("; denied by policy: %s", strings.Join(denied, ", "))
	for _, reason := range slices.Sorted(maps.Keys(rejections)) {
		out += fmt.Sprintf("; not fully applied by %s: %s", strings.Join(rejections[reason], ", "), reason)
	}
	return out
}

func requestStatsText(s *fairleadv1.RequestStats) string {
	text := fmt.Sprintf("%d in the last 20-40s, %d failed (%.2f%%)",
		s.GetRequests(), s.GetErrors(), 100*float64(s.GetErrors())/float64(max(s.GetRequests(), 1)))
	latency := "latency"
	if s.GetOverdue() > 0 {
		text += fmt.Sprintf("; %d were overdue, and count only once they end", s.GetOverdue())
		latency = "latency at least"
	}
	if s.GetP50() == nil {
		return text
	}
	const precision = 100 * time.Microsecond
	return fmt.Sprintf("%s; %s p50 %s, p99 %s",
		text, latency, s.GetP50().AsDuration().Round(precision), s.GetP99().AsDuration().Round(precision))
}
