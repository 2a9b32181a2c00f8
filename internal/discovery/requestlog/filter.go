package requestlog

import (
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
)

// Filter selects kinds of requests. The zero value selects all.
type Filter struct {
	statuses                          []func(requests.Result) bool
	method, pattern, revision, caller string
}

// ParseFilter returns an [errcode.Invalid] error if no request could satisfy a field of m.
func ParseFilter(m *pb.RequestFilter) (Filter, error) {
	f := Filter{method: strings.ToUpper(m.GetMethod()), revision: m.GetRevision(), caller: m.GetCaller()}
	if f.method != "" && requests.Method(f.method) != f.method {
		return Filter{}, errcode.New(errcode.Invalid, "use GET, HEAD, POST, PUT, PATCH, DELETE or OPTIONS, or * for all others", "invalid method %q", m.GetMethod())
	}
	if path := m.GetPath(); path != "" {
		if !strings.HasPrefix(path, "/") || strings.Contains(path, "?") {
			return Filter{}, errcode.New(errcode.Invalid, "use a path without a query, such as /orders/*", "invalid path %q", path)
		}
		f.pattern = strings.TrimSuffix(requests.Pattern(path), "/")
	}
	for _, status := range m.GetStatuses() {
		matches := parseStatus(strings.ToLower(status))
		if matches == nil {
			return Filter{}, errcode.New(errcode.Invalid, "use a status such as 404, a class such as 5xx, a gRPC code such as NotFound, or failed",
				"invalid status %q", status)
		}
		f.statuses = append(f.statuses, matches)
	}
	return f, nil
}

// parseStatus returns nil if text is invalid.
func parseStatus(text string) func(requests.Result) bool {
	if text == "failed" {
		return requests.Result.FailedOrRescued
	}
	if len(text) == 3 && '1' <= text[0] && text[0] <= '5' && text[1:] == "xx" {
		return func(r requests.Result) bool { return statusClass(r) == int(text[0]-'0') }
	}
	if status, err := strconv.Atoi(text); err == nil && status >= 100 && status <= 999 {
		return func(r requests.Result) bool { return r.GRPCCode == 0 && int(r.Status) == status }
	}
	for code := codes.Canceled; code <= codes.Unauthenticated; code++ {
		if strings.ToLower(code.String()) == text {
			return func(r requests.Result) bool { return codes.Code(r.GRPCCode) == code }
		}
	}
	return nil
}

// statusClass returns the first digit of a status, or of the one that a gRPC code or a failure is like.
func statusClass(r requests.Result) int {
	switch {
	case r.Failed:
		return 5
	case r.GRPCCode != 0:
		return 4
	}
	return int(r.Status / 100)
}

// Apply deletes the rows that f does not select.
func (f Filter) Apply(rows []requests.Row) []requests.Row {
	return slices.DeleteFunc(rows, func(r requests.Row) bool { return !f.selects(r.Kind) })
}

func (f Filter) selects(k requests.Kind) bool {
	switch {
	case f.method != "" && k.Method != f.method:
		return false
	case f.pattern != "" && !strings.HasPrefix(k.Pattern+"/", f.pattern+"/"):
		return false
	case f.revision != "" && k.Revision != f.revision && k.RescuedFrom != f.revision:
		return false
	case f.caller != "" && !isCaller(k.Caller, f.caller):
		return false
	}
	return len(f.statuses) == 0 || slices.ContainsFunc(f.statuses, func(matches func(requests.Result) bool) bool { return matches(k.Result) })
}

// isCaller reports whether name is an identity, or the name or workload in it.
func isCaller(identity, name string) bool {
	c := authz.ParseCaller(identity)
	return name == identity || name == c.Name || name == c.Workload
}
