package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// This file follows and prints the moves of traffic between a service's sources.

// maxSharesWait limits the wait for clients to apply new shares. Some poll only every 30 seconds.
const maxSharesWait = 45 * time.Second

func getSourceTraffic(ctx context.Context, cl *client, name string) (*pb.SourceTraffic, error) {
	ctx, cancel := context.WithTimeout(ctx, rolloutPollTimeout)
	defer cancel()
	resp, err := cl.GetRollout(ctx, &pb.GetRolloutRequest{Service: name})
	return resp.GetSourceTraffic(), err
}

// followMove follows the latest change in the weights of a service's sources, until clients have applied it.
func (inv *invocation) followMove(cl *client, op operation) error {
	traffic, err := getSourceTraffic(inv.ctx, cl, op.service)
	if err != nil {
		return apiError(err)
	}
	op.move = true
	f, result := newRolloutFollower(inv, cl, op), &pb.DeploymentResult{Outcome: "done", Rollout: traffic.GetRollout()}
	switch undone := op.verb == "abort" || op.verb == "rollback"; {
	case op.wait.NoWait:
		result.Serving = sourceSharesText(traffic)
	case result.Rollout != nil && !undone:
		f.warnOfEqualShares(result.Rollout)
		return f.follow(result)
	default:
		f.readTraffic(result)
	}
	return f.report(result, ExitOK)
}

// warnOfEqualShares warns if a canary may get far more than its share of some clients' requests.
func (f *rolloutFollower) warnOfEqualShares(r *pb.Rollout) {
	resp, _ := f.cl.ListSubscribers(f.inv.ctx, &pb.ListSubscribersRequest{Service: f.op.service}) // a failure only omits the warning
	isConsul := func(s *pb.SubscriberStatus) bool { return s.GetLibrary() == "consul" }
	if phaseOf(r) == service.PhaseProgressing && slices.ContainsFunc(resp.GetSubscribers(), isConsul) {
		fmt.Fprintf(f.inv.env.Stderr, "warning: clients of the Consul API report no failures, "+
			"and most ignore weights, so %s may get more than its share.\n", r.GetRevision())
	}
}

// awaitShares waits until the clients use the sources' current shares, so that a source that has lost its
// traffic can be stopped. It describes the shares, and the clients that have not applied them.
func (f *rolloutFollower) awaitShares() (text string, clientsBehind bool) {
	ctx, cancel := context.WithTimeout(f.inv.ctx, maxSharesWait)
	defer cancel()
	var behind []string
	for ok := true; ok; ok = retry.Sleep(ctx, rolloutPollInterval) {
		traffic, err := getSourceTraffic(ctx, f.cl, f.op.service)
		if err != nil {
			continue
		}
		text = sourceSharesText(traffic)
		resolved, err := f.cl.resolve.Resolve(ctx, &pb.ResolveRequest{Service: f.op.service})
		if err != nil && !slices.ContainsFunc(traffic.GetSources(), func(s *pb.SourceShare) bool { return s.GetHealthy()+s.GetUnknown() > 0 }) {
			return text, false // it has no view yet
		}
		routers, routersErr := f.cl.ListRouters(ctx, &pb.ListRoutersRequest{Service: f.op.service})
		if err != nil || routersErr != nil || !reflectsShares(resolved, traffic) {
			continue
		}
		behind = nil
		for _, r := range routers.GetRouters() {
			if r.GetConnected() && r.GetView() != "" && r.GetState() == pb.SyncState_SYNC_STATE_BEHIND {
				behind = append(behind, r.GetRole()+"/"+r.GetName())
			}
		}
		if len(behind) == 0 {
			return text, false
		}
	}
	return fmt.Sprintf("%s\nSome clients may still use the earlier shares%s. Run `fairlead discovery clients %s`.",
		text, formatIfSet(" (%s)", strings.Join(behind[:min(len(behind), 5)], ", ")), f.op.service), true
}

// reflectsShares reports whether a view gives traffic to the sources that should have some, and to no others.
func reflectsShares(v *pb.ResolveResponse, t *pb.SourceTraffic) bool {
	percents := map[string]int32{}
	for _, share := range v.GetShares() {
		percents[share.GetSource()] += int32(share.GetPercent())
	}
	return !t.GetWeighted() || !slices.ContainsFunc(t.GetSources(), func(s *pb.SourceShare) bool {
		used := percents[s.GetName()] > 0 || s.GetType() == "deployed" && percents[""] > 0
		return used && s.GetPercent() == 0 || !used && s.GetPercent() > 0 && s.GetHealthy()+s.GetUnknown() > 0
	})
}

func sourceSharesText(t *pb.SourceTraffic) string {
	if !t.GetWeighted() {
		return "The instances of all sources are used alike."
	}
	shares := wire.MapSlice(t.GetSources(), func(s *pb.SourceShare) string {
		return fmt.Sprintf("%s %d%%", s.GetName(), s.GetPercent()) + formatIfSet(" (tag %s)", s.GetTag())
	})
	return "Traffic: " + strings.Join(shares, ", ")
}

// printSourceTraffic prints the status lines on a service's sources. t may be nil.
func printSourceTraffic(p *printer, t *pb.SourceTraffic) {
	for _, s := range t.GetSources() {
		text := fmt.Sprintf("%s (%s): ", s.GetName(), s.GetType())
		if t.GetWeighted() {
			text += fmt.Sprintf("%d%% of the traffic", s.GetPercent())
			if s.GetPercent() != s.GetDesiredPercent() {
				text += fmt.Sprintf(" (%d%% desired)", s.GetDesiredPercent())
			}
			text += formatIfSet(", tag %s", s.GetTag()) + ", "
		}
		p.line("source         %s%d of %s healthy%s", text, s.GetHealthy(), countText(s.GetInstances(), "instance"),
			formatIfSet(", %d unknown", s.GetUnknown()))
	}
	if r := t.GetRollout(); r != nil {
		p.line("move           %s", r.GetMessage())
		printIfSet(p, "               %s", comparisonText(r))
	}
}

// followAppliedMoves follows the moves of the services that an apply has given weights. A move that was
// rolled back is reported every time, because the service then differs from its manifest.
func (cmd *applyCmd) followAppliedMoves(c *invocation, cl *client, req *pb.ApplyResourcesRequest, resp *pb.ApplyResourcesResponse) (failed error) {
	for _, r := range req.GetResources() {
		weighted := slices.ContainsFunc(r.GetService().GetSources(), func(s *pb.ServiceSource) bool { return s.Weight != nil })
		if !weighted || cmd.NoWait || cmd.watching {
			continue
		}
		traffic, err := getSourceTraffic(c.ctx, cl, r.GetName())
		updated := slices.ContainsFunc(resp.GetResults(), func(x *pb.ResourceResult) bool {
			return x.GetName() == r.GetName() && x.GetAction() == pb.ResourceResult_ACTION_UPDATED &&
				slices.ContainsFunc(x.GetChanges(), func(f *pb.FieldChange) bool { return strings.HasPrefix(f.GetField(), "sources") })
		})
		phase := phaseOf(traffic.GetRollout())
		if err = apiError(err); err == nil && (updated || phase == service.PhaseProgressing || phase == service.PhaseRolledBack || cmd.Verify && phase != "") {
			err = c.followMove(cl, cmd.operation(r.GetName(), "apply", 0))
		}
		if failed == nil {
			failed = err
		}
	}
	return failed
}
