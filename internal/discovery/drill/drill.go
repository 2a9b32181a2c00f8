// Package drill verifies that a live cluster keeps routing during a simulated control-plane outage. A
// [Drill] is a state machine that compares connections and routing state before and after the outage.
// A [Runner] suspends the leader and drives the Drill.
package drill

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/stream/admission"
)

const (
	// MinDuration, DefaultDuration and MaxDuration apply to the simulated outage.
	MinDuration     = 5 * time.Second
	DefaultDuration = 30 * time.Second
	MaxDuration     = time.Hour
	// recoveryTimeout is how long after the outage the drill stops waiting for recovery and reports its
	// result. It leaves time to detect dead streams and to reconnect under the rate limit.
	recoveryTimeout = 4 * time.Minute
	// The intervals between routing checks after the outage. The slow one applies until every process
	// has reconnected, because querying relays takes time.
	checkInterval     = 500 * time.Millisecond
	slowCheckInterval = 10 * time.Second
	// reconnectGrace is the time allowed for reconnecting, beyond the wait that the server's rate limit
	// imposes. It covers retry backoff and late detection of a broken stream. Exceeding it only adds a
	// note to the result, whereas exceeding recoveryTimeout fails the drill.
	reconnectGrace = 10 * time.Second
)

// RoleRouteStream is the Participant.Role of a gateway's connection for route updates. A gateway has
// a second connection, for endpoint updates, and a drill tracks the two separately.
const RoleRouteStream = "routes"

// State is the phase of a simulated control-plane outage.
type State string

// The phases of a drill, in order.
const (
	Outage   State = "outage"   // the control plane is suspended
	Recovery State = "recovery" // it has resumed, and participants are reconnecting
	Finished State = "finished"
)

// Participant is a process that was connected when the drill started.
type Participant struct {
	Role, Name string
	// Reconnected is set once the process is back. ReconnectedAfter counts from the end of the outage.
	Reconnected      bool
	ReconnectedAfter time.Duration
	// Report holds request counts for the outage. It is nil if the process restarted or sent no report.
	Report *routing.OutageReport
	// Session identifies the process. A different session after the outage indicates a restart.
	Session   string
	Restarted bool
	// ViaRelay is set if the process reconnected through a relay.
	ViaRelay bool
}

// Connection describes a process that is connected to the control plane. Session changes when the
// process restarts. Report counts its calls during its last disconnection, and may be nil.
type Connection struct {
	Role, Name, Session string
	Report              *routing.OutageReport
}

// Drill tracks one simulated control-plane outage. Its timestamps are the Runner's uptime.
type Drill struct {
	ID           string
	Duration     time.Duration
	State        State
	Participants []Participant // sorted by role and name
	Aborted      bool
	// ReconnectFloor is the minimum rate at which the server lets clients reconnect.
	ReconnectFloor admission.MinLimit `json:"-"`
	// Warnings names the processes that, when the drill started, were at risk of misrouting.
	Warnings alert.List
	// Routers holds the result for each gateway and client identity, sorted by role and name.
	Routers []RouterResult

	baseline                                    []routing.Status // routing state before the outage
	awaitedViews                                bool             // a check has been repeated for clients that were behind
	gatewayViaRelay                             bool             // some gateway gets its views through a relay
	violations                                  alert.List       // problems not tied to one gateway or client
	startedAt, resumedAt, checkedAt, finishedAt time.Duration
}

// New returns a drill whose simulated outage starts immediately and lasts for duration. conns and statuses
// are the connections and routing state before the outage, for comparison afterwards.
func New(id string, duration time.Duration, conns []Connection, statuses []routing.Status, uptime time.Duration) *Drill {
	d := &Drill{ID: id, Duration: duration, State: Outage, startedAt: uptime, baseline: statuses, Warnings: Warnings(statuses)}
	for _, s := range conns {
		d.Participants = append(d.Participants, Participant{Role: s.Role, Name: s.Name, Session: s.Session})
	}
	slices.SortFunc(d.Participants, func(a, b Participant) int { return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name)) })
	return d
}

