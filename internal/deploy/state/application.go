package state

import (
	"cmp"
	"context"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Application returns the workloads of the named application. It skips unreadable records.
func (rd *Reader) Application(ctx context.Context, name string) (a service.Application, _ error) {
	desired, err := records.List(ctx, rd.Store, service.KindDesired, name+"-")
	jobs, _, jobsErr := rd.Store.List(ctx, store.Query{Kind: job.KindJob.Name, Prefix: name + "-"})
	if err := cmp.Or(err, jobsErr); err != nil {
		return nil, err
	}
	for _, d := range desired {
		if d.Template.Application != name {
			continue
		}
		s, _, _, err := rd.readRecords(ctx, d.Service)
		if err != nil {
			return nil, err
		}
		if s.Desired.Exists() && !s.Desired.Value.Deleted {
			a = append(a, s.Member())
		}
	}
	for _, d := range jobs {
		if j, err := job.KindJob.Decode(d.Body); err == nil && j.Spec.Template.Application == name && !j.Deleted {
			a = append(a, j.Member(d.Version))
		}
	}
	a.Sort()
	return a, nil
}
