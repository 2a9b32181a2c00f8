package doctor

import (
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// checkAlerts names the firing alerts that no other check has reported. They are only warnings, so that a workload's
// trouble does not fail the installation of a server.
func checkAlerts(r *report, alerts []*pb.Alert) {
	var firing []string
	for _, a := range alerts {
		reported := slices.ContainsFunc(*r, func(f Finding) bool { return f.Reason == a.GetReason() })
		if reported || a.GetState() != "firing" || a.GetSeverity() == "info" {
			continue
		}
		name := a.GetReason()
		if a.GetService() != "" {
			name += " of " + a.GetService()
		}
		firing = append(firing, name)
	}
	if len(firing) == 0 {
		r.ok("alerts", "Quiet", "No other alert is firing.")
		return
	}
	r.warn("alerts", "AlertsFiring", "These alerts are firing: "+listSome(firing)+".", "Run `fairlead alerts` for their causes and advice.")
}

// checkReceivers warns if nobody would hear of an alert.
func checkReceivers(ctx context.Context, r *report, api API) {
	list, err := call(ctx, func(ctx context.Context, req *pb.ListResourcesRequest) (*pb.ListResourcesResponse, error) {
		req.Kind = "AlertReceiver"
		return api.Resources.ListResources(ctx, req)
	})
	switch {
	case err != nil:
		r.unanswered("alerts", "the receivers of alerts", err)
	case len(list.GetResources()) == 0:
		r.warn("alerts", "NoReceiver", "Alerts have no receiver, so nobody is told of an outage.",
			"Add one with `fairlead set receiver/team slack.url=@FILE`, or for email, a webhook or Alertmanager.")
	}
}
