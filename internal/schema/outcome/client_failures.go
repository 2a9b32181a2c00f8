package outcome

import (
	"cmp"
	"slices"
	"strings"
)

// Sample counts requests to one instance, for comparison with the service's other instances.
type Sample struct {
	Results, Failed       uint64 // all requests, and those that failed
	Compared              uint64 // requests from clients that also called other instances
	ExpectedMilliFailures uint64 // failures expected among Compared at the other instances' rate, times 1000
}

func (s Sample) Plus(o Sample) Sample {
	return Sample{s.Results + o.Results, s.Failed + o.Failed, s.Compared + o.Compared, s.ExpectedMilliFailures + o.ExpectedMilliFailures}
}

func (s Sample) Minus(o Sample) Sample {
	sub := func(a, b uint64) uint64 { return a - min(a, b) }
	return Sample{
		sub(s.Results, o.Results), sub(s.Failed, o.Failed),
		sub(s.Compared, o.Compared), sub(s.ExpectedMilliFailures, o.ExpectedMilliFailures),
	}
}

// Halved divides all request counts by two, so that older requests weigh less.
func (s Sample) Halved() Sample {
	return Sample{s.Results / 2, s.Failed / 2, s.Compared / 2, s.ExpectedMilliFailures / 2}
}

// ClientFailures holds one client's request counts for an instance. Reports in which nothing failed
// are not counted.
type ClientFailures struct {
	Identity string // ROLE/NAME or agent/NAME/WORKLOAD
	Sample
}

const gatewayPrefix = "gateway/"

func (f ClientFailures) IsGateway() bool { return strings.HasPrefix(f.Identity, gatewayPrefix) }

// MaxFailureReporters is the most clients whose failures are tracked by name for one instance.
const MaxFailureReporters = 8

// FailuresByClient lists the clients that reported the most failures, in descending order. Lists are
// shared and must not be modified.
type FailuresByClient []ClientFailures

// Merge combines two lists, summing each client's counts. It keeps the top [MaxFailureReporters].
func (f FailuresByClient) Merge(other FailuresByClient) FailuresByClient {
	if len(other) == 0 {
		return f
	}
	out := append(make(FailuresByClient, 0, len(f)+len(other)), f...)
	for _, s := range other {
		if i := slices.IndexFunc(out, func(o ClientFailures) bool { return o.Identity == s.Identity }); i >= 0 {
			out[i].Sample = out[i].Plus(s.Sample)
		} else {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b ClientFailures) int {
		return cmp.Or(cmp.Compare(b.Failed, a.Failed), cmp.Compare(a.Identity, b.Identity))
	})
	return out[:min(len(out), MaxFailureReporters)]
}

// Attribution returns text such as "; failures reported by gateway/a", or "" if f is empty.
func (f FailuresByClient) Attribution() string {
	if len(f) == 0 {
		return ""
	}
	names := make([]string, len(f))
	for i, s := range f {
		names[i] = s.Identity
	}
	text := "; failures reported by " + strings.Join(names, ", ")
	if len(f) == MaxFailureReporters {
		text += " and possibly others"
	}
	return text
}
