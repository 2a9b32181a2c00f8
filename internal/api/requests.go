package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/discovery/requestlog"
	"github.com/fairlead-platform/fairlead/internal/discovery/timeline"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
)

// requestAPI implements RequestAPIService.
type requestAPI struct{ *deps }

func (a requestAPI) GetRequestSummary(ctx context.Context, req *pb.GetRequestSummaryRequest) (*pb.GetRequestSummaryResponse, error) {
	filter, err := a.check(ctx, req.GetService(), req.GetFilter())
	if err != nil {
		return nil, err
	}
	recent, err := a.Requests.Recent(req.GetService())
	if err != nil {
		return nil, err
	}
	recent.Sums, recent.Failures = a.selectRows(ctx, filter, recent.Sums), a.selectRows(ctx, filter, recent.Failures)
	return recent.Summary(), nil
}

// tapInterval limits a tap's messages, however many proxies report.
const tapInterval = 250 * time.Millisecond

func (a requestAPI) TapRequests(ctx context.Context, req *pb.TapRequestsRequest, stream *connect.ServerStream[pb.TapRequestsResponse]) error {
	filter, err := a.check(ctx, req.GetService(), req.GetFilter())
	if err != nil {
		return err
	}
	tap, err := a.Requests.Tap(req.GetService())
	if err != nil {
		return err
	}
	defer tap.Close()
	if err := stream.Send(&pb.TapRequestsResponse{}); err != nil {
		return err
	}
	for retry.Sleep(ctx, tapInterval) {
		rows, err := tap.Next(ctx)
		if err != nil {
			return err
		}
		if rows = a.selectRows(ctx, filter, rows); len(rows) == 0 {
			continue
		}
		m := &pb.TapRequestsResponse{Requests: requestlog.Samples(rows)}
		for _, r := range rows {
			m.Omitted += r.Count - min(r.Count, uint64(len(r.Examples)))
		}
		if err := stream.Send(m); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (a requestAPI) check(ctx context.Context, service string, m *pb.RequestFilter) (requestlog.Filter, error) {
	filter, err := requestlog.ParseFilter(m)
	if err != nil {
		return filter, err
	}
	return filter, a.health.checkServiceExists(ctx, service)
}

// selectRows removes the names of the callers that the user may not read, and then applies the filter, which therefore
// cannot reveal them.
func (a requestAPI) selectRows(ctx context.Context, filter requestlog.Filter, rows []requests.Row) []requests.Row {
	user := a.authorizer.permissions(ctx)
	for i := range rows {
		if c := authz.ParseCaller(rows[i].Caller); c.Role != "gateway" && !user.canRead(ctx, cmp.Or(c.Workload, c.Name)) {
			rows[i].Caller = ""
		}
	}
	return filter.Apply(rows)
}

const maxExplainedPaths = 5

// explainRequests describes the paths that are failing or, if there are none, those that failed in the last day.
func (d *deps) explainRequests(service string) (lines alert.List) {
	recent, err := d.Requests.Recent(service)
	if err != nil {
		return nil
	}
	paths := slices.DeleteFunc(recent.Summary().GetPaths(), func(g *pb.RequestGroup) bool { return g.GetFailed()+g.GetRescued() == 0 })
	if len(paths) == 0 {
		return d.explainEarlierFailures(service)
	}
	for _, g := range paths[:min(len(paths), maxExplainedPaths)] {
		var statuses []string
		for _, s := range g.GetStatuses() {
			statuses = append(statuses, fmt.Sprintf("%d got %s", s.GetRequests(), s.GetStatus()))
		}
		line := alert.New("PathFailing", "{path}: {failed} of {requests} requests failed in the last minute ({statuses}).",
			describePath(g.GetMethod(), g.GetPattern()), g.GetFailed()+g.GetRescued(), g.GetRequests(), strings.Join(statuses, ", "))
		if g.GetRescued() > 0 {
			line = line.Append(" Another attempt answered {rescued} of the failed ones.", g.GetRescued())
		}
		lines = append(lines, line)
	}
	if more := len(paths) - maxExplainedPaths; more > 0 {
		lines.Add("MorePaths", "Requests to {count} more paths are failing. To list them, run `fairlead top {service}`.", more, service)
	}
	return lines
}

func (d *deps) explainEarlierFailures(service string) (lines alert.List) {
	day, err := d.timeline.Range(timeline.Service(service), &pb.TimelineRange{Length: durationpb.New(24 * time.Hour)})
	if err != nil {
		return nil
	}
	failures := day.Failures("")
	if len(failures) == 0 {
		return nil
	}
	var total uint64
	for _, f := range failures {
		total += f.GetRequests()
	}
	most := failures[0].GetExample()
	lines.Add("PathFailedEarlier", "No request failed in the last minute, but {count} did in the last day, most often {path}. "+
		"To list them, run `fairlead top {service} --since 1d`.", total, describePath(most.GetMethod(), most.GetPattern()), service)
	return lines
}

func describePath(method, pattern string) string {
	if pattern == "" {
		return "(other paths)"
	}
	return method + " " + pattern
}
