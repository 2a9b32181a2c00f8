// Package rules holds HTTPRoutes and GRPCRoutes in their compiled form, and decides what happens to a request.
// Gateways, node proxies and resolvers execute its decisions, and the xDS server translates its [Table]. It has no
// clock, I/O or goroutines. See docs/adr/0102.
package rules

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// Kind holds the compiled routes, by [Set.Name].
var Kind = kind.Define(kind.Of[Set]{Name: "rule-set", KeepLastValid: true})

// Limits that the control plane enforces.
const (
	MaxRules = 1000 // in one Set
	// MaxNames limits the rule names that lead to one service, because its health is tracked for each.
	MaxNames = 32
	// These limit the instructions of a regular expression, and of all those in a Set. A short one can have millions.
	maxRegexpSize, maxRegexpTotal = 1000, 20_000
)

// Set is one HTTPRoute or GRPCRoute. It is immutable after [Set.Compile].
type Set struct {
	// Name is KIND.NAME, such as httproute.shop. The dot keeps it apart from the services in a route table.
	Name string `json:"name"`
	// Created, in Unix nanoseconds, lets the older of two sets win a tie. For a set without rules, it is when the
	// route was deleted.
	Created int64 `json:"created,omitempty"`
	// Written, in Unix nanoseconds, is when a user who may deploy every service last applied or deleted the route.
	// Only such a write may end protection that a restore has lost, because that can concern any service. Unlike a
	// commit's number, it orders the writes on both sides of a restore.
	Written int64 `json:"written,omitempty"`
	// Hosts limits the set to requests for these names, if there are any. A first label of "*" matches one or
	// more labels. Callers use [Set.CallerHosts] instead.
	Hosts []string `json:"hosts,omitempty"`
	// Listeners lists where gateways apply the set.
	Listeners []Listener `json:"listeners,omitempty"`
	// Gateway, if set, is the name of the dedicated gateways that apply the set. Otherwise the shared ones do.
	Gateway string `json:"gateway,omitempty"`
	// Services lists the services whose callers apply the set to their first port. Calls to a tag do not.
	Services []string `json:"services,omitempty"`
	Rules    []Rule   `json:"rules"`
	// Lost is set only in the store, if a restore has lost the route or a stricter version of it. It has
	// the result of [DenyProtected] for the lost rules, or else a set without rules.
	Lost string `json:"lost,omitempty"`
	// Kept is set only within Lost. It is the sequence number of the lost rules' entry in the route table.
	Kept uint64 `json:"kept,omitempty"`
}

// LostMarker is the name of the first field of the entry that gateways get for a set with [Set.Lost]. It makes the
// entry invalid.
const LostMarker = "a restore has lost the route"

// KeptSequence returns the [Set.Kept] of encoded rules, which may be invalid.
func KeptSequence(text string) uint64 {
	var sets []Set
	_ = json.Unmarshal([]byte(text), &sets) // whatever can be read is of use
	if len(sets) == 0 {
		return 0
	}
	return sets[0].Kept
}

// MayKeep reports whether a gateway may go on serving rules, whose entry has the given sequence number, in place of
// rejected ones. If those stand for [Set.Lost], only the lost rules themselves qualify.
func MayKeep(served string, sequence uint64, rejected string) bool {
	if !strings.HasPrefix(rejected, `[{"`+LostMarker) {
		return true
	}
	if kept := KeptSequence(rejected); kept != 0 {
		return kept == sequence && (DenyProtected(served) != "") == (DenyProtected(rejected) != "")
	}
	return DenyProtected(served) != ""
}

// Listener is a kind of gateway listener.
type Listener string

// The listeners. A request counts as HTTPS if a trusted proxy says so.
const (
	HTTP     Listener = "http"
	HTTPS    Listener = "https"
	Internal Listener = "internal"
)

// Rule says what to do with the requests that satisfy any of its matches.
type Rule struct {
	// Name, if set, makes the rule a unit of its back ends' health. Rules with the same name count as one.
	Name    string  `json:"name,omitempty"`
	Matches []Match `json:"matches"`
	// Backends divide the requests, unless there is a Redirect. Without any weight, the response is 500.
	Backends []Backend `json:"backends,omitempty"`
	// Unresolved is the weight of the back ends that name no service. That share of the requests gets 500.
	Unresolved int      `json:"unresolved,omitempty"`
	Mirrors    []Mirror `json:"mirrors,omitempty"`
	Edits
	Redirect *Redirect `json:"redirect,omitempty"`
	Rewrite  *Rewrite  `json:"rewrite,omitempty"`
	// Timeout limits the whole request including retries, and AttemptTimeout each attempt. Either replaces the
	// service's own timeout. Zero means unset, and [NoTimeout] unlimited.
	Timeout        time.Duration `json:"timeout,omitempty"`
	AttemptTimeout time.Duration `json:"attemptTimeout,omitempty"`
	Retry          *Retry        `json:"retry,omitempty"`
	Affinity       *Affinity     `json:"affinity,omitempty"`
	Protection     *Protection   `json:"protection,omitempty"`
}

