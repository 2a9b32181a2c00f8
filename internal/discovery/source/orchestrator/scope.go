package orchestrator

import (
	"crypto/sha256"
	"encoding/base32"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// exitRetention is how long a confirmed exit is remembered. Discovery needs only one tick.
const exitRetention = time.Minute

// scope holds one source's instances of one service. The term's lock guards it.
type scope struct {
	service   string
	declared  bool        // the provider reports the service
	report    Service     // the latest, for all namespaces
	instances []Instance  // those of report that the service selects
	overlap   error       // set if several of its sources select one instance
	unmatched []Unmatched // the ready workloads of report that no source selects
	restored  int         // instances that earlier leaders registered; zero after the first listing

	binding

	selfReports map[string]selfReport // by instance key
	withdrawn   map[string]time.Time  // by instance key
	exited      map[string]time.Time  // by instance ID

	listing source.Listing
	listed  bool // discovery has the listing
	allowed bool // the listing includes the instances
	dirty   bool // the listing is out of date
}

// binding says which of a source's instances a service may use.
type binding struct {
	known      bool // a claim has been applied
	permitted  bool // the source may provide instances
	selection  Selection
	namespaces []string // those that are bound to the name
}

type selfReport struct {
	fleet.SelfReport
	at time.Time
}

// idEncoding is the alphabet of ULIDs, so that all instance IDs look alike.
var idEncoding = base32.NewEncoding("0123456789ABCDEFGHJKMNPQRSTVWXYZ").WithPadding(base32.NoPadding)

func (sc *scope) id(i Instance) string { return instanceID(sc.listing.Scope, i) }

// instanceID returns an instance's ID, which is the same under every leader.
func instanceID(scope string, i Instance) string {
	sum := sha256.Sum256([]byte(scope + "/" + i.Key))
	return idEncoding.EncodeToString(sum[:16])
}

// SourceOf returns the name of the source that reports x, or "" if no orchestrator does.
func SourceOf(x registry.Instance) string {
	if x.Source != registry.Orchestrator {
		return ""
	}
	name, _, _ := strings.Cut(x.Scope, "/")
	return name
}

// count returns the number of instances that the scope provides.
func (sc *scope) count() int { return max(sc.restored, len(sc.listing.Instances)) }

// isAnnotated reports whether the orchestrator itself declares the service, with an annotation or a tag.
func (sc *scope) isAnnotated() bool {
	return sc.declared && (sc.report.Selection == nil || len(sc.report.Namespaces) > 0)
}

func (sc *scope) instancesOf(workload string) (out []Instance) {
	for _, i := range sc.instances {
		if i.Workload == workload && workload != "" {
			out = append(out, i)
		}
	}
	return out
}

// set replaces the report.
func (sc *scope) set(next Service, declared bool) {
	reselected := sc.report.Selection != nil && next.Selection != nil && !reflect.DeepEqual(sc.report.Selection, next.Selection)
	stopped := next.Stopped
	sc.report, sc.report.Stopped, sc.declared = next, nil, declared
	sc.dirty = sc.dirty || sc.listing.ScaledToZero != next.ScaledToZero
	sc.reselect(stopped, reselected)
}

// bind changes which of the reported instances are used.
func (sc *scope) bind(next binding) {
	changed := !slices.Equal(sc.namespaces, next.namespaces) || !reflect.DeepEqual(sc.selection, next.selection)
	if sc.binding = next; changed {
		sc.reselect(nil, true)
	}
}

// reselect updates the instances, and notes the exits that need no confirmation: those of the stopped
// workloads, or all if an operator's change causes them.
func (sc *scope) reselect(stopped []string, intended bool) {
	next, overlap := sc.selectInstances()
	sc.overlap, sc.unmatched = overlap, sc.findUnmatched()
	if slices.Equal(sc.instances, next) && len(stopped) == 0 {
		sc.instances = next
		return
	}
	byKey, accounted := make(map[string]*Instance, len(next)), make(map[string]bool, len(next))
	for k, i := range next {
		byKey[i.Key], accounted[i.Workload] = &next[k], true
	}
	for _, workload := range stopped {
		accounted[workload] = true
	}
	delete(accounted, "")
	for _, old := range sc.instances {
		now := byKey[old.Key]
		if now == nil && (intended || old.Terminating || accounted[old.Workload]) {
			sc.exited[sc.id(old)] = time.Now()
		}
	}
	sc.instances, sc.dirty = next, true
}

func (sc *scope) setSelfReport(sink source.Sink, i Instance, r fleet.SelfReport) {
	sc.dirty = sc.dirty || !reflect.DeepEqual(sc.selfReports[i.Key].SelfReport, r)
	sc.selfReports[i.Key] = selfReport{r, time.Now()}
	if !sc.listing.ReadinessCurrent { // the report counts even while the orchestrator cannot be read
		sink.ReportReadiness(sc.listing.Scope, sc.id(i), source.Readiness{State: fleet.InstanceLive, SelfReport: r})
	}
}

func (sc *scope) withdraw(i Instance) {
	sc.withdrawn[i.Key], sc.dirty = time.Now(), true
}

// expire drops old self-reports, withdrawals and exits.
func (sc *scope) expire(now time.Time) {
	before := len(sc.selfReports) + len(sc.withdrawn)
	maps.DeleteFunc(sc.selfReports, func(_ string, r selfReport) bool { return now.Sub(r.at) > SelfReportTTL })
	maps.DeleteFunc(sc.withdrawn, func(_ string, at time.Time) bool { return now.Sub(at) > withdrawalTTL })
	maps.DeleteFunc(sc.exited, func(_ string, at time.Time) bool { return now.Sub(at) > exitRetention })
	sc.dirty = sc.dirty || len(sc.selfReports)+len(sc.withdrawn) < before
}

// update brings the listing up to date.
func (sc *scope) update(allowed bool) {
	if sc.listed && !sc.dirty && allowed == sc.allowed {
		return
	}
	sc.listed, sc.allowed, sc.dirty, sc.restored = true, allowed, false, 0
	sc.listing.ScaledToZero = sc.report.ScaledToZero
	if !allowed { // an operator has removed the source
		sc.listing.Instances, sc.listing.ExitExpected = nil, func(registry.Instance) bool { return true }
		return
	}
	exited := maps.Clone(sc.exited) // discovery reads it without the term's lock
	sc.listing.ExitExpected = func(x registry.Instance) bool { return !exited[x.ID].IsZero() }
	sc.listing.Instances = make([]source.Instance, len(sc.instances))
	for k, i := range sc.instances {
		terminating := i.Terminating || !sc.withdrawn[i.Key].IsZero()
		readiness := source.Readiness{State: fleet.InstanceLive, SelfReport: sc.selfReports[i.Key].SelfReport}
		if terminating {
			readiness.State = fleet.InstanceDraining
		} else if !i.Ready {
			readiness.State, readiness.Detail = fleet.InstanceUnhealthy, "its orchestrator reports that it is not ready"
		}
		sc.listing.Instances[k] = source.Instance{Readiness: readiness, Instance: registry.Instance{
			ID: sc.id(i), Service: sc.service, Name: i.Name, Revision: i.Revision, Zone: i.Zone, Address: i.Address,
			Listening: readiness.State == fleet.InstanceLive, Terminating: terminating, Ephemeral: i.Ephemeral, Protocol: i.Protocol,
			FollowReadiness: i.FollowReadiness, Metadata: i.Ports,
		}.WithGroup(i.Group)}
	}
}
