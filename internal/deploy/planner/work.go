package planner

import (
	"github.com/fairlead-platform/fairlead/internal/deploy/placement"
	"github.com/fairlead-platform/fairlead/internal/deploy/saga"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
)

// Values of Work.Kind. Work that runs as a saga has the saga's kind instead, such as [service.WorkDeploy].
const (
	WorkNone             = ""
	WorkRepairRoutes     = "repair-routes"  // republish the last successfully applied routes
	WorkSlots            = "slots"          // apply Work.Op to the slots of a revision
	WorkRenumberSlots    = "renumber-slots" // give up slot IDs that a revision newer than the backup uses
	WorkFollowVolumes    = "follow-volumes" // move slots to the host that has their volumes or replacements
	WorkAssignBudget     = "assign-budget"  // give a Kubernetes runtime the current disruption budget
	WorkMarkApplied      = "observe"        // mark the desired state as applied
	WorkTrimHistory      = "trim"           // delete history beyond the retention limits
	WorkDropRoutes       = "drop-routes"    // remove a deleted service's routes record
	WorkReleaseHostNames = "claims"         // release unused host names
	WorkRecordExits      = "record-exits"   // add events for unexpected exits
	WorkStopStrays       = "stop-strays"    // stop processes that have no slot
	WorkStopRelease      = "stop-release"   // end a release command that is cancelled or lost
	WorkExpireWarm       = "expire-warm"    // stop keeping a former revision for a rollback, or for its assets
	WorkNeedsOperator    = "needs-operator" // set or clear Catalog.NeedsOperator
	WorkSleep            = "sleep"          // stop the last instances of an idle service
	WorkWake             = "wake"           // start them again, or record that a request did
	WorkAdopt            = "adopt"          // move a waiting deploy to a newer generation
)

// Work is the next action for a service's worker.
type Work struct {
	Kind string
	// Saga is the saga to resume, if any.
	Saga saga.Record
	// SagaVersion is Saga's version in the store. Zero starts a new saga.
	SagaVersion uint64
	Revision    string
	Op          placement.SlotOp // set only for WorkSlots
	Reason      string
	// Cause is Reason with its code. It is set only for WorkWake.
	Cause alert.Alert
	// NeedsOperator describes a problem that requires manual action. Work may proceed despite it.
	NeedsOperator string
}
