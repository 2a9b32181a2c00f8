package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

type statusCmd struct {
	Name string `arg:"" optional:"" name:"name|kind/name" noun:"service" help:"Name of a service, pool, job or run, or KIND/NAME."`
	App  string `placeholder:"APP" help:"Summarize the workloads of this application instead."`
}

// Validate requires a name or --app.
func (cmd *statusCmd) Validate() error { return checkNameOrApp(cmd.Name, cmd.App, "", false) }

func (cmd *statusCmd) Run(c *invocation, cl *client) error {
	if cmd.App != "" {
		return showApplication(c, cl, cmd.App)
	} else if name, ok := cutKind(cmd.Name, "secret"); ok {
		return describeSecret(c, cl, name)
	} else if r, bare, err := parseRef(cmd.Name); err != nil {
		return err
	} else if !bare {
		return showStatus(c, cl, r)
	}
	return callAndPrint(c, cl.GetStatus, &fairleadv1.GetStatusRequest{Service: cmd.Name}, withPrinter(c.out, printStatus))
}

func printStatus(p *printer, s *fairleadv1.GetStatusResponse) {
	pool := s.GetKind() == string(workload.PoolWorkload)
	if pool {
		p.line("%s  worker pool", s.GetService())
	} else {
		p.line("%s  %s", s.GetService(), cmp.Or(s.GetUrl(), s.GetAccess().GetMessage()))
	}
	if len(s.GetHostNames()) > 1 {
		p.line("aliases        %s", strings.Join(s.GetHostNames()[1:], " "))
	}
	printMessages(p, "route          ", s.GetNamedBy())
	printMessages(p, "certificate    ", s.GetCertificates())
	printHealth(p, s.GetHealth())
	applied := cmp.Or(formatIfSet("%d", s.GetObservedGeneration()), "none")
	p.line("generation     %d desired, %s applied", s.GetGeneration(), applied)
	if s.GetDeleting() {
		p.line("deleting       in progress")
	}
	if s.GetPaused() {
		p.line("%s         to resume: fairlead rollout resume %s", p.colorize(red, "paused"), s.GetService())
	}
	printSourceTraffic(p, s.GetSourceTraffic())
	if pool {
		printPoolStatus(p, s)
	} else {
		printTraffic(p, s)
	}
	r := s.GetRollout()
	serves := func(t *fairleadv1.TrafficShare) bool { return t.GetRevision() == r.GetRevision() }
	replaced := phaseOf(r) == service.PhaseComplete && !slices.ContainsFunc(s.GetTraffic(), serves)
	if isActive(r) || r.GetMessage() != s.GetFailedRelease().GetError() && !replaced {
		printRollout(p, r)
	}
	printScaling(p, s)
	printUsage(p, s.GetUsage())
	failed := s.GetFailedRelease()
	if !proto.Equal(failed, s.GetDeployment()) {
		if d := s.GetDeployment(); pool && d.GetKind() == service.WorkTraffic {
			d.Kind = "rollback" // the only change of traffic that a pool has
		}
		printDeployment(p, s.GetDeployment())
	}
	if failed != nil {
		p.line("%s %s (%s): %s", p.colorize(red, "failed release"),
			cmp.Or(failed.GetRevision(), "traffic change"), failed.GetReasonCode(), failed.GetError())
		p.line("               %s", service.FailedReleaseHint(s.GetService(), saga.Code(failed.GetReasonCode()), phaseOf(s.GetRollout())))
	}
	printMessages(p, "pending stop   ", s.GetStops())
	printMessages(p, "note           ", s.GetNotes())
	for _, a := range s.GetAlerts() {
		p.line("%s          %s", p.colorize(red, "alert"), alertText(a))
	}
	if len(s.GetRevisions()) > 0 {
		p.line("")
		printRevisions(p, s.GetRevisions())
	}
	if len(s.GetInstances()) > 0 {
		p.line("")
		printInstances(p, s.GetInstances(), s.GetRevisions(), !pool)
	}
}

