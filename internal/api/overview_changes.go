package api

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

const (
	defaultListedChanges = 100
	maxListedChanges     = 1000
)

// ListChanges returns the newest changes of the services and pools that the caller may read.
func (a overviewAPI) ListChanges(ctx context.Context, req *pb.ListChangesRequest) (*pb.ListChangesResponse, error) {
	if req.GetLimit() < 0 {
		return nil, errcode.New(errcode.Invalid, "", "the limit cannot be negative")
	}
	deployed, err := a.deployedServices(ctx)
	if err != nil {
		return nil, err
	}
	user, since, out := a.authorizer.permissions(ctx), timeOrZero(req.GetSince()), &pb.ListChangesResponse{}
	for name, s := range deployed {
		if !user.canRead(ctx, name) {
			continue
		}
		if len(s.Corrupt) > 0 || mayHaveForgotten(s.Desired.Value, since) {
			out.Incomplete = append(out.Incomplete, name)
		}
		out.Changes = append(out.Changes, matchingChanges(s, since, req.GetSearch())...)
	}
	slices.Sort(out.Incomplete)
	slices.SortFunc(out.Changes, newestChangeFirst)
	if limit := int(min(cmp.Or(req.GetLimit(), defaultListedChanges), maxListedChanges)); len(out.Changes) > limit {
		out.Changes, out.Omitted = out.Changes[:limit], int32(len(out.Changes)-limit)
	}
	return out, nil
}

// deployedServices returns the leader's copy of the records of all services and pools, or else reads them.
func (a overviewAPI) deployedServices(ctx context.Context) (map[string]*service.Snapshot, error) {
	if a.CachedServices != nil {
		if cached := a.CachedServices(); cached != nil {
			return cached, nil
		}
	}
	return a.state.Services(ctx)
}

func matchingChanges(s *service.Snapshot, since time.Time, search string) (out []*pb.WorkloadChange) {
	log, search := s.ChangeLog(), strings.ToLower(search)
	for _, c := range s.Desired.Value.Changes {
		if c.At.Before(since) {
			continue
		}
		o, _ := log.Outcome(c)
		text := strings.Join([]string{s.Service, c.By, string(c.Kind), c.Summary, o.Revision, string(o.State)}, "\n")
		if strings.Contains(strings.ToLower(text), search) {
			out = append(out, &pb.WorkloadChange{Workload: s.Service, Change: changeProto(c, o)})
		}
	}
	return out
}

// mayHaveForgotten reports whether d may lack a change that was made since the given time. The time of a forgotten
// change is not known, only that it was before the next.
func mayHaveForgotten(d service.Desired, since time.Time) bool {
	missing, next := d.Generation, d.At
	for _, c := range slices.Backward(d.Changes) {
		if c.Generation != missing {
			break
		}
		missing, next = missing-1, c.At
	}
	return missing > 0 && !next.Before(since)
}

func newestChangeFirst(x, y *pb.WorkloadChange) int {
	return cmp.Or(
		y.GetChange().GetAt().AsTime().Compare(x.GetChange().GetAt().AsTime()),
		cmp.Compare(x.GetWorkload(), y.GetWorkload()),
		cmp.Compare(y.GetChange().GetGeneration(), x.GetChange().GetGeneration()),
	)
}