// NoTimeout disables a timeout.
const NoTimeout time.Duration = -1

// Match is a condition on a request. All of its parts must hold.
type Match struct {
	// Path is percent-encoded, unless it is a regular expression. An empty prefix matches every path.
	Path     string   `json:"path,omitempty"`
	PathType PathType `json:"pathType,omitempty"`
	Method   string   `json:"method,omitempty"`
	Headers  []Field  `json:"headers,omitempty"`
	Query    []Field  `json:"query,omitempty"`

	path string // Path as [decodePath] reads it; a prefix has no trailing slash
	// pattern and anyCase are set for a regular expression, the latter only if the rule has protection.
	pattern, anyCase *pattern
}

// PathType says how a path is compared. Greater values take precedence.
type PathType int

const (
	Prefix PathType = iota // whole segments
	Regexp                 // RE2, on the whole path
	Exact
)

// Field is a condition on a header, whose values are joined by commas, or on a query parameter's first value.
type Field struct {
	Name   string `json:"name"`
	Value  string `json:"value"`
	Regexp bool   `json:"regexp,omitempty"` // Value is an RE2 expression for the whole value

	pattern *pattern
}

// Backend is a destination for a share of a rule's requests.
type Backend struct {
	Service string `json:"service"`
	Tag     string `json:"tag,omitempty"`
	Port    string `json:"port,omitempty"` // a name; empty for the first port, the only one that gateways serve
	Weight  int    `json:"weight"`
	Edits          // they follow those of the rule
}

// Edits change the headers of a request and its response.
type Edits struct {
	Request  HeaderEdit `json:"request,omitzero"`
	Response HeaderEdit `json:"response,omitzero"`
}

// HeaderEdit changes a header, in the order of its fields.
type HeaderEdit struct {
	Remove []string `json:"remove,omitempty"`
	Set    []Header `json:"set,omitempty"`
	Add    []Header `json:"add,omitempty"`
}

// Header is one field of a header.
type Header struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

// Redirect answers with a Location. Its empty fields keep that part of the request's URL, except that a Scheme
// implies its default port.
type Redirect struct {
	Status int    `json:"status"`
	Scheme string `json:"scheme,omitempty"`
	Port   int    `json:"port,omitempty"`
	Rewrite
}

// Rewrite replaces the parts of a URL for which it has a value. Paths are percent-encoded.
type Rewrite struct {
	Host string `json:"host,omitempty"`
	Path string `json:"path,omitempty"`
	// Prefix replaces the prefix that matched. "/" removes it.
	Prefix string `json:"prefix,omitempty"`
}

// Retry declares a rule's requests safe to send again, whatever their method.
type Retry struct {
	Attempts int           `json:"attempts"`        // after the first
	Codes    []int         `json:"codes,omitempty"` // statuses to retry, besides resets and attempt timeouts
	Backoff  time.Duration `json:"backoff,omitempty"`
}

// Affinity keeps the requests of a session on one instance. Either Cookie or Header names the session.
type Affinity struct {
	Cookie string `json:"cookie,omitempty"`
	Header string `json:"header,omitempty"`
	// MaxAge is the cookie's lifetime. Zero means the browser's session.
	MaxAge time.Duration `json:"maxAge,omitempty"`
}

// Protection restricts a rule's requests. Only gateways enforce it.
type Protection struct {
	AllowFrom []netip.Prefix `json:"allowFrom,omitempty"`
	// Users maps the names for basic authentication to bcrypt hashes.
	Users        map[string]string `json:"users,omitempty"`
	ForwardAuth  *ForwardAuth      `json:"forwardAuth,omitempty"`
	RateLimit    *RateLimit        `json:"rateLimit,omitempty"`
	MaxBodyBytes int64             `json:"maxBodyBytes,omitempty"`
	// Maintenance, if set, is the HTML page that clients outside AllowFrom get, with status 503.
	Maintenance string `json:"maintenance,omitempty"`
}

// ForwardAuth lets a service decide about each request. Any 2xx status allows it.
type ForwardAuth struct {
	Service string `json:"service"`
	Path    string `json:"path"`
	// ResponseHeaders are copied from its response to the request. The client's own values are removed.
	ResponseHeaders []string `json:"responseHeaders,omitempty"`
}

// RateLimit is a token bucket for each client address, on each gateway.
type RateLimit struct {
	Requests int           `json:"requests"`
	Per      time.Duration `json:"per"`
	Burst    int           `json:"burst"`
}

// Controls is a set of the parts of a [Protection] that apply to a request independently.
type Controls uint8

// The controls.
const (
	Addresses Controls = 1 << iota
	Password
	Approval // by forward authentication
	Maintenance
	Rate
	Body

	access  = Addresses | Password | Approval
	closing = access | Maintenance // they keep some clients out, whatever those send
	limits  = Rate | Body
)

// Controls reports which kinds of control p configures. A nil Protection configures none.
func (p *Protection) Controls() (c Controls) {
	if p == nil {
		return 0
	}
	for i, set := range []bool{
		len(p.AllowFrom) > 0, len(p.Users) > 0, p.ForwardAuth != nil, p.Maintenance != "", p.RateLimit != nil, p.MaxBodyBytes > 0,
	} {
		if set {
			c |= 1 << i
		}
	}
	return c
}

