package gateway

import (
	"net/http"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
)

// A page names its scripts and images by the hash of their content. A client may have that page from another revision
// than the one that gets its next request, so a request for such a file goes on to the others that are running.

// assetSearch lists the queues that cannot supply the file. It is empty unless a search has begun.
type assetSearch []*groupQueue

// seeksAsset reports whether to ask another revision for a file that the attempt's does not have.
func (a *attempt) seeksAsset(resp *http.Response) bool {
	x := a.exchange
	lacks := resp.StatusCode == http.StatusNotFound && a.mayBeginSearch()
	// A former revision may have lost its traffic because it is broken, and the client must not get its errors.
	isAsked := len(x.assetSearch) > 0 && x.entry.Diverted && a.backend != nil
	fails := isAsked && resp.StatusCode >= http.StatusInternalServerError
	if !lacks && !fails {
		return false
	}
	search := append(x.assetSearch, a.backend.queue)
	if lacks && search.next(x.svc) < 0 || !(*triedRequest)(x).Repeat() {
		if first := x.lacksAsset; first != nil && first.queue != a.backend.queue {
			first.outcomes.ok.Add(1)
			first.outcomes.recordClientError(x.entry.Route)
		}
		return false
	}
	x.assetSearch = search
	x.rescue.Course = rescue.Course{} // it says nothing about a release
	x.rescue.discarded++
	if x.lacksAsset == nil {
		x.lacksAsset = a.backend
	} else {
		a.recordResponse(&result{status: resp.StatusCode})
	}
	return true
}

// mayBeginSearch reports whether the attempt is a client's, for a file that another revision may have.
func (a *attempt) mayBeginSearch() bool {
	x := a.exchange
	if x.purpose != forClient || x.entry.Tag != "" || a.backend == nil {
		return false
	}
	return len(x.svc.splits) > 1 && !x.rescue.Repeating() && rescue.IsHashedAsset(x.r.Method, x.r.URL.Path)
}

// skip gives up on a queue, if a search has begun.
func (lacking *assetSearch) skip(gq *groupQueue) {
	if len(*lacking) > 0 {
		*lacking = append(*lacking, gq)
	}
}

// next returns the index of a split whose revision may have the file, or -1.
func (lacking assetSearch) next(s *service) int {
	for i, split := range s.splits {
		mayHaveIt := split.Role().SuppliesAssets() && revisionOf(split) != ""
		if mayHaveIt && !slices.Contains(lacking, s.queues[i]) && s.queues[i].hasRunningInstance() {
			return i
		}
	}
	return -1
}

// steerSearch is like steer during a search.
func (x *exchange) steerSearch(usual int) int {
	i := x.assetSearch.next(x.svc)
	x.entry.Diverted = i >= 0
	if i < 0 {
		return usual
	}
	return i
}
