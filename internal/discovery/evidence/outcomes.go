package evidence

import (
	"slices"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// Batch is one second of a reporter's results. Number must increase; duplicates are discarded.
type Batch struct {
	Number uint64
	Caller outcome.Caller
	Rows   []outcome.Row
}

// Reporter is the state of one client's outcome stream.
type Reporter struct {
	outcome.Stream
	batch map[*service]outcome.Counts // scratch space for the current batch
}

// NewReporter returns the state for a new stream with the given identity.
func NewReporter(identity string) *Reporter {
	return &Reporter{Stream: *outcome.NewStream(identity), batch: map[*service]outcome.Counts{}}
}

// AddOutcomes records a batch. Invalid rows and rows for unknown instances are discarded
// individually.
func (in *Ingest) AddOutcomes(r *Reporter, b Batch) {
	in.mu.Lock()
	defer in.mu.Unlock()
	r.SetCaller(b.Caller)
	if !r.Admit(b.Number, len(b.Rows), in.tick, in.discarded) {
		return
	}
	shared := in.identities.Shared(&r.Stream, in.tick)
	clear(r.batch)
	in.batches += 2
	in.resolved = in.resolved[:0]
	for i := range b.Rows { // in a loop of their own, the cache misses of these lookups overlap
		o, n, failed := in.resolve(&b.Rows[i])
		in.resolved = append(in.resolved, resolvedRow{o, n, failed})
	}
	// Sum the reporter's results per service, with one map update for each run of a service's rows.
	var current *service
	var total outcome.Counts
	for i, x := range in.resolved {
		if x.o == nil || !x.o.firstInPass(in.batches) {
			continue
		}
		x.o.stats.AddRow(&b.Rows[i])
		if x.o.service != current {
			if current != nil {
				r.batch[current] = total
			}
			current, total = x.o.service, r.batch[x.o.service]
		}
		total.Add(outcome.Counts{Results: uint64(x.n), Failed: uint64(x.failed)})
	}
	if current != nil {
		r.batch[current] = total
	}
	for s, f := range r.batch {
		for k := range outcome.Dimensions {
			if f.Results > 0 {
				in.addTally(s, k, r.Tally(k, f))
			}
		}
	}
	for i, x := range in.resolved {
		switch {
		case x.o == nil:
			in.discardRow(&b.Rows[i])
		case !x.o.firstInPass(in.batches + 1):
			in.discarded[outcome.TooMany]++
		default:
			if x.o.service != current {
				current, total = x.o.service, r.batch[x.o.service]
			}
			in.add(r, shared, x, total, &b.Rows[i])
		}
	}
}

// resolvedRow pairs an instance's evidence buffer with the request counts that a client reported.
type resolvedRow struct {
	o         *entry
	n, failed uint32 // total and failed requests, after the per-client cap
}

// firstInPass reports whether this is the first time that the instance appears in the current scan of
// a client's report, and marks it as seen. pass is a number that is unique to the scan.
func (o *entry) firstInPass(pass uint64) bool {
	first := o.pass != pass
	o.pass = pass
	return first
}

// resolve returns the reported instance and its capped request counts, or nil if row is unusable.
func (in *Ingest) resolve(row *outcome.Row) (o *entry, n, failed uint32) {
	o = in.instances.Get(row.Instance)
	if o == nil || !o.hasOutcomes || !row.Valid() {
		return nil, 0, 0
	}
	n, failed = row.Capped()
	return o, n, failed
}

// discardRow counts an unusable client report under the reason for which it was rejected.
func (in *Ingest) discardRow(row *outcome.Row) {
	switch o := in.instances.Get(row.Instance); {
	case o == nil:
		in.discarded[outcome.UnknownInstance]++
	case !o.Profile.Outcomes:
		in.discarded[outcome.Undeclared]++
		o.service.undeclared.outcomes = in.tick
	default:
		in.discarded[outcome.OutOfRange]++
	}
}

// add records a client's request results for one instance. all is the client's total for the service.
// shared is set if other streams use the client's identity.
func (in *Ingest) add(r *Reporter, shared bool, f resolvedRow, all outcome.Counts, row *outcome.Row) {
	if f.n == 0 {
		return
	}
	o := f.o
	x := r.Compare(all, f.n, f.failed, row.Refused > 0)
	x.Unanswered = min(row.Unanswered, f.failed)
	if shared {
		if o.quota == nil {
			o.quota = &outcome.Quota{}
		}
		if x = o.quota.Scale(x, in.tick); x.OK+x.Failed == 0 {
			return
		}
	}
	in.markDirty(o)
	r.Record(&o.row, &o.parts, all, x)
	if x.Refused != 0 {
		in.markRefused(o)
	}
	if o.early != in.tick {
		o.service.current.AddRow(x)
	}
}

// fillPeerBaseline estimates the failures to expect for clients that called only this instance in
// this tick. It uses the failure rate that all clients saw at the service's other instances.
func (o *entry) fillPeerBaseline() {
	uncompared := uint64(o.row.OK + o.row.Failed - o.row.Compared)
	others := o.service.current.Results - uint64(o.row.OK+o.row.Failed)
	if uncompared == 0 || others == 0 {
		return
	}
	rate := (o.service.current.Failed - uint64(o.row.Failed)) * 1000 / others
	o.row.Compared += uint32(uncompared)
	o.row.Expected += uncompared * rate
	o.row.Sources = slices.Clone(o.row.Sources)
	for i := range o.row.Sources {
		s := &o.row.Sources[i]
		s.Compared, s.Expected = s.Results, s.Expected+(s.Results-s.Compared)*rate
	}
}

// maxPeerRatio limits how many results from other instances an instance is compared with: at most
// maxPeerRatio times its own results times the number of instances. Otherwise an instance that was
// long idle would be compared mostly with old results.
const maxPeerRatio = 4

// countPeers records in o.row the requests that the other instances served since this one last had
// results, because at low traffic two instances are rarely called in the same second. The service's
// total must already include the current second.
func (o *entry) countPeers() {
	var own outcome.Counts
	if own.AddRow(o.row); own.Results == 0 {
		return
	}
	peers := o.service.total
	peers.Sub(o.counted)
	peers.Sub(own)
	o.counted = o.service.total
	if limit := min(maxPeerRatio*own.Results*uint64(o.service.instances), outcome.MaxCount); peers.Results > limit {
		peers = outcome.Counts{Results: limit, Failed: (peers.Failed*limit + peers.Results/2) / peers.Results}
	}
	o.row.PeerResults, o.row.PeerFailed = uint32(peers.Results), uint32(peers.Failed)
}
