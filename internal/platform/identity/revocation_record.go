package identity

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/platform/kind"
)

// KindRevocation holds the revoked identities, by ROLE.NAME.
var KindRevocation = kind.New[Revocation]("revoked")

// Revocation records that an identity is permanently revoked.
type Revocation struct {
	Role   Role      `json:"role"`
	Name   string    `json:"name"`
	At     time.Time `json:"at"`
	By     string    `json:"by,omitempty"`
	Reason string    `json:"reason,omitempty"`
}
