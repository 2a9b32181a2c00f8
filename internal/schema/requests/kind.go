package requests

import (
	"net/http"
	"strconv"

	"google.golang.org/grpc/codes"
)

// Result is how a request ended.
type Result struct {
	Status   uint16
	GRPCCode uint8 // zero unless a gRPC call ended with another code than OK
	Failed   bool
	Reason   string // the proxy's code, if it failed the request itself
	Revision string
	// RescuedFrom is the revision that failed the request before another attempt answered it.
	RescuedFrom string
}

// StatusText returns the HTTP status, or the name of a gRPC code other than OK.
func (r Result) StatusText() string {
	switch {
	case r.GRPCCode != 0:
		return codes.Code(r.GRPCCode).String()
	case r.Status == 0:
		return "other"
	}
	return strconv.Itoa(int(r.Status))
}

// FailedOrRescued reports whether anything failed the request, even if its client did not notice.
func (r Result) FailedOrRescued() bool { return r.Failed || r.RescuedFrom != "" }

// IsClientError reports whether the request got a 4xx status, or a gRPC code that is not a failure.
func (r Result) IsClientError() bool {
	return !r.Failed && (r.Status/100 == http.StatusBadRequest/100 || r.GRPCCode != 0)
}

// Each class of results has its own room in a summary, so that a scan for missing pages cannot hide a failure.
type class uint8

const (
	succeeded class = iota
	rejected
	failed
	classes
)

func (r Result) class() class {
	switch {
	case r.FailedOrRescued():
		return failed
	case r.IsClientError():
		return rejected
	}
	return succeeded
}

// Kind identifies requests that are counted together. The caller, or the method and pattern, are empty if they were
// left out for lack of room.
type Kind struct {
	Caller, Method, Pattern string
	Result
}

// detail is how much a Kind says. Each level lacks one thing that the previous one has.
type detail uint8

const (
	byCaller detail = iota
	byPath
	byResult
	byFailure // only whether the requests failed
)

func (k Kind) detail() detail {
	switch {
	case k.Caller != "":
		return byCaller
	case k.Pattern != "":
		return byPath
	case k.Result != Result{Failed: k.Failed}:
		return byResult
	}
	return byFailure
}

// reduce returns k with at most the given detail.
func (k Kind) reduce(to detail) Kind {
	switch to {
	case byPath:
		k.Caller = ""
	case byResult:
		k = Kind{Result: k.Result}
	case byFailure:
		k = Kind{Result: Result{Failed: k.Failed}}
	}
	return k
}

// census counts the kinds in a summary, which has a limit for each class and level of detail.
type census [classes][byFailure + 1]int

func (c *census) add(k Kind) { c[k.class()][k.detail()]++ }

func (c *census) hasRoom(k Kind, limit int) bool {
	return k.detail() == byFailure || c[k.class()][k.detail()] < limit
}

// place returns the most detailed form of k that a summary has, or has room for, and its entry if it has one.
func place[T any](entries map[Kind]*T, used *census, limit int, k Kind) (Kind, *T) {
	for {
		if entry := entries[k]; entry != nil || used.hasRoom(k, limit) {
			return k, entry
		}
		k = k.reduce(k.detail() + 1)
	}
}