// printTraffic prints the status lines on a service's traffic, gateways and clients.
func printTraffic(p *printer, s *fairleadv1.GetStatusResponse) {
	traffic := orDash(trafficText(s.GetTraffic()))
	if from, to := s.GetTraffic(), s.GetRoutes().GetTraffic(); s.GetRoutes().GetQueuing() && len(from) > 0 && len(to) > 0 {
		isTarget := func(t *fairleadv1.TrafficShare) bool { return t.GetRevision() == to[0].GetRevision() }
		if !slices.ContainsFunc(from, isTarget) {
			traffic = fmt.Sprintf("handover from %s to %s is not confirmed yet; either may be running", from[0].GetRevision(), to[0].GetRevision())
		}
	}
	p.line("traffic        %s", traffic)
	printMessages(p, "regions        ", s.GetRegions())
	if s.GetPinned() {
		p.line("pinned         A deploy needs --no-traffic. To follow the last deploy or rollback, and later ones: fairlead traffic %s LATEST=100",
			s.GetService())
	}
	if s.GetWarm() != "" {
		p.line("warm           %s is kept on standby until %s; a rollback is fast if its instances are live", s.GetWarm(), formatTime(s.GetWarmUntil()))
	}
	printRoutes(p, s.GetRoutes(), s.GetService())
	printStrandedCredits(p, s.GetMissingCredits())
	if s.GetView() != "" {
		p.line("endpoints      version %s, %s", versionCounter(s.GetView()), viewSubscribersText(s.GetSubscribers()))
	}
	if n := s.GetDenied(); n > 0 {
		p.line("denied         clients denied by policy: %d; see `fairlead discovery clients %s`", n, s.GetService())
	}
}

// printScaling shows the reason for each autoscaled count, or only the range until there is one.
func printScaling(p *printer, s *fairleadv1.GetStatusResponse) {
	printMessages(p, "autoscaling    ", s.GetScaling())
	if a := s.GetAutoscaling(); a != nil && len(s.GetScaling()) == 0 {
		p.line("autoscaling    range %d-%d", a.GetMinInstances(), a.GetMaxInstances())
	}
}

