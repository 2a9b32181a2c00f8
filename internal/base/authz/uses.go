package authz

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// Use is a lookup of a service by a caller that default deny rejects, or would reject.
type Use struct {
	Service string
	Caller  string // as a policy would list it
	// Anonymous is set if Caller names a server whose clients have no identity.
	Anonymous bool
}

// Unlisted returns the [Use] to record for a lookup, given the service's published list. ok is false if
// default deny does not affect the lookup.
func Unlisted(c Caller, anonymous bool, service string, list []string) (u Use, ok bool) {
	if !IsReporting(list) && !IsConcealed(list) || !anonymous && (c.Exempt() || c.listedIn(list)) {
		return u, false
	}
	if c.Role != RoleAgent { // policies can name the workloads of agents only
		c.Workload = ""
	}
	return Use{Service: service, Caller: c.String(), Anonymous: anonymous}, true
}

// ParseCaller is the inverse of [Caller.String].
func ParseCaller(s string) Caller {
	role, name, _ := strings.Cut(s, "/")
	name, workload, _ := strings.Cut(name, "/")
	return Caller{Role: role, Name: name, Workload: workload}
}

const (
	// MaxUses limits the size of a [UseSet].
	MaxUses = 10_000
	// maxUsesPerIdentity keeps one certificate from displacing the uses of others.
	maxUsesPerIdentity = MaxUses / 5
	// refreshInterval limits how often a repeated use is forwarded.
	refreshInterval = time.Minute
)

// Callers are reported by other processes and end up in commands that operators copy to a shell.
var reportableCaller = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z]+(/[\w.-]{1,128}){1,2}$`) })

// UseSet holds up to MaxUses uses and when each was last seen. The zero value is empty. It is safe for
// concurrent use.
type UseSet struct {
	mu          sync.Mutex
	seen        map[Use]time.Time
	unsent      map[Use]struct{}
	perIdentity map[Caller]int
	truncated   bool
}

func (u Use) identity() Caller {
	c := ParseCaller(u.Caller)
	return Caller{Role: c.Role, Name: c.Name}
}

// Add records a use, and reports whether [UseSet.TakeUnsent] has a new result.
func (s *UseSet) Add(u Use) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	last, found := s.seen[u]
	switch {
	case found && time.Since(last) < refreshInterval:
		return false
	case found:
	case len(s.seen) >= MaxUses || s.perIdentity[u.identity()] >= maxUsesPerIdentity || !reportableCaller().MatchString(u.Caller):
		s.truncated = true
		return false
	default:
		if s.seen == nil {
			s.seen, s.unsent, s.perIdentity = map[Use]time.Time{}, map[Use]struct{}{}, map[Caller]int{}
		}
		s.perIdentity[u.identity()]++
	}
	s.seen[u], s.unsent[u] = time.Now(), struct{}{}
	return true
}

// TakeUnsent returns the uses that were added or refreshed since the previous call, or all if all is set.
func (s *UseSet) TakeUnsent(all bool) []Use {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer clear(s.unsent)
	if all {
		return slices.Collect(maps.Keys(s.seen))
	}
	return slices.Collect(maps.Keys(s.unsent))
}

// Snapshot returns when each use was last seen, to the minute. truncated is set if any was not recorded.
func (s *UseSet) Snapshot() (seen map[Use]time.Time, truncated bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.seen), s.truncated
}

// Reset empties the set.
func (s *UseSet) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen, s.unsent, s.perIdentity, s.truncated = nil, nil, nil, false
}

// Forget removes the uses of a service.
func (s *UseSet) Forget(service string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for u := range s.seen {
		if u.Service == service {
			delete(s.seen, u)
			delete(s.unsent, u)
			if s.perIdentity[u.identity()]--; s.perIdentity[u.identity()] == 0 {
				delete(s.perIdentity, u.identity())
			}
		}
	}
}
