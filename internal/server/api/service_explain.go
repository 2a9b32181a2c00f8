package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/explain"
	"github.com/fairlead-platform/fairlead/internal/deploy/rollout"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

// ExplainService says what each record and each part of the world says, where
// they differ, which one wins and why. It explains what cannot be read too, and
// what only a gateway remembers.
func (a *serviceAPI) ExplainService(ctx context.Context, req *connect.Request[fairleadv1.ExplainServiceRequest]) (*connect.Response[fairleadv1.ExplainServiceResponse], error) {
	name := req.Msg.GetService()
	s, w, err := a.state.Snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	if s.Empty() && a.state.OrphanGateway(name) == "" {
		return nil, a.state.NotFound(ctx, name)
	}
	for i := range s.Sagas {
		s.Sagas[i].Value.RetryAt = rollout.NextRetry(s.Sagas[i].Value, a.leader)
	}
	health := a.health.snapshotHealth(s, w)
	needs := a.leader.Alarms(name)
	if named := s.Catalog.Value.NeedsOperator; named != "" && !slices.Contains(needs, named) {
		needs = append(needs, named)
	}
	r := explain.Explain(explain.Facts{
		Snapshot: s, World: w, Leading: a.leader.Leading(), NeedsOperator: needs, Alarms: a.leader.Alarms(""), Stops: stops(a.leader, name), Refused: a.refusedNamed(ctx, name), Now: time.Now(),
		Health: health, Findings: append(healthAlerts(health), a.findings(name)...),
	})
	out := &fairleadv1.ExplainServiceResponse{Service: r.Service, Summary: r.Summary, Health: healthTo(health)}
	for _, section := range r.Sections {
		out.Sections = append(out.Sections, &fairleadv1.ExplainSection{Title: section.Title, Lines: section.Lines})
	}
	return connect.NewResponse(out), nil
}

// findings on how a service's instances are seen.
func (a *serviceAPI) findings(name string) (lines []string) {
	for _, m := range a.discovery.Misfits(name) {
		lines = append(lines, m.Text)
	}
	return append(lines, a.outlierFindings(name)...)
}

// refusedNamed says of those how they stand, in words.
func (a *serviceAPI) refusedNamed(ctx context.Context, name string) (out []string) {
	n := int32(a.views.Refused(name))
	if n == 0 {
		return nil
	}
	for _, r := range a.views.Holding(ctx, name, 0).Rows {
		if r.Refused > 0 && r.Connected && len(out) < lateNamed {
			words, _ := r.Stands()
			out = append(out, fmt.Sprintf("%s/%s is %s: the policy wins for what is new, what it holds until its process ends or the policy allows it", r.Role, r.Name, words))
		}
	}
	if more := int(n) - len(out); more > 0 {
		out = append(out, fmt.Sprintf("%d callers more are refused by policy and may still pick by what they hold: fairlead clients list %s", more, name))
	}
	return out
}

const maxOutlierFindings = 10

// outlierFindings lists the instances that failed requests ejected, and those whose ejection a rule
// blocks.
func (a *serviceAPI) outlierFindings(service string) (lines []string) {
	instances, _ := a.discovery.Standings(service)
	for _, x := range instances {
		if x.Rule == eligibility.FailingCallers || x.Account.Blocker != eligibility.NotBlocked {
			lines = append(lines, fmt.Sprintf("instance %s is %s: %s", x.ID, x.Verdict, x.Account.Why))
		}
	}
	if more := len(lines) - maxOutlierFindings; more > 0 {
		lines = append(lines[:maxOutlierFindings],
			fmt.Sprintf("%d more instances have failing requests. Run `fairlead instances %s`.", more, service))
	}
	return lines
}
