package audit

import "time"

// Limits of one window. They do not apply to records that are committed with a change.
const (
	maxRecordsPerActor    = 300 // for successes and for failures
	maxRecords            = 3000
	maxAggregatesPerActor = 20
	maxAggregates         = 500
)

// window limits the records of one minute, and aggregates the calls that get no record of their own.
type window struct {
	end time.Time
	// Successes and failures have separate quotas, so that failed calls cannot hide secret reads.
	successes, failures quota
	aggregates          map[aggregateKey]*Record
	aggregatesByActor   map[string]int
}

type quota struct {
	total   int
	byActor map[string]int
}

type aggregateKey struct{ actor, action, service, result, reason string }

func keyOf(r Record) aggregateKey {
	return aggregateKey{r.Actor, r.Action, r.Service, r.Result, r.Reason}
}

func newWindow(now time.Time) *window {
	return &window{
		end:       now.Truncate(time.Minute).Add(time.Minute),
		successes: quota{byActor: map[string]int{}}, failures: quota{byActor: map[string]int{}},
		aggregates: map[aggregateKey]*Record{}, aggregatesByActor: map[string]int{},
	}
}

// admit reports whether r may be stored on its own. If not, it aggregates r.
func (w *window) admit(r Record) bool {
	q := &w.failures
	if r.Result == OK {
		q = &w.successes
	}
	if r.Actor == Anonymous && r.Result != OK || q.total >= maxRecords || q.byActor[r.Actor] >= maxRecordsPerActor {
		w.aggregate(r)
		return false
	}
	q.total++
	q.byActor[r.Actor]++
	return true
}

// aggregate counts r. At the limits it drops the action and service, and then the actor. The result
// and reason always remain, because clients cannot choose them.
func (w *window) aggregate(r Record) {
	r.Request, r.Object = nil, ""
	if w.aggregates[keyOf(r)] == nil && (w.aggregatesByActor[r.Actor] >= maxAggregatesPerActor || len(w.aggregates) >= maxAggregates) {
		r.Action, r.Service = Several, ""
	}
	if w.aggregates[keyOf(r)] == nil && len(w.aggregates) >= maxAggregates {
		r.Actor, r.Credential, r.Address = Several, "", ""
	}
	key := keyOf(r)
	if w.aggregates[key] == nil {
		w.aggregates[key] = &r
		w.aggregatesByActor[r.Actor]++
	}
	w.aggregates[key].Count++
}

// records returns the aggregates. w may be nil.
func (w *window) records() (out []Record) {
	if w != nil {
		for _, r := range w.aggregates {
			out = append(out, *r)
		}
	}
	return out
}
