package authz

import (
	"encoding/json"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// Mode is the region's rule for services whose policy lists no callers. See docs/adr/0064.
type Mode string

// The modes. The zero value behaves like Allow.
const (
	Allow  Mode = "allow"
	Report Mode = "report" // allow, and record the callers that Deny would reject
	Deny   Mode = "deny"   // also conceals every service from the callers that it does not allow
)

// Valid reports whether m is one of the modes.
func (m Mode) Valid() bool { return m == Allow || m == Report || m == Deny }

// The store key of the [ModeRecord].
var KindMode, ModeRecordName = kind.New[ModeRecord]("defaultaccess"), "region"

// ModeRecord is the stored form of the mode. If there is none, the mode is Allow.
type ModeRecord struct {
	Mode Mode `json:"mode"`
	MTLS bool `json:"mtls,omitempty"` // new revisions of all services have mutual TLS
}

// DecodeMode returns the mode in a stored [ModeRecord], or Deny if the record is corrupt.
func DecodeMode(body []byte) Mode {
	var r ModeRecord
	if json.Unmarshal(body, &r) != nil || !r.Mode.Valid() {
		return Deny
	}
	return r.Mode
}

// Everyone is the policy entry that opens a service to all callers in every mode, including clients
// without an identity.
const Everyone = "*"

// The entries that carry the mode in a published list. Policies cannot contain them.
const (
	reportEntry = "default/report"
	denyEntry   = "default/deny"
)

// Publish returns the list to publish in the view of a service whose policy declares the given callers.
func (m Mode) Publish(declared []string) []string {
	switch {
	case slices.Contains(declared, Everyone):
		return nil
	case m == Deny:
		return append(slices.Clip(declared), denyEntry)
	case m == Report && len(declared) == 0:
		return []string{reportEntry}
	}
	return declared
}

// Restricts reports whether a policy's list excludes some callers regardless of the mode.
func Restricts(declared []string) bool { return len(Allow.Publish(declared)) > 0 }

// IsOpen reports whether a published list allows all callers, including those without an identity.
func IsOpen(list []string) bool { return len(list) == 0 || IsReporting(list) }

// IsReporting reports whether a published list allows callers only because the mode is Report.
func IsReporting(list []string) bool { return len(list) == 1 && list[0] == reportEntry }

// IsConcealed reports whether a service must appear not to exist to callers that its published list
// does not allow.
func IsConcealed(list []string) bool { return len(list) > 0 && list[len(list)-1] == denyEntry }
