package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

type resolveCmd struct {
	Name  string        `arg:"" noun:"service" help:"Name of the service."`
	Agent string        `name:"agent" placeholder:"SOCKET" help:"Ask the agent at this socket what it holds, instead of control what is published."`
	Wait  time.Duration `name:"wait" placeholder:"D" help:"Of an agent that holds no view yet: how long to wait for one, at most 1s."`
}

// Run shows the view, what is known of its age, and each endpoint.
func (cmd *resolveCmd) Run(c *call) error {
	dial := c.dial
	if cmd.Agent != "" {
		dial = func() (*client, error) { return c.overSocket(strings.TrimPrefix(cmd.Agent, "unix:")) }
	}
	cl, err := dial()
	if err != nil {
		return err
	}
	defer cl.close()
	req := &fairleadv1.ResolveRequest{Service: cmd.Name}
	if cmd.Wait > 0 {
		req.Wait = durationpb.New(cmd.Wait)
	}
	return show(c, cl.resolve.Resolve, req, c.out.tellView)
}

func (p *printer) tellView(m *fairleadv1.ResolveResponse) {
	p.line("%s at version %s of %s, %s", p.paint(bold, m.GetService()), m.GetVersion(), m.GetIncarnation(), from(m))
	for _, f := range [][2]string{{"protocol", m.GetProtocol()}, {"region", m.GetRegion()}, {"owner", m.GetOwner()}} {
		if f[1] != "" {
			p.line("%-9s %s", f[0], f[1])
		}
	}
	for _, k := range slices.Sorted(maps.Keys(m.GetLabels())) {
		p.line("label     %s=%s", k, m.GetLabels()[k])
	}
	if m.GetDeleted() {
		p.line("deleted   the service is gone: nobody picks any instance of it")
	}
	if m.GetEmpty() {
		p.line("empty     it has no instances by intent")
	}
	if len(m.GetAllowedCallers()) > 0 {
		p.line("allowed   %s", strings.Join(m.GetAllowedCallers(), ", "))
	}
	if m.GetAnyZone() {
		p.line("zones     callers pick from all zones alike")
	}
	for _, s := range m.GetShares() {
		if len(m.GetShares()) > 1 {
			p.line("share     %d%% to %s", s.GetPercent(), strings.Join(s.GetRevisions(), ", "))
		}
	}
	for _, t := range m.GetTags() {
		p.line("tag       %s is %s", t.GetName(), strings.Join(t.GetRevisions(), ", "))
	}
	for _, k := range m.GetMarks() {
		if k.GetDegradedConfidence() {
			p.line("%s     health is disregarded in %s of %s: of %d that are counted, only %d are in rotation by their verdicts", p.paint(red, "guard"), zoneOf(k), k.GetGroup(), k.GetCounted(), k.GetIn())
		}
	}
	if m.GetObjection() != "" {
		p.line("otherwise %s", m.GetObjection())
	}
	if m.GetRefused() != "" {
		p.line("refused   %s", m.GetRefused())
	}
	var rows [][]string
	for _, e := range m.GetEndpoints() {
		rows = append(rows, []string{e.GetInstance(), e.GetAddress(), orDash(e.GetZone()), e.GetVerdict(), weightOf(e), capability(e), e.GetRevision()})
	}
	p.rows("INSTANCE ADDRESS ZONE VERDICT WEIGHT HEALTH REVISION", rows)
}

// from says where a view is from, and how old what is known is.
func from(m *fairleadv1.ResolveResponse) string {
	age := spanOf(m.GetAge())
	switch {
	case m.GetSource() == "published":
		return "published " + age + " ago"
	case m.GetConnected():
		return fmt.Sprintf("from %s; the plane was heard %s ago", m.GetSource(), age)
	}
	return fmt.Sprintf("from %s; the plane is not heard, for %s", m.GetSource(), age)
}

func zoneOf(k *fairleadv1.ZoneMark) string {
	if k.GetZone() == "" {
		return "the small zones"
	}
	return "zone " + k.GetZone()
}

func weightOf(e *fairleadv1.ResolvedEndpoint) string {
	switch {
	case e.GetEjected():
		return "set aside"
	case e.GetRemovalReason() != "":
		return "out (" + e.GetRemovalReason() + ")"
	case e.GetWeight() == 0:
		return "out"
	}
	return share(float64(e.GetWeight()) / 1000)
}

func capability(e *fairleadv1.ResolvedEndpoint) string {
	if e.GetHealthUnknown() {
		return "unknown"
	}
	return "known"
}
