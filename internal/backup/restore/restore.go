// Package restore reconciles a backup with what has survived the time since, so that a restore never widens access.
//
//  1. [Gather] reads the replaced store, the audit log and the replica's disk.
//  2. [Backup.Amend] edits the backup's documents once. Where a survivor disagrees, the stricter setting wins. What no
//     survivor vouches for is put under a [policy.Hold].
//  3. The control plane opens. If the store did not survive, a [Phase] amends it with each gateway's route table before
//     that gateway gets a new one. [Confirm] ends the hold.
//
// The results are ordinary records, which the rest of the control plane obeys without knowing their cause.
package restore

import (
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/access/enrollment"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/sinks"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/view"
)

// kindSurvey has one record, for the latest restore.
var kindSurvey = kind.New[survey]("restore-survey")

// survey is what the [Phase] must know of the latest restore.
type survey struct {
	At time.Time `json:"at"`
	// Backup identifies the backup's leader term and last commit.
	Backup view.Version `json:"backup,omitzero"`
	// Epoch is the one that the restore gave the store.
	Epoch uint64 `json:"epoch,omitempty"`
	// AskThrough is the last epoch whose route tables may have changes that the store lacks. It is zero if there are none.
	AskThrough uint64 `json:"askThrough,omitempty"`
	// Jobs lists the jobs that the replaced store had and the backup lacks.
	Jobs []string `json:"jobs,omitempty"`
	// Kept lists the restrictions that were taken from gateways, the last of them at KeptAt.
	Kept   []backupfile.Restriction `json:"kept,omitempty"`
	KeptAt time.Time                `json:"keptAt,omitzero"`
}

// recordOf returns the kind of the records of a resource that another package declares.
func recordOf(name string) kind.Any {
	return kind.Of[resource.Meta]{Name: apikind.Lookup(name).String()}
}

var (
	// reachKinds decide who can reach a service through gateways.
	reachKinds = []kind.Any{
		service.KindDesired, service.KindCatalog, service.KindRoutes, service.KindRevision, service.KindHostName, service.KindReservation,
		policy.Kind, policy.KindExposure, policy.KindSources, policy.KindHold, authz.KindMode, rules.Kind, kindSurvey,
		recordOf("httproute"), recordOf("grpcroute"), service.KindRouteTenant,
	}
	// comparedKinds are read from both the backup and the replaced store.
	comparedKinds = slices.Concat(reachKinds, []kind.Any{
		users.KindAccount, users.KindOIDC, recordOf("user"), enrollment.KindToken, identity.KindRevocation,
		sinks.Kind, sinks.KindClaims,
		peering.KindPeer, peering.KindState, peering.KindView, peering.KindToken, peering.KindRemoval, peering.KindExport,
		service.KindHost, service.KindGateway, service.KindUserNumber, service.KindRestore, job.KindJob,
	})
)

// Backup holds the documents of a backup that a restore may amend.
type Backup struct {
	ID   string
	Time time.Time
	// Version identifies its store, leader term and last commit.
	Version view.Version

	documents documents
	work      *suspender
}

// NewBackup returns a Backup without documents.
func NewBackup() *Backup {
	return &Backup{documents: documents{}, work: &suspender{statuses: map[string]job.Status{}}}
}

// Add must be called with each of the backup's documents, in order.
func (b *Backup) Add(d store.Document) {
	b.work.add(d)
	if slices.ContainsFunc(comparedKinds, func(k kind.Any) bool { return k.String() == d.Kind }) {
		b.documents.add(d)
	}
}

// Suspend returns the documents that keep the backup's jobs and tasks from running again, and that work.
func (b *Backup) Suspend(now time.Time) ([]store.Document, []backupfile.SuspendedWork, error) {
	return b.work.suspend(now)
}

// Options has the circumstances of a restore.
type Options struct {
	// Epoch is that of the restored store.
	Epoch uint64
	// Confirmed is the operator's statement that nothing needs a hold.
	Confirmed bool
	Now       time.Time
}

// Result is the difference between a backup and the store that it is restored to.
type Result struct {
	Writes  []store.Write
	Kept    []backupfile.Restriction
	Waiting backupfile.Waiting
	// Trusted lists the tokens and peers that are valid, at the latest once the hold ends, although no survivor vouches for them.
	Trusted []backupfile.Trust
}

