package timeline

import (
	"cmp"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// Subject names what a record describes. The names are stored.
type Subject string

// Service returns the subject of a service, pool or job.
func Service(name string) Subject { return Subject("service/" + name) }

// Host returns the subject of a host.
func Host(name string) Subject { return Subject("host/" + name) }

// Volume returns the subject of a volume.
func Volume(name string) Subject { return Subject("volume/" + name) }

// Records describes a region during one period.
type Records map[Subject]*pb.TimelineRecord

// Of returns a subject's record, which it adds if necessary.
func (all Records) Of(s Subject) *pb.TimelineRecord {
	if all[s] == nil {
		all[s] = &pb.TimelineRecord{}
	}
	return all[s]
}

// extend adds a later period's record to sum. It does not modify r.
func extend(sum, r *pb.TimelineRecord) {
	before, added := int64(sum.GetSeconds()), int64(r.GetSeconds())
	sum.MilliCpu = combine(sum.MilliCpu, r.MilliCpu, func(a, b int64) int64 {
		seconds := max(before+added, 1)
		return (a*before + b*added + seconds/2) / seconds
	})
	highest := func(a, b int64) int64 { return max(a, b) }
	sum.MemoryBytes = combine(sum.MemoryBytes, r.MemoryBytes, highest)
	sum.SizeBytes = combine(sum.SizeBytes, r.SizeBytes, highest)
	sum.FreeBytes = combine(sum.FreeBytes, r.FreeBytes, func(a, b int64) int64 { return min(a, b) })
	sum.Seconds += r.GetSeconds()
	sum.Requests += r.GetRequests()
	sum.Errors += r.GetErrors()
	sum.ClientErrors += r.GetClientErrors()
	sum.Latency = outcome.Histogram(sum.GetLatency()).Plus(r.GetLatency())
	sum.Failures = append(sum.Failures, r.GetFailures()...)
	for _, c := range r.GetChanges() {
		sum.Changes = append(slices.DeleteFunc(sum.Changes, func(earlier *pb.ServiceChange) bool { return idOf(earlier) == idOf(c) }), c)
	}
}

// combine returns the result of f, or the only value that was measured.
func combine(a, b *int64, f func(a, b int64) int64) *int64 {
	if a == nil || b == nil {
		return cmp.Or(a, b)
	}
	return new(f(*a, *b))
}

// changeID identifies a change. The generations of a service that is deleted and deployed again start over.
type changeID struct {
	generation int32
	at         int64
}

func idOf(c *pb.ServiceChange) changeID { return changeID{c.GetGeneration(), c.GetAt().GetSeconds()} }

// A file names up to maxFailureKinds kinds of failure for each service. If many services fail, they share
// maxRegionFailureKinds, but each keeps minFailureKinds.
const minFailureKinds, maxFailureKinds, maxRegionFailureKinds = 2, 16, 512

// limitFailures sums the failures of each record, and drops the details of the least frequent.
func (all Records) limitFailures() {
	failing := 0
	for _, r := range all {
		if len(r.GetFailures()) > 0 {
			failing++
		}
	}
	limit := min(max(maxRegionFailureKinds/max(failing, 1), minFailureKinds), maxFailureKinds)
	for _, r := range all {
		kept := requests.Table{MaxKinds: limit, MaxExamples: 1}
		for _, row := range sumFailures(r.GetFailures()) {
			kept.Add(row)
		}
		r.Failures = wire.MapSlice(kept.Rows(), requests.Row.Proto)
	}
}

// sumFailures returns one row for each kind, the most frequent first.
func sumFailures(rows []*pb.RequestRow) []requests.Row {
	sums := requests.Table{MaxKinds: len(rows), MaxExamples: 1}
	for _, row := range rows {
		sums.Add(requests.RowOf(row))
	}
	return sums.Rows()
}
