// Package drill exercises on a running system what is claimed of it. A [Drill]
// knows who was there before control went away, who came back, what each says of
// the time between, and how the table of who may route by what stands before and
// after; from that it makes a verdict. It has no clock and ends nothing by itself:
// a [Runner] drives it.
package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/dataplane/admission"
	"github.com/fairlead-platform/fairlead/internal/model/alert"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
)

const (
	// Shortest and Longest that control may be away, and Default where nobody says.
	Shortest = 5 * time.Second
	Default  = 30 * time.Second
	Longest  = time.Hour
	// returnWithin is how long is waited for those who were there: the silence
	// after which a stream is given up, and the admission of a fleet.
	returnWithin = 4 * time.Minute
	// askEvery is how often the table is looked at, and askMeanwhile while streams
	// are missing: to ask relays takes its time.
	askEvery     = 500 * time.Millisecond
	askMeanwhile = 10 * time.Second
	// explained is how long a stream may take to come back, beside admission: what
	// is refused waits up to a second each time, and a silent end is noticed late.
	explained = 10 * time.Second
)

// RouteTable stands for a gateway's stream of routes, beside that of its views.
const RouteTable = "routes"

// State of a drill.
type State string

// States, in order.
const (
	Outage State = "outage" // control answers no stream
	Return State = "return" // it does again; those who were there come back, and the table is asked for them
	Over   State = "over"
)

// Party is one of those who were connected when the drill began.
type Party struct {
	Role, Name string
	// Back says that it is connected again, so long after control answered again.
	Back      bool
	BackAfter time.Duration
	// Said is what it reports of the time without control; nil is nothing: hosts
	// and relays route no calls, and who started anew does not know.
	Said *Said
	// Session of its process; another one after the drill says that it started anew.
	Session string
	Anew    bool
	// Elsewhere says that it came back by another door: it is in the table, by a relay.
	Elsewhere bool
}

// Said is what a caller says of its calls while it heard nobody.
type Said struct {
	Away                      time.Duration
	Calls, Failed, Unroutable uint64
}

// Seen is somebody who is connected now.
type Seen struct {
	Role, Name, Session string
	Said                *Said
}

// Drill is one, from its beginning on.
type Drill struct {
	ID      string
	Length  time.Duration
	State   State
	Parties []Party // by role and name
	Aborted bool
	// Floor is the configured admission floor, which determines how long reconnecting may take.
	Floor admission.Floor `json:"-"`
	// Doubts were named when it began, see [Doubts].
	Doubts alert.List
	// Routers are those of the table before, by role and name, as they stood when
	// they were asked for last.
	Routers []Router

	table                         []routing.Standing // before
	relayed                       bool               // somebody of it follows a relay
	short                         alert.List         // what is missing, and of whom it cannot be told
	began, answered, asked, ended time.Duration
}

// Begin a drill with those who are connected, and the table of who may route by
// what.
func Begin(id string, length time.Duration, there []Seen, table []routing.Standing, now time.Duration) *Drill {
	d := &Drill{ID: id, Length: length, State: Outage, began: now, table: table, Doubts: Doubts(table)}
	for _, s := range there {
		d.Parties = append(d.Parties, Party{Role: s.Role, Name: s.Name, Session: s.Session})
	}
	slices.SortFunc(d.Parties, func(a, b Party) int { return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name)) })
	return d
}

// Elapsed since it began, until it was over.
func (d *Drill) Elapsed(now time.Duration) time.Duration {
	if d.State == Over {
		now = d.ended
	}
	return now - d.began
}

// Due says that control has been away for as long as it was to be.
func (d *Drill) Due(now time.Duration) bool { return d.State == Outage && now-d.began >= d.Length }

// Answered says that control answers again.
func (d *Drill) Answered(now time.Duration) {
	if d.State == Outage {
		d.State, d.answered = Return, now
	}
}

// See takes in who is connected.
func (d *Drill) See(now time.Duration, there []Seen) {
	if d.State != Return {
		return
	}
	before := make(map[Seen]bool, len(d.Parties))
	for _, p := range d.Parties {
		before[Seen{Role: p.Role, Name: p.Name, Session: p.Session}] = true
	}
	same := make(map[Seen]*Said, len(there)) // :: who was there before → what it says
	fresh := map[[2]string]bool{}            // :: role, name → a process that was not there before
	for _, s := range there {
		who := Seen{Role: s.Role, Name: s.Name, Session: s.Session}
		if before[who] {
			same[who] = s.Said
		} else {
			fresh[[2]string{s.Role, s.Name}] = true
		}
	}
	for i := range d.Parties {
		p := &d.Parties[i]
		if p.Back {
			continue
		}
		said, here := same[Seen{Role: p.Role, Name: p.Name, Session: p.Session}]
		switch {
		case here:
			p.Said = said
		case fresh[[2]string{p.Role, p.Name}]:
			p.Anew = true
		default:
			continue
		}
		p.Back, p.BackAfter = true, now-d.answered
	}
}

// whole says that everybody is back who was connected.
func (d *Drill) whole() bool {
	return !slices.ContainsFunc(d.Parties, func(p Party) bool { return !p.Back })
}

