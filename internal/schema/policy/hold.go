package policy

import (
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
)

// KindHold has one record, the region's [Hold].
var KindHold = kind.Define(kind.Of[Hold]{Name: "hold", KeepLastValid: true})

// Hold suspends access that other records grant, without changing those. The zero value suspends nothing.
type Hold struct {
	// Services lists, sorted, the services that gateways do not serve publicly.
	Services []string `json:"services,omitempty"`
	// TokensThrough, if set, suspends the user tokens that were created until then, and all OIDC sessions.
	TokensThrough time.Time `json:"tokensThrough,omitzero"`
	// Exclusive keeps exclusive instances from starting, because a host that the store lacks may run them.
	Exclusive bool `json:"exclusive,omitempty"`
	// NewAddressesUntil is when users with a scope may again add host names and TCP ports that seem free.
	NewAddressesUntil time.Time `json:"newAddressesUntil,omitzero"`
}

// HoldHint tells the user how to end a [Hold].
const HoldHint = "an administrator must run `fairlead cluster confirm`, on the control plane's machine or with an operator credential"

// AwaitsConfirmation reports whether h suspends anything that does not return by itself.
func (h Hold) AwaitsConfirmation() bool {
	return len(h.Services) > 0 || !h.TokensThrough.IsZero() || h.Exclusive
}

// Closes reports whether gateways must not serve a service publicly.
func (h Hold) Closes(service string) bool {
	_, found := slices.BinarySearch(h.Services, service)
	return found
}