// amendment is the work of applying a survivor to a store's documents.
type amendment struct {
	docs documents
	now  time.Time
	hold policy.Hold
	kept []backupfile.Restriction
}

// keep notes that a restriction from after the backup stays in force.
func (a *amendment) keep(object, effect string) {
	a.kept = append(a.kept, backupfile.Restriction{Object: object, Effect: effect})
}

// Amend returns the changes that the survivors call for. It does not modify b.
func (b *Backup) Amend(s *Survivors, o Options) Result {
	a := &amendment{docs: b.documents.clone(), now: o.Now}
	a.keepEndings(s)
	a.keepMembers(s)
	a.keepUserNumbers(s.store)

	next := survey{At: o.Now, Backup: b.Version, Epoch: o.Epoch, AskThrough: o.Epoch}
	earlierHold, _ := get(s.store, policy.KindHold, apikind.Singleton)
	if s.storeIsCurrent || s.wentBackFurther || len(earlierHold.Services) > 0 { // the tables from that store add nothing, or mislead
		earlier, _ := get(s.store, kindSurvey, apikind.Singleton)
		next.AskThrough = earlier.AskThrough
	}
	next.Jobs = slices.DeleteFunc(s.store.names(job.KindJob), func(name string) bool { return b.documents.has(job.KindJob, name) })

	if s.storeIsCurrent {
		a.followStore(b, s.store)
	} else {
		a.holdEverything(b, o)
	}
	if o.Confirmed {
		a.hold = policy.Hold{}
	}
	a.hold.Services = slices.Compact(slices.Sorted(slices.Values(a.hold.Services)))
	a.hold.NewAddressesUntil = o.Now.Add(service.ReservationPeriod)

	put(a.docs, policy.KindHold, apikind.Singleton, a.hold)
	put(a.docs, kindSurvey, apikind.Singleton, next)
	put(a.docs, service.KindRestore, service.RestoreName, service.LostPeriod{From: b.ID, To: ulid.MustNewDefault(o.Now).String()})
	return Result{Writes: a.docs.writesSince(b.documents), Kept: a.kept, Waiting: waitingFor(a.hold), Trusted: a.unvouched(s)}
}

// followStore applies the stricter settings of a store that has every change since the backup.
func (a *amendment) followStore(b *Backup, later documents) {
	a.hold, _ = get(later, policy.KindHold, apikind.Singleton)
	before, after := reachOfServices(b.documents), reachOfServices(later)
	a.narrowUsers(later)
	a.narrowOIDC(later)
	a.narrowInvitations(later)
	a.narrowExports(later)
	a.narrowSinks(later)
	a.narrowPolicies(later, after)
	a.narrowRoutes(later, after)
	holders := holdersOf(after, storedRules(later))
	a.narrowServices(before, after, holders, func(string) bool { return true })
	for name, r := range reachOfServices(a.docs) {
		if _, known := after[name]; r.public && !known { // it may have been made private before it was deleted
			a.hold.Services = append(a.hold.Services, name)
		}
	}
	for _, name := range later.names(service.KindReservation) {
		a.docs.copyFrom(later, service.KindReservation, name)
	}
	a.reserve(holders)
}

// holdEverything makes all access that could have ended since the backup wait for a confirmation.
func (a *amendment) holdEverything(b *Backup, o Options) {
	if o.Confirmed {
		return
	}
	a.narrowInvitations(documents{})
	a.hold.Exclusive = true
	if len(a.docs.names(users.KindAccount))+len(a.docs.names(users.KindOIDC)) > 0 {
		a.hold.TokensThrough = slices.MaxFunc([]time.Time{o.Now, b.Time}, time.Time.Compare) // this machine's clock may be behind
	}
	for name, r := range reachOfServices(a.docs) {
		if r.public {
			a.hold.Services = append(a.hold.Services, name)
		}
	}
}

func waitingFor(h policy.Hold) backupfile.Waiting {
	return backupfile.Waiting{Tokens: !h.TokensThrough.IsZero(), Services: h.Services, Exclusive: h.Exclusive}
}