func trafficText(shares []*fairleadv1.TrafficShare) string {
	var out []string
	for _, t := range shares {
		text := fmt.Sprintf("%s %d%%", t.GetRevision(), t.GetPercent())
		text += formatIfSet(" (tag %s)", t.GetTag())
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func printRoutes(p *printer, r *fairleadv1.RoutesStatus, service string) {
	if r.GetVersion() == "" {
		p.line("routes         none published")
		return
	}
	if r.GetQueuing() {
		p.line("%s        since %s, %s waiting; see `fairlead explain %s`", p.colorize(red, "queuing"),
			formatTime(r.GetQueuingSince()), countText(r.GetWaiting(), "request"), service)
	}
	var out []string
	for _, t := range r.GetTraffic() {
		out = append(out, fmt.Sprintf("%s %d%%", t.GetRevision(), t.GetPercent()))
	}
	p.line("routes         %s  version %s", orDash(strings.Join(out, ", ")), versionCounter(r.GetVersion()))
	more := formatIfSet("; outdated: %s", strings.Join(r.GetBehind(), ", "))
	more += formatIfSet("; unreachable: %s", strings.Join(wire.MapSlice(r.GetUnreachable(), unreachableGatewayText), ", "))
	p.line("gateways       %d of %d up to date%s", r.GetAcknowledged(), r.GetGateways(), more)
}

func unreachableGatewayText(g *fairleadv1.UnreachableGateway) string {
	if g.GetLastSeenAge() == nil {
		return g.GetName() + " since the leader was elected"
	}
	return g.GetName() + " for " + durationText(g.GetLastSeenAge())
}

// printStrandedCredits warns about credits that are unusable because unreachable gateways hold them.
func printStrandedCredits(p *printer, missing []*fairleadv1.StrandedCredits) {
	for _, m := range missing {
		text := fmt.Sprintf("capacity for %d of %d concurrent requests is reserved for gateway %s, which ", m.GetCredits(), m.GetTotal(), m.GetGateway())
		if m.GetGatewayConnected() {
			text += "is connected to the control plane, but has long requests in flight or does not answer the service's hosts"
		} else {
			text += "is unreachable; if it is permanently down, run: fairlead cluster gateways retire " + m.GetGateway()
		}
		p.line("%s        %s", p.colorize(red, "warning"), text)
	}
}

func printDeployment(p *printer, d *fairleadv1.DeploymentStatus) {
	if d == nil {
		return
	}
	text := d.GetKind() + formatIfSet(" of %s", d.GetRevision())
	if d.GetAttempt() == 0 && d.GetState() == "waiting" {
		text += fmt.Sprintf(" of generation %d: pending", d.GetGeneration())
	} else {
		text += fmt.Sprintf(", attempt %d: %s", d.GetAttempt(), d.GetState())
	}
	text += formatIfSet(" at %s", d.GetStep())
	p.line("last change    %s", text)
	p.field("blocked", d.GetHeld())
	p.field("reason", d.GetReasonCode())
	p.field("error", d.GetError())
	if d.GetRetryAt() != nil {
		p.line("next retry     %s", formatTime(d.GetRetryAt()))
	}
}

func printRevisions(p *printer, revisions []*fairleadv1.RevisionStatus) {
	var rows [][]string
	for _, r := range revisions {
		name := r.GetName() + formatIfSet(" (%s)", r.GetAlias())
		rows = append(rows, []string{name, r.GetState(), formatTime(r.GetCreatedAt()), shortDigest(r.GetDigest()), r.GetReason()})
	}
	header := "REVISION STATE CREATED DIGEST REASON"
	if slices.ContainsFunc(revisions, func(r *fairleadv1.RevisionStatus) bool { return r.GetImage() != "" }) {
		header = strings.Replace(header, "REASON", "IMAGE REASON", 1)
		for i, r := range revisions {
			rows[i] = slices.Insert(rows[i], len(rows[i])-1, orDash(shortImage(r.GetImage())))
		}
	}
	if slices.ContainsFunc(revisions, func(r *fairleadv1.RevisionStatus) bool {
		return cmp.Or(r.GetRuntime(), workload.RuntimeHosts) != workload.RuntimeHosts
	}) {
		header = strings.Replace(header, "STATE", "STATE RUNTIME", 1)
		for i, r := range revisions {
			rows[i] = slices.Insert(rows[i], 2, cmp.Or(r.GetRuntime(), workload.RuntimeHosts))
		}
	}
	p.printTable(header, rows)
}

// shortDigest returns the first 12 hex digits of a digest.
func shortDigest(digest string) string {
	_, hex, ok := strings.Cut(digest, ":")
	if !ok || len(hex) < 12 {
		return orDash(digest)
	}
	return hex[:12]
}

func printInstances(p *printer, instances []*fairleadv1.InstanceStatus, revisions []*fairleadv1.RevisionStatus, withVerdict bool) {
	var rows [][]string
	for _, i := range instances {
		detail := i.GetDetail()
		if !strings.Contains(detail, i.GetExitStatus()) {
			detail = strings.TrimPrefix(detail+"; "+i.GetExitStatus(), "; ")
		}
		pid := orDash(formatIfSet("%d", i.GetPid())) // kill would take 0 to mean its caller's process group
		rows = append(rows, []string{
			i.GetId(), i.GetSlot(), strings.TrimSuffix(i.GetState()+","+i.GetSlotState(), ","), pid, fmt.Sprint(i.GetRestarts()),
			i.GetHost() + "/" + i.GetZone(), i.GetEligibility(), detail,
		})
	}
	header := "INSTANCE SLOT STATE PID RESTARTS HOST/ZONE VERDICT DETAIL"
	if !withVerdict {
		header = strings.Replace(header, " VERDICT", "", 1)
		for i, row := range rows {
			rows[i] = slices.Delete(row, len(row)-2, len(row)-1)
		}
	}
	if slices.ContainsFunc(instances, func(i *fairleadv1.InstanceStatus) bool { return i.GetPod() != "" }) {
		header = strings.Replace(header, "PID RESTARTS HOST/ZONE", "POD RESTARTS RUNTIME NODE/ZONE", 1)
		for n, i := range instances {
			runtime := workload.RuntimeHosts
			onCluster := func(r *fairleadv1.RevisionStatus) bool { return r.GetRuntime() == i.GetHost() } // a dormant one has no pod
			if rows[n][3] = orDash(i.GetPod()); i.GetPod() != "" || slices.ContainsFunc(revisions, onCluster) {
				runtime, rows[n][5] = i.GetHost(), orDash(i.GetNode())+"/"+i.GetZone()
			}
			rows[n] = slices.Insert(rows[n], 5, runtime)
		}
	}
	p.printTable(insertUsageColumns(header, rows, instances), rows)
}

func alertText(a *fairleadv1.Condition) string {
	text := a.GetReason() + ": " + a.GetMessage()
	if a.GetSince() != nil {
		text += " (since " + formatTime(a.GetSince()) + ")"
	}
	return text
}

// printRegionShares prints the lines of `resolve` on the division of requests between regions.
func printRegionShares(p *printer, m *fairleadv1.ResolveResponse) {
	for _, s := range m.GetRegionShares() {
		r := s.GetRegion()
		cause := fmt.Sprintf("%d%% healthy", r.GetHealthyPercent())
		if admit := r.GetAdmitPercent(); admit == 0 {
			cause += ", evacuated"
		} else if admit < 100 {
			cause += fmt.Sprintf(", admits %d%%", admit)
		}
		p.line("failover  %.0f%% to %s (%s)", 100*s.GetShare(), r.GetName(), cause)
	}
	if len(m.GetRegionShares()) > 0 && len(m.GetFailoverGateways()) == 0 {
		p.line("warning   clients that call instances directly do not fail over; see `fairlead explain %s`", m.GetService())
	}
}

// printPoolStatus prints the status lines that only a pool has.
func printPoolStatus(p *printer, s *fairleadv1.GetStatusResponse) {
	for _, share := range s.GetTraffic() {
		p.line("revision       %s", share.GetRevision())
	}
	p.line("queue          %s", orDash(s.GetQueue()))
}