// Verdict on the claim that callers keep routing without control.
type Verdict struct {
	// Held says that nothing speaks against it.
	Held bool
	// Against are the reasons where it was not held.
	Against alert.List
	// Notes are what else a person should know.
	Notes alert.List
	// Calls that were made without control, those that failed at an instance, and
	// those that had nowhere to go.
	Calls, Failed, Unroutable uint64
	// Oldest is the longest that somebody routed by what it held.
	Oldest time.Duration
	// Returned is how long it took until everybody was back.
	Returned time.Duration
	// Asked are those of the table before the drill, gateways and callers by name,
	// who were asked for after it; Silent is the longest that one was not heard then.
	Asked  int
	Silent time.Duration
}

// Verdict of a drill that is over.
func (d *Drill) Verdict() (v Verdict) {
	var gone, silent, anew, late, before, elsewhere []string
	may := d.mayTake()
	for _, p := range d.Parties {
		who := p.Role + "/" + p.Name
		if !p.Back {
			gone = append(gone, who)
			continue
		}
		v.Returned = max(v.Returned, p.BackAfter)
		if p.Anew {
			anew = append(anew, who)
		}
		if p.Elsewhere {
			elsewhere = append(elsewhere, who)
		} else if p.BackAfter > may {
			late = append(late, fmt.Sprintf("%s (%s)", who, p.BackAfter.Round(time.Second)))
		}
		if p.Said == nil {
			if routes(p.Role) {
				silent = append(silent, who)
			}
			continue
		}
		v.Calls, v.Failed, v.Unroutable = v.Calls+p.Said.Calls, v.Failed+p.Said.Failed, v.Unroutable+p.Said.Unroutable
		v.Oldest = max(v.Oldest, p.Said.Away)
		if past := p.Said.Away - p.BackAfter - (d.answered - d.began); past > explained {
			before = append(before, fmt.Sprintf("%s (%s before)", who, past.Round(time.Second)))
		}
		if p.Said.Unroutable > 0 {
			v.Against.Add("RequestsUnroutable", "{unroutable} of {total} requests had no route at {client}.", p.Said.Unroutable, p.Said.Calls, who)
		}
	}
	if len(gone) > 0 {
		v.Against.Add("NotReconnected", "{count} of {total} clients did not reconnect: {clients}.", len(gone), len(d.Parties), list(gone))
	}
	v.askedOf(d, gone)
	v.Notes = append(v.Notes, d.Doubts...)
	if len(late) > 0 {
		v.Notes.Add("SlowReconnect", "Took longer than {limit} to reconnect: {clients}.", may, list(late))
	}
	if len(before) > 0 {
		v.Notes.Add("StaleBeforeDrill", "Appeared connected but had lost contact before the drill: {clients}.", list(before))
	}
	if len(elsewhere) > 0 {
		v.Notes.Add("SwitchedToRelay", "Switched to a relay: {clients}.", list(elsewhere))
	}
	if len(anew) > 0 {
		v.Notes.Add("Restarted", "Restarted and lost their request counts: {clients}.", list(anew))
	}
	if len(silent) > 0 {
		v.Notes.Add("NoRequestCounts", "Reported no request counts: {clients}.", list(silent))
	}
	if v.Failed > 0 {
		v.Notes.Add("InstanceErrors", "{count} requests failed at an instance, unrelated to the drill.", v.Failed)
	}
	switch {
	case len(elsewhere) > 0 || d.relayed:
		v.Notes.Add("RelayedNotCounted", "Requests made while connected to a relay are not counted.")
	case v.Calls == 0:
		v.Notes.Add("NoRequests", "No requests were made, so the drill tested only reconnection.")
	}
	v.Held = len(v.Against) == 0 && !d.Aborted
	if d.Aborted {
		v.Notes.Add("DrillAborted", "The drill was ended early and is inconclusive.")
	}
	return v
}

// askedOf says how those of the table stand who were in it before.
func (v *Verdict) askedOf(d *Drill, gone []string) {
	v.Asked = len(d.Routers)
	var against []string
	for _, r := range d.Routers {
		v.Silent = max(v.Silent, r.Silent)
		if len(r.Against) > 0 && !slices.Contains(gone, r.who()) {
			against = append(against, r.who())
		}
	}
	if len(against) > 0 {
		v.Against.Add("RoutingRegressed", "{count} of {total} clients lost routing state: {clients}.", len(against), len(d.Routers), list(against))
	}
	v.Against = append(v.Against, d.short...)
	if len(d.table) == 0 {
		v.Notes.Add("NoRouters", "No gateways or clients had routes to compare.")
	}
}

// mayTake is how long after control answers again a stream may take to be back:
// many are let in again one after the other.
func (d *Drill) mayTake() time.Duration {
	n := len(d.Parties)
	return explained + admission.TimeToAdmit(n, d.Floor.Limit(n)).Truncate(time.Second)
}

// routes says that who has the role sends calls.
func routes(role string) bool {
	return role != "host" && role != "relay" && role != "prober" && role != RouteTable
}

const named = 10

func list(all []string) string {
	text := strings.Join(all[:min(len(all), named)], ", ")
	if more := len(all) - named; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
