package workload

import (
	"encoding/json"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// Artifacts returns the digests that one document contributes to [References]. It returns none for an
// unreadable record.
func Artifacts(d store.Document) []string {
	switch d.Kind {
	case service.KindDesired.Name:
		return decode[service.Desired](d).Template.Artifacts()
	case service.KindRevision.Name:
		return decode[service.Revision](d).Template.Artifacts()
	case job.KindJob.Name:
		return decode[job.Job](d).Spec.Template.Artifacts()
	case job.KindRun.Name:
		if run := decode[job.Run](d); run.Phase != job.Finished {
			return run.Revision().Template.Artifacts()
		}
	}
	return nil
}

func decode[T any](d store.Document) T {
	var value, zero T
	if json.Unmarshal(d.Body, &value) != nil {
		return zero
	}
	return value
}