// Restricts reports whether p, which may be nil, admits only some clients.
func (p *Protection) Restricts() bool { return p.Controls()&access != 0 }

// Compile prepares s for a [Table]. It returns an error for the mistakes that would break a client.
func (s *Set) Compile() error {
	budget := regexpBudget(maxRegexpTotal)
	for i := range s.Rules {
		r := &s.Rules[i]
		var errs []error
		for j := 0; j < len(r.Matches) && budget >= 0; j++ {
			errs = append(errs, r.Matches[j].compile(&budget, r.Protection != nil))
		}
		if slices.ContainsFunc(r.Backends, func(b Backend) bool { return b.Service == "" || b.Weight < 0 || b.Weight > MaxWeight }) {
			errs = append(errs, errors.New("a back end has no service, or an invalid weight"))
		}
		if slices.ContainsFunc(r.Mirrors, func(m Mirror) bool { return m.Service == "" || m.Share < 0 || m.Share > 1 }) {
			errs = append(errs, errors.New("a mirror has no service, or an invalid share"))
		}
		if r.Redirect != nil && r.Redirect.Status/100 != 3 {
			errs = append(errs, fmt.Errorf("%d is not the status of a redirect", r.Redirect.Status))
		}
		if err := errors.Join(errs...); err != nil {
			return fmt.Errorf("rule %d of %s: %w", i, s.Name, err)
		}
	}
	return nil
}

// MaxWeight is the greatest weight of a back end.
const MaxWeight = 1_000_000

func (m *Match) compile(budget *regexpBudget, protected bool) (err error) {
	switch m.path = decodePath(m.Path); m.PathType {
	case Prefix:
		m.path = strings.TrimRight(m.path, "/")
	case Regexp:
		if m.pattern, err = budget.compile("s", m.Path); err == nil && protected {
			m.anyCase, err = budget.compile("si", m.Path)
		}
	case Exact:
	default:
		return fmt.Errorf("unknown path type %d", m.PathType)
	}
	for _, fields := range [][]Field{m.Headers, m.Query} {
		for i := 0; i < len(fields) && err == nil; i++ {
			if fields[i].Regexp {
				fields[i].pattern, err = budget.compile("s", fields[i].Value)
			}
		}
	}
	return err
}

// pattern is a regular expression, with its result from [CheckRegexp].
type pattern struct {
	*regexp.Regexp
	size int
}

// regexpBudget is the size that a set's remaining regular expressions may have.
type regexpBudget int

// compile returns an expression that matches whole values.
func (b *regexpBudget) compile(flags, expression string) (*pattern, error) {
	size, err := CheckRegexp(expression) // "a)(b" would be valid in parentheses
	if err != nil {
		return nil, err
	} else if *b -= regexpBudget(size); *b < 0 {
		return nil, errors.New("the route has too many regular expressions; divide it, or match prefixes instead")
	}
	re, err := regexp.Compile("^(?" + flags + ":" + expression + ")$")
	return &pattern{re, size}, err
}

// CheckRegexp returns roughly how many instructions an RE2 expression needs, or an error if it is invalid or too large.
func CheckRegexp(expression string) (size int, err error) {
	var measure func(*syntax.Regexp) int
	measure = func(re *syntax.Regexp) int {
		n := 1
		if re.Op == syntax.OpLiteral {
			n = len(re.Rune)
		}
		for _, sub := range re.Sub {
			n += measure(sub)
		}
		return min(n*max(1, re.Min, re.Max), maxRegexpSize+1)
	}
	if size = len(expression); size <= maxRegexpSize {
		re, err := syntax.Parse(expression, syntax.Perl)
		if err != nil {
			return 0, err
		}
		size = measure(re)
	}
	if size > maxRegexpSize {
		return 0, errors.New("the regular expression is too large; shorten it, or repeat with + instead of {N}")
	}
	return size, nil
}

// Encode returns the text that carries sets in a route table or view. It is empty if there are none.
func Encode(sets ...*Set) string {
	if len(sets) == 0 {
		return ""
	}
	text, _ := json.Marshal(sets) // cannot fail for these types
	return string(text)
}

// Decode is the inverse of [Encode], and compiles the sets. An unknown field is an error, because to ignore it
// could misroute or expose requests.
func Decode(text string) (sets []*Set, err error) {
	if text == "" {
		return nil, nil
	}
	d := json.NewDecoder(strings.NewReader(text))
	d.DisallowUnknownFields()
	if err = d.Decode(&sets); slices.Contains(sets, nil) {
		err = errors.New("a set is null")
	} else if cause, ok := strings.CutPrefix(fmt.Sprint(err), "json: unknown field "); ok && strings.Contains(cause, " ") {
		err = errors.New(strings.Trim(cause, `"`)) // the leader adds such a field to make gateways reject the rules
	}
	for i := 0; i < len(sets) && err == nil; i++ {
		err = sets[i].Compile()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the routing rules: %w", err)
	}
	return sets, nil
}
