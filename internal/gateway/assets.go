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
	if resp.StatusCode != http.StatusNotFound || x.purpose != forClient || x.entry.Tag != "" || a.backend == nil {
		return false
	}
	if len(x.svc.splits) < 2 || x.rescue.Repeating() || !rescue.IsHashedAsset(x.r.Method, x.r.URL.Path) {
		return false
	}
	search := append(x.assetSearch, a.backend.queue)
	if search.next(x.svc) < 0 || !(*triedRequest)(x).Repeat() {
		return false
	}
	x.assetSearch = search
	x.rescue.Course = rescue.Course{} // it says nothing about a release
	x.rescue.discarded++
	a.recordResponse(&result{status: resp.StatusCode})
	return true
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
		takesUntagged := split.Percent > 0 || split.SessionsOnly
		if takesUntagged && revisionOf(split) != "" && !slices.Contains(lacking, s.queues[i]) && s.queues[i].hasRunningInstance() {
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