// Elapsed returns how long the drill has run, or its total duration once it has finished.
func (d *Drill) Elapsed(uptime time.Duration) time.Duration {
	if d.State == Finished {
		uptime = d.finishedAt
	}
	return uptime - d.startedAt
}

// StartRecovery records that the control plane has resumed.
func (d *Drill) StartRecovery(uptime time.Duration) {
	if d.State == Outage {
		d.State, d.resumedAt = Recovery, uptime
	}
}

// ObserveConnections marks each of the drill's processes that appears in conns as reconnected.
func (d *Drill) ObserveConnections(uptime time.Duration, conns []Connection) {
	if d.State != Recovery {
		return
	}
	before := make(map[Connection]bool, len(d.Participants))
	for _, p := range d.Participants {
		before[Connection{Role: p.Role, Name: p.Name, Session: p.Session}] = true
	}
	same := make(map[Connection]*routing.OutageReport, len(conns)) // sessions that predate the outage
	fresh := map[[2]string]bool{}                                  // role and name of new sessions
	for _, s := range conns {
		id := Connection{Role: s.Role, Name: s.Name, Session: s.Session}
		if before[id] {
			same[id] = s.Report
		} else {
			fresh[[2]string{s.Role, s.Name}] = true
		}
	}
	for i := range d.Participants {
		p := &d.Participants[i]
		report, ok := same[Connection{Role: p.Role, Name: p.Name, Session: p.Session}]
		switch {
		case p.Reconnected:
			p.Report = cmp.Or(p.Report, report) // a host's agent may reconnect after the host
			continue
		case ok:
			p.Report = report
		case fresh[[2]string{p.Role, p.Name}]:
			p.Restarted = true
		default:
			continue
		}
		p.Reconnected, p.ReconnectedAfter = true, uptime-d.resumedAt
	}
}

func (d *Drill) allReconnected() bool {
	return !slices.ContainsFunc(d.Participants, func(p Participant) bool { return !p.Reconnected })
}

// Result is the pass or fail decision for a drill, with its measurements.
type Result struct {
	// Passed is set if the drill completed without violations. A drill that has neither passed nor has
	// violations is inconclusive.
	Passed     bool
	Violations alert.List
	// Notes are observations that do not fail the drill.
	Notes alert.List
	// Calls counts the calls made during the outage, Failed those that failed at an instance, and
	// Unroutable those that had no endpoint.
	Calls, Failed, Unroutable uint64
	// MaxStaleness is the longest time that a client routed from its cache while disconnected.
	MaxStaleness time.Duration
	// RecoveryTime is the time until the last participant reconnected.
	RecoveryTime time.Duration
	// RoutersChecked counts the gateways and clients whose routing state was checked after the outage.
	// MaxLastSeenAge is the longest time since any of them sent a message.
	RoutersChecked int
	MaxLastSeenAge time.Duration
}

