package timeline

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/discovery/requestlog"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
)

const (
	defaultLength = time.Hour
	// maxPoints is about as many as a chart can show.
	maxPoints = 400
	// maxListedFailures limits the failing paths of a range. The others are listed without their paths.
	maxListedFailures = 50
)

// Range is a subject's history during a range of time.
type Range struct {
	subject    Subject
	start, end time.Time
	step       time.Duration
	incomplete bool
	retained   []period // oldest first; a change's final state can be recorded long after its time
}

// Range returns a subject's history. It is empty for an unknown subject.
func (r *Recorder) Range(subject Subject, m *pb.TimelineRange) (*Range, error) {
	h, err := r.term.Get()
	if err != nil {
		return nil, err
	}
	return h.query(subject, m)
}

func (h *history) query(subject Subject, m *pb.TimelineRange) (*Range, error) {
	now, length := time.Now(), cmp.Or(m.GetLength().AsDuration(), defaultLength)
	if length < time.Minute || length > Retention {
		return nil, errcode.New(errcode.Invalid, "use a period from 1m to 7d", "invalid period %s", length)
	}
	out := &Range{subject: subject, end: now}
	if m.GetEnd() != nil && m.GetEnd().AsTime().Before(now) {
		out.end = m.GetEnd().AsTime()
	}
	finest := fine
	if coarse.startOf(out.end.Add(-length).Unix()) < fine.cutoff(now) {
		finest = coarse
	}
	out.step = periods[finest] * (1 + (length-1)/(maxPoints*periods[finest]))
	out.start = out.end.Add(-length).Truncate(out.step)

	h.mu.Lock()
	stored, summed := *cmp.Or(h.series[subject], new([resolutions]series)), h.summedLocked()
	open := period{h.openStart, proto.CloneOf(h.open[subject])}
	out.incomplete = !h.loaded || h.hasGapLocked(out)
	h.mu.Unlock()

	usesMinutes := func(at int64) bool {
		start := coarse.startOf(at)
		return !summed[start] || start >= fine.cutoff(now)
	}
	out.retained = slices.Concat(stored[coarse].decode(func(at int64) bool { return !usesMinutes(at) }), stored[fine].decode(usesMinutes))
	if open.TimelineRecord != nil {
		out.retained = append(out.retained, open)
	}
	slices.SortStableFunc(out.retained, comparePeriods)
	return out, nil
}

// hasGapLocked reports whether some of the range has no readable file, although recording had begun.
func (h *history) hasGapLocked(r *Range) bool {
	var recordedUntil int64
	skips := func(next int64) bool {
		return recordedUntil != 0 && max(recordedUntil, r.start.Unix()) < min(fine.startOf(next), r.end.Unix())
	}
	for _, id := range slices.Backward(slices.SortedFunc(maps.Keys(h.files), newestFirst)) {
		if skips(id.start) || h.files[id] == corrupt && r.includes(id.start) {
			return true
		}
		recordedUntil = max(recordedUntil, id.end())
	}
	return skips(h.openStart)
}

func (r *Range) includes(unix int64) bool { return unix >= r.start.Unix() && unix <= r.end.Unix() }

func (r *Range) stepOf(unix int64) int64 { return time.Unix(unix, 0).Truncate(r.step).Unix() }

// Timeline returns a point for each step with measurements.
func (r *Range) Timeline() *pb.Timeline {
	var steps []period
	for _, p := range r.retained {
		if !r.includes(p.start) {
			continue
		}
		if start := r.stepOf(p.start); len(steps) == 0 || steps[len(steps)-1].start != start {
			steps = append(steps, period{start, &pb.TimelineRecord{}})
		}
		extend(steps[len(steps)-1].TimelineRecord, p.TimelineRecord)
	}
	out := &pb.Timeline{Start: timestamppb.New(r.start), End: timestamppb.New(r.end), Step: durationpb.New(r.step), Incomplete: r.incomplete}
	for _, s := range steps {
		point := &pb.TimelinePoint{
			Start: &timestamppb.Timestamp{Seconds: s.start}, MilliCpu: s.MilliCpu, MemoryBytes: s.MemoryBytes, FreeBytes: s.FreeBytes, SizeBytes: s.SizeBytes,
		}
		if strings.HasPrefix(string(r.subject), string(Service(""))) {
			point.Requests = requestlog.Rates(s.Requests, s.Errors, s.ClientErrors, s.Latency, time.Duration(max(s.Seconds, 1))*time.Second)
		}
		out.Points = append(out.Points, point)
	}
	return out
}

// Changes returns the changes that were made in the range, oldest first, in their latest states.
func (r *Range) Changes() (out []*pb.ServiceChange) {
	latest := map[changeID]*pb.ServiceChange{}
	for _, p := range r.retained {
		for _, c := range p.GetChanges() {
			latest[idOf(c)] = c
		}
	}
	for id, c := range latest {
		if r.includes(id.at) {
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(a, b *pb.ServiceChange) int {
		return cmp.Or(a.GetAt().AsTime().Compare(b.GetAt().AsTime()), cmp.Compare(a.GetGeneration(), b.GetGeneration()))
	})
	return out
}

// Failures returns the failed and rescued requests, the most frequent first. Unless revision is empty, they are those
// that it failed.
func (r *Range) Failures(revision string) (out []*pb.FailingPath) {
	var rows []*pb.RequestRow
	firstSeen := map[requests.Kind]int64{}
	for _, p := range r.retained {
		for _, row := range p.GetFailures() {
			if r.includes(p.start) && (revision == "" || revision == cmp.Or(row.GetRescuedFrom(), row.GetRevision())) {
				kind := requests.RowOf(row).Kind
				rows, firstSeen[kind] = append(rows, row), cmp.Or(firstSeen[kind], p.start)
			}
		}
	}
	listed, since := requests.Table{MaxKinds: maxListedFailures, MaxExamples: 1}, map[requests.Kind]int64{}
	for _, row := range sumFailures(rows) {
		kind, first := listed.Add(row), firstSeen[row.Kind]
		since[kind] = min(cmp.Or(since[kind], first), first)
	}
	for _, row := range listed.Rows() {
		var example *pb.RequestExample
		if len(row.Examples) > 0 {
			example = row.Examples[0]
		}
		out = append(out, &pb.FailingPath{
			Example: requestlog.Sample(row.Kind, example), Requests: row.Count, Since: &timestamppb.Timestamp{Seconds: since[row.Kind]},
		})
	}
	return out
}