// Result reports whether a finished drill passed, with its violations and request counts.
func (d *Drill) Result() (v Result) {
	var missing, unreported, restarted, late, before, viaRelay []string
	limit := d.reconnectLimit()
	for _, p := range d.Participants {
		id := p.Role + "/" + p.Name
		if !p.Reconnected {
			missing = append(missing, id)
			continue
		}
		v.RecoveryTime = max(v.RecoveryTime, p.ReconnectedAfter)
		if p.Restarted {
			restarted = append(restarted, id)
		}
		if p.ViaRelay {
			viaRelay = append(viaRelay, id)
		} else if p.ReconnectedAfter > limit {
			late = append(late, fmt.Sprintf("%s (%s)", id, p.ReconnectedAfter.Round(time.Second)))
		}
		if p.Report == nil {
			if sendsRequests(p.Role) {
				unreported = append(unreported, id)
			}
			continue
		}
		v.Calls, v.Failed, v.Unroutable = v.Calls+p.Report.Calls, v.Failed+p.Report.Failed, v.Unroutable+p.Report.Unroutable
		v.MaxStaleness = max(v.MaxStaleness, p.Report.Duration)
		if past := p.Report.Duration - p.ReconnectedAfter - (d.resumedAt - d.startedAt); past > reconnectGrace {
			before = append(before, fmt.Sprintf("%s (%s before)", id, past.Round(time.Second)))
		}
		if p.Report.Unroutable > 0 {
			v.Violations.Add("RequestsUnroutable", "{unroutable} of {total} requests had no route at {client}.", p.Report.Unroutable, p.Report.Calls, id)
		}
	}
	if len(missing) > 0 {
		v.Violations.Add("NotReconnected", "{count} of {total} clients did not reconnect: {clients}.",
			len(missing), len(d.Participants), joinTruncated(missing))
	}
	v.addRoutingFindings(d, missing)
	v.Notes = append(v.Notes, d.Warnings...)
	if len(late) > 0 {
		v.Notes.Add("SlowReconnect", "These clients took longer than {limit} to reconnect: {clients}.", limit, joinTruncated(late))
	}
	if len(before) > 0 {
		v.Notes.Add("StaleBeforeDrill", "These clients appeared connected but had lost contact before the drill: {clients}.", joinTruncated(before))
	}
	if len(viaRelay) > 0 {
		v.Notes.Add("SwitchedToRelay", "These clients switched to a relay: {clients}.", joinTruncated(viaRelay))
	}
	if len(restarted) > 0 {
		v.Notes.Add("Restarted", "These clients restarted and lost their request counts: {clients}.", joinTruncated(restarted))
	}
	if len(unreported) > 0 {
		v.Notes.Add("NoRequestCounts", "These clients reported no request counts: {clients}.", joinTruncated(unreported))
	}
	if v.Failed > 0 {
		v.Notes.Add("InstanceErrors", "{count} requests failed at an instance, unrelated to the drill.", v.Failed)
	}
	v.Passed = len(v.Violations) == 0 && !d.Aborted
	if d.gatewayViaRelay { // relays count the outcomes of their other clients
		v.Notes.Add("RelayedNotCounted", "A gateway's requests are not counted while it is connected to a relay.")
	}
	if v.Calls == 0 {
		v.Notes.Add("NoRequests", "No requests were counted, so the drill tested only reconnection. Repeat it under traffic.")
		v.Passed = false
	}
	if d.Aborted {
		v.Notes.Add("DrillAborted", "The drill was stopped early and is inconclusive.")
	}
	return v
}

// addRoutingFindings adds the violations and statistics from d's routing checks to res. It adds no
// violation for the "ROLE/NAME" entries in neverReconnected, which are reported separately.
func (res *Result) addRoutingFindings(d *Drill, neverReconnected []string) {
	res.RoutersChecked = len(d.Routers)
	var regressed []string
	for _, r := range d.Routers {
		res.MaxLastSeenAge = max(res.MaxLastSeenAge, r.LastSeenAge)
		if len(r.Violations) > 0 && !slices.Contains(neverReconnected, r.id()) {
			regressed = append(regressed, r.id())
		}
	}
	if len(regressed) > 0 {
		res.Violations.Add("RoutingRegressed", "{count} of {total} clients lost routing state: {clients}.",
			len(regressed), len(d.Routers), joinTruncated(regressed))
	}
	res.Violations = append(res.Violations, d.violations...)
	if len(d.baseline) == 0 {
		res.Notes.Add("NoRouters", "No gateways or clients had routes to compare.")
	}
}

// reconnectLimit returns the time allowed for all processes to reconnect after the outage.
func (d *Drill) reconnectLimit() time.Duration {
	n := len(d.Participants)
	return reconnectGrace + admission.TimeToAdmit(n, d.ReconnectFloor.RegionLimit(n)).Truncate(time.Second)
}

func sendsRequests(role string) bool {
	return role != "host" && role != "relay" && role != "prober" && role != RoleRouteStream
}

// maxListedNames limits how many names one alert message lists.
const maxListedNames = 10

func joinTruncated(names []string) string {
	text := strings.Join(names[:min(len(names), maxListedNames)], ", ")
	if more := len(names) - maxListedNames; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}
